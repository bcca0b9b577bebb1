//! `rkube image`: sends image archives to the nodes through the API server, so it needs only a kubeconfig.
//!
//! An image that is loaded onto all nodes is also shared ([`rkube_api::extensions::images`]), so that later nodes get it too.

mod archive;
pub(crate) mod sharing;

use crate::args::ImageCommand;
use crate::{client, member};
use anyhow::{Context, Result, ensure};
use archive::Archive;
use bytes::Bytes;
use http::Method;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use kube::client::Body;
use kube::{Client, ResourceExt};
use rkube_api::uri::escape;
use std::collections::{BTreeMap, BTreeSet};

/// Runs a subcommand of `rkube image`.
pub async fn run(command: ImageCommand) -> Result<()> {
    let (ImageCommand::Load { on, .. }
    | ImageCommand::Push { on, .. }
    | ImageCommand::Remove { on, .. }
    | ImageCommand::List { on }) = &command;
    let client = client::admin(&on.admin).await?;
    let mut names = on.nodes.clone();
    if names.is_empty() {
        let all = Api::<Node>::all(client.clone()).list_metadata(&ListParams::default()).await;
        names = all.context("failed to list nodes")?.iter().map(ResourceExt::name_any).collect();
        ensure!(!names.is_empty(), "the cluster has no nodes");
    }
    let mut nodes = Nodes { client, names, are_all: on.nodes.is_empty(), all_succeeded: true };
    match command {
        ImageCommand::Load { files, .. } => {
            for file in files {
                let name = file.display().to_string();
                let archive = tokio::task::spawn_blocking(move || Archive::open(&file)).await?;
                let archive = archive.with_context(|| format!("failed to read {name}"))?;
                nodes.load(&name, &archive).await?;
            }
        }
        ImageCommand::Push { images, .. } => {
            for image in images {
                nodes.load(&image, &Archive::export(&image).await?).await?;
            }
        }
        ImageCommand::Remove { images, .. } => {
            for image in images {
                nodes.remove(&image).await?;
            }
        }
        ImageCommand::List { .. } => nodes.list().await?,
    }
    ensure!(nodes.all_succeeded, "the command failed on the nodes listed above");
    Ok(())
}

struct Nodes {
    client: Client,
    names: Vec<String>,
    /// Whether `--nodes` was not given.
    are_all: bool,
    /// Whether every request so far has succeeded.
    all_succeeded: bool,
}

impl Nodes {
    /// Sends a request to every node and returns the responses by node name. A failure does not affect the other nodes.
    async fn send_to_all(
        &mut self,
        method: Method,
        query: &str,
        archive: Option<&Archive>,
    ) -> BTreeMap<String, Bytes> {
        let mut responses = BTreeMap::new();
        for name in &self.names {
            let response = async {
                let path = format!("/api/v1/nodes/{}/proxy/images{query}", escape(name));
                let body = match archive {
                    Some(archive) => archive.body().await?,
                    None => Body::empty(),
                };
                let request = http::Request::builder().method(&method).uri(path).body(body)?;
                anyhow::Ok(client::send(&self.client, request).await?.collect_bytes().await?)
            };
            match response.await {
                Ok(response) => drop(responses.insert(name.clone(), response)),
                Err(error) => {
                    eprintln!("{name}: {}", rkube_client::chain(&*error));
                    self.all_succeeded = false;
                }
            }
        }
        responses
    }

    async fn load(&mut self, what: &str, archive: &Archive) -> Result<()> {
        let query = if self.are_all { "?share=true" } else { "" };
        let mut reports = BTreeMap::new();
        for (node, response) in self.send_to_all(Method::POST, query, Some(archive)).await {
            let loaded = sharing::parse(&response);
            let names = Vec::from_iter(loaded.names.iter().map(|(name, _)| name.as_str()));
            // Scripts read standard output, so the names go to standard error.
            println!("{node}: loaded {what}");
            eprintln!("{node}: available as {}", names.join(", "));
            reports.insert(node, loaded);
        }
        let ids = sharing::image_ids(&self.client, &reports).await;
        let outcome = sharing::Outcome::of(&reports, &ids);
        let before = sharing::edit(&self.client, |catalog| outcome.apply(catalog)).await?;
        let withdrawn = outcome.unshared.iter().any(|name| before.names.contains_key(name));
        if withdrawn || (self.are_all && !outcome.unshared.is_empty()) {
            eprintln!("not shared with other nodes: {}", outcome.unshared.join(", "));
        }
        if withdrawn {
            // The agents may have reset the names while those were still shared.
            self.send_to_all(Method::POST, "", Some(archive)).await;
        }
        Ok(())
    }

    async fn remove(&mut self, image: &str) -> Result<()> {
        // First, because the agents would restore the copies that the catalog records.
        let nodes = (!self.are_all).then_some(self.names.as_slice());
        let before =
            sharing::edit(&self.client, |catalog| sharing::forget(catalog, image, nodes)).await?;
        let query = format!("?name={}", escape(image));
        let mut responses = self.send_to_all(Method::DELETE, &query, None).await;
        self.remove_by_digest(&mut responses).await;
        for (node, response) in &responses {
            match image_names(response) {
                Some(names) => println!("{node}: removed {names}"),
                None => println!("{node}: {image} is not present"),
            }
        }
        let failed =
            Vec::from_iter(self.names.iter().filter(|node| !responses.contains_key(*node)));
        sharing::keep_remaining(&self.client, &before, image, &failed).await
    }

    /// Repeats a removal by digest on the nodes that lack the name. Compose pins images, so most nodes have no tag for them.
    async fn remove_by_digest(&mut self, responses: &mut BTreeMap<String, Bytes>) {
        let digests =
            BTreeSet::from_iter(responses.values().flat_map(|response| {
                lines(response).into_iter().filter(|name| name.contains('@'))
            }));
        for digest in digests {
            let lacking = responses.iter().filter(|(_, response)| response.is_empty());
            let names = Vec::from_iter(lacking.map(|(node, _)| node.clone()));
            let mut others = Nodes { client: self.client.clone(), names, ..*self };
            let query = format!("?name={}", escape(&digest));
            responses.retain(|_, response| !response.is_empty());
            responses.extend(others.send_to_all(Method::DELETE, &query, None).await);
            self.all_succeeded = others.all_succeeded;
        }
    }

    async fn list(&mut self) -> Result<()> {
        let mut images: BTreeMap<(String, u64), Vec<String>> = BTreeMap::new();
        for (node, response) in self.send_to_all(Method::GET, "?untagged=true", None).await {
            for image in serde_json::from_slice::<BTreeMap<String, u64>>(&response)? {
                images.entry(image).or_default().push(node.clone());
            }
        }
        let mut rows = vec![["IMAGE", "SIZE", "NODES"].map(String::from)];
        for ((name, size), nodes) in images {
            rows.push([name, indicatif::DecimalBytes(size).to_string(), nodes.join(",")]);
        }
        print!("{}", member::columns(&rows));
        Ok(())
    }
}

fn lines(response: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(response).lines().map(str::to_owned).collect()
}

/// The tags in the response to a removal, or else the digests.
fn image_names(response: &[u8]) -> Option<String> {
    let (digests, tags): (Vec<_>, Vec<_>) =
        lines(response).into_iter().partition(|name| name.contains('@'));
    [tags, digests].into_iter().find(|names| !names.is_empty()).map(|names| names.join(", "))
}
