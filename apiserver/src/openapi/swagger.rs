//! Merges the documents of aggregated servers into the single OpenAPI v2 document.

use bytes::Bytes;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

const DEFINITIONS_PREFIX: &str = "#/definitions/";
const GVK_EXTENSION: &str = "x-kubernetes-group-version-kind";

/// The OpenAPI v2 document of an aggregated server, for one group version.
pub struct Swagger {
    /// The path of the group version, such as `/apis/sample.io/v1`.
    pub prefix: String,
    pub body: Bytes,
}

/// The ETag of the merged document.
pub fn tag(local_tag: String, parts: &[Swagger]) -> String {
    if parts.is_empty() {
        return local_tag;
    }
    let mut hasher = DefaultHasher::new();
    local_tag.hash(&mut hasher);
    for part in parts {
        (&part.prefix, &part.body).hash(&mut hasher);
    }
    format!("{:016X}", hasher.finish())
}

/// Adds each part's paths and the definitions that they reference. Invalid documents are skipped.
pub fn merge(document: &mut Value, parts: &[Swagger]) {
    for part in parts {
        match serde_json::from_slice(&part.body) {
            Ok(other) => add(document, other, &part.prefix),
            Err(error) => {
                tracing::warn!(%error, prefix = part.prefix, "failed to parse OpenAPI document, skipping it")
            }
        }
    }
}

fn add(document: &mut Value, mut other: Value, prefix: &str) {
    let mut paths = take(&mut other, "paths");
    let mut theirs = take(&mut other, "definitions");
    if paths.is_empty() {
        return;
    }
    let Some(own_paths) = document["paths"].as_object() else { return };
    let below =
        |path: &str| path.strip_prefix(prefix).is_some_and(|r| r.is_empty() || r.starts_with('/'));
    paths.retain(|path, _| below(path) && !own_paths.contains_key(path));
    let used = reachable(&paths, &theirs);
    theirs.retain(|name, _| used.contains(name));
    let Some(local_definitions) = document["definitions"].as_object_mut() else { return };
    let names = new_names(local_definitions, &theirs);
    for (name, mut definition) in theirs {
        rename(&mut definition, &names);
        let name = names.get(&name).cloned().unwrap_or(name);
        match local_definitions.get_mut(&name) {
            Some(there) => add_kinds(there, &definition),
            None => drop(local_definitions.insert(name, definition)),
        }
    }
    for (path, mut operations) in paths {
        rename(&mut operations, &names);
        document["paths"][path] = operations;
    }
}

fn take(document: &mut Value, part: &str) -> Map<String, Value> {
    match document.get_mut(part).map(Value::take) {
        Some(Value::Object(map)) => map,
        _ => Map::new(),
    }
}

/// The names of the definitions that the paths reference, directly or indirectly.
fn reachable(paths: &Map<String, Value>, definitions: &Map<String, Value>) -> HashSet<String> {
    let mut found = HashSet::new();
    let mut open: Vec<&Value> = paths.values().collect();
    while let Some(value) = open.pop() {
        for name in references(value) {
            if let Some(definition) = definitions.get(&name)
                && found.insert(name)
            {
                open.push(definition);
            }
        }
    }
    found
}

fn references(value: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut open = vec![value];
    while let Some(value) = open.pop() {
        match value {
            Value::Object(map) => {
                let name = map.get("$ref").and_then(Value::as_str);
                found.extend(
                    name.and_then(|n| n.strip_prefix(DEFINITIONS_PREFIX)).map(str::to_owned),
                );
                open.extend(map.values());
            }
            Value::Array(items) => open.extend(items),
            _ => {}
        }
    }
    found
}

/// New names for the definitions that conflict with a local one of the same name, and for the shared definitions that
/// reference them.
fn new_names(
    local_definitions: &Map<String, Value>,
    theirs: &Map<String, Value>,
) -> BTreeMap<String, String> {
    let differs = |(name, definition): &(&String, &Value)| {
        local_definitions.get(*name).is_some_and(|there| !same(there, definition))
    };
    let mut renamed: BTreeSet<&String> = theirs.iter().filter(differs).map(|(n, _)| n).collect();
    loop {
        let leads_there = |(name, definition): &(&String, &Value)| {
            local_definitions.contains_key(*name)
                && references(definition).iter().any(|r| renamed.contains(r))
        };
        let more: Vec<&String> = theirs.iter().filter(leads_there).map(|(n, _)| n).collect();
        let before = renamed.len();
        renamed.extend(more);
        if renamed.len() == before {
            break;
        }
    }
    let free = |name: &String| {
        let mut numbered = (2_u32..).map(|n| format!("{name}_v{n}"));
        numbered
            .find(|n| !local_definitions.contains_key(n) && !theirs.contains_key(n))
            .unwrap_or_default()
    };
    renamed.into_iter().map(|name| (name.clone(), free(name))).collect()
}

/// Whether two definitions are equal, ignoring their lists of kinds.
fn same(left: &Value, right: &Value) -> bool {
    let (Some(left), Some(right)) = (left.as_object(), right.as_object()) else {
        return left == right;
    };
    let rest = |map: &Map<String, Value>| map.len() - usize::from(map.contains_key(GVK_EXTENSION));
    let found = left.iter().filter(|(key, _)| *key != GVK_EXTENSION);
    rest(left) == rest(right) && found.into_iter().all(|(key, value)| right.get(key) == Some(value))
}

fn add_kinds(there: &mut Value, other: &Value) {
    let (Some(there), Some(more)) =
        (there[GVK_EXTENSION].as_array_mut(), other[GVK_EXTENSION].as_array())
    else {
        return;
    };
    let new: Vec<Value> = more.iter().filter(|kind| !there.contains(kind)).cloned().collect();
    there.extend(new);
}

fn rename(value: &mut Value, names: &BTreeMap<String, String>) {
    let mut open = vec![value];
    while let Some(value) = open.pop() {
        match value {
            Value::Object(map) => {
                for (key, value) in map {
                    if key == "$ref"
                        && let Some(reference) = value.as_str()
                        && let Some(old_name) = reference.strip_prefix(DEFINITIONS_PREFIX)
                        && let Some(new_name) = names.get(old_name)
                    {
                        *value = format!("{DEFINITIONS_PREFIX}{new_name}").into();
                    } else {
                        open.push(value);
                    }
                }
            }
            Value::Array(items) => open.extend(items),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn refer(name: &str) -> Value {
        json!({"$ref": format!("{DEFINITIONS_PREFIX}{name}")})
    }

    #[test]
    fn merge_adds_group_paths_and_their_definitions() {
        let mut document = json!({
            "paths": {"/apis/a.io/v1/": {"get": "own"}},
            "definitions": {
                "Meta": {"type": "object", GVK_EXTENSION: [{"kind": "A"}]},
                "Time": {"type": "string"},
                "Holder": {"properties": {"time": refer("Time")}},
            }
        });
        let other = json!({
            "paths": {
                "/apis/a.io/v1/": {"get": "theirs"},
                "/apis/a.io/v1/things": {"get": {"schema": refer("Thing")}},
                "/apis/a.io/v10/things": {"get": {"schema": refer("Unused")}},
                "/version": {},
            },
            "definitions": {
                "Thing": {"properties": {"meta": refer("Meta"), "holders": {"items": refer("Holder")}}},
                "Meta": {"type": "object", GVK_EXTENSION: [{"kind": "A"}, {"kind": "B"}]},
                "Holder": {"properties": {"time": refer("Time")}},
                "Time": {"type": "integer"},
                "Unused": {},
            }
        });
        add(&mut document, other, "/apis/a.io/v1");
        let expected = json!({
            "paths": {
                "/apis/a.io/v1/": {"get": "own"},
                "/apis/a.io/v1/things": {"get": {"schema": refer("Thing")}},
            },
            "definitions": {
                "Meta": {"type": "object", GVK_EXTENSION: [{"kind": "A"}, {"kind": "B"}]},
                "Time": {"type": "string"},
                "Holder": {"properties": {"time": refer("Time")}},
                "Thing": {"properties": {"meta": refer("Meta"), "holders": {"items": refer("Holder_v2")}}},
                "Holder_v2": {"properties": {"time": refer("Time_v2")}},
                "Time_v2": {"type": "integer"},
            }
        });
        assert_eq!(document, expected);
    }

    #[test]
    fn invalid_document_adds_nothing() {
        let empty = json!({"paths": {}, "definitions": {}});
        for body in ["", "[]", "{\"paths\": []}", "{\"paths\": {\"/apis/a.io/v1\": 1}}"] {
            let mut document = empty.clone();
            let part = Swagger { prefix: "/apis/b.io/v1".into(), body: body.into() };
            merge(&mut document, &[part]);
            assert_eq!(document, empty, "{body}");
        }
    }
}
