//! Decodes API objects into typed structs.
//!
//! Go writes a zero time and a nil slice as `null` and reads `null` or an absent field as the zero value, so
//! the API accepts and serves both. The structs of k8s-openapi reject them in a few places, such as the
//! `lastTransitionTime` of a condition. They also reject a wrong `apiVersion` or `kind` in an embedded object,
//! such as a claim template, where Go ignores both. Components decode through this module to read as Go does.

use crate::meta::{GroupVersionKind, str_at};
use crate::schema::{self, FieldType, Scalar, Schema, TypeId};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Go's zero time.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Decodes an object of a built-in kind. `item_kind` is used if the object names no kind, like the items
/// of upstream's lists.
///
/// # Errors
/// If the object does not fit `K` even after it is normalized.
pub fn from_json<K: DeserializeOwned>(
    json: &str,
    item_kind: Option<&GroupVersionKind>,
) -> serde_json::Result<K> {
    decode_with(|json| serde_json::from_str(json), json, item_kind)
}

/// A function that decodes an object's JSON.
pub type Decoder<K> = fn(&str) -> serde_json::Result<K>;

/// Like [`from_json`], with another decoder than the type's own.
///
/// # Errors
/// If `decode` rejects the object even after it is normalized.
pub fn decode_with<K>(
    decode: Decoder<K>,
    json: &str,
    item_kind: Option<&GroupVersionKind>,
) -> serde_json::Result<K> {
    // Decoding text again reuses the compiled decoder; decoding a `Value` would need a second one.
    decode(json)
        .or_else(|error| normalized(json, item_kind).map_or(Err(error), |json| decode(&json)))
}

fn normalized(json: &str, item_kind: Option<&GroupVersionKind>) -> Option<String> {
    let mut object: Value = serde_json::from_str(json).ok()?;
    let kind = match str_at(&object, &["kind"]) {
        "" => item_kind?.clone(),
        kind => GroupVersionKind::new(str_at(&object, &["apiVersion"]), kind),
    };
    let schema = schema::builtin();
    let id = schema.id_of_kind(&kind.group, &kind.version, &kind.kind)?;
    normalize_struct(schema, id, &mut object);
    Some(object.to_string())
}

fn normalize_struct(schema: &Schema, id: TypeId, value: &mut Value) {
    let Value::Object(fields) = value else { return };
    for (name, field) in schema.get(id).fields.iter() {
        match fields.get_mut(name).filter(|value| !value.is_null()) {
            Some(value) => normalize(schema, &field.ty, value),
            None if field.keeps_null() => _ = fields.insert(name.into(), ZERO_TIME.into()),
            None => {}
        }
    }
}

fn normalize(schema: &Schema, ty: &FieldType, value: &mut Value) {
    match (ty, value) {
        (FieldType::Struct(id), value) => {
            let is_object = schema.get(*id).fields.contains_key("metadata");
            if let Some(fields) = value.as_object_mut()
                && is_object
            {
                fields.retain(|name, _| name != "apiVersion" && name != "kind");
            }
            normalize_struct(schema, *id, value);
        }
        (FieldType::Scalar(Scalar::Time | Scalar::MicroTime), value @ Value::Null) => {
            *value = ZERO_TIME.into();
        }
        (FieldType::Either(_), value @ Value::Null) => *value = json!({}),
        (FieldType::Either(both), value) => {
            normalize(schema, if value.is_object() { &both.0 } else { &both.1 }, value);
        }
        (FieldType::List { .. }, value @ Value::Null) => *value = json!([]),
        (FieldType::List { item, .. }, Value::Array(items)) => {
            items.iter_mut().for_each(|value| normalize(schema, item, value));
        }
        (FieldType::Map { value: item, .. }, Value::Object(entries)) => {
            entries.values_mut().for_each(|value| normalize(schema, item, value));
        }
        _ => {}
    }
}
