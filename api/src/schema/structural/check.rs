//! Validates a value against a structural schema, with upstream's messages.

use super::{Bounds, Checks, Node, Type, format};
use crate::error::FieldError;
use crate::schema::ListKind;
use serde_json::{Map, Value};

/// The path of an error that has no field, as upstream prints it.
pub const NIL_PATH: &str = "<nil>";

/// Validates an object. Parts that are unchanged from `old` are skipped (ratcheting), so a stricter schema does not
/// block unrelated updates.
pub(super) fn validate(node: &Node, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut found = CheckResult::default();
    value(node, object, old, "", &mut found);
    embedded(node, object, "", &mut found);
    found.errors
}

/// The errors, and the number of checks that passed, which selects the best alternative to report.
#[derive(Default)]
struct CheckResult {
    errors: Vec<FieldError>,
    passed: usize,
}

impl CheckResult {
    fn add(&mut self, error: FieldError) {
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    fn merge(&mut self, other: CheckResult) {
        other.errors.into_iter().for_each(|error| self.add(error));
        self.passed += other.passed;
    }

    fn invalid(&mut self, path: &str, value: impl Into<Value>, what: String) {
        let detail = format!("{path} in body {what}");
        self.add(FieldError::Invalid { path: shown(path), value: value.into(), detail });
    }

    fn wrong_type(&mut self, path: &str, shown_value: Value, wanted: &str) {
        let text = shown_value.as_str().unwrap_or("").to_owned();
        let detail = format!("{path} in body must be of type {wanted}: {text:?}");
        self.add(FieldError::TypeInvalid { path: shown(path), value: shown_value, detail });
    }

    fn composite(&mut self, path: &str, what: &str) {
        self.add(FieldError::Invalid {
            path: NIL_PATH.into(),
            value: "".into(),
            detail: format!("{path:?} must {what}"),
        });
    }
}

fn shown(path: &str) -> String {
    if path.is_empty() { NIL_PATH.into() } else { path.into() }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}

fn value(node: &Node, value: &Value, old: Option<&Value>, path: &str, found: &mut CheckResult) {
    if old == Some(value) {
        return;
    }
    let checks = &node.checks;
    if let Some(wanted) = type_mismatch(node, value) {
        found.wrong_type(path, type_name(value).into(), &wanted);
    } else {
        found.passed += 1;
    }
    alternatives(checks, value, old, path, found);
    match value {
        Value::Null => {}
        Value::String(text) => string(checks, text, path, found),
        Value::Number(_) => number(checks, value, path, found),
        Value::Array(items) => list(node, items, old, path, found),
        Value::Object(map) => object(node, map, old, path, found),
        Value::Bool(_) => {}
    }
    let listed = &checks.one_of_values;
    if !listed.is_empty() && !listed.iter().any(|v| same(v, value)) {
        let text = |v: &Value| v.as_str().map_or_else(|| v.to_string(), str::to_owned);
        found.add(FieldError::NotSupported {
            path: shown(path),
            value: value.clone(),
            supported: listed.iter().map(text).collect(),
        });
    }
}

/// The expected type, if the value has another one.
fn type_mismatch(node: &Node, value: &Value) -> Option<String> {
    if value.is_null() && node.nullable {
        return None;
    }
    if node.int_or_string {
        let fits = is_integer(value) || value.is_string();
        return (!fits).then(|| "integer,string".into());
    }
    let fits = match node.ty {
        Type::Any => true,
        Type::Object => value.is_object(),
        Type::Array => value.is_array(),
        Type::String => value.is_string(),
        Type::Integer => is_integer(value),
        Type::Number => value.is_number(),
        Type::Boolean => value.is_boolean(),
    };
    (!fits).then(|| node.ty.name().into())
}

fn is_integer(value: &Value) -> bool {
    value.is_i64() || value.is_u64() || value.as_f64().is_some_and(|n| n.fract() == 0.0)
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if is_integer(value) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Equality that treats 1 and 1.0 as equal.
fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(_), Value::Number(_)) => a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

fn alternatives(
    checks: &Checks,
    v: &Value,
    old: Option<&Value>,
    path: &str,
    found: &mut CheckResult,
) {
    if !checks.any_of.is_empty() {
        let (good, best) = tried(&checks.any_of, v, path);
        if good == 0 {
            found.composite(path, "validate at least one schema (anyOf)");
            found.merge(best);
        }
    }
    if !checks.one_of.is_empty() {
        let (good, best) = tried(&checks.one_of, v, path);
        if good != 1 {
            let why = match good {
                0 => "Found none valid".to_owned(),
                more => format!("Found {more} valid alternatives"),
            };
            found.composite(path, &format!("validate one and only one schema (oneOf). {why}"));
            if good == 0 {
                found.merge(best);
            }
        }
    }
    if !checks.all_of.is_empty() {
        let mut good = 0;
        for node in &checks.all_of {
            let mut inner = CheckResult::default();
            value(node, v, old, path, &mut inner);
            good += usize::from(inner.errors.is_empty());
            found.merge(inner);
        }
        if good != checks.all_of.len() {
            let why = if good == 0 { ". None validated" } else { "" };
            found.composite(path, &format!("validate all the schemas (allOf){why}"));
        }
    }
    if let Some(node) = &checks.not {
        let mut inner = CheckResult::default();
        value(node, v, None, path, &mut inner);
        if inner.errors.is_empty() {
            found.composite(path, "not validate the schema (not)");
        }
    }
}

/// The number of schemas that a value matches, and the errors of the closest failing one.
fn tried(nodes: &[Node], v: &Value, path: &str) -> (usize, CheckResult) {
    let mut good = 0;
    let mut best: Option<CheckResult> = None;
    for node in nodes {
        let mut inner = CheckResult::default();
        value(node, v, None, path, &mut inner);
        if inner.errors.is_empty() {
            good += 1;
        } else if best.as_ref().is_none_or(|b| inner.passed > b.passed) {
            best = Some(inner);
        }
    }
    (good, best.unwrap_or_default())
}

fn string(checks: &Checks, text: &str, path: &str, found: &mut CheckResult) {
    let length = text.chars().count() as u64;
    match checks.length {
        Bounds { max: Some(max), .. } if length > max => {
            found.add(FieldError::TooLong { path: shown(path), max: max as usize });
        }
        Bounds { min: Some(min), .. } if length < min => {
            found.invalid(path, text, format!("should be at least {min} chars long"));
        }
        _ => found.passed += 1,
    }
    if let Some(pattern) = &checks.pattern {
        if pattern.regex.is_match(text) {
            found.passed += 1;
        } else {
            found.invalid(path, text, format!("should match '{}'", pattern.text))
        }
    }
    if !format::matches(&checks.format, text) {
        found.wrong_type(path, text.into(), &checks.format);
    }
}

fn number(checks: &Checks, value: &Value, path: &str, found: &mut CheckResult) {
    let n = value.as_f64().unwrap_or_default();
    if let Some(multiple) = checks.multiple_of.filter(|m| *m != 0.0)
        && (n / multiple).fract() != 0.0
    {
        found.invalid(path, value.clone(), format!("should be a multiple of {multiple}"));
    }
    if let Some((max, excluded)) = checks.maximum
        && (n > max || excluded && n == max)
    {
        let or = if excluded { "" } else { " or equal to" };
        found.invalid(path, value.clone(), format!("should be less than{or} {max}"));
    }
    if let Some((min, excluded)) = checks.minimum
        && (n < min || excluded && n == min)
    {
        let or = if excluded { "" } else { " or equal to" };
        found.invalid(path, value.clone(), format!("should be greater than{or} {min}"));
    }
    let range = match checks.format.as_str() {
        "int32" => Some((f64::from(i32::MIN), f64::from(i32::MAX))),
        "uint32" => Some((0.0, f64::from(u32::MAX))),
        "float" => Some((f64::from(f32::MIN), f64::from(f32::MAX))),
        _ => None,
    };
    if range.is_some_and(|(low, high)| n < low || n > high) {
        let kind = if checks.format == "float" { "number" } else { "integer" };
        let what = format!("must be of type {kind} with format {}", checks.format);
        found.invalid(path, value.clone(), what);
    }
}

fn list(node: &Node, items: &[Value], old: Option<&Value>, path: &str, found: &mut CheckResult) {
    let bounds = node.checks.items;
    let count = items.len() as u64;
    if let Some(min) = bounds.min.filter(|min| count < *min) {
        found.invalid(path, count, format!("should have at least {min} items"));
    }
    if let Some(max) = bounds.max.filter(|max| count > *max) {
        let actual = items.len();
        let max = max as usize;
        found.add(FieldError::TooMany { path: shown(path), actual, max });
    }
    let Some(inner) = node.items.as_deref() else { return };
    let keys = match node.list.kind() {
        ListKind::Map(keys) => keys,
        _ => Vec::new(),
    };
    for (index, item) in items.iter().enumerate() {
        let before = old.and_then(|old| same_item(old, item, &keys));
        value(inner, item, before, &format!("{path}[{index}]"), found);
    }
}

/// Finds the item with the same keys in the old list.
fn same_item<'o>(old: &'o Value, item: &Value, keys: &[String]) -> Option<&'o Value> {
    if keys.is_empty() {
        return None;
    }
    old.as_array()?.iter().find(|o| keys.iter().all(|k| o.get(k) == item.get(k)))
}

fn object(
    node: &Node,
    map: &Map<String, Value>,
    old: Option<&Value>,
    path: &str,
    found: &mut CheckResult,
) {
    let bounds = node.checks.properties;
    let count = map.len() as u64;
    if let Some(min) = bounds.min.filter(|min| count < *min) {
        found.invalid(path, count, format!("should have at least {min} properties"));
    }
    if let Some(max) = bounds.max.filter(|max| count > *max) {
        let actual = map.len();
        let max = max as usize;
        found.add(FieldError::TooMany { path: shown(path), actual, max });
    }
    for name in node.checks.required.iter().filter(|name| !map.contains_key(*name)) {
        found.add(FieldError::Required { path: join(path, name), detail: String::new() });
    }
    for (key, inner) in map {
        let field = node.properties.get(key.as_str()).or(node.additional.as_deref());
        if let Some(field) = field {
            value(field, inner, old.and_then(|o| o.get(key)), &join(path, key), found);
        }
    }
}

/// Embedded resources must set `apiVersion` and `kind`.
fn embedded(node: &Node, value: &Value, path: &str, found: &mut CheckResult) {
    match value {
        Value::Object(map) => {
            for key in ["apiVersion", "kind"] {
                let is_set = map.get(key).and_then(Value::as_str).is_some_and(|t| !t.is_empty());
                if node.embedded && !is_set {
                    let detail = "must not be empty".into();
                    found.add(FieldError::Required { path: join(path, key), detail });
                }
            }
            for (key, inner) in map {
                let field = node.properties.get(key.as_str()).or(node.additional.as_deref());
                if let Some(field) = field {
                    embedded(field, inner, &join(path, key), found);
                }
            }
        }
        Value::Array(items) => {
            let Some(inner) = node.items.as_deref() else { return };
            for (index, item) in items.iter().enumerate() {
                embedded(inner, item, &format!("{path}[{index}]"), found);
            }
        }
        _ => {}
    }
}
