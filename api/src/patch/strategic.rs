//! Strategic merge patch: a merge patch whose lists merge by key, with directives.
//!
//! Directives: `$patch: merge|replace|delete` in a struct or list item, `$retainKeys`, `$setElementOrder/<list>` and
//! `$deleteFromPrimitiveList/<list>`. The schema specifies how each field merges. Unknown fields are merged as they
//! are; decoding the result reports them.

use crate::error::{ApiError, Reason};
use crate::schema::{Field, FieldType, Schema, TypeId};
use serde_json::{Map, Value};
use std::collections::HashMap;

const DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE_FROM: &str = "$deleteFromPrimitiveList/";

/// Merges `patch` into `object`, which has the type `ty`. A null patch changes nothing. A malformed patch yields 400,
/// 422 or 500, as upstream.
pub fn apply(schema: &Schema, ty: TypeId, object: Value, patch: &Value) -> Result<Value, ApiError> {
    let patch = match patch {
        Value::Object(patch) => patch,
        Value::Null => return Ok(object),
        other => {
            let kind = super::go_kind(other);
            let to = "into Go value of type map[string]interface {}";
            return Err(ApiError::bad_request(format!("json: cannot unmarshal {kind} {to}")));
        }
    };
    let original = match object {
        Value::Object(map) => map,
        _ => Map::new(),
    };
    let merge = Merge { schema };
    merge.map(original, patch, Shape::Struct(ty)).map(Value::Object)
}

/// The schema type of the value that a map in the patch applies to.
#[derive(Clone, Copy)]
enum Shape<'s> {
    Struct(TypeId),
    MapOf(&'s FieldType),
    Unknown,
}

impl<'s> Shape<'s> {
    fn of(ty: Option<&'s FieldType>) -> Self {
        match ty {
            Some(FieldType::Struct(id)) => Shape::Struct(*id),
            Some(FieldType::Map { value, .. }) => Shape::MapOf(value),
            _ => Shape::Unknown,
        }
    }
}

struct Merge<'s> {
    schema: &'s Schema,
}

type Object = Map<String, Value>;

impl<'s> Merge<'s> {
    fn field(&self, shape: Shape<'s>, key: &str) -> Option<&'s Field> {
        match shape {
            Shape::Struct(id) => self.schema.get(id).fields.get(key),
            _ => None,
        }
    }

    /// The shape of the value under `key`.
    fn shape(&self, shape: Shape<'s>, key: &str) -> Shape<'s> {
        match shape {
            Shape::MapOf(value) => Shape::of(Some(value)),
            _ => Shape::of(self.field(shape, key).map(|f| &f.ty)),
        }
    }

    fn map(&self, original: Object, patch: &Object, shape: Shape<'s>) -> Result<Object, ApiError> {
        match patch.get(DIRECTIVE).map(|d| d.as_str().unwrap_or("")) {
            None | Some("merge") => {}
            Some("replace") => return Ok(without_directives(patch)),
            Some("delete") => return Ok(Object::new()),
            Some(other) => return Err(unknown_directive(other, patch)),
        }
        let mut merged = retain_keys(original, patch)?;
        self.delete_from_lists(&mut merged, patch)?;
        for (key, value) in patch.iter().filter(|(k, _)| !is_directive(k)) {
            let order = patch.get(&format!("{SET_ORDER}{key}"));
            self.entry(&mut merged, key, value, order, shape)?;
        }
        self.order_untouched(&mut merged, patch, shape)?;
        Ok(merged)
    }

    fn entry(
        &self,
        merged: &mut Object,
        key: &str,
        value: &Value,
        order: Option<&Value>,
        shape: Shape<'s>,
    ) -> Result<(), ApiError> {
        let field = self.field(shape, key);
        let old = merged.get_mut(key).map(Value::take);
        let new = match (old, value) {
            (_, Value::Null) => {
                merged.remove(key);
                return Ok(());
            }
            (Some(Value::Object(old)), Value::Object(new))
                if field.is_none_or(|f| !f.patch_replace) =>
            {
                Value::Object(self.map(old, new, self.shape(shape, key))?)
            }
            (Some(Value::Array(old)), Value::Array(new)) => {
                Value::Array(self.list(key, old, new, field, order)?)
            }
            (None, Value::Array(new)) if order.is_some() => {
                Value::Array(self.list(key, Vec::new(), new, field, order)?)
            }
            (_, Value::Object(new)) => {
                if new.get(DIRECTIVE).is_some_and(|d| d == "delete") {
                    merged.remove(key);
                    return Ok(());
                }
                Value::Object(self.map(Object::new(), new, self.shape(shape, key))?)
            }
            (_, new) => cleaned(new),
        };
        merged.insert(key.to_string(), new);
        Ok(())
    }

    fn list(
        &self,
        name: &str,
        original: Vec<Value>,
        patch: &[Value],
        field: Option<&'s Field>,
        order: Option<&Value>,
    ) -> Result<Vec<Value>, ApiError> {
        let merging = field.filter(|f| f.patch_merge);
        let Some(field) = merging else {
            return Ok(patch.iter().filter(|v| !is_directive_item(v)).cloned().collect());
        };
        if original.iter().chain(patch).any(Value::is_array) {
            // Items of nested lists have no identity to merge by.
            return Err(ApiError::rejected());
        }
        let Some(key) = &field.patch_merge_key else {
            let merged = union(&original, patch);
            return order_list(name, merged, &original, patch, order, None);
        };
        if patch.iter().any(|v| v.get(DIRECTIVE).is_some_and(|d| d == "replace")) {
            return Ok(patch.iter().filter(|v| !is_directive_item(v)).map(cleaned).collect());
        }
        let item = match &field.ty {
            FieldType::List { item, .. } => Shape::of(Some(item)),
            _ => Shape::Unknown,
        };
        let (merged, kept) = self.merge_items(&original, patch, key, item)?;
        order_list(name, merged, &original, &kept, order, Some(key))
    }

    /// Returns the merged items, and the patch's items that are not deletions.
    fn merge_items(
        &self,
        original: &[Value],
        patch: &[Value],
        key: &str,
        item: Shape<'s>,
    ) -> Result<(Vec<Value>, Vec<Value>), ApiError> {
        let mut places = Positions::of(original, Some(key));
        let mut merged: Vec<Option<Value>> = original.iter().cloned().map(Some).collect();
        let mut kept = Vec::with_capacity(patch.len());
        for value in patch {
            let (map, id) = keyed(value, key)?;
            let place = places.get(id);
            if map.get(DIRECTIVE).is_some_and(|d| d == "delete") {
                place.into_iter().for_each(|i| merged[i] = None);
                continue;
            }
            let old = match place.and_then(|i| merged[i].take()) {
                Some(Value::Object(old)) => old,
                _ => Object::new(),
            };
            let new = Value::Object(self.map(old, map, item)?);
            match place {
                Some(i) => merged[i] = Some(new),
                None => {
                    places.set(id, merged.len());
                    merged.push(Some(new));
                }
            }
            kept.push(value.clone());
        }
        Ok((merged.into_iter().flatten().collect(), kept))
    }

    fn delete_from_lists(&self, merged: &mut Object, patch: &Object) -> Result<(), ApiError> {
        for (key, gone) in patch {
            let Some(name) = key.strip_prefix(DELETE_FROM) else { continue };
            let Value::Array(gone) = gone else {
                return Err(ApiError::bad_request("invalid patch format of primitive list"));
            };
            if let Some(Value::Array(list)) = merged.get_mut(name) {
                let gone = Positions::of(gone, None);
                list.retain(|v| gone.get(v).is_none());
            }
        }
        Ok(())
    }

    /// Applies `$setElementOrder` to lists that the patch does not otherwise change.
    fn order_untouched(
        &self,
        merged: &mut Object,
        patch: &Object,
        shape: Shape<'s>,
    ) -> Result<(), ApiError> {
        for (directive, order) in patch {
            let Some(name) = directive.strip_prefix(SET_ORDER) else { continue };
            if patch.contains_key(name) {
                continue;
            }
            let key = self.field(shape, name).and_then(|f| f.patch_merge_key.as_deref());
            if let Some(Value::Array(list)) = merged.get_mut(name) {
                let original = std::mem::take(list);
                *list = order_list(name, original.clone(), &original, &[], Some(order), key)?;
            }
        }
        Ok(())
    }
}

fn is_directive(key: &str) -> bool {
    key == DIRECTIVE
        || key == RETAIN_KEYS
        || key.starts_with(SET_ORDER)
        || key.starts_with(DELETE_FROM)
}

/// An item that only carries a directive (`- $patch: replace`), or that is to be deleted.
fn is_directive_item(value: &Value) -> bool {
    match value {
        Value::Object(map) => match map.get(DIRECTIVE) {
            Some(directive) => map.len() == 1 || directive == "delete",
            None => false,
        },
        _ => false,
    }
}

fn unknown_directive(directive: &str, patch: &Object) -> ApiError {
    let shown = super::go_shown(&Value::Object(patch.clone()));
    let message = format!("unknown patch type '{directive}' in map: {shown}");
    ApiError::new(Reason::Unknown, message)
}

/// Copies a value from the patch without its directives and nulls.
fn cleaned(value: &Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(without_directives(map)),
        Value::Array(list) => {
            list.iter().filter(|v| !is_directive_item(v)).map(cleaned).collect::<Vec<_>>().into()
        }
        other => other.clone(),
    }
}

fn without_directives(map: &Object) -> Object {
    map.iter()
        .filter(|(key, value)| !is_directive(key) && !value.is_null())
        .map(|(key, value)| (key.clone(), cleaned(value)))
        .collect()
}

fn retain_keys(mut original: Object, patch: &Object) -> Result<Object, ApiError> {
    let Some(retain) = patch.get(RETAIN_KEYS) else { return Ok(original) };
    let Value::Array(retain) = retain else {
        return Err(ApiError::bad_request("invalid patch format of retainKeys"));
    };
    let retained = |key: &str| retain.iter().any(|r| r.as_str() == Some(key));
    let missing =
        patch.iter().any(|(key, value)| !is_directive(key) && !value.is_null() && !retained(key));
    if missing {
        return Err(ApiError::rejected());
    }
    original.retain(|key, _| retained(key));
    Ok(original)
}

/// Returns an item of a list that merges by key, and the value of its merge key.
fn keyed<'v>(value: &'v Value, key: &str) -> Result<(&'v Object, &'v Value), ApiError> {
    let Value::Object(map) = value else {
        let found = super::go_kind(value);
        let message = format!("expected a map in a list that merges by {key:?}, got {found}");
        return Err(ApiError::new(Reason::Unknown, message));
    };
    let id = map.get(key).ok_or_else(|| {
        let shown = super::go_shown(value);
        let message = format!("map: {shown} does not contain declared merge key: {key}");
        ApiError::new(Reason::Unknown, message)
    })?;
    Ok((map, id))
}

/// Both lists without duplicates, the original's items first.
fn union(original: &[Value], patch: &[Value]) -> Vec<Value> {
    let mut places = Positions::default();
    let mut merged = Vec::with_capacity(original.len() + patch.len());
    for value in original.iter().chain(patch) {
        if places.get(value).is_none() {
            places.set(value, merged.len());
            merged.push(value.clone());
        }
    }
    merged
}

/// The index of each item by identity, because hostile lists can be long.
#[derive(Default)]
struct Positions(HashMap<String, usize>);

impl Positions {
    fn of(list: &[Value], key: Option<&str>) -> Self {
        let mut places = Positions::default();
        for (i, value) in list.iter().enumerate() {
            places.0.entry(identity(value, key).to_string()).or_insert(i);
        }
        places
    }

    fn get(&self, id: &Value) -> Option<usize> {
        self.0.get(&id.to_string()).copied()
    }

    fn set(&mut self, id: &Value, place: usize) {
        self.0.insert(id.to_string(), place);
    }
}

/// An item's identity: its merge key, or else the whole value.
fn identity<'v>(value: &'v Value, key: Option<&str>) -> &'v Value {
    match key {
        Some(key) => value.get(key).unwrap_or(&Value::Null),
        None => value,
    }
}

/// Orders a merged list. Items named in `order` (or else in the patch) follow that order. Each other item goes before
/// the first named item that it preceded in `original`.
fn order_list(
    name: &str,
    merged: Vec<Value>,
    original: &[Value],
    patch: &[Value],
    order: Option<&Value>,
    key: Option<&str>,
) -> Result<Vec<Value>, ApiError> {
    let order = match order {
        Some(Value::Array(order)) => {
            check_order(name, patch, order, key)?;
            order
        }
        Some(_) => {
            return Err(ApiError::bad_request("invalid patch format of setElementOrder list"));
        }
        None => patch,
    };
    let wanted = Positions::of(order, key);
    let before = Positions::of(original, key);
    let place = |places: &Positions, value: Value| (places.get(identity(&value, key)), value);
    let (mut named, others): (Vec<_>, Vec<_>) = merged
        .into_iter()
        .map(|value| place(&wanted, value))
        .partition(|(wanted, _)| wanted.is_some());
    named.sort_by_key(|(wanted, _)| *wanted);
    let live = |list: Vec<(Option<usize>, Value)>| {
        list.into_iter().map(|(_, value)| place(&before, value)).collect::<Vec<_>>()
    };
    Ok(interleave(live(others), live(named)))
}

/// Merges two lists of items with their original positions. An item of `others` goes before the first item of `named`
/// that it preceded, or else at the end.
fn interleave(
    others: Vec<(Option<usize>, Value)>,
    named: Vec<(Option<usize>, Value)>,
) -> Vec<Value> {
    let mut out = Vec::with_capacity(named.len() + others.len());
    let mut named = named.into_iter().peekable();
    let mut others = others.into_iter().peekable();
    while let (Some((left, _)), Some((right, _))) = (others.peek(), named.peek()) {
        let before = left.is_some() && right.is_some() && left < right;
        out.extend(if before { others.next() } else { named.next() });
    }
    out.extend(named);
    out.extend(others);
    out.into_iter().map(|(_, value)| value).collect()
}

fn check_order(
    name: &str,
    patch: &[Value],
    order: &[Value],
    key: Option<&str>,
) -> Result<(), ApiError> {
    let named = Positions::of(order, key);
    if patch.iter().all(|p| named.get(identity(p, key)).is_some()) {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "The order in patch list:\n{}\n doesn't match {SET_ORDER}{name} list:\n{}\n",
        Value::from(patch.to_vec()),
        Value::from(order.to_vec())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema;
    use serde_json::json;

    fn patched(kind: &str, object: Value, patch: Value) -> Result<Value, ApiError> {
        let schema = schema::builtin();
        apply(schema, schema.id(kind).unwrap(), object, &patch)
    }

    fn pod(spec: Value) -> Value {
        json!({ "spec": spec })
    }

    fn names(list: &Value) -> Vec<&str> {
        list.as_array().unwrap().iter().map(|c| c["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn structs_and_maps_are_merged() {
        let old = json!({"metadata": {"labels": {"a": "1", "b": "2"}}, "spec": {"replicas": 1, "paused": true}});
        let patch = json!({"metadata": {"labels": {"b": null, "c": "3"}}, "spec": {"replicas": 2}});
        let new = patched("apps.v1.Deployment", old, patch).unwrap();
        assert_eq!(
            new,
            json!({"metadata": {"labels": {"a": "1", "c": "3"}}, "spec": {"replicas": 2, "paused": true}})
        );
    }

    #[test]
    fn lists_merge_by_key() {
        let old = pod(
            json!({"containers": [{"name": "a", "image": "1", "args": ["x"]}, {"name": "b", "image": "1"}]}),
        );
        let patch = pod(
            json!({"containers": [{"name": "b", "image": "2"}, {"name": "c", "image": "3"}, {"name": "a", "args": ["y"]}],
            "$setElementOrder/containers": [{"name": "a"}, {"name": "b"}, {"name": "c"}]}),
        );
        let new = patched("core.v1.Pod", old, patch).unwrap();
        assert_eq!(
            new,
            pod(json!({"containers": [{"name": "a", "image": "1", "args": ["y"]},
            {"name": "b", "image": "2"}, {"name": "c", "image": "3"}]}))
        );
    }

    #[test]
    fn new_items_come_first_without_an_order() {
        let old = pod(json!({"containers": [{"name": "a"}, {"name": "b"}]}));
        let new = patched("core.v1.Pod", old.clone(), pod(json!({"containers": [{"name": "c"}]})))
            .unwrap();
        assert_eq!(names(&new["spec"]["containers"]), ["c", "a", "b"]);
        let ordered = pod(json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}]}));
        let new = patched("core.v1.Pod", old, ordered).unwrap();
        assert_eq!(names(&new["spec"]["containers"]), ["b", "a"]);
    }

    #[test]
    fn items_are_deleted_and_replaced() {
        let old =
            pod(json!({"containers": [{"name": "a"}, {"name": "b"}], "nodeSelector": {"x": "y"}}));
        let patch = pod(
            json!({"containers": [{"$patch": "delete", "name": "a"}], "nodeSelector": {"$patch": "replace", "z": "1"}}),
        );
        let new = patched("core.v1.Pod", old.clone(), patch).unwrap();
        assert_eq!(new, pod(json!({"containers": [{"name": "b"}], "nodeSelector": {"z": "1"}})));
        let patch = pod(
            json!({"containers": [{"$patch": "replace"}, {"name": "c"}], "nodeSelector": {"$patch": "delete"}}),
        );
        let new = patched("core.v1.Pod", old, patch).unwrap();
        assert_eq!(new, pod(json!({"containers": [{"name": "c"}], "nodeSelector": {}})));
    }

    #[test]
    fn primitive_lists_are_merged() {
        let old = json!({"metadata": {"finalizers": ["a", "b", "c"]}});
        let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["b"], "finalizers": ["d"],
            "$setElementOrder/finalizers": ["a", "d", "c"]}});
        let new = patched("core.v1.Pod", old, patch).unwrap();
        assert_eq!(new["metadata"]["finalizers"], json!(["a", "d", "c"]));
    }

    #[test]
    fn atomic_lists_are_replaced() {
        let old = pod(json!({"tolerations": [{"key": "a"}]}));
        let new =
            patched("core.v1.Pod", old, pod(json!({"tolerations": [{"key": "b", "value": null}]})))
                .unwrap();
        assert_eq!(new["spec"]["tolerations"], json!([{"key": "b", "value": null}]));
    }

    #[test]
    fn retain_keys_drops_unlisted_keys() {
        let old = pod(json!({"volumes": [{"name": "v", "emptyDir": {}}]}));
        let patch = pod(
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}, "$retainKeys": ["name", "hostPath"]}]}),
        );
        let new = patched("core.v1.Pod", old.clone(), patch).unwrap();
        assert_eq!(new, pod(json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]})));
        let bad = pod(
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}, "$retainKeys": ["name"]}]}),
        );
        assert_eq!(patched("core.v1.Pod", old, bad).unwrap_err(), ApiError::rejected());
    }

    #[test]
    fn long_lists_merge_in_linear_time() {
        let list = |from: usize| -> Vec<Value> {
            (from..from + 10_000).map(|i| json!({"name": i.to_string()})).collect()
        };
        let order: Vec<Value> = list(0).into_iter().chain(list(10_000)).collect();
        let old = pod(json!({"containers": list(0)}));
        let patch = pod(json!({"containers": list(10_000), "$setElementOrder/containers": order}));
        let new = patched("core.v1.Pod", old, patch).unwrap();
        assert_eq!(new["spec"]["containers"].as_array().unwrap().len(), 20_000);
    }

    #[test]
    fn malformed_patches_report_the_cause() {
        for (patch, code, message) in [
            (
                json!([]),
                400,
                "json: cannot unmarshal array into Go value of type map[string]interface {}",
            ),
            (
                json!({"spec": {"$patch": "explode"}}),
                500,
                "unknown patch type 'explode' in map: map[$patch:explode]",
            ),
            (
                pod(json!({"containers": [{"image": "x"}]})),
                500,
                "map: map[image:x] does not contain declared merge key: name",
            ),
            (
                pod(json!({"containers": ["x"]})),
                500,
                "expected a map in a list that merges by \"name\", got string",
            ),
        ] {
            let old = pod(json!({"containers": [{"name": "a"}]}));
            let error = patched("core.v1.Pod", old, patch).unwrap_err();
            assert_eq!((error.message.as_str(), error.reason.code()), (message, code));
        }
    }
}
