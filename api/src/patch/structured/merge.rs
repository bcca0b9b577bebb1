//! The two steps of an apply: merging the configuration, and pruning the fields that it no longer specifies.

use super::{Walk, is_associative, item_type};
use crate::patch::fieldset::FieldSet;
use crate::schema::{FieldType, Schema, TypeId};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// Merges a configuration into an object. Null and empty values replace atomic values, and leave the
/// parts of granular ones in place.
pub fn merge(schema: &Schema, ty: TypeId, object: &mut Value, config: &Value) {
    Walk { schema }.merge(object, config, &FieldType::Struct(ty));
}

/// Removes the fields that a manager applied `last` time and that are not `owned` now.
///
/// A struct is removed as a whole when no field in it has an owner, so defaults, which have none, do
/// not keep it. A map or list that loses its last part becomes null. In a custom resource, a map that
/// is still owned stays empty instead; upstream makes it null too and then rejects its own result.
pub fn prune(schema: &Schema, ty: TypeId, object: &mut Value, last: &FieldSet, owned: &FieldSet) {
    let pruner = Pruner { walk: Walk { schema }, is_custom: schema.get(ty).custom };
    pruner.prune(object, &FieldType::Struct(ty), last, Some(owned));
}

impl Walk<'_> {
    fn merge(self, live: &mut Value, config: &Value, ty: &FieldType) {
        match (&mut *live, config) {
            (Value::Object(old), Value::Object(_) | Value::Null)
                if self.is_granular(ty) && !old.is_empty() =>
            {
                for (name, value) in config.as_object().into_iter().flatten() {
                    let slot = old.entry(name.as_str()).or_insert(Value::Null);
                    self.merge(slot, value, self.child_type(ty, name));
                }
            }
            (Value::Array(old), Value::Null) if is_associative(ty) && !old.is_empty() => {}
            (Value::Array(old), Value::Array(new)) => {
                *live = self.merge_items(std::mem::take(old), new, ty).into();
            }
            _ => *live = config.clone(),
        }
    }

    /// The items of the configuration come in its order. Each other item stays before the first
    /// item of the configuration that followed it and is not moved ahead.
    fn merge_items(self, old: Vec<Value>, new: &[Value], ty: &FieldType) -> Vec<Value> {
        let (Some(before), Some(after)) = (self.elements(&old, ty), self.elements(new, ty)) else {
            return new.to_vec();
        };
        let applied: HashSet<&str> = after.iter().map(|element| &**element).collect();
        let mut shared = HashMap::<&str, Value>::new();
        let mut live = Vec::with_capacity(old.len());
        for (element, mut item) in before.iter().map(|element| &**element).zip(old) {
            if applied.contains(element) {
                // Items with a duplicate key are replaced, not merged.
                shared.entry(element).and_modify(|v| *v = Value::Null).or_insert(item.take());
            }
            live.push((element, item));
        }
        let order: Vec<&str> =
            after.iter().map(|element| &**element).filter(|e| shared.contains_key(e)).collect();
        let mut order = order.into_iter().peekable();
        let mut live = live.into_iter().peekable();
        let mut out = Vec::with_capacity(live.len() + new.len());
        for (element, config) in after.iter().map(|element| &**element).zip(new) {
            let next_shared = order.peek().copied();
            let passes = |e: &str| !applied.contains(e) || next_shared.is_some_and(|n| n != e);
            while let Some((passed, item)) = live.next_if(|(e, _)| passes(e)) {
                out.extend((!applied.contains(passed)).then_some(item));
            }
            live.next_if(|(e, _)| *e == element || next_shared.is_none());
            order.next_if_eq(&element);
            let mut item = shared.remove(element).unwrap_or_default();
            self.merge(&mut item, config, item_type(ty));
            out.push(item);
        }
        out.extend(live.filter(|(element, _)| !applied.contains(element)).map(|(_, item)| item));
        out
    }
}

struct Pruner<'s> {
    walk: Walk<'s>,
    is_custom: bool,
}

impl Pruner<'_> {
    fn prune(&self, value: &mut Value, ty: &FieldType, last: &FieldSet, owned: Option<&FieldSet>) {
        // Returns whether a child is kept, and prunes it if so.
        let keeps = |element: &str, part: &mut Value, ty: &FieldType, is_field: bool| {
            let Some(last) = last.children.get(element) else { return true };
            let owned = owned.and_then(|owned| owned.children.get(element));
            let has = |set: &FieldSet| set.member || is_field;
            let stays = !has(last) || owned.is_some_and(has);
            if stays {
                self.prune(part, ty, last, owned);
            }
            stays
        };
        let emptied = match value {
            _ if last.children.is_empty() => false,
            Value::Object(map) if self.walk.is_granular(ty) && !map.is_empty() => {
                map.retain(|name, part| {
                    let is_field = self.walk.field(ty, name).is_some();
                    keeps(&format!("f:{name}"), part, self.walk.child_type(ty, name), is_field)
                });
                map.is_empty() && !(self.is_custom && owned.is_some_and(|owned| owned.member))
            }
            Value::Array(list) if is_associative(ty) && !list.is_empty() => {
                list.retain_mut(|item| match self.walk.element(item, ty) {
                    Ok(element) => keeps(&element, item, item_type(ty), false),
                    Err(_) => true,
                });
                list.is_empty()
            }
            _ => false,
        };
        if emptied {
            *value = Value::Null;
        }
    }
}
