//! Helpers that write objects without empty fields, so that the output of `convert` is readable.

use crate::names;
use crate::report::Key;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The maximum length of a label's value, and of a key without its prefix.
const MAX_LABEL_LEN: usize = 63;

/// Removes the entries of a mapping that are null or empty.
pub(crate) fn compact(mut value: Value) -> Value {
    if let Value::Object(entries) = &mut value {
        entries.retain(|_, value| match value {
            Value::Null => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(entries) => !entries.is_empty(),
            _ => true,
        });
    }
    value
}

/// A Boolean field that is omitted when it is false.
pub(crate) fn flag(is_set: bool) -> Option<bool> {
    is_set.then_some(true)
}

/// A number of bytes as a quantity, in the largest unit that divides it.
pub(crate) fn bytes(count: i64) -> String {
    let mut units = [(30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter();
    match units.find(|(shift, _)| count % (1 << shift) == 0) {
        Some((shift, unit)) => format!("{}{unit}", count >> shift),
        None => count.to_string(),
    }
}

/// The labels and annotations of an object or a pod template.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl Metadata {
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.labels.insert(key.into(), value.into());
        self
    }

    pub fn annotation(mut self, key: &str, value: &str) -> Self {
        self.annotations.insert(key.into(), value.into());
        self
    }

    /// Sets an annotation whose value is JSON.
    pub fn set_json(&mut self, key: &str, value: &impl Serialize) {
        self.annotations.insert(key.into(), json!(value).to_string());
    }

    /// Adds the `labels` of a Compose file. A value that a label cannot have goes into an annotation.
    pub fn with_user_labels(mut self, labels: &BTreeMap<String, String>, key: &Key) -> Self {
        for (name, value) in labels.iter().filter(|(name, _)| accepts(name, key)) {
            let is_label = value.is_empty() || is_label_part(value);
            let map = if is_label { &mut self.labels } else { &mut self.annotations };
            map.insert(name.clone(), value.clone());
        }
        self
    }

    /// Adds the `annotations` of a Compose file.
    pub fn with_user_annotations(
        mut self,
        annotations: &BTreeMap<String, String>,
        key: &Key,
    ) -> Self {
        self.annotations
            .extend(annotations.clone().into_iter().filter(|(name, _)| accepts(name, key)));
        self
    }

    pub fn to_value(&self) -> Value {
        compact(json!({"labels": self.labels, "annotations": self.annotations}))
    }
}

/// Whether a key of the user's can be a label or an annotation. If not, that is reported.
fn accepts(name: &str, key: &Key) -> bool {
    let (prefix, rest) = name.split_once('/').map_or((None, name), |(p, rest)| (Some(p), rest));
    let is_domain = |prefix: &str| !prefix.is_empty() && names::external(prefix) == prefix;
    let problem = if prefix.is_some_and(|prefix| format!(".{prefix}").ends_with(".rkube.dev")) {
        "ignored: keys below rkube.dev are reserved"
    } else if !is_label_part(rest) || !prefix.is_none_or(is_domain) {
        "ignored: a key in Kubernetes has at most 63 letters, digits, `-`, `_` and `.`"
    } else {
        return true;
    };
    key.at(name).warn(problem);
    false
}

fn is_label_part(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.len() <= MAX_LABEL_LEN
        && text.starts_with(is_edge)
        && text.ends_with(is_edge)
        && text.chars().all(|c| is_edge(c) || "-_.".contains(c))
}
