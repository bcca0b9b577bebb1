//! Converts the finished tree to JSON in the shape that Compose prints.

use crate::schema::{Field, Presence, Type};
use crate::tree::{Kind, Node};
use serde_json::Value;

/// Converts a node. Unknown `x-` keys of objects are left out.
pub fn render(node: &Node, schema: &Type) -> Value {
    match (schema, &node.kind) {
        (Type::Printed(convert, inner), _) => convert(render(node, inner)),
        (Type::Mount(inner) | Type::Nullable(inner) | Type::Short(_, inner), _) => {
            render(node, inner)
        }
        (Type::IntOr(inner), Kind::Map(_)) => render(node, inner),
        (Type::List(inner, _), Kind::List(items)) => {
            items.iter().map(|n| render(n, inner)).collect()
        }
        (Type::Map(inner) | Type::Named(inner), Kind::Map(map)) => {
            map.iter().map(|(key, value)| (key.clone(), render(value, inner))).collect()
        }
        (Type::Object(fields), Kind::Map(_)) => {
            fields.iter().filter_map(|field| Some((field.0, render_field(node, field)?))).collect()
        }
        _ => node.to_json(),
    }
}

fn render_field(object: &Node, Field(key, schema, presence): &Field) -> Option<Value> {
    let value = match (object.get(key), presence) {
        (_, Presence::Hidden) => return None,
        (Some(node), _) => render(node, schema),
        (None, Presence::Always) if matches!(schema, Type::Command) => Value::Null,
        (None, Presence::Always) => render(&Node::map([], &object.at), schema),
        (None, _) => return None,
    };
    let is_printed = match presence {
        Presence::Optional | Presence::Required => !is_zero(&value, schema),
        Presence::DefaultTrue => value == false,
        _ => true,
    };
    is_printed.then_some(value)
}

fn is_zero(value: &Value, schema: &Type) -> bool {
    match (value, schema.core()) {
        (Value::Null, _) => true,
        (Value::Bool(flag), _) => !flag,
        (Value::Number(_), _) => *value == 0,
        (Value::String(text), Type::Bytes) => text == "0",
        (Value::String(text), Type::Duration) => text == "0s",
        (Value::String(text), _) => text.is_empty(),
        (Value::Array(items), _) => items.is_empty(),
        (Value::Object(_), Type::Object(_)) => false,
        (Value::Object(map), _) => map.is_empty(),
    }
}

/// Doubles every `$`, so that loading the value again gives the same strings.
pub fn escape_dollars(value: &Value) -> Value {
    match value {
        Value::String(text) => text.replace('$', "$$").into(),
        Value::Array(items) => items.iter().map(escape_dollars).collect(),
        Value::Object(map) => {
            map.iter().map(|(key, value)| (key.replace('$', "$$"), escape_dollars(value))).collect()
        }
        _ => value.clone(),
    }
}

// The conversions that the schema names.

pub fn sort_strings(mut value: Value) -> Value {
    if let Value::Array(items) = &mut value {
        items.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    value
}

pub fn ssh_keys(value: Value) -> Value {
    let keys = value.as_object().into_iter().flatten();
    keys.map(|(id, path)| path.as_str().map_or(id.clone(), |path| format!("{id}={path}"))).collect()
}

pub fn capitalize_keys(value: Value) -> Value {
    let entries = value.as_object().into_iter().flatten();
    entries.map(|(key, value)| (rkube_api::text::capitalized(key), value.clone())).collect()
}
