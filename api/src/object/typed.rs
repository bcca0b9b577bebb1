//! The rules of the parent module, for the structs of k8s-openapi.

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Node, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

/// The value of an annotation, or `""`.
pub fn annotation<'a>(meta: &'a ObjectMeta, key: &str) -> &'a str {
    find_annotation(meta, key).unwrap_or_default()
}

/// Like [`annotation`], but distinguishes an absent annotation from an empty one.
pub fn find_annotation<'a>(meta: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(key).map(String::as_str)
}

/// The owner reference of an object's controller.
pub fn controller_of(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// Whether the object with this UID is an object's controller.
pub fn is_controlled_by(meta: &ObjectMeta, uid: &str) -> bool {
    controller_of(meta).is_some_and(|owner| owner.uid == uid)
}

/// Whether a pod with this status has succeeded or failed.
pub fn is_finished(status: Option<&PodStatus>) -> bool {
    status.and_then(|status| status.phase.as_deref()).is_some_and(super::is_final_phase)
}

/// The statuses of a pod's regular containers, and then those of its init containers.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    status.container_statuses.iter().chain(&status.init_container_statuses).flatten()
}

/// Whether a node has a condition with this status.
pub fn has_node_condition(node: &Node, kind: &str, status: &str) -> bool {
    let mut conditions = node.status.iter().flat_map(|node| node.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == kind && condition.status == status)
}

/// Whether a node's `Ready` condition is true.
pub fn is_node_ready(node: &Node) -> bool {
    has_node_condition(node, "Ready", "True")
}

/// Whether a node has stopped reporting to the control plane.
pub fn is_node_unreachable(node: &Node) -> bool {
    has_node_condition(node, "Ready", "Unknown")
}

/// Whether an init container keeps running beside the pod's containers.
pub fn is_sidecar(init_container: &Container) -> bool {
    init_container.restart_policy.as_deref() == Some("Always")
}
