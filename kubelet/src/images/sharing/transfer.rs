//! Copies an image from another node through the API server, and serves the blobs of this node's copies.
//!
//! No node is trusted: containerd verifies every blob against the digest by which its parent references it.

use super::{Error, Result, Sharing};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Limited};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use kube::client::Body;
use rkube_api::extensions::images::{copy_path, is_digest};
use rkube_api::object::typed::is_node_ready;
use rkube_cri::oci::{self, Descriptor, Index, Manifest, Platform};
use rkube_cri::{Map, Store};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// How long a node may take to respond, or to send the next part of a blob.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the blobs of an interrupted download are kept.
const LEASE_LIFETIME: Duration = Duration::from_secs(6 * 3600);
/// How many nodes are probed for a copy at once.
const MAX_PROBES: usize = 8;
const MAX_ERROR_BYTES: usize = 4096;
/// How many nodes an error message names.
const MAX_REPORTED_NODES: usize = 5;

impl Sharing {
    /// Creates the node's copy of an image. Tries the recorded holders, and then all other ready nodes, which have a
    /// copy if they have run the image.
    pub(super) async fn download(
        &self,
        target: &Descriptor,
        holders: &BTreeSet<String>,
    ) -> Result<()> {
        let lease = self.store.create_temporary_lease(LEASE_LIFETIME).await?;
        let store = self.store.leased(&lease)?;
        let mut failures = Vec::new();
        let mut is_complete =
            self.download_from_any(&store, target, holders.clone(), &mut failures).await;
        if !is_complete {
            let others = &self.ready_nodes().await - holders;
            is_complete = self.download_from_any(&store, target, others, &mut failures).await;
        }
        let result =
            if is_complete { self.offer(target).await } else { Err(unavailable(failures)) };
        self.store.delete_lease(&lease, false).await?;
        result
    }

    async fn ready_nodes(&self) -> BTreeSet<String> {
        let nodes = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await;
        nodes
            .into_iter()
            .flatten()
            .filter(is_node_ready)
            .filter_map(|node| node.metadata.name)
            .collect()
    }

    /// Tries nodes in the order in which they respond, so that a lost node causes no delay.
    async fn download_from_any(
        &self,
        store: &Store,
        target: &Descriptor,
        mut nodes: BTreeSet<String>,
        failures: &mut Vec<String>,
    ) -> bool {
        nodes.remove(&self.node);
        while let Some(node) = self.first_holder(target, &mut nodes, failures).await {
            let source = Source { sharing: self, node: &node, image: &target.digest };
            match source.copy_image(store, target).await {
                Ok(()) => {
                    tracing::info!(image = target.digest, from = node, "copied a shared image");
                    return true;
                }
                Err(error) => failures.push(format!("{node}: {error}")),
            }
        }
        false
    }

    /// The first node that offers the image. Removes it from `nodes`, and also those that have declined.
    async fn first_holder(
        &self,
        target: &Descriptor,
        nodes: &mut BTreeSet<String>,
        failures: &mut Vec<String>,
    ) -> Option<String> {
        let probe = |node: String| async move {
            let source = Source { sharing: self, node: &node, image: &target.digest };
            let result = source.get(&target.digest).await.map(drop);
            (node, result)
        };
        let mut responses =
            stream::iter(nodes.clone()).map(probe).buffer_unordered(MAX_PROBES).boxed();
        while let Some((node, result)) = responses.next().await {
            nodes.remove(&node);
            match result {
                Ok(()) => return Some(node),
                Err(error) => failures.push(format!("{node}: {error}")),
            }
        }
        None
    }

    /// The content of a blob, if it belongs to this node's copy of the shared image `digest`.
    pub async fn blob(
        &self,
        digest: &str,
        blob: &str,
    ) -> Result<Option<BoxStream<'static, io::Result<Bytes>>>> {
        let mut documents = Vec::from_iter(self.copy(digest).await?.map(|copy| copy.target));
        while let Some(document) = documents.pop() {
            if self.store.blob(&document.digest).await?.is_none() {
                // The manifest for another platform.
            } else if document.digest == blob {
                return Ok(Some(self.store.read_blob(&document)));
            } else if document.is_index() {
                documents.extend(self.store.parse::<Index>(&document).await?.manifests);
            } else {
                let manifest: Manifest = self.store.parse(&document).await?;
                if let Some(found) = manifest.blobs().find(|child| child.digest == blob) {
                    return Ok(self.store.blob(blob).await?.map(|_| self.store.read_blob(found)));
                }
            }
        }
        Ok(None)
    }
}

fn unavailable(mut failures: Vec<String>) -> Error {
    failures.truncate(MAX_REPORTED_NODES);
    let why =
        if failures.is_empty() { "no other node is ready".to_owned() } else { failures.join("; ") };
    Error(format!(
        "no reachable node has a copy of this shared image ({why}); start a node that has it, or build or load it again"
    ))
}

/// Another node's copy of an image.
struct Source<'a> {
    sharing: &'a Sharing,
    node: &'a str,
    image: &'a str,
}

impl Source<'_> {
    /// Copies the blobs that this node lacks, for this platform.
    async fn copy_image(&self, store: &Store, document: &Descriptor) -> Result<()> {
        self.copy_blob(store, document).await?;
        if !document.is_index() {
            let manifest: Manifest = store.parse(document).await?;
            let copies = Vec::from_iter(manifest.blobs().map(|blob| self.copy_blob(store, blob)));
            futures::future::try_join_all(copies).await?;
            return Ok(store
                .label_blob(&document.digest, oci::gc_labels(manifest.blobs()))
                .await?);
        }
        let index: Index = store.parse(document).await?;
        let host = Platform::host();
        let mut error = Error(format!("the image has no manifest for {}", host.architecture));
        for entry in Vec::from_iter(index.candidates(&host)) {
            match Box::pin(self.copy_image(store, entry)).await {
                Ok(()) => {
                    return Ok(store.label_blob(&document.digest, oci::gc_labels([entry])).await?);
                }
                Err(failure) => error = failure,
            }
        }
        Err(error)
    }

    async fn copy_blob(&self, store: &Store, blob: &Descriptor) -> Result<()> {
        if !is_digest(&blob.digest) {
            return Err(Error(format!("{:?} is not a SHA-256 digest", blob.digest)));
        }
        let _permit = self.sharing.downloads.acquire().await;
        let content = stream::once(self.get(&blob.digest)).map_ok(parts).try_flatten().boxed();
        store.write_blob(content, Some(blob), Map::new()).await?;
        Ok(())
    }

    async fn get(&self, blob: &str) -> io::Result<Body> {
        let path = format!("{}/{blob}", copy_path(self.node, self.image));
        let request = http::Request::get(path).body(Body::empty()).map_err(io::Error::other)?;
        let exchange = async {
            let response = self.sharing.client.send(request).await.map_err(io::Error::other)?;
            let (head, body) = response.into_parts();
            if head.status.is_success() {
                return Ok(body);
            }
            let text =
                Limited::new(body, MAX_ERROR_BYTES).collect().await.unwrap_or_default().to_bytes();
            let status: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
            Err(io::Error::other(match status["message"].as_str() {
                Some(message) => message.to_owned(),
                None if head.status == http::StatusCode::NOT_FOUND => "no copy".to_owned(),
                None => head.status.to_string(),
            }))
        };
        tokio::time::timeout(IDLE_TIMEOUT, exchange).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

/// The parts of a body, which fail if the sender stalls.
fn parts(body: Body) -> impl futures::Stream<Item = io::Result<Bytes>> {
    let timed = tokio_stream::StreamExt::timeout(body.into_data_stream(), IDLE_TIMEOUT);
    timed.map(|part| part.map_err(|_| io::ErrorKind::TimedOut)?.map_err(io::Error::other))
}
