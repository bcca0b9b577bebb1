//! The built-in template functions, and the formatting of values.

use super::printf::printf;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rkube_api::object::list;
use serde_json::Value;
use std::cmp::Ordering;

const FUNCTION_NAMES: [&str; 25] = [
    "and",
    "or",
    "not",
    "eq",
    "ne",
    "lt",
    "le",
    "gt",
    "ge",
    "len",
    "index",
    "slice",
    "print",
    "println",
    "printf",
    "html",
    "js",
    "urlquery",
    "exists",
    "base64decode",
    "json",
    "join",
    "split",
    "lower",
    "upper",
];

/// Whether `name` is a supported function.
pub fn is_known(name: &str) -> bool {
    FUNCTION_NAMES.contains(&name)
}

/// Calls a template function by name.
pub fn call(name: &str, arguments: &[Value]) -> Result<Value, String> {
    let need = |n: usize| {
        if arguments.len() < n {
            Err(format!(
                "wrong number of args for {name}: want at least {n} got {}",
                arguments.len()
            ))
        } else {
            Ok(())
        }
    };
    match name {
        "and" | "or" | "not" | "len" | "base64decode" | "exists" => need(1)?,
        "eq" | "ne" | "lt" | "le" | "gt" | "ge" => need(2)?,
        "index" | "slice" | "printf" | "json" | "lower" | "upper" => need(1)?,
        "join" | "split" => need(2)?,
        _ => {}
    }
    Ok(match name {
        "and" => arguments
            .iter()
            .find(|v| !truth(v))
            .or(arguments.last())
            .cloned()
            .unwrap_or(Value::Null),
        "or" => {
            arguments.iter().find(|v| truth(v)).or(arguments.last()).cloned().unwrap_or(Value::Null)
        }
        "not" => (!truth(&arguments[0])).into(),
        "eq" => arguments[1..].iter().any(|v| same(&arguments[0], v)).into(),
        "ne" => (!same(&arguments[0], &arguments[1])).into(),
        "lt" => (compare(&arguments[0], &arguments[1])? == Ordering::Less).into(),
        "le" => (compare(&arguments[0], &arguments[1])? != Ordering::Greater).into(),
        "gt" => (compare(&arguments[0], &arguments[1])? == Ordering::Greater).into(),
        "ge" => (compare(&arguments[0], &arguments[1])? != Ordering::Less).into(),
        "len" => length(&arguments[0])?.into(),
        "index" => arguments[1..].iter().try_fold(arguments[0].clone(), |v, i| index(&v, i))?,
        "slice" => slice(arguments)?,
        "print" => joined(arguments).into(),
        "println" => {
            let texts: Vec<String> = arguments.iter().map(show).collect();
            format!("{}\n", texts.join(" ")).into()
        }
        "printf" => {
            printf(&show(&arguments[0]), &arguments[1..]).map_err(|error| error.to_string())?.into()
        }
        "html" => joined(arguments)
            .replace('&', "&amp;")
            .replace('\'', "&#39;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&#34;")
            .into(),
        "js" => {
            joined(arguments).replace('\\', "\\\\").replace('\'', "\\'").replace('"', "\\\"").into()
        }
        "urlquery" => crate::client::escape(&joined(arguments)).replace("%20", "+").into(),
        "exists" => exists(&arguments[0], &arguments[1..]).into(),
        "base64decode" => decoded(&arguments[0])?.into(),
        "json" => arguments[0].to_string().into(),
        "join" => {
            Vec::from_iter(list(&arguments[0]).iter().map(show)).join(&show(&arguments[1])).into()
        }
        "split" => show(&arguments[0]).split(&show(&arguments[1])).collect(),
        "lower" => show(&arguments[0]).to_lowercase().into(),
        "upper" => show(&arguments[0]).to_uppercase().into(),
        other => return Err(format!("{other} can't be called")),
    })
}

/// Whether Go templates treat a value as true.
pub fn truth(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(b) => *b,
        Value::Number(n) => n.as_f64() != Some(0.0),
        Value::String(s) => !s.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// Formats a value as Go's `%v` does.
pub fn show(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".into(),
        other => nested(other),
    }
}

pub fn nested(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(s) => s.clone(),
        Value::Number(n) => match n.as_i64() {
            Some(n) => n.to_string(),
            None => float(n.as_f64().unwrap_or(0.0)),
        },
        Value::Array(items) => {
            format!("[{}]", items.iter().map(nested).collect::<Vec<_>>().join(" "))
        }
        Value::Object(map) => {
            let mut pairs: Vec<String> =
                map.iter().map(|(k, v)| format!("{k}:{}", nested(v))).collect();
            pairs.sort();
            format!("map[{}]", pairs.join(" "))
        }
        Value::Bool(b) => b.to_string(),
    }
}

/// Formats a float like `%v`, which uses an exponent from one million up.
fn float(f: f64) -> String {
    let is_plain = f == 0.0 || (1e-4..1e6).contains(&f.abs());
    if is_plain { format!("{f}") } else { with_go_exponent(&format!("{f:e}")) }
}

/// Go writes an exponent with its sign and at least two digits.
pub fn with_go_exponent(scientific: &str) -> String {
    let (digits, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    format!("{digits}e{exponent:+03}")
}

/// Concatenates like Go's `Sprint`: adds a space between two operands if neither is a string.
fn joined(arguments: &[Value]) -> String {
    let mut out = String::new();
    for (i, value) in arguments.iter().enumerate() {
        if i > 0 && !value.is_string() && !arguments[i - 1].is_string() {
            out.push(' ');
        }
        out.push_str(&show(value));
    }
    out
}

fn same(a: &Value, b: &Value) -> bool {
    match (a.as_f64(), b.as_f64()) {
        (Some(a), Some(b)) => a == b,
        _ => a == b,
    }
}

fn compare(a: &Value, b: &Value) -> Result<Ordering, String> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => {
            Ok(a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal))
        }
        (Value::String(a), Value::String(b)) => Ok(a.cmp(b)),
        _ => Err("incompatible types for comparison".into()),
    }
}

fn length(value: &Value) -> Result<usize, String> {
    match value {
        Value::String(s) => Ok(s.len()),
        Value::Array(items) => Ok(items.len()),
        Value::Object(map) => Ok(map.len()),
        Value::Null => Err("len of nil pointer".into()),
        _ => Err("len of type float64".into()),
    }
}

fn index(value: &Value, key: &Value) -> Result<Value, String> {
    match (value, key) {
        (Value::Object(map), Value::String(key)) => {
            Ok(map.get(key).cloned().unwrap_or(Value::Null))
        }
        (Value::Array(items), Value::Number(n)) => {
            let at = n.as_f64().unwrap_or(-1.0);
            let found = if at < 0.0 { None } else { items.get(at as usize) };
            found.cloned().ok_or_else(|| format!("index out of range: {}", nested(key)))
        }
        (Value::Null, _) => Err("index of untyped nil".into()),
        _ => Err(format!("can't index item of type {}", nested(value))),
    }
}

fn slice(arguments: &[Value]) -> Result<Value, String> {
    let bound = |i: usize, default: usize| {
        arguments.get(i).and_then(Value::as_f64).map_or(default, |n| n.max(0.0) as usize)
    };
    let size = length(&arguments[0])?;
    let from = bound(1, 0);
    let to = bound(2, size);
    if from > to || to > size {
        return Err(format!("index out of range: {to}"));
    }
    match &arguments[0] {
        Value::String(s) => s
            .get(from..to)
            .map(Into::into)
            .ok_or_else(|| "slice index is not at a character boundary".into()),
        Value::Array(items) => Ok(items[from..to].to_vec().into()),
        _ => Err("can't slice item of type map".into()),
    }
}

fn exists(value: &Value, path: &[Value]) -> bool {
    let mut here = value;
    for key in path {
        let next = match (here, key) {
            (Value::Object(map), Value::String(key)) => map.get(key),
            (Value::Array(items), Value::Number(n)) => {
                n.as_u64().and_then(|n| items.get(n as usize))
            }
            _ => None,
        };
        match next {
            Some(next) => here = next,
            None => return false,
        }
    }
    true
}

fn decoded(value: &Value) -> Result<String, String> {
    let text = value.as_str().unwrap_or("");
    let bytes = BASE64.decode(text.trim()).map_err(|e| format!("base64 decode failed: {e}"))?;
    String::from_utf8(bytes).map_err(|_| "the decoded content is not valid UTF-8".into())
}
