//! Computes the fields in which two objects differ.

use super::{Walk, item_type, type_of_child};
use crate::patch::fieldset::{self, FieldSet};
use crate::schema::{FieldType, Schema, TypeId};
use serde_json::{Map, Value};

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
    fn put(&mut self, element: impl FnOnce() -> Box<str>, below: Comparison) {
        match (below.changed.is_empty(), below.removed.is_empty()) {
            (true, true) => {}
            (false, true) => self.changed.put(element(), below.changed),
            (true, false) => self.removed.put(element(), below.removed),
            (false, false) => {
                let element = element();
                self.changed.put(element.clone(), below.changed);
                self.removed.put(element, below.removed);
            }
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
        let maps = if self.walk.is_granular(ty) {
            [old, new].map(|value| value?.as_object())
        } else {
            [None, None]
        };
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
        if maps.iter().any(Option::is_some) {
            self.maps(maps, ty, &mut out);
        }
        if lists.iter().any(Option::is_some) {
            self.lists(lists, item_type(ty), &mut out);
        }
        out
    }

    fn maps(&self, [old, new]: [Fields<'_>; 2], ty: &FieldType, out: &mut Comparison) {
        let has = |map: Fields<'_>, name: &str| map.is_some_and(|map| map.contains_key(name));
        let has_old = old.is_some();
        let has_new = new.is_some();
        let mut compare = |name: &str, old: Option<&Value>, new: Option<&Value>| {
            if old.is_some() && old == new {
                return;
            }
            let field = self.walk.field(ty, name);
            let implicit =
                if self.implicit { field.and_then(|field| field.implicit()) } else { None };
            let mut old = if has_old { old.or(implicit) } else { None };
            let new = if has_new { new.or(implicit) } else { None };
            // Upstream reads a stored empty list back as null.
            if old.and_then(Value::as_array).is_some_and(Vec::is_empty) && old != new {
                old = implicit.or(old);
            }
            out.put(|| fieldset::field(name), self.values(old, new, type_of_child(ty, field)));
        };
        // Both maps are sorted by name.
        let mut olds = old.into_iter().flatten().peekable();
        for (name, value) in new.into_iter().flatten() {
            while let Some((removed, value)) = olds.next_if(|(old, _)| *old < name) {
                compare(removed, Some(value), None);
            }
            let old = olds.next_if(|(old, _)| *old == name);
            compare(name, old.map(|(_, value)| value), Some(value));
        }
        olds.for_each(|(removed, value)| compare(removed, Some(value), None));
        if let FieldType::Struct(id) = ty
            && self.implicit
            && has_old != has_new
        {
            let fields = self.walk.schema.get(*id).fields.iter();
            let absent = fields.filter(|(k, f)| f.implicit().is_some() && !has(old.or(new), k));
            absent.for_each(|(name, _)| compare(name, None, None));
        }
    }

    /// Items with the same key are compared as one value.
    fn lists(&self, lists: [Items<'_>; 2], ty: &FieldType, out: &mut Comparison) {
        let [old, new] = lists.map(Option::unwrap_or_default);
        let old = old.into_iter().map(|(element, item)| (element, Side::Old, item));
        let new = new.into_iter().map(|(element, item)| (element, Side::New, item));
        let mut items: Vec<_> = old.chain(new).collect();
        items.sort_by(|a, b| a.0.cmp(&b.0));
        for same_key in items.chunk_by_mut(|a, b| a.0 == b.0) {
            let element = std::mem::take(&mut same_key[0].0);
            let (old, new) = same_key.split_at(same_key.partition_point(|i| i.1 == Side::Old));
            if old.iter().map(|item| item.2).eq(new.iter().map(|item| item.2)) {
                continue;
            }
            let [one_old, one_new] = [old, new].map(|items| match items {
                [(_, _, item)] => Some(*item),
                _ => None,
            });
            let mut below = self.values(one_old, one_new, ty);
            below.changed.member |= new.len() > 1;
            below.removed.member |= old.len() > 1 && new.len() <= 1;
            out.put(|| element, below);
        }
    }
}

/// The list that an item is from.
#[derive(Clone, Copy, PartialEq)]
enum Side {
    Old,
    New,
}
