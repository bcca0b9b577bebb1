//! The built and loaded images in backups.
//!
//! After a backup of the objects, its creator copies the images of the catalog from the nodes to the [`store`]. A layer is
//! stored once for all backups of a cluster. A restored cluster has a store of its own. It restores from any store, because
//! an image is identified by its digest.

mod holder;
pub mod restore;
mod save;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;

pub use save::Saving;
pub use store::{DIRECTORY, ImageStore};
pub use upkeep::{Verification, prune};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{Api, Client};
use rkube_api::extensions::images::{CONFIG_MAP, Catalogs, Entry};
use rkube_api::object::typed::is_node_ready;

/// An image that has a name or a workload.
#[derive(Clone)]
pub struct Image {
    digest: String,
    entry: Entry,
    /// See [`label`].
    label: String,
}

pub async fn in_use(client: &Client) -> Result<Vec<Image>> {
    let maps = Api::<ConfigMap>::namespaced(client.clone(), CONFIG_MAP.0);
    let map = maps.get_opt(CONFIG_MAP.1).await.context("failed to read the catalog of images")?;
    let catalogs = Catalogs::read(&map.unwrap_or_default()).map_err(anyhow::Error::msg)?;
    let mut images = Vec::new();
    for (digest, entry) in catalogs.merged().images {
        if entry.unused_since.is_some() {
            continue;
        }
        let label = label(&catalogs, &digest);
        images.push(Image { digest, entry, label });
    }
    Ok(images)
}

/// The names of an image, or else its digest, each with the namespace that has it.
fn label(catalogs: &Catalogs, digest: &str) -> String {
    let mut names = Vec::new();
    let mut digests = Vec::new();
    for (namespace, catalog) in catalogs.iter() {
        let owner = namespace.map(|name| format!(" of namespace {name}")).unwrap_or_default();
        let own_names = catalog.names.iter().filter(|(_, named)| *named == digest);
        names.extend(own_names.map(|(name, _)| format!("{name}{owner}")));
        if catalog.images.contains_key(digest) {
            digests.push(format!("{digest}{owner}"));
        }
    }
    if names.is_empty() { digests.join(", ") } else { names.join(", ") }
}

impl Image {
    /// The ready nodes that can have a copy, first those that the catalog records.
    async fn suitable_nodes(&self, client: &Client) -> Result<Vec<String>> {
        let nodes = Api::<Node>::all(client.clone()).list(&Default::default()).await;
        let is_suitable = |node: &Node| {
            let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
            is_node_ready(node)
                && info.is_some_and(|info| info.architecture == self.entry.architecture)
        };
        let suitable = nodes.context("failed to list the nodes")?.into_iter().filter(is_suitable);
        let mut names = Vec::from_iter(suitable.filter_map(|node| node.metadata.name));
        names.sort_by_key(|name| !self.entry.nodes.contains(name));
        anyhow::ensure!(!names.is_empty(), "no {} node is ready", self.entry.architecture);
        Ok(names)
    }
}
