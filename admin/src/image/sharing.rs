//! The changes that `rkube image` makes to the catalog of shared images.

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{Api, PostParams};
use rkube_api::extensions::images::{
    CONFIG_MAP, Catalog, Catalogs, Entry, Loaded, copy_path, is_digest,
};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// How often a change is attempted while builds change the catalog.
const MAX_ATTEMPTS: usize = 50;

/// The digests of configurations, which determine the files of an image, by manifest digest.
type ImageIds = BTreeMap<String, String>;

/// Reads a node's response to an import. It has only names if the node was not asked to share.
pub fn parse(response: &[u8]) -> Loaded {
    serde_json::from_slice(response).unwrap_or_else(|_| {
        let text = String::from_utf8_lossy(response);
        let names = text.lines().map(|name| (name.to_owned(), String::new())).collect();
        Loaded { names, ..Loaded::default() }
    })
}

/// The image IDs by manifest digest, if the nodes report different digests.
///
/// A Docker archive has no manifest. containerd generates one, which depends on the layers that the node already has.
pub async fn image_ids(client: &Client, reports: &BTreeMap<String, Loaded>) -> ImageIds {
    let mut ids = ImageIds::new();
    if BTreeSet::from_iter(reports.values().map(|loaded| &loaded.names)).len() < 2 {
        return ids;
    }
    for (node, loaded) in reports {
        for digest in loaded.images.keys().filter(|digest| is_digest(digest)) {
            if !ids.contains_key(digest) {
                ids.extend(image_id(client, node, digest).await.map(|id| (digest.clone(), id)));
            }
        }
    }
    ids
}

/// The digest of the configuration that a manifest references. Without it, a node's vote is for its manifest only.
async fn image_id(client: &Client, node: &str, digest: &str) -> Option<String> {
    let request = http::Request::get(format!("{}/{digest}", copy_path(node, digest)));
    let text = client.request_text(request.body(Vec::new()).ok()?).await.ok()?;
    let manifest: serde_json::Value = serde_json::from_str(&text).ok()?;
    let is_genuine = format!("sha256:{}", rkube_api::hex(&Sha256::digest(&text))) == digest;
    // An index could carry a configuration that containerd does not use.
    let is_manifest = manifest["manifests"].is_null();
    if !is_genuine || !is_manifest {
        return None;
    }
    manifest["config"]["digest"].as_str().map(str::to_owned)
}

/// The result of importing one archive. Only what a majority of the nodes report counts, so that a compromised node
/// cannot redirect a name.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    /// The name, digest and entry of each image to share.
    shared: Vec<(String, String, Entry)>,
    /// The names that were loaded without an agreed digest.
    pub unshared: Vec<String>,
}

impl Outcome {
    pub fn of(reports: &BTreeMap<String, Loaded>, ids: &ImageIds) -> Self {
        let mut votes: BTreeMap<&String, BTreeMap<&String, _>> = BTreeMap::new();
        for (node, loaded) in reports {
            for (name, digest) in &loaded.names {
                let image = loaded.images.get(digest).map(|entry| (digest, entry));
                votes.entry(name).or_default().insert(node, image);
            }
        }
        let is_majority = |count: usize| count * 2 > reports.len();
        let mut outcome = Self::default();
        for (name, votes) in votes.into_iter().filter(|(_, votes)| is_majority(votes.len())) {
            let votes =
                Vec::from_iter(votes.iter().filter_map(|(&node, vote)| Some((node, (*vote)?))));
            let proposals = votes.iter().filter_map(|&(_, (digest, entry))| {
                let is_equal = |(d, e): (&String, &Entry)| {
                    (d, &e.media_type, e.size) == (digest, &entry.media_type, entry.size)
                };
                let has_same_id = |d| ids.get(digest).is_some_and(|id| ids.get(d) == Some(id));
                let voters =
                    votes.iter().filter(|(_, vote)| is_equal(*vote) || has_same_id(vote.0));
                // The agent of a voter with another manifest downloads this one.
                let nodes = BTreeSet::from_iter(voters.map(|&(node, _)| node.clone()));
                let holders = votes.iter().filter(|(_, vote)| is_equal(*vote)).count();
                is_majority(nodes.len()).then(|| {
                    (holders, (name.clone(), digest.clone(), Entry { nodes, ..entry.clone() }))
                })
            });
            let agreed = proposals.max_by_key(|(holders, _)| *holders).map(|(_, image)| image);
            match agreed {
                Some(image) => outcome.shared.push(image),
                None => outcome.unshared.push(name.clone()),
            }
        }
        outcome
    }

    /// Publishes the shared names. Withdraws the others, whose earlier image would hide the loaded one.
    pub fn apply(&self, catalog: &mut Catalog) {
        for (name, digest, entry) in &self.shared {
            catalog.publish(digest, entry, std::slice::from_ref(name));
        }
        catalog.names.retain(|name, _| !self.unshared.contains(name));
    }
}

/// Removes the copies on these nodes, or on all, from the catalog. An image without copies is no longer shared.
pub fn forget(catalog: &mut Catalog, image: &str, nodes: Option<&[String]>) {
    let Some(digest) = catalog.find(image).map(|(digest, _)| digest.clone()) else { return };
    let Some(entry) = catalog.images.get_mut(&digest) else { return };
    entry.nodes.retain(|holder| nodes.is_some_and(|nodes| !nodes.contains(holder)));
    if entry.nodes.is_empty() {
        catalog.remove(&digest);
    }
}

/// Shares an image again as `before` did, if any of these nodes still has it because a container uses it.
pub async fn keep_remaining(
    client: &Client,
    before: &Catalog,
    image: &str,
    nodes: &[&String],
) -> Result<()> {
    let Some((digest, entry)) = before.find(image) else { return Ok(()) };
    let mut entry = Entry { nodes: BTreeSet::new(), ..entry.clone() };
    for &node in nodes {
        let request = http::Request::get(copy_path(node, digest)).body(Vec::new())?;
        if client.request_text(request).await.is_ok() {
            entry.nodes.insert(node.clone());
        }
    }
    if !entry.nodes.is_empty() {
        let names = before.names.iter().filter(|(_, named)| *named == digest);
        let names = Vec::from_iter(names.map(|(name, _)| name.clone()));
        edit(client, |catalog| catalog.publish(digest, &entry, &names)).await?;
    }
    Ok(())
}

/// Changes the cluster's catalog, and returns it as it was before.
pub async fn edit(client: &Client, change: impl Fn(&mut Catalog)) -> Result<Catalog> {
    Ok(edit_all(client, |catalogs| change(&mut catalogs.cluster)).await?.cluster)
}

/// Like [`edit`], for the catalogs of namespaces too.
pub async fn edit_all(client: &Client, change: impl Fn(&mut Catalogs)) -> Result<Catalogs> {
    const FAILED: &str = "failed to update the catalog of shared images";
    let maps = Api::<ConfigMap>::namespaced(client.clone(), CONFIG_MAP.0);
    for _ in 0..MAX_ATTEMPTS {
        let stored = maps.get_opt(CONFIG_MAP.1).await.context(FAILED)?;
        let mut before = Catalogs::default();
        let changed = Catalogs::edit(stored.as_ref(), |catalogs| {
            before = catalogs.clone();
            change(catalogs);
        });
        let written = match (changed.map_err(anyhow::Error::msg)?, stored) {
            (None, _) => return Ok(before),
            (Some(map), Some(_)) => maps.replace(CONFIG_MAP.1, &PostParams::default(), &map).await,
            (Some(map), None) => maps.create(&PostParams::default(), &map).await,
        };
        match written {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            written => return written.map(|_| before).context(FAILED),
        }
    }
    bail!("{FAILED}: too many concurrent changes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(names: &[&str], digest: &str) -> Loaded {
        let names = names.iter().map(|&name| (name.to_owned(), digest.to_owned())).collect();
        Loaded { names, images: [(digest.to_owned(), Entry::default())].into() }
    }

    fn outcome<const N: usize>(reports: [Loaded; N]) -> Outcome {
        let ids = ["gzip", "plain"].map(|digest| (digest.to_owned(), "id".to_owned())).into();
        Outcome::of(&(0..).map(|node| format!("n{node}")).zip(reports).collect(), &ids)
    }

    #[test]
    fn manifests_of_the_same_image_count_together() {
        let shared = outcome([loaded(&["app"], "gzip"), loaded(&["app"], "plain")]).shared;
        assert_eq!(shared[0].2.nodes.len(), 2);
        let shared = outcome(["gzip", "gzip", "plain", "bad"].map(|d| loaded(&["app"], d))).shared;
        assert_eq!((shared[0].1.as_str(), shared[0].2.nodes.len()), ("gzip", 3));
    }

    #[test]
    fn minority_of_nodes_cannot_redirect_or_add_a_name() {
        let honest = || loaded(&["app"], "good");
        let entry = Entry { nodes: ["n1".into(), "n2".into()].into(), ..Entry::default() };
        let expected =
            Outcome { shared: vec![("app".into(), "good".into(), entry)], unshared: Vec::new() };
        assert_eq!(outcome([loaded(&["app", "other"], "bad"), honest(), honest()]), expected);
        let split = outcome([loaded(&["app"], "bad"), honest()]);
        assert_eq!(split, Outcome { shared: Vec::new(), unshared: vec!["app".into()] });
    }

    #[test]
    fn name_that_is_loaded_without_sharing_is_withdrawn() {
        let mut catalog = Catalog::default();
        outcome([loaded(&["app", "other"], "old")]).apply(&mut catalog);
        outcome([parse(b"app")]).apply(&mut catalog);
        assert_eq!(Vec::from_iter(catalog.names.keys()), ["other"]);
    }
}
