//! The content hash that is appended to the names of config maps and secrets, as kubectl computes
//! it.

use crate::kustomize::resource::Res;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Hashes an object's contents and name, giving for example `f2m7mc7gkh`.
pub fn of(object: &Value) -> String {
    hash(object, &object["metadata"]["name"])
}

fn hash(object: &Value, name: &Value) -> String {
    let or_empty = |v: &Value| if v.is_null() { json!("") } else { v.clone() };
    let text = if object["kind"] == "Secret" {
        let mut content = json!({"kind": "Secret", "type": or_empty(&object["type"]), "name": name, "data": or_empty(&object["data"])});
        if object["stringData"].is_object() {
            content["stringData"] = object["stringData"].clone();
        }
        content
    } else {
        let mut content =
            json!({"kind": "ConfigMap", "name": name, "data": or_empty(&object["data"])});
        if object["binaryData"].is_object() {
            content["binaryData"] = object["binaryData"].clone();
        }
        content
    };
    let digest = Sha256::digest(crate::printers::json::compact(&text).as_bytes());
    let hex = rkube_api::hex(&digest[..5]);
    // Replace vowels and look-alike digits, so that the hash cannot spell a word.
    hex.chars()
        .map(|c| match c {
            '0' => 'g',
            '1' => 'h',
            '3' => 'k',
            'a' => 'm',
            'e' => 't',
            other => other,
        })
        .collect()
}

/// Appends the hash suffixes that generators requested. Only the contents are hashed, so a name prefix does not change
/// the suffix.
pub(super) fn add(all: &mut [Res]) -> Result<(), String> {
    for res in all.iter_mut().filter(|r| r.hashed) {
        res.record_name();
        let name = format!("{}-{}", res.name(), hash(&res.object, &Value::from("")));
        res.object["metadata"]["name"] = name.into();
    }
    Ok(())
}
