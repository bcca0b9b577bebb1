//! Objects as server-side apply sees them: trees of fields that have owners.
//!
//! Structs and maps are *granular* (each field has its own owners) unless the schema marks them
//! atomic. Lists are atomic unless they are *associative*: a set, or a map with key fields.

mod compare;
mod config;
mod merge;

pub use compare::{Comparison, compare, compare_stored};
pub use config::field_set;
pub use merge::{merge, prune};

use super::fieldset;
use crate::schema::{Field, FieldType, ListKind, Schema};
use serde_json::Value;
use std::sync::LazyLock;

static ANY: FieldType = FieldType::Any;
static ATOMIC_MAP: LazyLock<FieldType> =
    LazyLock::new(|| FieldType::Map { value: Box::new(FieldType::Any), atomic: true });
static EMPTY_STRING: Value = Value::String(String::new());

/// Looks up the types of a value's children.
#[derive(Clone, Copy)]
struct Walk<'s> {
    schema: &'s Schema,
}

fn is_associative(ty: &FieldType) -> bool {
    matches!(ty, FieldType::List { kind: ListKind::Set | ListKind::Map(_), .. })
}

fn item_type(ty: &FieldType) -> &FieldType {
    match ty {
        FieldType::List { item, .. } => item,
        _ => &ANY,
    }
}

/// The type of a map's value, or of a struct's `field`.
fn type_of_child<'t>(ty: &'t FieldType, field: Option<&'t Field>) -> &'t FieldType {
    match (ty, field) {
        (FieldType::Map { value, .. }, _) => value,
        (_, None | Some(Field { granular: Some(true), .. })) => &ANY,
        (_, Some(Field { granular: Some(false), .. })) => &ATOMIC_MAP,
        (_, Some(field)) => &field.ty,
    }
}

impl<'s> Walk<'s> {
    fn is_granular(self, ty: &FieldType) -> bool {
        match ty {
            FieldType::Struct(id) => !self.schema.get(*id).atomic,
            FieldType::Map { atomic, .. } => !atomic,
            FieldType::Any | FieldType::Either(_) => true,
            _ => false,
        }
    }

    fn field(self, ty: &FieldType, name: &str) -> Option<&'s Field> {
        match ty {
            FieldType::Struct(id) => self.schema.get(*id).fields.get(name),
            _ => None,
        }
    }

    fn child_type<'t>(self, ty: &'t FieldType, name: &str) -> &'t FieldType
    where
        's: 't,
    {
        type_of_child(ty, self.field(ty, name))
    }

    /// The path element of an item of an associative list. A missing key field has its default.
    fn element(self, item: &Value, list: &FieldType) -> Result<Box<str>, String> {
        let FieldType::List { kind: ListKind::Map(keys), item: ty } = list else {
            return match item {
                Value::Null => {
                    Err("associative list without keys has an element that's an explicit null"
                        .into())
                }
                item => Ok(fieldset::item_value(item)),
            };
        };
        let map = match item {
            Value::Object(map) => map,
            Value::Null => Err("associative list with keys may not have a null element")?,
            _ => Err("associative list with keys may not have non-map elements")?,
        };
        let value = |key: &str| {
            map.get(key).or_else(|| {
                let field = self.field(ty, key)?;
                let zero = || (!field.pointer).then(|| field.implicit().unwrap_or(&EMPTY_STRING));
                field.default.as_ref().or_else(zero)
            })
        };
        let mut found: Vec<(&str, &Value)> =
            keys.iter().filter_map(|key| Some((key.as_str(), value(key)?))).collect();
        if found.is_empty() {
            return Err(format!(
                "associative list with keys has an element that omits all key fields {keys:?} (and doesn't have default values for any key fields)"
            ));
        }
        found.sort_unstable_by_key(|(name, _)| *name);
        Ok(fieldset::item_keys(found.into_iter()))
    }

    /// The path elements of all items. None if the list is atomic or has an item without a key,
    /// which makes it one value. Elements may repeat: only apply rejects duplicate keys.
    fn elements(self, list: &[Value], ty: &FieldType) -> Option<Vec<Box<str>>> {
        is_associative(ty).then(|| list.iter().map(|item| self.element(item, ty).ok()).collect())?
    }
}
