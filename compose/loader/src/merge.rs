//! Merges a value with the one that it overrides, for override files, `include` and `extends`.

use crate::schema::{Merge, Type};
use crate::tree::{Kind, Node, Tag};
use std::collections::{HashMap, HashSet};

/// Merges two expanded values. Tags stay in the result until [`apply_tags`], because they also apply to earlier files.
pub fn merge(base: Node, over: Node, schema: &Type) -> Node {
    let Node { kind, at, tag } = over;
    let kind = match (schema.core(), base.kind, kind) {
        (Type::Command | Type::IntOr(_) | Type::Variable, _, kind) => kind,
        (_, kind, Kind::Null) => return Node { kind, at: base.at, tag },
        (_, Kind::Map(mut map), Kind::Map(entries)) => {
            for (key, value) in entries {
                let value = match map.remove(&key) {
                    Some(old) if is_merged(schema, &key, &old, &value) => {
                        merge(old, value, schema.child(&key))
                    }
                    _ => value,
                };
                map.insert(key, value);
            }
            return Node { kind: Kind::Map(map), at: base.at, tag };
        }
        (Type::List(inner, rule), Kind::List(old), Kind::List(new)) => {
            Kind::List(merge_lists(old, new, inner, *rule))
        }
        (_, Kind::List(old), Kind::List(new)) => Kind::List(append(old, new)),
        (_, _, kind) => kind,
    };
    Node { kind, at, tag }
}

/// Whether the value under a key is merged, as opposed to replaced.
fn is_merged(parent: &Type, key: &str, old: &Node, new: &Node) -> bool {
    // The options of one logging driver do not apply to another.
    let drivers = [old.text("driver"), new.text("driver")];
    let is_logging = key == "logging" && matches!(parent, Type::Object(_));
    let changes_driver = is_logging && !drivers.contains(&"") && drivers[0] != drivers[1];
    new.tag.is_none() && !changes_driver
}

fn merge_lists(old: Vec<Node>, new: Vec<Node>, item: &Type, rule: Merge) -> Vec<Node> {
    match rule {
        Merge::Append => append(old, new),
        Merge::Replace => new,
        Merge::Unique(key) => unique(old.into_iter().chain(new).collect(), key),
        Merge::Inherit(key) => {
            let mut old: HashMap<_, _> =
                old.into_iter().map(|n| (n.text(key).to_owned(), n)).collect();
            let inherit = |new: Node| match old.remove(new.text(key)) {
                Some(old) => merge(old, new, item),
                None => new,
            };
            new.into_iter().map(inherit).collect()
        }
    }
}

/// Appends the items that the list does not have yet.
fn append(mut list: Vec<Node>, new: Vec<Node>) -> Vec<Node> {
    let mut present: HashSet<_> = list.iter().map(Node::to_json).collect();
    list.extend(new.into_iter().filter(|item| present.insert(item.to_json())));
    list
}

/// Keeps the last item with each key, at the position of the first.
pub fn unique(items: Vec<Node>, key: fn(&Node) -> String) -> Vec<Node> {
    let mut result = Vec::new();
    let mut positions = HashMap::new();
    for item in items {
        let position = *positions.entry(key(&item)).or_insert(result.len());
        match result.get_mut(position) {
            Some(earlier) => *earlier = item,
            None => result.push(item),
        }
    }
    result
}

/// Removes the keys that are tagged `!reset`, and all tags.
pub fn apply_tags(node: &mut Node) {
    node.tag = None;
    match &mut node.kind {
        Kind::List(items) => items.iter_mut().for_each(apply_tags),
        Kind::Map(map) => {
            map.retain(|_, value| value.tag != Some(Tag::Reset));
            map.values_mut().for_each(apply_tags);
        }
        _ => {}
    }
}

// The keys by which the schema makes list items unique.

pub fn whole(item: &Node) -> String {
    item.as_str().unwrap_or_default().into()
}

pub fn before_equals(item: &Node) -> String {
    item.as_str().and_then(|text| text.split('=').next()).unwrap_or_default().into()
}

pub fn target(mount: &Node) -> String {
    mount.text("target").into()
}

/// The target of a secret or config, which by default is its name in `directory`.
pub fn file_target(mount: &Node, directory: &str) -> String {
    match mount.text("target") {
        "" => format!("{directory}/{}", mount.text("source")),
        target => target.into(),
    }
}

pub fn port_key(port: &Node) -> String {
    let or = |key, default| port.get(key).and_then(Node::as_str).unwrap_or(default);
    let target = port.get("target").and_then(Node::as_int).unwrap_or_default();
    format!(
        "{}:{}:{target}/{}",
        or("host_ip", "0.0.0.0"),
        or("published", ""),
        or("protocol", "tcp")
    )
}
