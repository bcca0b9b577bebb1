//! Reads a node's copy of an image. No node is trusted: each blob is verified against its digest.

use crate::client;
use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;
use rkube_api::extensions::images::{copy_path, is_digest};
use rkube_cri::oci::{Descriptor, Index, Manifest, Platform};
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::time::Duration;
use tokio::time::timeout;

/// How long a node may take to respond, or to send more of a blob.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit of registries and of containerd for a manifest.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
const MAX_BLOB_BYTES: u64 = 1 << 40;

pub struct Holder<'a> {
    pub client: &'a Client,
    pub node: &'a str,
    /// The image's digest.
    pub image: &'a str,
}

/// A blob that is being received.
pub struct Download {
    body: Body,
    digest: String,
    remaining: u64,
    received: BytesMut,
    hash: Sha256,
}

impl Holder<'_> {
    /// A manifest or an index, followed by the blobs that it needs on this platform.
    pub async fn blobs(
        &self,
        document: &Descriptor,
        platform: &Platform,
    ) -> Result<Vec<Descriptor>> {
        let mut blobs = vec![document.clone()];
        if !document.is_index() {
            let manifest: Manifest = self.parse(document).await?;
            for blob in manifest.blobs() {
                ensure!(blob.size <= MAX_BLOB_BYTES, "{} is too large", blob.digest);
                if blobs.iter().all(|known| known.digest != blob.digest) {
                    blobs.push(blob.clone());
                }
            }
            return Ok(blobs);
        }
        let index: Index = self.parse(document).await?;
        let mut error = anyhow!("the image has no manifest for {}", platform.architecture);
        for manifest in Vec::from_iter(index.candidates(platform)) {
            match Box::pin(self.blobs(manifest, platform)).await {
                Ok(children) => return Ok([blobs, children].concat()),
                Err(failure) => error = failure,
            }
        }
        Err(error)
    }

    async fn parse<T: DeserializeOwned>(&self, document: &Descriptor) -> Result<T> {
        ensure!(document.size <= MAX_DOCUMENT_BYTES, "{} is too large", document.digest);
        let content = self.download(document).await?.next(MAX_DOCUMENT_BYTES).await?;
        serde_json::from_slice(&content).with_context(|| format!("{} is invalid", document.digest))
    }

    pub async fn download(&self, blob: &Descriptor) -> Result<Download> {
        ensure!(is_digest(&blob.digest), "{:?} is not a SHA-256 digest", blob.digest);
        let path = format!("{}/{}", copy_path(self.node, self.image), blob.digest);
        let request = http::Request::get(path).body(Body::empty())?;
        let response = timeout(IDLE_TIMEOUT, client::send(self.client, request)).await;
        Ok(Download {
            body: response.context("the node did not respond")??,
            digest: blob.digest.clone(),
            remaining: blob.size,
            received: BytesMut::new(),
            hash: Sha256::new(),
        })
    }
}

impl Download {
    /// The next `max_bytes`, or the rest. The end of a blob is returned only if all of it has the right digest.
    pub async fn next(&mut self, max_bytes: u64) -> Result<Bytes> {
        let length = self.remaining.min(max_bytes);
        while (self.received.len() as u64) < length {
            let frame = timeout(IDLE_TIMEOUT, self.body.frame()).await;
            let frame = frame.context("the node stopped sending")?;
            let frame = frame.with_context(|| format!("{} is truncated", self.digest))??;
            self.received.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        let content = self.received.split_to(usize::try_from(length)?).freeze();
        self.hash.update(&content);
        self.remaining -= length;
        if self.remaining == 0 {
            let digest = format!("sha256:{}", rkube_api::hex(&self.hash.clone().finalize()));
            ensure!(digest == self.digest, "the node's copy of {} is damaged", self.digest);
        }
        Ok(content)
    }
}
