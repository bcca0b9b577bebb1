//! Encodes OpenAPI documents as gnostic's protobuf messages, which some clients request. kubectl before 1.27 reads
//! OpenAPI v2 only in this form.

pub mod v2;
pub mod v3;

use super::wire::Writer;
use crate::object;
use serde_json::{Map, Value};

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    object::text(&value[key])
}

fn entries<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    object::fields(&value[key])
}

fn items<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    object::list(&value[key]).iter()
}

fn texts(w: &mut Writer, number: u32, value: &Value, key: &str) {
    items(value, key).filter_map(Value::as_str).for_each(|s| w.string(number, s));
}

fn flag(w: &mut Writer, number: u32, value: &Value, key: &str) {
    if value.get(key) == Some(&Value::Bool(true)) {
        w.bool(number, true);
    }
}

/// `NamedX { name = 1, value = 2 }`
fn named(w: &mut Writer, number: u32, name: &str, fill: impl FnOnce(&mut Writer)) {
    w.message(number, |w| {
        w.string(1, name);
        w.message(2, fill);
    });
}

/// `Any { yaml = 2 }`; JSON is YAML.
fn any(w: &mut Writer, number: u32, value: &Value) {
    w.message(number, |w| w.string(2, &value.to_string()));
}

fn vendor_extensions(w: &mut Writer, number: u32, value: &Value) {
    let all = value.as_object().into_iter().flat_map(Map::iter);
    for (name, value) in all.filter(|(name, _)| name.starts_with("x-")) {
        named(w, number, name, |w| w.string(2, &value.to_string()));
    }
}

/// Writes a schema's value constraints. Both versions number these fields in the same order, starting at `multiple_of`.
fn bounds(w: &mut Writer, first: u32, s: &Value) {
    for (offset, key) in [(0, "multipleOf"), (1, "maximum"), (3, "minimum")] {
        if let Some(value) = s.get(key).and_then(Value::as_f64) {
            w.double(first + offset, value);
        }
    }
    flag(w, first + 2, s, "exclusiveMaximum");
    flag(w, first + 4, s, "exclusiveMinimum");
    w.text(first + 7, text(s, "pattern"));
    flag(w, first + 10, s, "uniqueItems");
    for (offset, key) in [
        (5, "maxLength"),
        (6, "minLength"),
        (8, "maxItems"),
        (9, "minItems"),
        (11, "maxProperties"),
        (12, "minProperties"),
    ] {
        if let Some(value) = s.get(key).and_then(Value::as_i64) {
            w.int(first + offset, value);
        }
    }
    texts(w, first + 13, s, "required");
    items(s, "enum").for_each(|value| any(w, first + 14, value));
}
