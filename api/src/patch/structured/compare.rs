//! Computes the fields in which two objects differ.

use super::{Walk, item_type};
use crate::patch::fieldset::{self, FieldSet};
use crate::schema::{FieldType, Schema, TypeId};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// How an object differs from an older one.
#[derive(Debug, Default, PartialEq)]
pub struct Comparison {
    /// Fields that were added or have another value.
    pub changed: FieldSet,
    /// Fields that were removed.
    pub removed: FieldSet,
}

/// Compares two objects literally: absent, null and zero are three different values.
pub fn compare(schema: &Schema, ty: TypeId, old: &Value, new: &Value) -> Comparison {
    let comparer = Comparer { walk: Walk { schema }, implicit: false };
    comparer.values(Some(old), Some(new), &FieldType::Struct(ty))
}

/// Compares two decoded objects, in which an absent field has its implicit value. The result equals
/// that of [`compare`] after [`crate::schema::make_explicit`], without copying the objects.
pub fn compare_stored(schema: &Schema, ty: TypeId, old: &Value, new: &Value) -> Comparison {
    let comparer = Comparer { walk: Walk { schema }, implicit: true };
    comparer.values(Some(old), Some(new), &FieldType::Struct(ty))
}

impl Comparison {
    fn put(&mut self, element: impl Fn() -> Box<str>, below: Comparison) {
        if !below.changed.is_empty() {
            self.changed.put(element(), below.changed);
        }
        if !below.removed.is_empty() {
            self.removed.put(element(), below.removed);
        }
    }
}

struct Comparer<'s> {
    walk: Walk<'s>,
    implicit: bool,
}

/// The fields of a value, if it is a granular map.
type Fields<'v> = Option<&'v Map<String, Value>>;
/// The items of a value with their path elements, if it is an associative list.
type Items<'v> = Option<Vec<(Box<str>, &'v Value)>>;

impl Comparer<'_> {
    fn values(&self, old: Option<&Value>, new: Option<&Value>, ty: &FieldType) -> Comparison {
        let mut out = Comparison::default();
        if old == new {
            return out;
        }
        let granular = self.walk.is_granular(ty);
        let maps = [old, new].map(|value| value?.as_object().filter(|_| granular));
        let lists = [old, new].map(|value| {
            let list = value?.as_array()?;
            Some(self.walk.elements(list, ty)?.into_iter().zip(list).collect::<Vec<_>>())
        });
        let is_leaf =
            |value: &Value, i: usize| !value.is_null() && maps[i].is_none() && lists[i].is_none();
        let has_parts = maps.iter().flatten().any(|map| !map.is_empty())
            || lists.iter().flatten().any(|list| !list.is_empty());
        out.removed.member = new.is_none();
        out.changed.member = match (old, new) {
            (Some(old), Some(new)) => !has_parts || is_leaf(old, 0) || is_leaf(new, 1),
            (old, _) => old.is_none(),
        };
        self.maps(maps, ty, &mut out);
        self.lists(lists, item_type(ty), &mut out);
        out
    }

    fn maps(&self, [old, new]: [Fields<'_>; 2], ty: &FieldType, out: &mut Comparison) {
        let has = |map: Fields<'_>, name: &str| map.is_some_and(|map| map.contains_key(name));
        let mut compare = |name: &str| {
            let implicit = self.walk.field(ty, name).filter(|_| self.implicit);
            let implicit = implicit.and_then(|field| field.implicit());
            let [mut old, new] = [old, new].map(|map| map?.get(name).or(implicit));
            // Upstream reads a stored empty list back as null.
            if old != new && old.and_then(Value::as_array).is_some_and(Vec::is_empty) {
                old = implicit.or(old);
            }
            out.put(
                || fieldset::field(name),
                self.values(old, new, self.walk.child_type(ty, name)),
            );
        };
        new.into_iter().flat_map(Map::keys).for_each(|name| compare(name));
        old.into_iter().flat_map(Map::keys).filter(|k| !has(new, k)).for_each(|name| compare(name));
        if let FieldType::Struct(id) = ty
            && self.implicit
            && old.is_some() != new.is_some()
        {
            let fields = self.walk.schema.get(*id).fields.iter();
            let absent = fields.filter(|(k, f)| f.implicit().is_some() && !has(old.or(new), k));
            absent.for_each(|(name, _)| compare(name));
        }
    }

    /// Items with the same key are compared as one value.
    fn lists(&self, lists: [Items<'_>; 2], ty: &FieldType, out: &mut Comparison) {
        let mut by_element = BTreeMap::<Box<str>, [Vec<&Value>; 2]>::new();
        for (side, list) in lists.into_iter().enumerate() {
            for (element, item) in list.into_iter().flatten() {
                by_element.entry(element).or_default()[side].push(item);
            }
        }
        for (element, [old, new]) in by_element.into_iter().filter(|(_, [old, new])| old != new) {
            let [one_old, one_new] = [&old, &new].map(|items| match items[..] {
                [item] => Some(item),
                _ => None,
            });
            let mut below = self.values(one_old, one_new, ty);
            below.changed.member |= new.len() > 1;
            below.removed.member |= old.len() > 1 && new.len() <= 1;
            out.put(|| element.clone(), below);
        }
    }
}
