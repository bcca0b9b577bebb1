//! Admission of a claim's backup settings, of the status in its annotations, and of the conversion of its volume.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use crate::authz;
use rkube_api::ApiError;
use rkube_api::claims::is_conversion;
use rkube_wire::volumes::{self, COMMAND, MODE, Mode};
use serde_json::Value;

/// The guards against data loss read these annotations to learn whether a backup or a copy of the data exists. A claim's
/// template can still set them through a controller, but readers ignore a status that lacks the claim's UID.
const STATUS_ANNOTATIONS: [&str; 2] = [volumes::STATUS, volumes::standby::STATUS];

/// Rejects an unknown mode, and a command from a user who may not run commands in containers. Only a user who may
/// change volumes can write [`STATUS_ANNOTATIONS`], or state that a claim's volume was converted.
pub struct VolumeBackup;

impl Plugin for VolumeBackup {
    fn name(&self) -> &'static str {
        "VolumeBackup"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        // An update of the status can change annotations too.
        a.kind.plural == "persistentvolumeclaims"
            && a.kind.group.is_empty()
            && a.operation != Operation::Delete
    }

    /// A forbidden change of the status is ignored instead of rejected, so that a user can apply a copy of a claim.
    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        for key in STATUS_ANNOTATIONS {
            let stored = &a.old["metadata"]["annotations"][key];
            let is_changed = a.object["metadata"]["annotations"][key] != *stored;
            if is_changed && !may_change_volumes(context, a) {
                set_annotation(&mut a.object, key, stored);
                a.cx.warn([format!(
                    "metadata.annotations[{key}]: the change is ignored, because the cluster maintains this status"
                )]);
            }
        }
        Ok(())
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let [new, old] = [&a.object, a.old].map(|claim| &claim["metadata"]["annotations"]);
        let changed = |key: &str| if new[key] == old[key] { None } else { new[key].as_str() };
        if changed(MODE).is_some_and(|mode| Mode::parse(mode).is_none()) {
            return Err(a.forbidden(Mode::EXPECTED));
        }
        let exec = authz::Attributes {
            is_resource: true,
            verb: "create",
            resource: "pods",
            subresource: "exec",
            namespace: &a.namespace,
            ..authz::Attributes::default()
        };
        if changed(COMMAND).is_some() && context.authorizer.decide(a.identity(), &exec).is_err() {
            return Err(
                a.forbidden(format!("{COMMAND} requires the permission to create pods/exec"))
            );
        }
        if is_conversion(&a.object, a.old) && !may_change_volumes(context, a) {
            return Err(
                a.forbidden("use `rkubectl volume set-class` to change the class of a claim")
            );
        }
        Ok(())
    }
}

/// True for the control plane and for cluster administrators, and false for the roles of a namespace.
fn may_change_volumes(context: &PluginContext, a: &Attributes<'_>) -> bool {
    let patch_volumes = authz::Attributes {
        is_resource: true,
        verb: "patch",
        resource: "persistentvolumes",
        ..authz::Attributes::default()
    };
    context.authorizer.decide(a.identity(), &patch_volumes).is_ok()
}

/// Null removes the annotation.
fn set_annotation(claim: &mut Value, key: &str, value: &Value) {
    let Some(metadata) = claim["metadata"].as_object_mut() else { return };
    let mut annotations = match metadata.remove("annotations") {
        Some(Value::Object(annotations)) => annotations,
        _ => serde_json::Map::new(),
    };
    if value.is_null() {
        annotations.remove(key);
    } else {
        annotations.insert(key.into(), value.clone());
    }
    if !annotations.is_empty() {
        metadata.insert("annotations".into(), annotations.into());
    }
}
