//! Resource types as clients learn them from API discovery.

use crate::object::{list, owned_text, owned_texts};
use crate::uri::escape;
use serde_json::Value;

/// The paths at which discovery starts: that of the core group, and that of all other groups.
pub const ROOTS: [&str; 2] = ["/api", "/apis"];
/// The `Accept` header for aggregated discovery, with plain JSON as the fallback for servers without it.
pub const ACCEPT_AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

/// A resource type, as API discovery reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiResource {
    /// Empty for the core group.
    pub group: String,
    /// For example `v1`.
    pub version: String,
    /// For example `deployments`.
    pub plural: String,
    /// For example `deployment`.
    pub singular: String,
    /// For example `Deployment`.
    pub kind: String,
    /// For example `deploy`.
    pub short_names: Vec<String>,
    /// For example `all`.
    pub categories: Vec<String>,
    pub namespaced: bool,
    /// The supported verbs.
    pub verbs: Vec<String>,
}

impl ApiResource {
    /// The `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        crate::meta::api_version(&self.group, &self.version)
    }

    /// The URL prefix of the group version, such as `/api/v1` or `/apis/apps/v1`.
    pub fn base(&self) -> String {
        if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        }
    }

    /// The plural name with its group: `deployments.apps`, or `pods` in the core group.
    pub fn qualified(&self) -> String {
        with_group(&self.plural, &self.group)
    }

    /// An object's name as commands print it: `deployment.apps/web`.
    pub fn named(&self, name: &str) -> String {
        format!("{}/{name}", with_group(&self.kind.to_lowercase(), &self.group))
    }

    /// The URL path of the collection; `None` selects all namespaces.
    pub fn collection(&self, namespace: Option<&str>) -> String {
        match namespace {
            Some(ns) if self.namespaced => {
                format!("{}/namespaces/{}/{}", self.base(), escape(ns), self.plural)
            }
            _ => format!("{}/{}", self.base(), self.plural),
        }
    }

    /// The URL path of one object.
    pub fn path(&self, namespace: Option<&str>, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), escape(name))
    }

    /// Whether `name` is the plural, the singular or a short name.
    pub fn has_name(&self, name: &str) -> bool {
        self.plural == name || self.singular == name || self.short_names.iter().any(|s| s == name)
    }
}

fn with_group(name: &str, group: &str) -> String {
    if group.is_empty() { name.into() } else { format!("{name}.{group}") }
}

/// The resources of an `APIGroupDiscoveryList`, in its order.
pub fn aggregated(response: &Value) -> Vec<ApiResource> {
    let mut found = Vec::new();
    for group in list(&response["items"]) {
        aggregated_group(group, &mut found);
    }
    found
}

fn aggregated_group(group: &Value, found: &mut Vec<ApiResource>) {
    for version in list(&group["versions"]) {
        for r in list(&version["resources"]) {
            found.push(ApiResource {
                group: owned_text(&group["metadata"]["name"]),
                version: owned_text(&version["version"]),
                plural: owned_text(&r["resource"]),
                singular: owned_text(&r["singularResource"]),
                kind: owned_text(&r["responseKind"]["kind"]),
                short_names: owned_texts(&r["shortNames"]),
                categories: owned_texts(&r["categories"]),
                namespaced: r["scope"] == "Namespaced",
                verbs: owned_texts(&r["verbs"]),
            });
        }
    }
}
