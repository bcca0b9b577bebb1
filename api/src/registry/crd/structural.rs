//! Checks that a schema is structural: types are specified once, outside of `allOf`, `anyOf`, `oneOf` and `not`, and
//! every field that those name is also declared outside.

use super::super::access::{fields, flag, get, items, text};
use super::super::field::{ErrorList, Path};
use crate::regexp::Pattern;
use serde_json::{Value, json};

const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Validates a whole schema.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    invariants(errors, path, schema, Level::Root);
    completeness(errors, path, schema);
}

fn invariants(errors: &mut ErrorList, path: &Path<'_>, schema: &Value, level: Level) {
    let ty = text(schema, "type");
    if ty == "array" && get(schema, "items").is_none() {
        errors.required(&path.field("items"), "must be specified");
    }
    if let Some(inner) = get(schema, "items") {
        invariants(errors, &path.field("items"), inner, Level::Item);
    }
    let properties = get(schema, "properties").unwrap_or(&Value::Null);
    let list = path.field("properties");
    for (name, inner) in fields(properties) {
        invariants(errors, &list.key(name), inner, Level::Field);
    }
    if let Some(inner) = get(schema, "additionalProperties") {
        let path = path.field("additionalProperties");
        if level == Level::Root {
            errors.forbidden(&path, "must not be used at the root");
        }
        if inner.is_object() {
            invariants(errors, &path, inner, Level::Field);
        }
    }
    extensions(errors, path, schema);
    conditions(errors, path, schema);
    types(errors, path, schema, level);
    whole_objects(errors, path, schema, level);
}

fn extensions(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    if !flag(schema, INT_OR_STRING) {
        return;
    }
    for key in [PRESERVE, EMBEDDED] {
        if flag(schema, key) {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.invalid(&path.field(key), true, detail);
        }
    }
}

fn types(errors: &mut ErrorList, path: &Path<'_>, schema: &Value, level: Level) {
    let ty = text(schema, "type");
    let path = path.field("type");
    if flag(schema, EMBEDDED) && ty != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        match ty {
            "" => errors.required(&path, detail),
            ty => errors.invalid(&path, ty, detail),
        }
    } else if ty.is_empty() && !flag(schema, INT_OR_STRING) && !flag(schema, PRESERVE) {
        let detail = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        errors.required(&path, detail);
    }
    if level == Level::Root && !ty.is_empty() && ty != "object" {
        errors.invalid(&path, ty, "must be object at the root");
    }
}

/// Checks the root and embedded resources, which have `apiVersion`, `kind` and `metadata`.
fn whole_objects(errors: &mut ErrorList, path: &Path<'_>, schema: &Value, level: Level) {
    let embedded = flag(schema, EMBEDDED);
    if embedded && get(schema, "additionalProperties").is_some() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.forbidden(&path.field("additionalProperties"), detail);
    }
    let properties = get(schema, "properties").unwrap_or(&Value::Null);
    if embedded && !flag(schema, PRESERVE) && fields(properties).next().is_none() {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&path.field("properties"), detail);
    }
    if level != Level::Root && !embedded {
        return;
    }
    let list = path.field("properties");
    for (key, wanted) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        let Some(property) = get(properties, key) else { continue };
        let ty = text(property, "type");
        if ty != wanted {
            let path = list.key(key);
            errors.invalid(&path.field("type"), ty, format!("must be {wanted}"));
        }
    }
    if let Some(metadata) = get(properties, "metadata")
        && level == Level::Root
    {
        let odd = fields(metadata).any(|(key, value)| match key.as_str() {
            "type" | "description" => false,
            "properties" => {
                fields(value).any(|(name, _)| !matches!(name.as_str(), "name" | "generateName"))
            }
            _ => true,
        });
        if odd {
            let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
            errors.forbidden(&list.key("metadata"), detail);
        }
    }
}

/// `anyOf: [{type: integer}, {type: string}]`, the only junctor that may specify types.
fn is_either(schema: &Value) -> bool {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    schema.get("anyOf") == Some(&either)
}

fn conditions(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    let first = items(schema, "allOf").next();
    let first_free = first.is_some_and(|(_, first)| is_either(first));
    alternatives(errors, path, schema, is_either(schema), first_free);
}

/// `free`: the schema's `anyOf` may specify types. `first_free`: so may that of its first `allOf`.
fn alternatives(
    errors: &mut ErrorList,
    path: &Path<'_>,
    schema: &Value,
    free: bool,
    first_free: bool,
) {
    for key in ["anyOf", "allOf", "oneOf"] {
        if free && key == "anyOf" {
            continue;
        }
        let list = path.field(key);
        for (index, inner) in items(schema, key) {
            nested(errors, &list.index(index), inner, first_free && key == "allOf" && index == 0);
        }
    }
    if let Some(inner) = get(schema, "not") {
        nested(errors, &path.field("not"), inner, false);
    }
    let pattern = text(schema, "pattern");
    if let Err(error) = Pattern::new(pattern) {
        let detail = format!("must be a valid regular expression, but isn't: {error}");
        errors.invalid(&path.field("pattern"), pattern, detail);
    }
}

/// A schema inside a junctor may not specify types. `free`: its `anyOf` may.
fn nested(errors: &mut ErrorList, path: &Path<'_>, schema: &Value, free: bool) {
    alternatives(errors, path, schema, free, false);
    if let Some(inner) = get(schema, "items") {
        nested(errors, &path.field("items"), inner, false);
    }
    let list = path.field("properties");
    for (name, inner) in get(schema, "properties").into_iter().flat_map(fields) {
        let path = list.key(name);
        if name == "metadata" {
            errors.forbidden(&path, "must not be specified in a nested context");
        }
        nested(errors, &path, inner, false);
    }
    for (keys, detail) in [
        (&["type", "title", "description"][..], "must be empty to be structural"),
        (
            &[
                "additionalProperties",
                "default",
                "externalDocs",
                "x-kubernetes-list-type",
                "x-kubernetes-map-type",
            ],
            "must be undefined to be structural",
        ),
        (&["nullable", PRESERVE, EMBEDDED, INT_OR_STRING], "must be false to be structural"),
        (
            &["x-kubernetes-list-map-keys", "x-kubernetes-validations"],
            "must be empty to be structural",
        ),
    ] {
        for key in keys {
            let set = get(schema, key).is_some_and(|v| !crate::schema::is_zero(v));
            if set {
                errors.forbidden(&path.field(key), detail);
            }
        }
    }
}

/// Checks that every field and list named in a junctor at the root is also declared outside of junctors. Upstream does
/// not require that of deeper junctors.
fn completeness(errors: &mut ErrorList, path: &Path<'_>, schema: &Value) {
    for key in ["allOf", "anyOf", "oneOf"] {
        let list = path.field(key);
        for (index, inner) in items(schema, key) {
            declared(errors, &list.index(index), inner, schema);
        }
    }
    if let Some(inner) = get(schema, "not") {
        declared(errors, &path.field("not"), inner, schema);
    }
}

fn declared(errors: &mut ErrorList, path: &Path<'_>, nested: &Value, outer: &Value) {
    let list = path.field("properties");
    for (name, inner) in get(nested, "properties").into_iter().flat_map(fields) {
        let known = get(outer, "properties").and_then(|p| get(p, name));
        match known {
            Some(known) => declared(errors, &list.key(name), inner, known),
            None => missing(errors, path, &format!("properties[{name}]")),
        }
    }
    if let Some(inner) = get(nested, "items") {
        match get(outer, "items") {
            Some(known) => declared(errors, &path.field("items"), inner, known),
            None => missing(errors, path, "items"),
        }
    }
    for key in ["allOf", "anyOf", "oneOf"] {
        let list = path.field(key);
        for (index, inner) in items(nested, key) {
            declared(errors, &list.index(index), inner, outer);
        }
    }
    if let Some(inner) = get(nested, "not") {
        declared(errors, &path.field("not"), inner, outer);
    }
}

/// Reports the error where the declaration is missing: on the schema that contains the junctor.
fn missing(errors: &mut ErrorList, path: &Path<'_>, what: &str) {
    let shown = path.to_string();
    let mut place = String::new();
    for step in shown.split('.') {
        let condition = ["allOf[", "anyOf[", "oneOf["].iter().any(|c| step.starts_with(c));
        if !condition && step != "not" {
            if !place.is_empty() {
                place.push('.');
            }
            place.push_str(step);
        }
    }
    let detail = format!("because it is defined in {shown}.{what}");
    errors.0.push(crate::error::FieldError::Required { path: format!("{place}.{what}"), detail });
}
