//! The fields of a Secret that no view sends to the browser until the user requests them.

use rkube_api::meta;
use rkube_wire::diff::HIDDEN;
use serde_json::Value;

/// The maps of a Secret whose values are masked. Some tools copy the whole object into an annotation.
const MASKED: [&[&str]; 2] = [&["data"], &["metadata", "annotations"]];

pub fn is_secret(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Secret"
}

/// The path and the value of each masked field. Only a Secret has any.
pub fn masked_fields(object: &Value) -> Vec<(Vec<&str>, &Value)> {
    let fields_of = |path: &'static [&'static str]| {
        let map = meta::at(object, path).and_then(Value::as_object).into_iter().flatten();
        map.map(move |(key, value)| ([path, &[key.as_str()]].concat(), value))
    };
    if !is_secret(object) {
        return Vec::new();
    }
    MASKED.into_iter().flat_map(fields_of).collect()
}

/// Copies an object, with what `replace` returns for each masked field.
pub fn map_masked(object: &Value, replace: impl Fn(&[&str], &Value) -> Value) -> Value {
    let mut copy = object.clone();
    for (path, value) in masked_fields(object) {
        *meta::at_mut(&mut copy, &path).expect("the copy has the same fields") =
            replace(&path, value);
    }
    copy
}

/// Copies an object, with a placeholder for each masked field.
pub fn masked(object: &Value) -> Value {
    map_masked(object, |_, _| HIDDEN.into())
}
