//! The StorageObjectInUseProtection plugin: delays the deletion of claims and volumes that are in use.
//!
//! It adds a finalizer to each new object. The finalizer is removed once the terminating object is no longer in use.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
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

    fn admit_now(&self, _context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let wanted = finalizer(&a.kind.plural);
        let list = &mut a.object["metadata"]["finalizers"];
        match list.as_array_mut() {
            None => *list = json!([wanted]),
            Some(list) if list.iter().any(|f| f == wanted) => {}
            Some(list) => list.push(wanted.into()),
        }
        Ok(())
    }
}
