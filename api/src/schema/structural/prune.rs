//! Prunes the fields that a structural schema does not declare.

use super::Node;
use serde_json::{Map, Value};

/// The fields that every resource has.
const OBJECT_KEYS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Removes unknown fields from an object, keeping its `apiVersion`, `kind` and `metadata`.
pub fn prune(node: &Node, object: &mut Value) {
    walk(Some(node), object, true, &mut Path::default());
}

/// The paths of the fields that [`prune`] would remove from a value that is not a whole resource.
pub fn unknown(node: &Node, value: &Value) -> Vec<String> {
    let mut copy = value.clone();
    let mut path = Path::default();
    walk(Some(node), &mut copy, false, &mut path);
    path.found
}

#[derive(Default)]
struct Path {
    steps: Vec<String>,
    found: Vec<String>,
}

impl Path {
    fn report(&mut self, key: &str) {
        let mut all = self.steps.concat();
        if !all.is_empty() {
            all.push('.');
        }
        self.found.push(all + key);
    }

    fn within(&mut self, step: String, go: impl FnOnce(&mut Path)) {
        self.steps.push(step);
        go(self);
        self.steps.pop();
    }

    fn field(&mut self, key: &str, go: impl FnOnce(&mut Path)) {
        let dot = if self.steps.is_empty() { "" } else { "." };
        self.within(format!("{dot}{key}"), go);
    }
}

/// Without a schema, all fields of an object are pruned.
fn walk(node: Option<&Node>, value: &mut Value, whole: bool, path: &mut Path) {
    match value {
        Value::Object(map) => walk_map(node, map, whole, path),
        Value::Array(items) => {
            let keeps = node.is_some_and(|n| n.preserve);
            let item = node.and_then(|n| n.items.as_deref());
            if keeps && item.is_none() {
                return;
            }
            for (index, value) in items.iter_mut().enumerate() {
                let embedded = item.is_some_and(|n| n.embedded);
                path.within(format!("[{index}]"), |path| walk(item, value, embedded, path));
            }
        }
        _ => {}
    }
}

fn walk_map(node: Option<&Node>, map: &mut Map<String, Value>, whole: bool, path: &mut Path) {
    let mut gone = Vec::new();
    for (key, value) in map.iter_mut() {
        if whole && OBJECT_KEYS.contains(&key.as_str()) {
            continue;
        }
        let field = node.and_then(|n| n.properties.get(key.as_str()));
        match (field, node) {
            (Some(field), _) => {
                path.field(key, |path| walk(Some(field), value, field.embedded, path));
            }
            (None, Some(node)) if node.additional.is_some() => {
                let inner = node.additional.as_deref();
                let embedded = inner.is_some_and(|n| n.embedded);
                path.field(key, |path| walk(inner, value, embedded, path));
            }
            (None, Some(node)) if node.preserve => {}
            _ => {
                path.report(key);
                gone.push(key.clone());
            }
        }
    }
    for key in gone {
        map.remove(&key);
    }
}
