//! Where the leader sends notifications, and what it has sent. A Secret has a [`Target`] and a ConfigMap a [`Status`]
//! for each name, both in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The namespace and the name of both objects.
pub const OBJECTS: (&str, &str) = ("kube-system", "rkube-notifications");
pub const MAX_TARGETS: usize = 8;
const KEY_SUFFIX: &str = ".v1.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Format {
    Json,
    Slack,
    Ntfy,
    /// No findings, but a request in every minute.
    Heartbeat,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// Often a credential itself, so it appears in no message.
    pub url: String,
    pub format: Format,
    /// The cluster's name in messages.
    pub cluster: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(default)]
    pub include_logs: bool,
    #[serde(default)]
    pub errors_only: bool,
    /// How long a finding must last.
    pub delay_seconds: u32,
    /// A new value requests a test message.
    pub test: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The last [`Target::test`] that was executed.
    pub tested: String,
    /// Why the last request failed.
    pub error: Option<String>,
    /// The findings that were sent and whose end was not, by ID.
    pub open: BTreeMap<String, Summary>,
    /// When each of them was last sent.
    pub sent: BTreeMap<String, jiff::Timestamp>,
    /// How many lasting findings were not sent, because too many are open.
    pub withheld: usize,
}

/// What the message about the end of a finding says.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Summary {
    pub code: String,
    /// Such as `shop/deployment/web`.
    pub object: String,
    pub cause: String,
}

/// A target that cannot be decoded. The message does not repeat its content, which is secret.
#[derive(Debug, thiserror::Error)]
#[error("its settings are invalid; add it again")]
pub struct InvalidTarget;

impl Target {
    /// The targets in the Secret, by name.
    pub fn all(secret: &Value) -> BTreeMap<String, Result<Target, InvalidTarget>> {
        let parse = |(key, encoded): (&String, &Value)| {
            let json = encoded.as_str().and_then(|encoded| STANDARD.decode(encoded).ok());
            let target = json.and_then(|json| serde_json::from_slice(&json).ok());
            Some((name_of(key)?.to_owned(), target.ok_or(InvalidTarget)))
        };
        secret["data"].as_object().into_iter().flatten().filter_map(parse).collect()
    }
}

impl Status {
    /// The statuses in the ConfigMap, by name. An invalid one is left out.
    pub fn all(map: &Value) -> BTreeMap<String, Status> {
        let parse = |(key, json): (&String, &Value)| {
            Some((name_of(key)?.to_owned(), serde_json::from_str(json.as_str()?).ok()?))
        };
        map["data"].as_object().into_iter().flatten().filter_map(parse).collect()
    }
}

pub fn key(name: &str) -> String {
    format!("{name}{KEY_SUFFIX}")
}

pub fn name_of(key: &str) -> Option<&str> {
    key.strip_suffix(KEY_SUFFIX)
}
