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
pub use rkube_dockerfile::protocol;
pub use shared::Settings;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::Stream;
use progress::Progress;
use protocol::{BuildRequest, CacheUsage, Event};
use shared::Shared;
use std::io;
use std::sync::Arc;
use task::blocking;
use tokio::io::AsyncRead;
use tokio::sync::OnceCell;
use tokio_util::io::SyncIoBridge;

/// A node's builder.
pub struct Builder {
    settings: Settings,
    shared: OnceCell<Arc<Shared>>,
}

impl Builder {
    pub fn new(settings: Settings) -> Self {
        Self { settings, shared: OnceCell::new() }
    }

    /// Removes what builds left behind when the previous process ended.
    pub async fn recover(&self) -> Result<()> {
        self.shared_if_used().await.map(drop)
    }

    /// Starts a build and returns its events. Dropping them cancels the build.
    pub async fn build(
        &self,
        request: BuildRequest,
        node: Arc<dyn Node>,
    ) -> Result<impl Stream<Item = Event> + use<>> {
        let shared = self.shared().await?.clone();
        let (progress, events) = Progress::new();
        // The task outlives the events only to clean up.
        tokio::spawn(build::run(shared, node, request, progress));
        Ok(events)
    }

    /// Stores the files that builds have requested with [`Event::Upload`].
    pub async fn receive(&self, upload: impl AsyncRead + Send + Unpin + 'static) -> Result<()> {
        let cache = self.shared().await?.cache.clone();
        let upload = SyncIoBridge::new(upload);
        blocking(move || cache.receive(upload)).await
    }

    /// A tar archive of the files of the built image that has these layers.
    pub async fn export(
        &self,
        diff_ids: &[String],
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + use<>> {
        let shared = self.shared().await?.clone();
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

    pub async fn usage(&self) -> Result<CacheUsage> {
        match self.shared_if_used().await? {
            Some(shared) => shared.cache.usage().await,
            None => Ok(CacheUsage { limit: self.settings.cache_bytes, ..CacheUsage::default() }),
        }
    }

    /// Evicts entries that no build uses until the cache has at most `keep` bytes. Returns what was evicted.
    pub async fn prune(&self, keep: u64) -> Result<CacheUsage> {
        match self.shared_if_used().await? {
            Some(shared) => shared.cache.trim(keep).await,
            None => self.usage().await,
        }
    }

    async fn shared_if_used(&self) -> Result<Option<&Arc<Shared>>> {
        if self.settings.directory.exists() { self.shared().await.map(Some) } else { Ok(None) }
    }

    async fn shared(&self) -> Result<&Arc<Shared>> {
        let shared = self.shared.get_or_try_init(|| Shared::open(&self.settings)).await;
        shared.context("failed to open the build cache")
    }
}
