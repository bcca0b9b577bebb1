//! Helpers to read and default the fields of a JSON object. As in Go, an empty string and null count as unset.

use crate::object;
pub(super) use crate::object::fields;
use crate::quantity::Quantity;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A field that is present and not null.
pub(super) fn get<'a>(value: &'a Value, key: &str) -> Option<&'a Value> {
    value.get(key).filter(|v| !v.is_null())
}

/// A list's items with their indexes; empty if the field is missing or not a list.
pub(super) fn items<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = (usize, &'a Value)> {
    object::list(&value[key]).iter().enumerate()
}

/// A list's objects, mutably; empty if the field is missing or not a list.
pub(super) fn items_mut<'a>(
    value: &'a mut Value,
    key: &str,
) -> impl Iterator<Item = &'a mut Value> {
    let list = value.get_mut(key).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter(|item| item.is_object())
}

/// The length of a list or map; 0 if it is missing.
pub(super) fn len(value: &Value, key: &str) -> usize {
    match value.get(key) {
        Some(Value::Array(list)) => list.len(),
        Some(Value::Object(map)) => map.len(),
        _ => 0,
    }
}

/// A string field, empty if missing.
pub(super) fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    object::text(&value[key])
}

/// An integer field.
pub(super) fn int(value: &Value, key: &str) -> Option<i64> {
    value.get(key).and_then(Value::as_i64)
}

/// A boolean field, false if missing.
pub(super) fn flag(value: &Value, key: &str) -> bool {
    value.get(key).and_then(Value::as_bool).unwrap_or(false)
}

/// Whether a field is missing, null or the empty string.
pub(super) fn unset(value: &Value, key: &str) -> bool {
    match value.get(key) {
        None | Some(Value::Null) => true,
        Some(Value::String(s)) => s.is_empty(),
        Some(_) => false,
    }
}

/// Sets a field of an object to `default` if the field is unset.
pub(super) fn default_to(value: &mut Value, key: &str, default: impl Into<Value>) {
    if unset(value, key)
        && let Some(map) = value.as_object_mut()
    {
        map.insert(key.into(), default.into());
    }
}

/// The object at a key, created if missing; None if the value is not an object.
pub(super) fn child<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    default_to(value, key, Map::new());
    existing(value, key)
}

/// The object at `key`, if present.
pub(super) fn existing<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    value.get_mut(key).filter(|v| v.is_object())
}

/// Copies a key from `from` to `value`, or removes it if `from` lacks it.
pub(super) fn carry_over(value: &mut Value, from: &Value, key: &str) {
    // The values are usually equal, and comparing is far cheaper than copying.
    if let Some(map) = value.as_object_mut().filter(|map| map.get(key) != from.get(key)) {
        match from.get(key) {
            Some(kept) => map.insert(key.into(), kept.clone()),
            None => map.remove(key),
        };
    }
}

/// Removes a key.
pub(super) fn remove(value: &mut Value, key: &str) -> Option<Value> {
    value.as_object_mut().and_then(|map| map.remove(key))
}

/// Boolean fields that are not pointers in Go, and so are omitted when false.
const PLAIN_FLAGS: &[&str] = &[
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "paused",
    "readOnly",
    "stdin",
    "stdinOnce",
    "tty",
    "unschedulable",
];
/// Maps that Go omits when they are empty.
const PLAIN_MAPS: &[&str] = &[
    "annotations",
    "binaryData",
    "data",
    "labels",
    "limits",
    "matchLabels",
    "nodeSelector",
    "options",
    "overhead",
    "parameters",
    "requests",
    "selector",
    "volumeAttributes",
];

/// Maps of quantities.
const QUANTITY_MAPS: &[&str] = &["limits", "overhead", "requests"];

/// Whether a value is equivalent to an absent field: a Go client drops such values in a round trip.
fn is_negligible(key: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty() && PLAIN_MAPS.contains(&key),
        Value::Bool(flag) => !flag && PLAIN_FLAGS.contains(&key),
        Value::Number(_) => {
            value == 0 && matches!(key, "hostPort" | "initialDelaySeconds" | "minReadySeconds")
        }
    }
}

/// Whether two values are semantically equal.
pub(super) fn equivalent(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(left), Value::Object(right)) => {
            let covered = |one: &Map<String, Value>, other: &Map<String, Value>, deep: bool| {
                one.iter().all(|(key, value)| match other.get(key) {
                    Some(matching) => !deep || equivalent_at(key, value, matching),
                    None => is_negligible(key, value),
                })
            };
            covered(left, right, true) && covered(right, left, false)
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| equivalent(a, b))
        }
        (a, b) => a == b,
    }
}

fn equivalent_at(key: &str, a: &Value, b: &Value) -> bool {
    // In a map of strings, an entry with an empty value is significant.
    let is_flat =
        |map: &Value| map.as_object().is_some_and(|map| map.values().all(Value::is_string));
    let are_maps = PLAIN_MAPS.contains(&key) && is_flat(a) && is_flat(b);
    (is_negligible(key, a) && is_negligible(key, b))
        || (if are_maps { a == b } else { equivalent(a, b) })
        || (QUANTITY_MAPS.contains(&key) && are_same_amounts(a, b))
}

/// Whether two maps hold equal quantities regardless of spelling, such as `0.5` and `500m`.
fn are_same_amounts(a: &Value, b: &Value) -> bool {
    let amounts = |value: &Value| -> Option<BTreeMap<String, Quantity>> {
        let amount = |v| Quantity::from_value(v).ok().map(Quantity::rounded_to_milli);
        value.as_object()?.iter().map(|(k, v)| Some((k.clone(), amount(v)?))).collect()
    };
    amounts(a).is_some_and(|known| amounts(b) == Some(known))
}

/// Whether a field, which may be missing, is equivalent in both objects.
pub(super) fn same_field(a: &Value, b: &Value, key: &str) -> bool {
    let unset = &Value::Null;
    equivalent_at(key, a.get(key).unwrap_or(unset), b.get(key).unwrap_or(unset))
}

/// The cell of the `Name` column.
pub(super) fn name_cell(object: &Value) -> Value {
    object::name(object).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_that_go_omits_are_equivalent_to_absent() {
        for (a, b, same) in [
            (json!({"tty": false, "env": [], "value": "", "x": null}), json!({}), true),
            (json!({"a": [{"command": []}]}), json!({"a": [{}]}), true),
            (json!({"nodeSelector": {}}), json!({}), true),
            (json!({"nodeSelector": {"gpu": ""}}), json!({"nodeSelector": {}}), false),
            (json!({"emptyDir": {}}), json!({}), false),
            (json!({"allowPrivilegeEscalation": false}), json!({}), false),
            (json!({"runAsUser": 0}), json!({}), false),
            (json!({"limits": {"cpu": "0.5"}}), json!({"limits": {"cpu": "500m"}}), true),
            (json!({"limits": {"cpu": "0.5"}}), json!({"limits": {"cpu": "501m"}}), false),
            (json!({"value": "0.5"}), json!({"value": "500m"}), false),
            (json!({"a": 1}), json!({"a": 2}), false),
            (json!({"a": [1]}), json!({"a": [1, 2]}), false),
        ] {
            assert_eq!(equivalent(&a, &b), same, "{a} {b}");
            assert_eq!(equivalent(&b, &a), same, "{b} {a}");
        }
    }
}
