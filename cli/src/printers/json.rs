//! Formats JSON as Go does: sorted keys, four-space indentation, and `<`, `>` and `&` escaped.

use rkube_api::terminal::escape_json;
use serde_json::Value;

/// Formats as indented JSON with a trailing newline.
pub fn pretty(value: &Value) -> String {
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    // Serializing a `Value` into memory cannot fail.
    let _ = serde::Serialize::serialize(&sorted(value), &mut serializer);
    let mut text = escape_html(&String::from_utf8_lossy(&bytes));
    text.push('\n');
    text
}

/// Formats as one line without a trailing newline.
pub fn compact(value: &Value) -> String {
    escape_html(&sorted(value).to_string())
}

/// Copies a value with the keys of each object sorted.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by(|a, b| a.0.cmp(b.0));
            Value::Object(entries.into_iter().map(|(k, v)| (k.clone(), sorted(v))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(sorted).collect()),
        other => other.clone(),
    }
}

fn escape_html(json: &str) -> String {
    // These characters can occur only inside strings.
    escape_json(json).replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn output_matches_go() {
        let value = json!({"b": "<&>", "a": [1, {}], "c": {}});
        assert_eq!(
            pretty(&value),
            "{\n    \"a\": [\n        1,\n        {}\n    ],\n    \"b\": \"\\u003c\\u0026\\u003e\",\n    \"c\": {}\n}\n"
        );
        assert_eq!(compact(&json!({"b": 1, "a": "x"})), "{\"a\":\"x\",\"b\":1}");
    }
}
