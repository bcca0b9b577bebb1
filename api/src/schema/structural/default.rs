//! Applies the defaults of a structural schema, and drops nulls from non-nullable fields.

use super::Node;
use serde_json::Value;

/// Sets the schema's defaults for absent fields and for non-nullable fields that are null.
pub fn apply_defaults(node: &Node, value: &mut Value) {
    match value {
        Value::Object(map) => {
            for (name, field) in &node.properties {
                let Some(default) = &field.default else { continue };
                if map.get(&**name).is_none_or(|v| v.is_null() && !field.nullable) {
                    map.insert(name.to_string(), default.clone());
                }
            }
            for (key, value) in map.iter_mut() {
                match (node.properties.get(key.as_str()), node.additional.as_deref()) {
                    (Some(field), _) => apply_defaults(field, value),
                    (None, Some(inner)) => item(inner, value),
                    (None, None) => {}
                }
            }
        }
        Value::Array(items) => {
            if let Some(inner) = node.items.as_deref() {
                items.iter_mut().for_each(|value| item(inner, value));
            }
        }
        _ => {}
    }
}

fn item(node: &Node, value: &mut Value) {
    if let (Value::Null, false, Some(default)) = (&*value, node.nullable, &node.default) {
        *value = default.clone();
    }
    apply_defaults(node, value);
}

/// Removes nulls from non-nullable fields that have no default.
pub fn drop_nulls(node: &Node, value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|key, value| {
                let inner = node.properties.get(key.as_str()).or(node.additional.as_deref());
                !value.is_null() || inner.is_none_or(|n| n.nullable)
            });
            for (key, value) in map.iter_mut() {
                let inner = node.properties.get(key.as_str()).or(node.additional.as_deref());
                if let Some(inner) = inner {
                    drop_nulls(inner, value);
                }
            }
        }
        Value::Array(items) => {
            if let Some(inner) = node.items.as_deref() {
                items.iter_mut().for_each(|value| drop_nulls(inner, value));
            }
        }
        _ => {}
    }
}
