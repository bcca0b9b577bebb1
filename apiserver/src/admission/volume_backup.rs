//! Admission of a claim's backup settings, and of the conversion of its volume.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use crate::authz;
use rkube_api::ApiError;
use rkube_api::claims::is_conversion;
use rkube_wire::volumes::{COMMAND, MODE, Mode};

/// Rejects an unknown mode, and a command from a user who may not run commands in containers. Only a user who may
/// change volumes can state that a claim's volume was converted.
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

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let [new, old] = [&a.object, a.old].map(|claim| &claim["metadata"]["annotations"]);
        let changed = |key: &str| new[key].as_str().filter(|_| new[key] != old[key]);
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
        let patch_volumes = authz::Attributes {
            is_resource: true,
            verb: "patch",
            resource: "persistentvolumes",
            ..authz::Attributes::default()
        };
        if is_conversion(&a.object, a.old)
            && context.authorizer.decide(a.identity(), &patch_volumes).is_err()
        {
            return Err(
                a.forbidden("use `rkubectl volume set-class` to change the class of a claim")
            );
        }
        Ok(())
    }
}
