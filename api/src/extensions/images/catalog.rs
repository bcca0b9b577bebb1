//! The catalog of shared images, and the choice of the nodes that keep them.

use super::name::{digest_of, is_digest, qualified};
use crate::object::is_default;
use crate::object::typed::is_node_ready;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The namespace and name of the ConfigMap that stores the catalog. It exists once an image has been shared.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "rkube-shared-images");

/// The number of ready nodes that keep each image.
pub const COPIES: usize = 2;

/// How many nodes are tried when one copy is missing.
const MAX_CANDIDATES: usize = 5;

/// The key in the ConfigMap, which names the version of the format.
const KEY: &str = "catalog.v1.json";

/// The images that nodes get from each other.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Catalog {
    /// The digest of each fully qualified name.
    pub names: BTreeMap<String, String>,
    /// By the digest of the manifest or index.
    pub images: BTreeMap<String, Entry>,
}

/// One shared image.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The media type and size of the manifest or index.
    pub media_type: String,
    pub size: u64,
    /// The architecture of the nodes that can keep a copy.
    pub architecture: String,
    /// The nodes that have confirmed a copy. Others may have one too.
    pub nodes: BTreeSet<String>,
    /// Since when the image has had neither a name nor a workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_since: Option<Timestamp>,
    /// When the image was last built. A loaded image has no such time, and neither has a build of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built: Option<Timestamp>,
    /// The size of its compressed layers, including those that it shares with other images; 0 if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub layer_bytes: u64,
    /// Whether a workload has been seen to use it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_used: bool,
}

/// Where the missing copies of an image should go.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Placement {
    pub missing: usize,
    /// The nodes to try, in order.
    pub candidates: Vec<String>,
}

/// The API path of [`CONFIG_MAP`].
pub fn config_map_path() -> String {
    format!("/api/v1/namespaces/{}/configmaps/{}", CONFIG_MAP.0, CONFIG_MAP.1)
}

/// Stores a value as JSON under a key of [`CONFIG_MAP`].
pub(super) fn with_data(
    mut map: ConfigMap,
    key: &str,
    value: &impl Serialize,
) -> Result<ConfigMap, InvalidCatalog> {
    map.metadata.namespace = Some(CONFIG_MAP.0.to_owned());
    map.metadata.name = Some(CONFIG_MAP.1.to_owned());
    let text = serde_json::to_string(value).map_err(invalid)?;
    map.data.get_or_insert_default().insert(key.to_owned(), text);
    Ok(map)
}

/// Why the content of [`CONFIG_MAP`] is malformed.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid catalog of shared images: {0}")]
pub struct InvalidCatalog(String);

impl From<InvalidCatalog> for String {
    fn from(error: InvalidCatalog) -> Self {
        error.to_string()
    }
}

pub(super) fn invalid(why: impl std::fmt::Display) -> InvalidCatalog {
    InvalidCatalog(why.to_string())
}

impl Catalog {
    /// Reads the catalog from its ConfigMap.
    ///
    /// # Errors
    /// The content is malformed.
    pub fn read(map: &ConfigMap) -> Result<Self, InvalidCatalog> {
        let Some(text) = map.data.as_ref().and_then(|data| data.get(KEY)) else {
            return Ok(Self::default());
        };
        let catalog: Self = serde_json::from_str(text).map_err(invalid)?;
        catalog.check().map(|()| catalog)
    }

    pub(super) fn check(&self) -> Result<(), InvalidCatalog> {
        if let Some(digest) = self.images.keys().find(|digest| !is_digest(digest)) {
            return Err(invalid(format!("{digest:?} is not a SHA-256 digest")));
        }
        match self.names.iter().find(|(_, digest)| !self.images.contains_key(*digest)) {
            Some((name, _)) => Err(invalid(format!("the digest of {name:?} has no entry"))),
            None => Ok(()),
        }
    }

    /// Changes the catalog in a ConfigMap, or in a new one. Returns the ConfigMap to write, unless nothing has changed.
    ///
    /// # Errors
    /// The content is malformed.
    pub fn edit(
        stored: Option<&ConfigMap>,
        change: impl FnOnce(&mut Self),
    ) -> Result<Option<ConfigMap>, InvalidCatalog> {
        let map = stored.cloned().unwrap_or_default();
        let before = Self::read(&map)?;
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(None);
        }
        with_data(map, KEY, &after).map(Some)
    }

    /// The digest and entry of an image as a pod names it. A digest matches in any repository.
    pub fn find(&self, image: &str) -> Option<(&String, &Entry)> {
        let named = || self.names.get(&qualified(image)).map(String::as_str);
        self.images.get_key_value(digest_of(image).or_else(named)?)
    }

    /// Adds an image, or more copies of it, and moves these fully qualified names to it.
    pub fn publish(&mut self, digest: &str, entry: &Entry, names: &[String]) {
        let stored = self.images.entry(digest.to_owned()).or_insert_with(|| entry.clone());
        stored.nodes.extend(entry.nodes.iter().cloned());
        stored.unused_since = None;
        stored.built = entry.built;
        let tags = names.iter().filter(|name| digest_of(name).is_none());
        self.names.extend(tags.map(|name| (name.clone(), digest.to_owned())));
    }

    /// Removes an image with all its names.
    pub fn remove(&mut self, digest: &str) {
        self.images.remove(digest);
        self.names.retain(|_, named| named != digest);
    }
}

impl Entry {
    /// Selects nodes for the copies that are missing. The order depends only on the nodes that have a copy, so that
    /// successive builds go to the node that already has most of their layers.
    pub fn placement<'a>(&self, nodes: impl IntoIterator<Item = &'a Node>) -> Placement {
        let fits = |node: &&Node| {
            let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
            is_node_ready(node) && info.is_some_and(|info| info.architecture == self.architecture)
        };
        let ready = nodes.into_iter().filter(fits).filter_map(|node| node.metadata.name.clone());
        let (holders, mut candidates): (Vec<_>, Vec<_>) =
            ready.partition(|name| self.nodes.contains(name));
        let missing = COPIES.saturating_sub(holders.len()).min(candidates.len());
        let seed = holders.iter().min().map_or("", String::as_str);
        candidates.sort_by_cached_key(|name| Sha256::digest(format!("{seed} {name}")));
        candidates.truncate(missing * MAX_CANDIDATES);
        Placement { missing, candidates }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    fn entry(nodes: &[&str]) -> Entry {
        let nodes = nodes.iter().map(|&node| node.to_owned()).collect();
        Entry { architecture: "amd64".into(), nodes, ..Entry::default() }
    }

    #[test]
    fn name_moves_to_the_latest_digest_and_the_old_one_stays() {
        let mut catalog = Catalog::default();
        let name = [qualified("app")];
        catalog.publish(&digest("1"), &entry(&["a"]), &name);
        catalog.publish(&digest("2"), &entry(&["a"]), &name);
        let found = |catalog: &Catalog, image: &str| catalog.find(image).map(|(d, _)| d.clone());
        assert_eq!(found(&catalog, "app:latest"), Some(digest("2")));
        assert_eq!(found(&catalog, &format!("x.y/z:1@{}", digest("1"))), Some(digest("1")));
        assert_eq!(found(&catalog, &format!("app@{}", digest("3"))), None);
        assert_eq!(found(&catalog, "app:1"), None);
        catalog.remove(&digest("2"));
        assert!(catalog.names.is_empty());
    }

    #[test]
    fn only_changes_are_written_and_malformed_content_is_rejected() {
        let publish = |c: &mut Catalog| c.publish(&digest("1"), &entry(&["a"]), &["a".into()]);
        let map = Catalog::edit(None, publish).unwrap().unwrap();
        assert_eq!(Catalog::edit(Some(&map), publish), Ok(None));
        let dangling = Catalog::edit(Some(&map), |c| c.images.clear()).unwrap().unwrap();
        assert!(Catalog::read(&dangling).unwrap_err().to_string().contains("has no entry"));
        let path = Catalog::edit(None, |c| c.publish("../pods", &entry(&[]), &[])).unwrap();
        assert!(
            Catalog::read(&path.unwrap()).unwrap_err().to_string().contains("not a SHA-256 digest")
        );
    }

    #[test]
    fn missing_copies_go_to_ready_nodes_of_the_same_architecture() {
        let node = |(name, ready, architecture): (&str, &str, &str)| -> Node {
            let conditions = [json!({"type": "Ready", "status": ready})];
            let status =
                json!({"conditions": conditions, "nodeInfo": {"architecture": architecture}});
            serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
        };
        let nodes = [
            ("a", "True", "amd64"),
            ("lost", "Unknown", "amd64"),
            ("arm", "True", "arm64"),
            ("b", "True", "amd64"),
        ]
        .map(node);
        let none = Placement { missing: 0, candidates: Vec::new() };
        let one = Placement { missing: 1, candidates: vec!["b".into()] };
        assert_eq!(entry(&["a", "lost"]).placement(&nodes), one);
        assert_eq!(entry(&["a", "b"]).placement(&nodes), none);
        assert_eq!(entry(&["a"]).placement(&nodes[..3]), none);
    }
}
