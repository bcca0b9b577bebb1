//! The StorageObjectInUseProtection plugin: delays the deletion of claims and volumes that are in use.
//!
//! It adds a finalizer to each new object. The finalizer is removed once the terminating object is no longer in use.
//! It also keeps a volume that is restored from an export from being reclaimed.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::meta::str_at;
use rkube_store::Key;
use serde_json::json;

/// The store resource of PersistentVolumeClaims.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The store resource of PersistentVolumes.
pub const VOLUMES: &str = "persistentvolumes";

pub struct StorageObjectInUseProtection;

/// The protection finalizer for the resource.
pub fn finalizer(resource: &str) -> &'static str {
    match resource {
        CLAIMS => "kubernetes.io/pvc-protection",
        _ => "kubernetes.io/pv-protection",
    }
}

impl Plugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && (a.is_main("", CLAIMS) || a.is_main("", VOLUMES))
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let protection = finalizer(&a.kind.plural);
        if a.is_main("", VOLUMES) {
            drop_stale_claim_uid(context, a);
        }
        let list = &mut a.object["metadata"]["finalizers"];
        match list.as_array_mut() {
            None => *list = json!([protection]),
            Some(list) if list.iter().any(|f| f == protection) => {}
            Some(list) => list.push(protection.into()),
        }
        Ok(())
    }
}

/// A volume whose `claimRef` has the UID of a claim that is gone is released, and with the policy `Delete` its data is
/// deleted. A provisioner relies on that if the claim was deleted meanwhile. In an export, the UID is merely stale.
fn drop_stale_claim_uid(context: &PluginContext, a: &mut Attributes<'_>) {
    let field = |name| str_at(&a.object, &["spec", "claimRef", name]);
    let namespace = field("namespace");
    let name = field("name");
    let uid = field("uid");
    let mut finalizers = a.object["metadata"]["finalizers"].as_array().into_iter().flatten();
    let is_export = !a.reinvocation.second && finalizers.any(|found| found == finalizer(VOLUMES));
    let is_provisioner = a.identity().user.starts_with("system:") && !is_export;
    let claim = context.storage.view().get(&Key::new(CLAIMS, namespace, name));
    if uid.is_empty() || is_provisioner || claim.is_some_and(|claim| *claim.header.uid == *uid) {
        return;
    }
    a.cx.warn([format!(
        "spec.claimRef.uid matches no claim and was removed, so that the volume keeps its data and binds to the \
         claim {namespace}/{name}"
    )]);
    if let Some(reference) = a.object["spec"]["claimRef"].as_object_mut() {
        reference.retain(|field, _| !matches!(field.as_str(), "uid" | "resourceVersion"));
    }
}
