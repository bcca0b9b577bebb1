//! Accessors for objects in JSON form, and references to objects.

use jiff::{SignedDuration, Timestamp};
use rkube_api::kinds::{Kind, group};
use rkube_api::object::{name, namespace, number, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;

/// Identifies an object. It is displayed as commands accept it: `deployment/web`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectRef {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

impl ObjectRef {
    /// Refers to an object that need not exist.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        ObjectRef {
            namespace: if kind.namespaced { namespace.into() } else { String::new() },
            api_version: kind.api_version.into(),
            kind: kind.name.into(),
            name: name.into(),
        }
    }

    /// Refers to a member of the control plane. A member's node has the same name.
    pub fn member(name: &str) -> Self {
        ObjectRef {
            namespace: String::new(),
            api_version: "rkube.dev/v1".into(),
            kind: "Member".into(),
            name: name.into(),
        }
    }

    /// The type as commands accept it. Only a kind that may be a custom resource has its group.
    pub fn type_name(&self) -> String {
        let kind = self.kind.to_lowercase();
        let group = group(&self.api_version);
        if group.is_empty() || Kind::find(&self.api_version, &self.kind).is_some() {
            kind
        } else {
            format!("{kind}.{group}")
        }
    }
}

impl From<&Value> for ObjectRef {
    fn from(object: &Value) -> Self {
        ObjectRef {
            namespace: namespace(object).into(),
            api_version: text(&object["apiVersion"]).into(),
            kind: text(&object["kind"]).into(),
            name: name(object).into(),
        }
    }
}

impl From<&ObjectRef> for ObjectRef {
    fn from(reference: &ObjectRef) -> Self {
        reference.clone()
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.type_name(), self.name)
    }
}

/// An object's type and name: `deployment/web`.
pub fn shown(object: &Value) -> String {
    ObjectRef::from(object).to_string()
}

/// A string without quotes, or any other value as JSON.
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), Into::into)
}

pub fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// Formats a condition: `Ready=False (Reason): message`.
pub fn condition_text(condition: &Value) -> String {
    let [kind, status, reason, message] =
        ["type", "status", "reason", "message"].map(|field| text(&condition[field]));
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    let colon = if message.is_empty() { "" } else { ": " };
    format!("{kind}={status}{reason}{colon}{message}")
}

/// The keys of a ConfigMap or a Secret.
pub fn data_keys(object: &Value) -> Vec<&str> {
    let data = ["data", "binaryData"].iter().filter_map(|field| object[field].as_object());
    data.flat_map(|data| data.keys()).map(String::as_str).collect()
}

/// When an event last occurred.
pub fn last_seen(event: &Value) -> Option<Timestamp> {
    let created = &event["metadata"]["creationTimestamp"];
    [&event["series"]["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"], created]
        .into_iter()
        .find_map(time)
}

/// Formats an event: `event Reason (x3): message`.
pub fn event_text(event: &Value) -> String {
    let count = number(&event["count"]).max(number(&event["series"]["count"]));
    let times = if count > 1 { format!(" (x{count})") } else { String::new() };
    format!("event {}{times}: {}", text(&event["reason"]), text(&event["message"]).trim())
}

/// Formats a count with its noun: `1 pod`, `2 pods`.
pub fn counted<N: fmt::Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}

/// Joins items with commas. After the fifth, only their number is given.
pub fn joined<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let first = Vec::from_iter(items.by_ref().take(5).map(|item| item.to_string())).join(", ");
    match items.count() {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}

/// Formats a duration in its largest unit: `40s`, `5m`, `3h`, `2d`.
pub fn duration_text(duration: SignedDuration) -> String {
    match duration.as_secs().max(0) {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Formats thousandths of a resource for display: `700m`, `2`, `1.5Gi`.
pub fn amount(resource: &str, milli: i64) -> String {
    if resource.ends_with("cpu") && milli % 1000 != 0 {
        return format!("{milli}m");
    }
    let whole = milli / 1000;
    let is_bytes = ["memory", "storage", "hugepages-"].iter().any(|word| resource.contains(word));
    match rkube_api::amounts::in_binary_unit(whole) {
        Some((number, prefix)) if is_bytes => format!("{number}{prefix}"),
        _ => whole.to_string(),
    }
}
