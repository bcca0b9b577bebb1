//! Values, maps and selectors as kubectl prints them in text.

use rkube_api::object::{list, text};
use serde_json::Value;

/// A JSON string or number as text.
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(s) => s.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// `<none>` for an empty string.
pub fn or_none(text: &str) -> &str {
    if text.is_empty() { "<none>" } else { text }
}

/// Formats a label selector: `a=b,c in (d,e)`.
pub fn selector_text(selector: &Value) -> String {
    let mut terms: Vec<(String, String)> = sorted_pairs(&selector["matchLabels"])
        .into_iter()
        .map(|(k, v)| (k.clone(), format!("{k}={v}")))
        .collect();
    for e in list(&selector["matchExpressions"]) {
        let key = text(&e["key"]);
        let values: Vec<&str> = list(&e["values"]).iter().map(text).collect();
        let shown = match text(&e["operator"]) {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_owned(),
            _ => format!("!{key}"),
        };
        terms.push((key.to_owned(), shown));
    }
    terms.sort();
    let terms: Vec<String> = terms.into_iter().map(|(_, t)| t).collect();
    or_none(&terms.join(",")).to_owned()
}

/// The key-value pairs of a map, sorted by key.
pub fn sorted_pairs(map: &Value) -> Vec<(String, String)> {
    let mut pairs: Vec<(String, String)> =
        map.as_object().into_iter().flatten().map(|(k, v)| (k.clone(), plain(v))).collect();
    pairs.sort();
    pairs
}
