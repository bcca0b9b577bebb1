//! Tells whether a supporting object is as a command has applied it, and turns one of the cluster back into a manifest. Pure.

use crate::session::FIELD_MANAGER;
use rkube_api::kinds;
use rkube_api::object::{fields, find_annotation, list, name};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

/// An annotation with a hash of the object as it was last applied, so that an unchanged object needs no request.
pub const APPLIED_HASH: &str = "compose.rkube.dev/applied-hash";

/// The fields of a Secret or a ConfigMap that hold its values.
pub const DATA_FIELDS: [&str; 3] = ["data", "binaryData", "stringData"];
/// The fields of a Service's spec that the API server allocates.
const ALLOCATED_FIELDS: [&str; 5] =
    ["clusterIP", "clusterIPs", "healthCheckNodePort", "ipFamilies", "ipFamilyPolicy"];
const OWN_PREFIX: &str = "compose.rkube.dev/";

/// A manifest with its hash. One that has a hash keeps it.
pub fn stamped(manifest: &Value) -> Value {
    let mut stamped = manifest.clone();
    if find_annotation(manifest, APPLIED_HASH).is_none() {
        let hash = rkube_api::hex(&Sha256::digest(manifest.to_string()));
        stamped["metadata"]["annotations"][APPLIED_HASH] = json!(hash);
    }
    stamped
}

/// Removes the hash of a manifest that is about to be edited.
pub fn unstamp(manifest: &mut Value) {
    if let Some(annotations) =
        manifest.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut)
    {
        annotations.remove(APPLIED_HASH);
    }
}

/// Whether an object, of which the metadata suffices, was applied from a [`stamped`] manifest and not edited since.
pub fn is_as_applied(live: &Value, manifest: &Value) -> bool {
    let has_same_hash =
        find_annotation(live, APPLIED_HASH) == find_annotation(manifest, APPLIED_HASH);
    has_same_hash && !was_edited(live, manifest)
}

fn managers(live: &Value) -> &[Value] {
    list(&live["metadata"]["managedFields"])
}

/// The set of the fields that Compose has applied, and that nobody has changed since.
fn applied_fields(live: &Value) -> Option<&Value> {
    let is_own =
        |entry: &&Value| entry["manager"] == FIELD_MANAGER && entry["operation"] == "Apply";
    managers(live).iter().find(is_own).map(|entry| &entry["fieldsV1"])
}

/// Another writer takes the fields that it changes out of Compose's set. A Secret's set may have `stringData` for its `data`.
fn was_edited(live: &Value, manifest: &Value) -> bool {
    let Some(applied) = applied_fields(live) else { return !managers(live).is_empty() };
    let has_foreign_data = |entry: &Value| {
        entry["manager"] != FIELD_MANAGER && entry["fieldsV1"]["f:data"].is_object()
    };
    let parts = [
        (&applied["f:spec"], &manifest["spec"]),
        (&applied["f:metadata"]["f:annotations"], &manifest["metadata"]["annotations"]),
    ];
    let has_all_fields = parts.iter().all(|(set, value)| value.is_null() || covers(set, value));
    !has_all_fields || managers(live).iter().any(has_foreign_data)
}

/// Whether a set of managed fields has all parts of a value. An empty set stands for an atomic value.
fn covers(set: &Value, value: &Value) -> bool {
    let Some(members) = set.as_object() else { return false };
    match value {
        _ if members.is_empty() => true,
        Value::Object(entries) => {
            entries.iter().all(|(key, value)| covers(&set[format!("f:{key}")], value))
        }
        Value::Array(items) => items
            .iter()
            .all(|item| members.iter().any(|(key, set)| is_key_of(key, item) && covers(set, item))),
        _ => true,
    }
}

/// Whether a member of a set stands for an item of a list. The member has the defaults of the keys that the item omits.
fn is_key_of(member: &str, item: &Value) -> bool {
    let keys = member.strip_prefix("k:").and_then(|keys| serde_json::from_str::<Value>(keys).ok());
    keys.is_none_or(|keys| {
        fields(&keys).all(|(key, value)| item[key].is_null() || item[key] == *value)
    })
}

/// The manifest of a supporting object of the cluster, without the labels and annotations that others have added.
pub fn manifest_of(live: &Value) -> Value {
    let applied = applied_fields(live).unwrap_or(&Value::Null);
    let own = |part: &str| {
        let set = &applied["f:metadata"][format!("f:{part}")];
        let is_own = |key: &str| key.starts_with(OWN_PREFIX) || set[format!("f:{key}")].is_object();
        let entries = fields(&live["metadata"][part]).filter(|(key, _)| is_own(key));
        Map::from_iter(entries.map(|(key, value)| (key.clone(), value.clone())))
    };
    let metadata = json!({
        "name": name(live),
        "namespace": live["metadata"]["namespace"],
        "labels": own("labels"),
        "annotations": own("annotations"),
    });
    let content = fields(live).filter(|(key, _)| !matches!(key.as_str(), "metadata" | "status"));
    let mut manifest = Value::from_iter(content.map(|(key, value)| (key.clone(), value.clone())));
    manifest["metadata"] = metadata;
    if live["kind"] == kinds::SERVICE.name
        && let Some(spec) = manifest["spec"].as_object_mut()
    {
        // The type, which `stop` changes, decides which other fields are valid.
        spec.retain(|field, value| !ALLOCATED_FIELDS.contains(&field.as_str()) || *value == "None");
    }
    let is_foreign =
        |entry: &Value| entry["manager"] != FIELD_MANAGER && entry["subresource"].is_null();
    let has_foreign_content =
        |entry: &Value| ["f:spec", "f:data"].iter().any(|part| entry["fieldsV1"][part].is_object());
    if managers(live).iter().any(|entry| is_foreign(entry) && has_foreign_content(entry)) {
        unstamp(&mut manifest);
    }
    manifest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_whose_fields_another_writer_has_taken_is_applied_again() {
        let manifest = stamped(
            &json!({"kind": "Service", "spec": {"selector": {"a": "b"}, "ports": [{"port": 80, "targetPort": 81}]}}),
        );
        let live = |port_fields: Value| {
            let set = json!({
                "f:metadata": {"f:annotations": {format!("f:{APPLIED_HASH}"): {}}},
                "f:spec": {"f:selector": {}, "f:ports": {r#"k:{"port":80,"protocol":"TCP"}"#: port_fields}},
            });
            let mut live = manifest.clone();
            live["metadata"]["managedFields"] =
                json!([{"manager": FIELD_MANAGER, "operation": "Apply", "fieldsV1": set}]);
            live
        };
        assert!(is_as_applied(
            &live(json!({".": {}, "f:port": {}, "f:targetPort": {}})),
            &manifest
        ));
        assert!(!is_as_applied(&live(json!({".": {}, "f:port": {}})), &manifest));
    }
}
