//! The details of a custom kind that its registry entry does not cover.

use crate::jsonpath::{Template, text_of};
use crate::schema::Schema;
use crate::schema::structural::Node;
use serde_json::Value;
use std::sync::Arc;

/// The schema, conversion and storage details of one version of a custom kind.
pub struct Custom {
    /// The name of the CRD.
    pub definition: String,
    /// The types that the kind's type refers to.
    pub schema: Schema,
    /// The schema as it was declared.
    pub declared: Value,
    /// A hash of the declared schema.
    pub digest: u64,
    /// A hash that changes if the definition is recreated or changes its kinds. Output derived from the previous
    /// definition must then be discarded.
    pub form: u64,
    /// The parsed schema.
    pub node: Arc<Node>,
    /// The list kind (`spec.names.listKind`).
    pub list_kind: String,
    /// The `apiVersion` in which objects are stored.
    pub stored_as: String,
    /// The selectable fields of the storage version.
    pub stored_selectable: Arc<[Template]>,
    /// The conversion webhook. Without one, conversion only changes `apiVersion`.
    pub webhook: Option<Arc<Webhook>>,
    /// The definition is being deleted, so creates are rejected.
    pub terminating: bool,
    /// The field paths of `/scale`.
    pub scale: Option<ScalePaths>,
    /// Objects written in this version after this revision can be served as stored. Older ones may lack defaults or
    /// have fields that are no longer declared.
    pub since: u64,
}

/// A CRD's `spec.conversion.webhook`.
pub struct Webhook {
    /// `url` or `service`, and `caBundle`.
    pub client_config: Value,
    /// The ConversionReview versions that the webhook supports, preferred first.
    pub review_versions: Vec<String>,
}

/// Field paths, such as `["spec", "replicas"]`.
pub struct ScalePaths {
    /// The desired replica count.
    pub spec_replicas: Vec<String>,
    /// The current replica count.
    pub status_replicas: Vec<String>,
    /// The label selector, as a string.
    pub selector: Option<Vec<String>>,
}

impl Custom {
    /// The values of the stored version's selectable fields in an object of that version.
    pub fn stored_selectable_values(&self, object: &Value) -> Vec<String> {
        selected(&self.stored_selectable, object)
    }

    /// Whether a stored object can be served as is, judged from its revision and bytes.
    pub fn is_current(&self, api_version: &str, json: &[u8], revision: u64) -> bool {
        let rest = json.strip_prefix(b"{\"apiVersion\":\"");
        revision > self.since
            && self.stored_as == api_version
            && rest
                .and_then(|r| r.strip_prefix(api_version.as_bytes()))
                .is_some_and(|r| r.starts_with(b"\""))
    }
}

/// The values of the selectable fields; empty for a missing field.
pub fn selected(paths: &[Template], object: &Value) -> Vec<String> {
    let value = |path: &Template| {
        path.find(object).ok().and_then(|found| found.first().map(|v| text_of(v)))
    };
    paths.iter().map(|path| value(path).unwrap_or_default()).collect()
}
