//! Detects duplicate items in lists of type set or map.

use super::Node;
use crate::error::FieldError;
use crate::schema::ListKind;
use serde_json::{Map, Value};
use std::collections::HashSet;

/// Adds an error for each duplicate item in an object's lists, except in lists that are unchanged from `old`.
pub(super) fn duplicates(
    node: &Node,
    object: &Value,
    old: Option<&Value>,
    errors: &mut Vec<FieldError>,
) {
    walk(node, object, old, String::new(), errors);
}

fn walk(
    node: &Node,
    value: &Value,
    old: Option<&Value>,
    path: String,
    errors: &mut Vec<FieldError>,
) {
    if old == Some(value) {
        return;
    }
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let old = old.and_then(|o| o.get(key));
                if let Some(field) = node.properties.get(key.as_str()) {
                    let dot = if path.is_empty() { "" } else { "." };
                    walk(field, value, old, format!("{path}{dot}{key}"), errors);
                } else if let Some(inner) = node.additional.as_deref() {
                    walk(inner, value, old, format!("{path}[{key}]"), errors);
                }
            }
        }
        Value::Array(items) => {
            list(node, items, &path, errors);
            let Some(inner) = node.items.as_deref() else { return };
            for (index, value) in items.iter().enumerate() {
                walk(inner, value, None, format!("{path}[{index}]"), errors);
            }
        }
        _ => {}
    }
}

fn list(node: &Node, items: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    let identity = |item: &Value| match node.list.kind() {
        ListKind::Atomic => None,
        ListKind::Set => Some(item.clone()),
        ListKind::Map(keys) => {
            let item = item.as_object()?;
            let found: Map<String, Value> =
                keys.iter().filter_map(|k| Some((k.clone(), item.get(k)?.clone()))).collect();
            Some(Value::Object(found))
        }
    };
    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let Some(identity) = identity(item) else { continue };
        if !seen.insert(identity.to_string()) {
            let path = format!("{path}[{index}]");
            errors.push(FieldError::Duplicate { path, value: identity });
        }
    }
}
