//! The metadata that the server owns, and what must hold for it whatever the kind.

use crate::ids;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::meta;
use rkube_api::registry::Kind;
use serde_json::{Map, Value};

/// A time as `metadata` has it.
pub fn time(now: Timestamp) -> String {
    now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// The object's metadata, made if it is missing.
pub fn of(value: &mut Value) -> &mut Map<String, Value> {
    if !value.get("metadata").is_some_and(Value::is_object) {
        value["metadata"] = Value::Object(Map::new());
    }
    match value.get_mut("metadata") {
        Some(Value::Object(map)) => map,
        // It was made above.
        _ => unreachable!("metadata is an object"),
    }
}

/// The name in an object, empty if there is none.
pub fn name(value: &Value) -> &str {
    rkube_api::meta::metadata_str(value, "name")
}

/// Puts the request's namespace into the object; one that belongs to none loses what it names.
///
/// # Errors
/// 400 if the object names another one.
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

/// What a new object gets, and loses if a client sent it.
pub fn prepare_create(value: &mut Value, now: Timestamp) {
    let metadata = of(value);
    for key in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "resourceVersion"] {
        metadata.remove(key);
    }
    metadata.insert("uid".into(), ids::uuid().into());
    metadata.insert("creationTimestamp".into(), time(now).into());
}

/// What a client can't change.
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

/// Removes duplicate owner references; the warning names their uids.
pub fn drop_twin_owners(value: &mut Value) -> Option<String> {
    let owners =
        meta::at_mut(value, &["metadata", "ownerReferences"]).and_then(Value::as_array_mut)?;
    let mut seen: Vec<Value> = Vec::with_capacity(owners.len());
    let mut twins: Vec<String> = Vec::new();
    for owner in std::mem::take(owners) {
        if seen.contains(&owner) {
            twins.push(owner["uid"].as_str().unwrap_or("").to_owned());
        } else {
            seen.push(owner);
        }
    }
    *owners = seen;
    twins.sort();
    twins.dedup();
    (!twins.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            twins.join(", ")
        )
    })
}

/// The finalizers of an object.
pub fn finalizers(value: &Value) -> Vec<&str> {
    let list = value["metadata"]["finalizers"].as_array();
    list.into_iter().flatten().filter_map(Value::as_str).collect()
}
