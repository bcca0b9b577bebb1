//! API discovery for the controllers that handle every kind. It runs at startup, and again whenever a
//! CustomResourceDefinition or an APIService changes.

use crate::context::Context;
use kube::api::ApiResource;
use kube::core::discovery::v2::{APIGroupDiscovery, APIVersionDiscovery};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A kind whose objects can be listed, watched and deleted.
#[derive(Clone, Debug, PartialEq)]
pub struct Resource {
    pub api: ApiResource,
    pub namespaced: bool,
    /// Whether it supports `deletecollection`.
    pub delete_collection: bool,
}

impl Resource {
    /// The resource name used in conditions, such as `pods.` or `deployments.apps`.
    pub fn dotted(&self) -> String {
        format!("{}.{}", self.api.plural, self.api.group)
    }

    /// Events expire automatically and own nothing.
    pub fn is_event(&self) -> bool {
        self.api.plural == "events" && matches!(self.api.group.as_str(), "" | "events.k8s.io")
    }
}

/// The result of API discovery.
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    /// Every deletable kind, in the first version that has it.
    pub resources: Vec<Resource>,
    /// The group versions (`metrics.k8s.io/v1beta1`) whose discovery is stale.
    pub failed: Vec<String>,
}

impl Discovered {
    /// Whether a known kind is no longer served.
    pub fn lacks(&self, known: &Resource) -> bool {
        !self.resources.contains(known) && !self.failed.contains(&known.api.api_version)
    }
}

/// Runs aggregated discovery.
pub(crate) async fn discover(client: &kube::Client) -> Result<Discovered, kube::Error> {
    let core = client.list_core_api_versions_aggregated().await?;
    let groups = client.list_api_groups_aggregated().await?;
    let mut found = Discovered::default();
    for group in core.items.into_iter().chain(groups.items) {
        found.add(&group);
    }
    found.resources.sort_by_key(Resource::dotted);
    Ok(found)
}

impl Discovered {
    fn add(&mut self, group: &APIGroupDiscovery) {
        let name = group.metadata.as_ref().and_then(|m| m.name.clone()).unwrap_or_default();
        let mut seen = BTreeSet::new();
        for version in &group.versions {
            let number = version.version.clone().unwrap_or_default();
            if version.freshness.as_deref() == Some("Stale") {
                self.failed.push(join(&name, &number));
            }
            for resource in resources(&name, &number, version) {
                if seen.insert(resource.api.plural.clone()) {
                    self.resources.push(resource);
                }
            }
        }
    }
}

fn join(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// The deletable kinds of a version.
fn resources(group: &str, number: &str, version: &APIVersionDiscovery) -> Vec<Resource> {
    let able = |verbs: &[String], verb: &str| verbs.iter().any(|v| v == verb);
    let deletable = version
        .resources
        .iter()
        .filter(|r| ["list", "watch", "delete"].iter().all(|verb| able(&r.verbs, verb)));
    let read = deletable.filter_map(|r| {
        Some(Resource {
            api: ApiResource {
                group: group.to_owned(),
                version: number.to_owned(),
                api_version: join(group, number),
                kind: r.response_kind.as_ref()?.kind.clone()?,
                plural: r.resource.clone()?,
            },
            namespaced: r.scope.as_deref() == Some("Namespaced"),
            delete_collection: able(&r.verbs, "deletecollection"),
        })
    });
    read.collect()
}

/// Notifies whenever the served resources may have changed.
pub(crate) fn changes(ctx: &Context) -> Arc<Notify> {
    let wake = Arc::new(Notify::new());
    for (group, kind, plural) in [
        ("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions"),
        ("apiregistration.k8s.io", "APIService", "apiservices"),
    ] {
        let api = ApiResource {
            group: group.into(),
            version: "v1".into(),
            api_version: format!("{group}/v1"),
            kind: kind.into(),
            plural: plural.into(),
        };
        let weak = Arc::downgrade(&wake);
        ctx.caches.metadata(&api).on_change(Box::new(move |_, _, _| {
            let Some(wake) = weak.upgrade() else { return false };
            wake.notify_one();
            true
        }));
    }
    wake
}

/// Calls `refresh` whenever the served resources may have changed, retrying failures. Never returns.
pub(crate) async fn refresh_on_change<F>(
    changed: &Notify,
    who: &str,
    mut refresh: impl FnMut() -> F,
) where
    F: Future<Output = Result<(), kube::Error>>,
{
    loop {
        changed.notified().await;
        while let Err(error) = refresh().await {
            tracing::warn!(who, %error, "failed to discover API resources, will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn found(versions: serde_json::Value) -> Discovered {
        let group = json!({"metadata": {"name": "g.io"}, "versions": versions});
        let mut found = Discovered::default();
        found.add(&serde_json::from_value(group).unwrap());
        found
    }

    fn foos(version: &str, freshness: &str) -> serde_json::Value {
        json!({"version": version, "freshness": freshness, "resources": [{
            "resource": "foos", "scope": "Namespaced", "verbs": ["list", "watch", "delete"],
            "responseKind": {"group": "g.io", "version": version, "kind": "Foo"}}]})
    }

    #[test]
    fn kind_is_discovered_once_in_its_first_version() {
        let found = found(json!([foos("v1", "Current"), foos("v1beta1", "Current")]));
        let [foo] = found.resources.as_slice() else { panic!("{found:?}") };
        assert_eq!((foo.api.api_version.as_str(), foo.dotted().as_str()), ("g.io/v1", "foos.g.io"));
        assert!(foo.namespaced && !foo.delete_collection);
    }

    #[test]
    fn kind_with_stale_discovery_is_not_treated_as_removed() {
        let known = found(json!([foos("v1", "Current")])).resources.remove(0);
        assert!(found(json!([])).lacks(&known));
        assert!(found(json!([foos("v2", "Current")])).lacks(&known));
        let silent = found(json!([{"version": "v1", "freshness": "Stale", "resources": []}]));
        assert_eq!(silent.failed, ["g.io/v1"]);
        assert!(!silent.lacks(&known));
    }
}
