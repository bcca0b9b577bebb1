//! The findings that cause no notification. A ConfigMap has one [`Silence`] in JSON under each key.

use jiff::Timestamp;
use rkube_api::extensions::names::digest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The namespace and the name of the ConfigMap.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "rkube-silences");
const KEY_SUFFIX: &str = ".v1.json";
const KEY_DIGITS: usize = 16;

/// One kind of finding of one object.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Subject {
    pub code: String,
    pub namespace: String,
    /// Such as `deployment/web`.
    pub object: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Silence {
    /// `None` stands for all findings.
    pub subject: Option<Subject>,
    /// `None` if it lasts until the user ends it.
    pub until: Option<Timestamp>,
}

impl Silence {
    /// The silences in the ConfigMap, including the expired ones. An invalid one silences nothing.
    pub fn all(map: &Value) -> Vec<Silence> {
        let entries =
            rkube_api::object::fields(&map["data"]).filter(|(key, _)| key.ends_with(KEY_SUFFIX));
        entries.filter_map(|(_, json)| serde_json::from_str(json.as_str()?).ok()).collect()
    }

    pub fn key(&self) -> String {
        digest(serde_json::json!(self.subject).to_string(), KEY_DIGITS) + KEY_SUFFIX
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    pub fn covers(&self, subject: &Subject, now: Timestamp) -> bool {
        !self.has_expired(now) && self.subject.as_ref().is_none_or(|own| own == subject)
    }
}
