//! The part of an object that users change, and the patch that repeats their changes.

use crate::client::PatchType;
use crate::discovery::ApiResource;
use crate::threeway;
use crate::values::remove;
use rkube_api::extensions::annotations::is_status;
use serde_json::Value;

pub const FIELD_MANAGER: &str = "kubectl-edit";
/// The fields of `metadata` that belong to one incarnation of an object.
const SERVER_METADATA: [&str; 7] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
];

/// Removes the status, and the metadata that the server and its controllers maintain.
pub fn without_server_fields(mut object: Value) -> Value {
    remove(&mut object, &[], "status");
    for field in SERVER_METADATA {
        remove(&mut object, &["metadata"], field);
    }
    // Both maps are always present, so that a patch removes single keys and never a whole map.
    for field in ["annotations", "labels"] {
        if !object["metadata"][field].is_object() {
            object["metadata"][field] = serde_json::json!({});
        }
    }
    if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
        annotations.retain(|key, _| !is_status(key));
    }
    object
}

/// The patch that repeats the user's changes from `old` to `new`, and its type.
pub fn patch_between(resource: &ApiResource, old: &Value, new: &Value) -> (PatchType, Value) {
    let schema = rkube_api::schema::builtin();
    match schema.id_of_kind(&resource.group, &resource.version, &resource.kind) {
        Some(root) => (PatchType::Strategic, threeway::strategic_two_way(schema, root, old, new)),
        None => (PatchType::Merge, threeway::json_merge_two_way(old, new)),
    }
}
