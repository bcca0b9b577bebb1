//! The last-applied-configuration annotation, and the patches that are computed from it.

use crate::client::PatchType;
use crate::printers::json;
use crate::resource::Info;
use crate::threeway;
use crate::values::entry;
use rkube_api::meta::LAST_APPLIED;
use serde_json::Value;

/// How many times a write is retried after a conflict.
pub const CONFLICT_RETRIES: u32 = 5;

/// Returns the manifest with a copy of itself in the last-applied annotation.
pub fn modified(object: &Value) -> Value {
    let mut object = unannotated(object);
    let text = format!("{}\n", json::compact(&object));
    object["metadata"]["annotations"][LAST_APPLIED] = text.into();
    object
}

/// The manifest with an annotations map, but without the last-applied annotation.
pub fn unannotated(object: &Value) -> Value {
    let mut object = object.clone();
    let annotations = entry(&mut object, &["metadata", "annotations"]);
    match annotations.as_object_mut() {
        Some(map) => {
            map.remove(LAST_APPLIED);
        }
        None => *annotations = Value::Object(Default::default()),
    }
    object
}

/// The last applied manifest; null if it is missing or invalid.
pub fn last_applied(current: &Value) -> Value {
    let text = current["metadata"]["annotations"][LAST_APPLIED].as_str().unwrap_or("");
    serde_json::from_str(text).unwrap_or(Value::Null)
}

/// The patch from the live object to the manifest, and its type.
pub fn patch_for(info: &Info, modified: &Value, current: &Value) -> (PatchType, Value) {
    let original = last_applied(current);
    let schema = rkube_api::schema::builtin();
    let r = &info.resource;
    match schema.id_of_kind(&r.group, &r.version, &r.kind) {
        Some(root) => {
            (PatchType::Strategic, threeway::strategic(schema, root, &original, modified, current))
        }
        None => (PatchType::Merge, threeway::json_merge(&original, modified, current)),
    }
}
