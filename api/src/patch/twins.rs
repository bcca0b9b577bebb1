//! Handles list items with duplicate merge keys ("twins"). Strategic merge patch identifies ports by number alone, so
//! it cannot distinguish TCP 53 from UDP 53, and deletes the wrong one or both.
//!
//! `kubectl apply` includes the whole manifest in an annotation. Lists with twins are rebuilt from that manifest
//! instead, using all the keys that server-side apply uses for their items.

use super::{merge, strategic};
use crate::error::ApiError;
use crate::meta::LAST_APPLIED;
use crate::meta::at;
use crate::object;
use crate::schema::{FieldType, ListKind, Schema, TypeId};
use serde_json::{Map, Value};
use std::collections::HashMap;

/// Like [`strategic::apply`], but distinguishes items with duplicate merge keys if the patch carries its manifest.
///
/// # Errors
/// Those of [`strategic::apply`].
pub fn apply(schema: &Schema, ty: TypeId, object: Value, patch: &Value) -> Result<Value, ApiError> {
    let Some(wanted) = manifest(patch) else {
        return strategic::apply(schema, ty, object, patch);
    };
    let before = manifest(&object).unwrap_or(Value::Null);
    let mut new = strategic::apply(schema, ty, object.clone(), patch)?;
    structure(schema, ty, Versions { before: &before, wanted: &wanted, old: &object }, &mut new);
    Ok(new)
}

fn manifest(object: &Value) -> Option<Value> {
    let text = at(object, &["metadata", "annotations", LAST_APPLIED])?.as_str()?;
    serde_json::from_str(text).ok()
}

/// One field's value in the previous manifest, the new manifest and the stored object.
#[derive(Clone, Copy)]
struct Versions<'a> {
    before: &'a Value,
    wanted: &'a Value,
    old: &'a Value,
}

impl<'a> Versions<'a> {
    fn map(self, of: impl Fn(&'a Value) -> &'a Value) -> Self {
        Versions { before: of(self.before), wanted: of(self.wanted), old: of(self.old) }
    }
}

fn structure(schema: &Schema, ty: TypeId, versions: Versions<'_>, new: &mut Value) {
    for (name, field) in schema.get(ty).fields.iter() {
        let Some(new) = new.get_mut(name) else { continue };
        let versions = versions.map(|object| &object[name]);
        match (&field.ty, &field.patch_merge_key) {
            (FieldType::Struct(id), _) => structure(schema, *id, versions, new),
            (FieldType::List { item, kind: ListKind::Map(keys) }, Some(merge_key)) => {
                let FieldType::Struct(item) = **item else { continue };
                let list = List { schema, item, merge_key, keys };
                list.settle(versions, new);
            }
            _ => {}
        }
    }
}

/// A list that merges by `merge_key`, although only all `keys` together identify an item.
struct List<'a> {
    schema: &'a Schema,
    item: TypeId,
    merge_key: &'a str,
    keys: &'a [String],
}

/// A list's items by identity, because hostile lists can be long.
type Index<'v> = HashMap<String, &'v Value>;

impl List<'_> {
    fn settle(&self, versions: Versions<'_>, new: &mut Value) {
        let lists = [versions.before, versions.wanted, versions.old];
        let by_key = lists.map(|list| index(list, |item| item[self.merge_key].to_string()));
        let has_twins =
            lists.iter().zip(&by_key).any(|(list, by)| object::list(list).len() > by.len());
        if has_twins && versions.wanted.is_array() {
            *new = self.merged(versions);
            return;
        }
        for new in new.as_array_mut().into_iter().flatten() {
            let key = new[self.merge_key].to_string();
            let [before, wanted, old] =
                [0, 1, 2].map(|list| by_key[list].get(&key).copied().unwrap_or(&Value::Null));
            structure(self.schema, self.item, Versions { before, wanted, old }, new);
        }
    }

    /// The manifest's items merged over the stored ones, followed by the items that other clients added.
    fn merged(&self, Versions { before, wanted, old }: Versions<'_>) -> Value {
        let [before, known, held] = [before, wanted, old].map(|list| index(list, |i| self.id(i)));
        let own = object::list(wanted).iter().map(|item| {
            let id = self.id(item);
            let mut new = held.get(&id).map_or_else(|| Map::new().into(), |item| (*item).clone());
            let previous = before.get(&id).and_then(|item| item.as_object()).into_iter().flatten();
            for (key, _) in previous.filter(|(key, _)| item.get(key).is_none()) {
                new.as_object_mut().map(|new| new.remove(key));
            }
            merge(&mut new, item);
            new
        });
        let is_known = |id: &String| known.contains_key(id) || before.contains_key(id);
        let others = object::list(old).iter().filter(|item| !is_known(&self.id(item))).cloned();
        own.chain(others).collect()
    }

    /// The values of all keys, with defaults for unset ones.
    fn id(&self, item: &Value) -> String {
        let fields = &self.schema.get(self.item).fields;
        let value = |key: &String| {
            let default = fields.get(key).and_then(|field| field.default.as_ref());
            item.get(key).or(default).cloned()
        };
        self.keys.iter().map(value).map(Value::from).collect::<Value>().to_string()
    }
}

fn index(list: &Value, id: impl Fn(&Value) -> String) -> Index<'_> {
    object::list(list).iter().map(|item| (id(item), item)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::builtin;
    use serde_json::json;

    fn pod(ports: &Value) -> Value {
        json!({"metadata": {"name": "p"},
            "spec": {"containers": [{"name": "x"}, {"name": "c", "ports": ports}]}})
    }

    fn with_manifest(mut object: Value, manifest: &Value) -> Value {
        object["metadata"]["annotations"] = json!({LAST_APPLIED: manifest.to_string()});
        object
    }

    /// The ports after applying a manifest with `from` and then one with `to`. `patch` is what `kubectl apply`
    /// generates, keyed by port number alone.
    fn applied(from: Value, to: Value, others: Value, patch: Value) -> Value {
        let schema = builtin();
        let ty = schema.id("core.v1.Pod").unwrap();
        let held: Vec<Value> =
            object::list(&from).iter().chain(object::list(&others)).cloned().collect();
        let object = with_manifest(pod(&held.into()), &pod(&from));
        let patch = json!({"spec": {"containers": [{"name": "c", "ports": patch}]}});
        let new = apply(schema, ty, object, &with_manifest(patch, &pod(&to))).unwrap();
        new["spec"]["containers"][1]["ports"].clone()
    }

    #[test]
    fn ports_with_the_same_number_follow_the_manifest() {
        let tcp = || json!({"containerPort": 53, "protocol": "TCP"});
        let udp = || json!({"containerPort": 53, "protocol": "UDP"});
        let other = || json!({"containerPort": 9, "protocol": "TCP"});
        let gone = json!([{"$patch": "delete", "containerPort": 53}]);
        for (from, to, others, patch, want) in [
            (json!([tcp(), udp()]), json!([tcp()]), json!([]), gone.clone(), json!([tcp()])),
            (json!([tcp(), udp()]), json!([udp()]), json!([]), gone.clone(), json!([udp()])),
            (
                json!([tcp()]),
                json!([tcp(), udp()]),
                json!([]),
                json!([udp()]),
                json!([tcp(), udp()]),
            ),
            (
                json!([tcp(), udp()]),
                json!([udp()]),
                json!([other()]),
                gone,
                json!([udp(), other()]),
            ),
            // The protocol defaults to TCP.
            (
                json!([{"containerPort": 53}, udp()]),
                json!([{"containerPort": 53}]),
                json!([]),
                json!([]),
                json!([{"containerPort": 53}]),
            ),
        ] {
            assert_eq!(applied(from.clone(), to.clone(), others, patch), want, "{from} to {to}");
        }
    }

    #[test]
    fn change_applies_only_to_the_matching_twin() {
        let port = |protocol: &str, name: &str| json!({"containerPort": 53, "protocol": protocol, "name": name});
        let from = json!([port("TCP", "a"), port("UDP", "b")]);
        let to = json!([port("TCP", "a"), {"containerPort": 53, "protocol": "UDP", "hostPort": 1}]);
        let new =
            applied(from, to.clone(), json!([]), json!([{"containerPort": 53, "hostPort": 1}]));
        assert_eq!(new, to);
    }

    #[test]
    fn a_patch_without_a_manifest_merges_by_the_key() {
        let schema = builtin();
        let ty = schema.id("core.v1.Pod").unwrap();
        let ports = json!([{"containerPort": 53, "protocol": "TCP"}, {"containerPort": 53, "protocol": "UDP"}]);
        let patch = json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 53, "name": "a"}]}]}});
        let plain = strategic::apply(schema, ty, pod(&ports), &patch).unwrap();
        assert_eq!(apply(schema, ty, pod(&ports), &patch).unwrap(), plain);
    }
}
