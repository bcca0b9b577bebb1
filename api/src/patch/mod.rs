//! The four patch types (JSON patch, merge patch, strategic merge patch and server-side apply) and the tracking of
//! field managers.

pub mod apply;
pub mod fieldset;
pub mod json;
#[cfg(test)]
mod laws;
pub mod managed;
pub mod strategic;
pub mod structured;
pub mod twins;

pub use json_patch::merge;

pub use apply::{Writer, ignore_new_times, track_update};

use serde_json::Value;

/// The name of a JSON type in the errors of Go's decoder.
fn go_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Formats a value like Go's `%v`, for upstream error messages that use it.
pub fn go_shown(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(text) => text.clone(),
        Value::Array(list) => {
            let items: Vec<String> = list.iter().map(go_shown).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(map) => {
            let mut entries: Vec<(&String, &Value)> = map.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            let entries: Vec<String> =
                entries.into_iter().map(|(k, v)| format!("{k}:{}", go_shown(v))).collect();
            format!("map[{}]", entries.join(" "))
        }
        other => other.to_string(),
    }
}
