//! The server-owned metadata fields, and the rules that apply to them for every kind.

use crate::ids;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::meta;
use rkube_api::object::text;
use rkube_api::registry::Kind;
use serde_json::{Map, Value};

/// Formats a time as in `metadata`.
pub fn time(now: Timestamp) -> String {
    now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// The object's metadata, which is created if it is missing.
pub fn of(value: &mut Value) -> &mut Map<String, Value> {
    if !value.get("metadata").is_some_and(Value::is_object) {
        value["metadata"] = Value::Object(Map::new());
    }
    match value.get_mut("metadata") {
        Some(Value::Object(map)) => map,
        // Created above.
        _ => unreachable!("metadata is an object"),
    }
}

/// Sets the object's namespace to the request's, or removes it from a cluster-scoped object.
///
/// # Errors
///
/// 400 if the object specifies a different namespace.
pub fn set_namespace(kind: &Kind, value: &mut Value, namespace: &str) -> Result<(), ApiError> {
    let metadata = of(value);
    if !kind.namespaced {
        metadata.remove("namespace");
        return Ok(());
    }
    let named = metadata.get("namespace").and_then(Value::as_str).unwrap_or("");
    if !named.is_empty() && named != namespace {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    metadata.insert("namespace".into(), namespace.into());
    Ok(())
}

/// Sets the UID and creation timestamp of a new object, and clears the other server-owned fields.
pub fn prepare_create(value: &mut Value, now: Timestamp) {
    let metadata = of(value);
    for key in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "resourceVersion"] {
        metadata.remove(key);
    }
    metadata.insert("uid".into(), ids::uuid().into());
    metadata.insert("creationTimestamp".into(), time(now).into());
}

/// Restores the fields that a client cannot change.
pub fn prepare_update(value: &mut Value, old: &Value) {
    let old = &old["metadata"];
    let metadata = of(value);
    let owned = [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "generateName",
        "selfLink",
    ];
    for key in owned {
        match old.get(key) {
            Some(value) => metadata.insert(key.into(), value.clone()),
            None => metadata.remove(key),
        };
    }
    metadata.remove("resourceVersion");
}

/// Removes duplicate owner references and returns a warning that lists their UIDs.
pub fn dedup_owner_references(value: &mut Value) -> Option<String> {
    let owners =
        meta::at_mut(value, &["metadata", "ownerReferences"]).and_then(Value::as_array_mut)?;
    let mut seen: Vec<Value> = Vec::with_capacity(owners.len());
    let mut duplicates: Vec<String> = Vec::new();
    for owner in std::mem::take(owners) {
        if seen.contains(&owner) {
            duplicates.push(text(&owner["uid"]).to_owned());
        } else {
            seen.push(owner);
        }
    }
    *owners = seen;
    duplicates.sort();
    duplicates.dedup();
    (!duplicates.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            duplicates.join(", ")
        )
    })
}

/// The finalizers of an object.
pub fn finalizers(value: &Value) -> Vec<&str> {
    let list = value["metadata"]["finalizers"].as_array();
    list.into_iter().flatten().filter_map(Value::as_str).collect()
}
