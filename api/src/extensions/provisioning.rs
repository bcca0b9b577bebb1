//! The PersistentVolumes of the built-in provisioner.

use super::standby::{Policy, ROLES, Roles};
use crate::claims::{
    LOCAL_NODE, LOCAL_PROVISIONER, PROVISIONED_BY, affinity_to, class_of_claim, is_block, requested,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

/// The finalizer that keeps a volume until its directory is removed; the name is upstream's.
pub const VOLUME_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

/// The PersistentVolume with this name for a claim's directory on a node.
pub fn built_in_volume(
    name: &str,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    path: &str,
) -> Result<PersistentVolume, serde_json::Error> {
    let node_name = node.metadata.name.as_deref().unwrap_or_default();
    let mut annotations = json!({PROVISIONED_BY: LOCAL_PROVISIONER, LOCAL_NODE: node_name});
    if let Some(policy) = Policy::of(class) {
        annotations[ROLES] = Roles::new(node_name, policy).text().into();
    }
    let metadata = &claim.metadata;
    serde_json::from_value(json!({
        "metadata": {"name": name, "annotations": annotations, "finalizers": [VOLUME_FINALIZER]},
        "spec": {
            "accessModes": claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()),
            "capacity": {"storage": requested(claim).map(|size| size.to_string())},
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": metadata.namespace, "name": metadata.name, "uid": metadata.uid},
            "local": {"path": path},
            "nodeAffinity": affinity_to(&node.metadata),
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class_of_claim(claim),
            "volumeMode": if is_block(claim) { "Block" } else { "Filesystem" },
        },
    }))
}
