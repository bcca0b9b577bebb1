//! The sets of field paths that field managers own, and their JSON form (`FieldsV1`).
//!
//! A set is a tree. Each edge is a serialized path element: `f:<field>`, `k:<keys of a list item>`, `v:<value of a set
//! item>` or `i:<index>`. Keys are written sorted by name, so equal elements have equal text. Invariant: every node
//! below the root is a member of the set or has children.

use crate::json_scan::Scanner;
use litemap::LiteMap;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor,
};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// A set of field paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// Whether the path to this node is in the set (`.`).
    pub(super) member: bool,
    /// Nodes have few children, mostly inserted in order. A sorted list takes a tenth of the memory of a B-tree's
    /// smallest node.
    pub(super) children: LiteMap<Box<str>, FieldSet>,
}

impl FieldSet {
    /// A set that contains one field without children.
    pub(super) fn leaf() -> FieldSet {
        FieldSet { member: true, children: LiteMap::new() }
    }

    /// Removes a field, given as `metadata.labels`, and everything below it.
    pub(super) fn remove(&mut self, path: &str) {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        let is_field = |element: &str| element.strip_prefix("f:") == Some(name);
        self.children.retain(|element, _| !is_field(element) || !rest.is_empty());
        if let Some((_, child)) = self.children.iter_mut().find(|(element, _)| is_field(element)) {
            child.remove(rest);
            self.children.retain(|_, child| !child.is_empty());
        }
    }

    /// Whether the set has no paths.
    pub fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    /// The number of paths.
    pub fn len(&self) -> usize {
        usize::from(self.member) + self.children.values().map(FieldSet::len).sum::<usize>()
    }

    /// Adds all paths of the other set.
    pub fn union(&mut self, other: FieldSet) {
        self.member |= other.member;
        for (element, theirs) in other.children {
            match self.children.get_mut(&element) {
                Some(ours) => ours.union(theirs),
                None => {
                    self.children.insert(element, theirs);
                }
            }
        }
    }

    /// Removes all paths of the other set.
    pub fn subtract(&mut self, other: &FieldSet) {
        self.member &= !other.member;
        for (element, theirs) in &other.children {
            if let Some(ours) = self.children.get_mut(element) {
                ours.subtract(theirs);
                if ours.is_empty() {
                    self.children.remove(element);
                }
            }
        }
    }

    /// The paths that are in both sets.
    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut both = FieldSet { member: self.member && other.member, children: LiteMap::new() };
        for (element, ours) in &self.children {
            if let Some(theirs) = other.children.get(element) {
                both.put(element.clone(), ours.intersection(theirs));
            }
        }
        both
    }

    /// How many of the paths are in `fields`, the text of a `FieldsV1`, which is not built in memory.
    ///
    /// # Errors
    /// If `fields` is not a tree of objects.
    pub fn count_in(&self, fields: &mut Scanner<'_>) -> serde_json::Result<usize> {
        let mut count = 0;
        let mut is_leaf = true;
        let mut is_marked = false;
        fields.fields(|below, element| {
            is_leaf = false;
            is_marked = is_marked || element == ".";
            match self.child(&element) {
                Some(child) => child.count_in(below).map(|more| count += more),
                None => below.raw().map(drop),
            }
        })?;
        Ok(count + usize::from(self.member && (is_leaf || is_marked)))
    }

    fn child(&self, element: &str) -> Option<&FieldSet> {
        self.children.get(element).or_else(|| {
            // A client may have serialized the item with different whitespace or key order.
            let prefix = element.get(..2).filter(|prefix| matches!(*prefix, "k:" | "v:"))?;
            let any = self.children.keys().any(|element| element.starts_with(prefix));
            self.children.get(&*any.then(|| canonical_element(element).ok()).flatten()?)
        })
    }

    /// All paths as upstream prints them: `.spec.containers[name="c"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect(String::new(), &mut paths);
        paths
    }

    fn collect(&self, path: String, paths: &mut Vec<String>) {
        for (element, child) in &self.children {
            child.collect(format!("{path}{}", shown(element)), paths);
        }
        if self.member {
            paths.push(path);
        }
    }

    /// Inserts a subtree, unless it is empty.
    pub(super) fn put(&mut self, element: Box<str>, child: FieldSet) {
        if !child.is_empty()
            && let Some((element, child)) = self.children.try_append(element, child)
        {
            self.children.insert(element, child);
        }
    }
}

/// The path element of a struct field or a map key.
pub(super) fn field(name: &str) -> Box<str> {
    ["f:", name].concat().into()
}

/// The path element of an item in a list of type `set`.
pub(super) fn item_value(value: &Value) -> Box<str> {
    format!("v:{value}").into()
}

/// The element of a list item with these keys. `keys` must be sorted by name.
pub(super) fn item_keys<'v>(keys: impl Iterator<Item = (&'v str, &'v Value)>) -> Box<str> {
    let mut out = Vec::with_capacity(64);
    out.extend_from_slice(b"k:");
    // Serializing strings and values cannot fail, and JSON is UTF-8.
    let _ = serde_json::Serializer::new(&mut out).collect_map(keys);
    str::from_utf8(&out).unwrap_or_default().into()
}

/// Converts an element from a client to the canonical form used for comparison.
fn canonical_element(text: &str) -> Result<Box<str>, String> {
    let bad = |why: &str| format!("{why} in field path element {text:?}");
    match text.split_at_checked(2) {
        Some(("f:", _)) => Ok(text.into()),
        Some(("v:", value)) => {
            let value: Value = serde_json::from_str(value).map_err(|_| bad("bad value"))?;
            Ok(item_value(&value))
        }
        Some(("k:", keys)) => {
            let keys: BTreeMap<String, Value> =
                serde_json::from_str(keys).map_err(|_| bad("bad keys"))?;
            Ok(item_keys(keys.iter().map(|(k, v)| (k.as_str(), v))))
        }
        Some(("i:", index)) => match index.parse::<u32>() {
            Ok(_) => Ok(text.into()),
            Err(_) => Err(bad("bad index")),
        },
        _ => Err(bad("unknown type")),
    }
}

/// Reads `FieldsV1`.
impl<'de> Deserialize<'de> for FieldSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Read;
        impl<'de> Visitor<'de> for Read {
            type Value = FieldSet;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object of field path elements")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<FieldSet, A::Error> {
                let mut set = FieldSet::default();
                let own = |key: &str| match key {
                    "." => Ok(None),
                    _ => canonical_element(key).map(Some),
                };
                while let Some(element) = map.next_key_seed(Key(own))? {
                    let Some(element) = element.map_err(A::Error::custom)? else {
                        map.next_value::<IgnoredAny>()?;
                        set.member = true;
                        continue;
                    };
                    let mut child: FieldSet = map.next_value()?;
                    child.member |= child.children.is_empty();
                    set.children.insert(element, child);
                }
                Ok(set)
            }
        }
        deserializer.deserialize_map(Read)
    }
}

/// Passes a key to a closure without allocating. Keys with escaped quotes cannot be borrowed, and few are kept.
struct Key<F>(F);

impl<'de, T, F: FnOnce(&str) -> T> DeserializeSeed<'de> for Key<F> {
    type Value = T;
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<T, F: FnOnce(&str) -> T> Visitor<'_> for Key<F> {
    type Value = T;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field path element")
    }
    fn visit_str<E: Error>(self, key: &str) -> Result<T, E> {
        Ok((self.0)(key))
    }
}

/// Writes `FieldsV1`.
impl Serialize for FieldSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let marked = self.member && !self.children.is_empty();
        let mut map = serializer.serialize_map(Some(self.children.len() + usize::from(marked)))?;
        if marked {
            map.serialize_entry(".", &FieldSet::default())?;
        }
        for (element, child) in &self.children {
            map.serialize_entry(element, child)?;
        }
        map.end()
    }
}

/// An element as upstream prints it in a path.
pub(super) fn shown(element: &str) -> String {
    let (kind, rest) = element.split_at(2);
    match kind {
        "f:" => format!(".{rest}"),
        "v:" => format!("[={rest}]"),
        "i:" => format!("[{rest}]"),
        _ => {
            let keys: BTreeMap<String, Value> = serde_json::from_str(rest).unwrap_or_default();
            let keys: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
            format!("[{}]", keys.join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn read(fields: &Value) -> Result<FieldSet, serde_json::Error> {
        FieldSet::deserialize(fields)
    }

    fn count(set: &FieldSet, fields: &Value) -> usize {
        set.count_in(&mut Scanner::new(&fields.to_string())).unwrap()
    }

    #[test]
    fn reads_and_writes_fields_v1() {
        let text = json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}},
            "f:spec": {"f:ports": {"k:{\"port\":1,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}, "f:set": {"v:\"x\"": {}}, "f:l": {"i:0": {}}}});
        let set = read(&text).unwrap();
        assert_eq!(serde_json::to_value(&set).unwrap(), text);
        assert_eq!(serde_json::to_string(&set).unwrap(), text.to_string());
        assert_eq!(
            set.paths(),
            [
                ".metadata.labels.a",
                ".metadata.labels",
                ".spec.l[0]",
                ".spec.ports[port=1,protocol=\"TCP\"].port",
                ".spec.ports[port=1,protocol=\"TCP\"]",
                ".spec.set[=\"x\"]",
            ]
        );
    }

    #[test]
    fn keys_are_normalized_before_comparison() {
        let a = read(&json!({"k:{\"b\":1, \"a\":2}": {}})).unwrap();
        let b = read(&json!({"k:{\"a\":2,\"b\":1}": {}})).unwrap();
        assert_eq!(a, b);
        assert_eq!(count(&b, &json!({"k:{\"b\": 1, \"a\":2}": {}})), 1);
        assert_eq!(count(&b, &json!({"k:{\"b\": 1, \"a\":3}": {}})), 0);
        for bad in [
            json!({"x": {}}),
            json!({"k:[]": {}}),
            json!({"i:x": {}}),
            json!({"f:a": 1}),
            json!([]),
            json!({"é": {}}),
        ] {
            assert!(read(&bad).is_err(), "{bad}");
        }
    }

    fn set() -> impl Strategy<Value = FieldSet> {
        let leaf = Just(json!({}));
        let tree = leaf.prop_recursive(4, 24, 4, |inner| {
            prop::collection::btree_map("f:[a-d]|\\.", inner, 0..4)
                .prop_map(|m| Value::Object(m.into_iter().collect()))
        });
        tree.prop_map(|v| {
            let mut set = read(&v).unwrap();
            set.member = false;
            set
        })
    }

    proptest! {
        #[test]
        fn round_trip(a in set()) {
            let text = serde_json::to_string(&a).unwrap();
            prop_assert_eq!(serde_json::from_str::<FieldSet>(&text).unwrap(), a);
        }

        #[test]
        fn laws_of_sets(a in set(), b in set()) {
            let both = a.intersection(&b);
            prop_assert_eq!(&both, &b.intersection(&a));
            let mut union = a.clone();
            union.union(b.clone());
            prop_assert_eq!(union.len() + both.len(), a.len() + b.len());
            let mut rest = union.clone();
            rest.subtract(&b);
            rest.union(both.clone());
            prop_assert_eq!(rest.len(), a.len());
            prop_assert_eq!(rest.intersection(&a).len(), a.len());
            let fields = serde_json::to_value(&b).unwrap();
            prop_assert_eq!(count(&a, &fields), both.len());
            let mut none = a.clone();
            none.subtract(&a);
            prop_assert!(none.is_empty());
        }
    }
}
