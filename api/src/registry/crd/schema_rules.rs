//! Validates the schema of a CRD version: the supported subset of OpenAPI 3, and its defaults.

use super::super::access::{fields, flag, get, items, text};
use super::super::field::{ErrorList, Path};
use super::structural;
use crate::cel;
use crate::error::FieldError;
use crate::schema::structural::{Node, unknown};
use serde_json::Value;

/// Deeper schemas are rejected.
const MAX_DEPTH: usize = 64;

/// Validates the schema at `path`.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    let before = errors.0.len();
    if too_deep(schema, 0) {
        let detail = format!("must not be nested deeper than {MAX_DEPTH}");
        return errors.invalid(path, "", detail);
    }
    one(errors, path, schema);
    structural::check(errors, path, schema);
    if errors.0.len() == before {
        defaults(errors, path, schema);
        errors.0.extend(cel::rules::check(schema, &path.to_string()));
    }
}

fn too_deep(schema: &Value, depth: usize) -> bool {
    // Each schema level adds at most two levels of JSON nesting.
    match schema {
        _ if depth > 2 * MAX_DEPTH => true,
        Value::Object(map) => map.values().any(|v| too_deep(v, depth + 1)),
        Value::Array(list) => list.iter().any(|v| too_deep(v, depth + 1)),
        _ => false,
    }
}

/// Validates a schema and, recursively, its subschemas.
fn one(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    unsupported(errors, path, schema);
    extensions(errors, path, schema);
    lists(errors, path, schema);
    if flag(schema, "uniqueItems") {
        let detail =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&path.field("uniqueItems"), detail);
    }
    let additional = get(schema, "additionalProperties");
    let properties =
        get(schema, "properties").filter(|p| p.as_object().is_some_and(|m| !m.is_empty()));
    if let Some(additional) = additional {
        if properties.is_some() && *additional != Value::Bool(true) {
            let detail = "additionalProperties and properties are mutual exclusive";
            errors.forbidden(&path.field("additionalProperties"), detail);
        }
        one(errors, &path.field("additionalProperties"), additional);
    }
    let list = path.field("properties");
    for (name, inner) in properties.into_iter().flat_map(fields) {
        one(errors, &list.key(name), inner);
    }
    if let Some(inner) = get(schema, "items") {
        one(errors, &path.field("items"), inner);
    }
    if let Some(inner) = get(schema, "not") {
        one(errors, &path.field("not"), inner);
    }
    for key in ["allOf", "oneOf", "anyOf"] {
        let list = path.field(key);
        for (index, inner) in items(schema, key) {
            one(errors, &list.index(index), inner);
        }
    }
}

fn unsupported(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    for key in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"]
    {
        let set = get(schema, key).is_some_and(|v| *v != Value::String(String::new()));
        if set {
            errors.forbidden(&path.field(key), format!("{key} is not supported"));
        }
    }
    if text(schema, "type") == "null" {
        let detail = "type cannot be set to null, use nullable as an alternative";
        errors.forbidden(&path.field("type"), detail);
    }
    if schema.get("items").is_some_and(Value::is_array) {
        let detail = "items must be a schema object and not an array";
        errors.forbidden(&path.field("items"), detail);
    }
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
        let detail = "must be true or undefined";
        let path = path.field("x-kubernetes-preserve-unknown-fields");
        errors.invalid(&path, false, detail);
    }
}

fn extensions(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    let ty = text(schema, "type");
    let known = ["", "object", "array", "string", "integer", "number", "boolean", "null"];
    if !known.contains(&ty) {
        errors.not_supported(&path.field("type"), ty, &known[1..7]);
    }
    let map_type = text(schema, "x-kubernetes-map-type");
    if !map_type.is_empty() {
        if !matches!(map_type, "atomic" | "granular") {
            let path = path.field("x-kubernetes-map-type");
            errors.not_supported(&path, map_type, &["atomic", "granular"]);
        }
        let detail = "must be object if x-kubernetes-map-type is specified";
        wanted_type(errors, &path.field("type"), ty, "object", detail);
    }
    let list_type = text(schema, "x-kubernetes-list-type");
    if !list_type.is_empty() {
        if !matches!(list_type, "atomic" | "set" | "map") {
            let path = path.field("x-kubernetes-list-type");
            errors.not_supported(&path, list_type, &["atomic", "map", "set"]);
        }
        let detail = "must be array if x-kubernetes-list-type is specified";
        wanted_type(errors, &path.field("type"), ty, "array", detail);
    }
}

fn wanted_type(errors: &mut ErrorList, path: &Path<'_>, ty: &str, wanted: &str, detail: &str) {
    match ty {
        "" => errors.required(path, detail),
        ty if ty != wanted => errors.invalid(path, ty, detail),
        _ => {}
    }
}

fn lists(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    let list_type = text(schema, "x-kubernetes-list-type");
    let has_keys = items(schema, "x-kubernetes-list-map-keys").next().is_some();
    let unset = &Value::Null;
    let item = get(schema, "items").unwrap_or(unset);
    let items_path = path.field("items");
    if has_keys && list_type != "map" {
        let path = path.field("x-kubernetes-list-type");
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        match list_type {
            "" => errors.required(&path, detail),
            other => errors.invalid(&path, other, detail),
        }
    }
    match list_type {
        "map" => {
            let keys_path = path.field("x-kubernetes-list-map-keys");
            if !has_keys {
                let detail = "must not be empty if x-kubernetes-list-type is map";
                errors.required(&keys_path, detail);
            }
            if item.is_null() {
                let detail = "must have a schema if x-kubernetes-list-type is map";
                return errors.required(&items_path, detail);
            }
            let detail = "must be object if parent array's x-kubernetes-list-type is map";
            wanted_type(errors, &items_path.field("type"), text(item, "type"), "object", detail);
            if get(item, "additionalProperties").is_some() {
                let detail = "must not be set if parent array's x-kubernetes-list-type is map";
                errors.forbidden(&items_path.field("additionalProperties"), detail);
            }
            map_keys(errors, &keys_path, &items_path, schema, item);
        }
        "set" => set_items(errors, &items_path, item),
        _ => {}
    }
}

fn map_keys(
    errors: &mut ErrorList,
    keys_path: &Path<'_>,
    items_path: &Path<'_>,
    schema: &Value,
    item: &Value,
) {
    let unset = &Value::Null;
    let properties = get(item, "properties").unwrap_or(unset);
    let list = items_path.field("properties");
    let mut seen = Vec::new();
    for (index, key) in items(schema, "x-kubernetes-list-map-keys") {
        let key = key.as_str().unwrap_or("");
        if seen.contains(&key) {
            errors.duplicate(&keys_path.index(index), key);
            continue;
        }
        seen.push(key);
        let Some(property) = get(properties, key) else {
            let detail = "entries must all be names of item properties";
            errors.invalid(&keys_path.index(index), key, detail);
            continue;
        };
        let path = list.key(key);
        let ty = text(property, "type");
        if matches!(ty, "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.invalid(&path.field("type"), ty, detail);
        }
        let required = items(item, "required").any(|(_, name)| name == key);
        if !required && get(property, "default").is_none() {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(&path.field("default"), detail);
        }
        if flag(property, "nullable") {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.forbidden(&path.field("nullable"), detail);
        }
    }
}

fn set_items(errors: &mut ErrorList, path: &Path<'_>, item: &Value) {
    if flag(item, "nullable") {
        let detail = "cannot be nullable when x-kubernetes-list-type is set";
        errors.forbidden(&path.field("nullable"), detail);
    }
    match text(item, "type") {
        "array" if !matches!(text(item, "x-kubernetes-list-type"), "" | "atomic") => {
            let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
            let list = text(item, "x-kubernetes-list-type");
            errors.invalid(&path.field("x-kubernetes-list-type"), list, detail);
        }
        "object" if text(item, "x-kubernetes-map-type") != "atomic" => {
            let detail = "must be atomic as item of a list with x-kubernetes-list-type=set, but is granular by default";
            errors.required(&path.field("x-kubernetes-map-type"), detail);
        }
        _ => {}
    }
}

/// Defaults must be valid against their own schema.
fn defaults(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    if let Some(default) = get(schema, "default") {
        let path = path.field("default");
        let node = Node::parse(schema);
        if !unknown(&node, default).is_empty() {
            errors.invalid(&path, default.clone(), "must not have unknown fields");
        }
        let found = node.validate(default, None);
        errors.0.extend(found.into_iter().map(|error| below(&path, error)));
    }
    let list = path.field("properties");
    for (name, inner) in get(schema, "properties").into_iter().flat_map(fields) {
        defaults(errors, &list.key(name), inner);
    }
    // Upstream does not check defaults under `additionalProperties`.
    if let Some(inner) = get(schema, "items").filter(|v| v.is_object()) {
        defaults(errors, &path.field("items"), inner);
    }
}

/// Prefixes the path of an error in a default with the default's path.
fn below(path: &Path<'_>, mut error: FieldError) -> FieldError {
    let place = error.path_mut();
    *place = match place.as_str() {
        "" | "<nil>" => path.to_string(),
        inner => format!("{path}.{inner}"),
    };
    error
}
