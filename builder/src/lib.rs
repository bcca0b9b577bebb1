//! Executes builds on a node's containerd. README.md describes the design.

mod build;
mod cache;
mod copy;
mod digest;
mod download;
mod image;
mod inputs;
mod layer;
mod node;
mod owners;
mod progress;
mod run;
mod shared;
mod snapshot;
mod step;
mod task;
#[cfg(test)]
mod testing;
mod tree;
mod users;
mod workspace;

pub use digest::unique_name;
pub use node::{Node, Sandbox};
pub use rkube_dockerfile::{Network, protocol};
pub use shared::Settings;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::Stream;
use owners::Owners;
use progress::Progress;
use protocol::{BuildRequest, CacheUsage, Event};
use std::io;
use std::sync::Arc;
use task::blocking;
use tokio::io::AsyncRead;
use tokio::sync::OnceCell;
use tokio_util::io::SyncIoBridge;

/// A node's builder. An `owner` is the UID of a tenant's namespace, or `None` for an administrator.
pub struct Builder {
    settings: Settings,
    owners: OnceCell<Arc<Owners>>,
}

impl Builder {
    pub fn new(settings: Settings) -> Self {
        Self { settings, owners: OnceCell::new() }
    }

    /// Removes what builds left behind when the previous process ended.
    pub async fn recover(&self) -> Result<()> {
        self.owners_if_used().await.map(drop)
    }

    /// Starts a build and returns its events. Dropping them cancels the build.
    pub async fn build(
        &self,
        owner: Option<&str>,
        request: BuildRequest,
        node: Arc<dyn Node>,
    ) -> Result<impl Stream<Item = Event> + use<>> {
        let owners = self.owners().await?.clone();
        let shared = owners.get(owner).await?;
        let (progress, events) = Progress::new();
        // The task outlives the events only to clean up.
        tokio::spawn(async move {
            build::run(shared, node, request, progress).await;
            if let Err(error) = owners.trim(None, owners.cluster.cache.limit).await {
                tracing::warn!(error = format!("{error:#}"), "failed to trim the build cache");
            }
        });
        Ok(events)
    }

    /// Stores the files that builds have requested with [`Event::Upload`].
    pub async fn receive(
        &self,
        owner: Option<&str>,
        upload: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<()> {
        let cache = self.owners().await?.get(owner).await?.cache.clone();
        let upload = SyncIoBridge::new(upload);
        blocking(move || cache.receive(upload)).await
    }

    /// A tar archive of the files of the built image that has these layers.
    pub async fn export(
        &self,
        diff_ids: &[String],
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + use<>> {
        let shared = self.owners().await?.cluster.clone();
        let chain = rkube_cri::oci::chain_id(diff_ids);
        let (chunks, archive) = tokio::sync::mpsc::channel(2);
        tokio::spawn(async move {
            if let Err(error) = snapshot::export(&shared, chain, chunks.clone()).await {
                tracing::warn!(error = format!("{error:#}"), "failed to export an image");
                let _ = chunks.send(Err(io::Error::other(error))).await;
            }
        });
        Ok(tokio_stream::wrappers::ReceiverStream::new(archive))
    }

    /// The usage of a tenant's cache, or else of all caches.
    pub async fn usage(&self, owner: Option<&str>) -> Result<CacheUsage> {
        match self.owners_if_used().await? {
            Some(owners) => owners.usage(owner).await,
            None => Ok(CacheUsage { limit: self.settings.cache_bytes, ..CacheUsage::default() }),
        }
    }

    /// Evicts entries that no build uses until the [usage](Self::usage) is at most `keep` bytes. Returns what was evicted.
    pub async fn prune(&self, owner: Option<&str>, keep: u64) -> Result<CacheUsage> {
        match self.owners_if_used().await? {
            Some(owners) => owners.trim(owner, keep).await,
            None => self.usage(owner).await,
        }
    }

    async fn owners_if_used(&self) -> Result<Option<&Arc<Owners>>> {
        if self.settings.directory.exists() { self.owners().await.map(Some) } else { Ok(None) }
    }

    async fn owners(&self) -> Result<&Arc<Owners>> {
        let owners = self.owners.get_or_try_init(|| Owners::open(&self.settings)).await;
        owners.context("failed to open the build cache")
    }
}
