//! Formatting helpers for table cells that several kinds share.

use super::access::{fields, items, len, text};
use crate::selector::LabelSelector;
use serde_json::Value;

/// The text, or `<none>` if it is empty.
pub(super) fn or_none(text: &str) -> Value {
    if text.is_empty() { "<none>".into() } else { text.into() }
}

/// The text, or `<unset>` if it is empty.
pub(super) fn or_unset(text: &str) -> Value {
    if text.is_empty() { "<unset>".into() } else { text.into() }
}

/// The names and the images of a template's or pod's containers.
pub(super) fn containers(spec: &Value) -> (String, String) {
    let all = |key: &str| {
        let list: Vec<&str> = items(spec, "containers").map(|(_, c)| text(c, key)).collect();
        list.join(",")
    };
    (all("name"), all("image"))
}

/// Formats a label selector as `a=b,c in (d,e),!f`; `<none>` if it is empty.
pub(super) fn selector(selector: &Value) -> String {
    match LabelSelector::from_value(selector) {
        Ok(parsed) if !parsed.requirements().is_empty() => parsed.to_string(),
        Ok(_) => "<none>".into(),
        Err(_) => "<error>".into(),
    }
}

/// Formats labels as `a=b,c=d`; `<none>` if there are none.
pub(super) fn labels(labels: Option<&Value>) -> String {
    let pairs = labels.into_iter().flat_map(fields);
    let parts: Vec<String> =
        pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or(""))).collect();
    if parts.is_empty() { "<none>".into() } else { parts.join(",") }
}

/// Formats up to three items, followed by the number of the remaining ones; `<unset>` if there are none.
pub(super) fn truncated_list(all: impl Iterator<Item = String>) -> String {
    const MAX_SHOWN: usize = 3;
    let all: Vec<String> = all.collect();
    match all.len() {
        0 => "<unset>".into(),
        count if count > MAX_SHOWN => {
            format!("{} + {} more...", all[..MAX_SHOWN].join(","), count - MAX_SHOWN)
        }
        _ => all.join(","),
    }
}

/// The total number of entries in the maps at `keys`.
pub(super) fn entries(object: &Value, keys: &[&str]) -> Value {
    keys.iter().map(|key| len(object, key)).sum::<usize>().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn selector_format_matches_upstream() {
        let both = json!({"matchLabels": {"b": "1"}, "matchExpressions": [
            {"key": "c", "operator": "In", "values": ["y", "x"]},
            {"key": "a", "operator": "DoesNotExist"}]});
        assert_eq!(selector(&both), "!a,b=1,c in (x,y)");
        assert_eq!(selector(&json!({})), "<none>");
    }

    #[test]
    fn long_lists_are_truncated() {
        let list = |n: usize| (1..=n).map(|i| i.to_string());
        assert_eq!(truncated_list(list(3)), "1,2,3");
        assert_eq!(truncated_list(list(5)), "1,2,3 + 2 more...");
        assert_eq!(truncated_list(list(0)), "<unset>");
    }
}
