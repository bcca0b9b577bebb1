//! Computes the set of fields that an applied configuration specifies.

use super::{Walk, is_associative, item_type};
use crate::patch::fieldset::{self, FieldSet};
use crate::patch::go_shown;
use crate::schema::{FieldType, Scalar, Schema, TypeId};
use serde_json::{Map, Value};

/// Returns the fields of a configuration, including those that are null or zero.
///
/// # Errors
/// Lists unknown fields, values of the wrong type, and list items with missing or duplicate keys.
pub fn field_set(schema: &Schema, ty: TypeId, config: &Value) -> Result<FieldSet, String> {
    let mut reader = Reader { walk: Walk { schema }, errors: Vec::new() };
    let set = reader.value(config, &FieldType::Struct(ty), "");
    let mut errors = reader.errors;
    match errors.len() {
        0 => Ok(set),
        1 => Err(errors.remove(0)),
        _ => {
            errors.sort();
            let lines: String = errors.iter().map(|error| format!("\n  {error}")).collect();
            Err(format!("errors:{lines}"))
        }
    }
}

struct Reader<'s> {
    walk: Walk<'s>,
    errors: Vec<String>,
}

impl Reader<'_> {
    fn value(&mut self, value: &Value, ty: &FieldType, path: &str) -> FieldSet {
        if let Some(error) = type_error(value, ty) {
            self.errors.push(format!("{path}: {error}"));
            return FieldSet::default();
        }
        match value {
            Value::Object(map) if self.walk.is_granular(ty) && !map.is_empty() => {
                self.map(map, ty, path)
            }
            Value::Array(list) if is_associative(ty) => self.list(list, ty, path),
            // An atomic value is one field. Its children are only validated.
            Value::Object(map) => {
                self.map(map, ty, path);
                FieldSet::leaf()
            }
            Value::Array(list) => {
                for (i, item) in list.iter().enumerate() {
                    self.value(item, item_type(ty), &format!("{path}[{i}]"));
                }
                FieldSet::leaf()
            }
            _ => FieldSet::leaf(),
        }
    }

    fn map(&mut self, map: &Map<String, Value>, ty: &FieldType, path: &str) -> FieldSet {
        let is_closed = matches!(ty, FieldType::Struct(id) if !self.walk.schema.get(*id).preserve);
        let mut set = FieldSet::default();
        for (name, value) in map {
            let path = format!("{path}.{name}");
            let field = self.walk.field(ty, name);
            if is_closed && field.is_none() {
                self.errors.push(format!("{path}: field not declared in schema"));
                continue;
            }
            let mut child = self.value(value, self.walk.child_type(ty, name), &path);
            // A map key is user data, so it has an owner. A struct's field name does not.
            child.member |= field.is_none();
            set.put(fieldset::field(name), child);
        }
        set
    }

    fn list(&mut self, list: &[Value], ty: &FieldType, path: &str) -> FieldSet {
        let mut set = FieldSet::default();
        for (i, item) in list.iter().enumerate() {
            let element = match self.walk.element(item, ty) {
                Ok(element) => element,
                Err(error) => {
                    self.errors.push(format!("{path}: element {i}: {error}"));
                    break;
                }
            };
            let key = fieldset::shown(&element);
            if set.children.contains_key(&element) {
                self.errors.push(format!("{path}: duplicate entries for key {key}"));
            }
            let child = self.value(item, item_type(ty), &format!("{path}{key}"));
            set.put(element, FieldSet { member: true, ..child });
        }
        set
    }
}

/// Upstream's message for a value of the wrong type. Null fits every type, and any scalar fits a
/// scalar with a special format.
fn type_error(value: &Value, ty: &FieldType) -> Option<String> {
    let boxed = || format!("&{{{}}}", go_shown(value));
    match ty {
        _ if value.is_null() => None,
        FieldType::Any | FieldType::Either(_) => None,
        FieldType::Scalar(Scalar::String | Scalar::Bytes) => (!value.is_string())
            .then(|| format!("expected string, got &value.valueUnstructured{{Value:{value}}}")),
        FieldType::Scalar(Scalar::Int32 | Scalar::Int64 | Scalar::Double) => {
            let kind = match value {
                Value::Bool(_) => "bool",
                Value::String(_) => "string",
                Value::Array(_) => "[]interface {}",
                _ => "map[string]interface {}",
            };
            (!value.is_number()).then(|| format!("expected numeric (int or float), got {kind}"))
        }
        FieldType::Scalar(Scalar::Bool) => {
            (!value.is_boolean()).then(|| format!("expected boolean, got {}", boxed()))
        }
        FieldType::Scalar(_) => (value.is_object() || value.is_array())
            .then(|| format!("expected scalar, got {}", boxed())),
        FieldType::Struct(_) | FieldType::Map { .. } => {
            (!value.is_object()).then(|| format!("expected map, got {}", boxed()))
        }
        FieldType::List { .. } => {
            (!value.is_array()).then(|| format!("expected list, got {}", boxed()))
        }
    }
}
