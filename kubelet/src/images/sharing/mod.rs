//! Shares built and loaded images between nodes; see [`rkube_api::extensions::images`].
//!
//! A node's copy of a shared image is the name `rkube.local/shared@DIGEST` in containerd. That name protects the image
//! from garbage collection, and permits other nodes to read its blobs. Tags are derived from the cluster's catalog.
//! The runtime never learns the tags of a namespace, because its names are the same for all pods.

mod follower;
mod transfer;
pub mod upkeep;

use crate::images::ctr;
use crate::keyed_locks::KeyedLocks;
use follower::Follower;
use kube::Client;
use rkube_api::extensions::images::{
    Catalogs, Entry, Search, SharedImage, copy_name, is_shared_reference, pod_reference, qualified,
};
use rkube_cri::oci::{Descriptor, Platform};
use rkube_cri::store::{ImageRecord, PlatformImage};
use rkube_cri::{CriError, Map, Runtime, Store};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, Semaphore, watch};
use tokio::time::Instant;

/// The prefix of the label with which containerd links a configuration to its unpacked layers.
const SNAPSHOT_LABEL: &str = "containerd.io/gc.ref.snapshot.";
/// How long the CRI may take to learn of a name, which it typically does within milliseconds.
const CRI_TIMEOUT: Duration = Duration::from_secs(30);
const CRI_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long moving a name waits for running imports.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// How many blobs are downloaded at once. More could fill the flow-control window of the connection to the API server.
const MAX_DOWNLOADS: usize = 2;

/// Why an operation on an image failed, as a message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

impl From<CriError> for Error {
    fn from(error: CriError) -> Self {
        Self(error.to_string())
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// On whose behalf a name is resolved.
#[derive(Clone, Debug)]
pub enum Viewer {
    /// With its namespace.
    Tenant(String),
    Administrator(Search),
}

/// The name by which the runtime knows a shared image that was found as `name`.
pub fn local_name(name: &str, image: &SharedImage) -> String {
    if image.is_private { pod_reference(Some(name), &image.digest) } else { qualified(name) }
}

/// Fails if an image was not found, and its reference cannot be pulled.
pub fn required_if_shared(image: &str, found: Option<SharedImage>) -> Result<Option<SharedImage>> {
    if found.is_none() && is_shared_reference(image) {
        return Err(Error("the image is not among the shared images of this namespace or of the cluster; build it again".into()));
    }
    Ok(found)
}

/// The node's copies of shared images.
pub struct Sharing {
    catalog: Follower,
    client: Client,
    runtime: Arc<dyn Runtime>,
    store: Store,
    socket: PathBuf,
    node: String,
    /// By digest or by name.
    locks: KeyedLocks,
    downloads: Semaphore,
    /// Signals each new copy.
    pub arrivals: watch::Sender<()>,
    /// Read-locked during an import, whose new tags must not be reset to the catalog's before their digests are read.
    pub imports: RwLock<()>,
}

impl Sharing {
    pub fn new(
        client: Client,
        runtime: Arc<dyn Runtime>,
        store: Store,
        socket: PathBuf,
        node: String,
    ) -> Self {
        let catalog = Follower::new(client.clone());
        let downloads = Semaphore::new(MAX_DOWNLOADS);
        Self {
            catalog,
            client,
            runtime,
            store,
            socket,
            node,
            locks: KeyedLocks::default(),
            downloads,
            arrivals: watch::Sender::new(()),
            imports: RwLock::default(),
        }
    }

    /// Looks up a pod's image in the catalogs. For an ordinary image this sends no request.
    pub async fn find(&self, namespace: Option<&str>, image: &str) -> Result<Option<SharedImage>> {
        let is_ordinary = |known: Arc<Catalogs>| known.find(namespace, image).is_none();
        if !is_shared_reference(image) && self.catalog.watched().is_some_and(is_ordinary) {
            return Ok(None);
        }
        self.find_latest(namespace, image).await
    }

    /// Whether the watched catalogs have a pod's image.
    pub fn is_listed(&self, namespace: Option<&str>, image: &str) -> bool {
        self.catalog.watched().is_some_and(|known| known.find(namespace, image).is_some())
    }

    /// Looks up an image in the latest catalogs. The watch may not have delivered a build that has just finished.
    pub async fn find_latest(
        &self,
        namespace: Option<&str>,
        image: &str,
    ) -> Result<Option<SharedImage>> {
        required_if_shared(image, self.latest().await?.find(namespace, image))
    }

    /// The latest catalogs, or the watched ones if the API server does not respond.
    pub async fn latest(&self) -> Result<Arc<Catalogs>> {
        match self.catalog.read().await {
            Ok(latest) => Ok(latest.unwrap_or_default()),
            Err(error) => self.catalog.watched().ok_or(error),
        }
    }

    /// The node's copy of an image.
    pub async fn copy(&self, digest: &str) -> Result<Option<ImageRecord>> {
        Ok(self.store.image(&copy_name(digest)).await?)
    }

    /// Makes an image of this node available to others.
    pub async fn offer(&self, target: &Descriptor) -> Result<()> {
        self.store.put_image(&copy_name(&target.digest), target, Map::new()).await?;
        self.arrivals.send_replace(());
        Ok(())
    }

    /// The catalog entry for a copy on this node.
    pub fn entry(&self, target: &Descriptor) -> Entry {
        Entry {
            media_type: target.media_type.clone(),
            size: target.size,
            architecture: Platform::host().architecture,
            nodes: [self.node.clone()].into(),
            ..Entry::default()
        }
    }

    /// Like [`Self::entry`], with the size by which a build expires.
    pub async fn measured_entry(&self, target: &Descriptor) -> Result<Entry> {
        let image = self.store.platform_image(target).await?;
        let layer_bytes = image.manifest.layers.iter().map(|layer| layer.size).sum();
        Ok(Entry { layer_bytes, ..self.entry(target) })
    }

    /// Ensures that the node has a copy of an image.
    pub async fn hold(&self, digest: &str, entry: &Entry) -> Result<Descriptor> {
        let _guard = self.locks.acquire(digest).await;
        if let Some(copy) = self.copy(digest).await? {
            return Ok(copy.target);
        }
        let target = Descriptor::new(&entry.media_type, digest.to_owned(), entry.size);
        self.download(&target, &entry.nodes).await?;
        Ok(target)
    }

    /// Ensures that containers can be created from a shared image, and that the runtime knows it by its [`local_name`].
    pub async fn prepare(&self, name: &str, image: &SharedImage) -> Result<PlatformImage> {
        let target = self.hold(&image.digest, &image.entry).await?;
        let found = self.store.platform_image(&target).await?;
        let id = &found.manifest.config.digest;
        self.unpack(&target.digest, id).await?;
        let name = local_name(name, image);
        let _guard = self.locks.acquire(&name).await;
        self.set_name(&name, &target).await?;
        let deadline = Instant::now() + CRI_TIMEOUT;
        while self.runtime.image_status(&name).await?.is_none_or(|known| known.id != *id) {
            if Instant::now() > deadline {
                return Err(Error(format!("the container runtime has not registered {name}")));
            }
            tokio::time::sleep(CRI_POLL_INTERVAL).await;
        }
        Ok(found)
    }

    async fn set_name(&self, name: &str, target: &Descriptor) -> Result<()> {
        let busy = |_| Error(format!("failed to update {name}: an archive is being imported"));
        let _no_import = match self.store.image(name).await? {
            Some(known) if known.target.digest == target.digest => return Ok(()),
            Some(_) => Some(
                tokio::time::timeout(IMPORT_TIMEOUT, self.imports.write()).await.map_err(busy)?,
            ),
            None => None,
        };
        Ok(self.store.put_image(name, target, Map::new()).await?)
    }

    /// Unpacks the layers at the first use, so that a spare copy costs only its blobs.
    async fn unpack(&self, digest: &str, id: &str) -> Result<()> {
        let _guard = self.locks.acquire(digest).await;
        let labels = self.store.blob(id).await?.map(|config| config.labels).unwrap_or_default();
        if !labels.keys().any(|label| label.starts_with(SNAPSHOT_LABEL)) {
            let snapshotter = ctr::snapshotter_flag(&self.socket).await;
            // `ctr snapshots` accepts the flag too, but `unpack` then ignores it.
            let args = Vec::from_iter(
                ["unpack"].into_iter().chain(snapshotter.as_deref()).chain([digest]),
            );
            let unpacked = ctr::run(&self.socket, "snapshots", &args).await;
            unpacked.map_err(|error| Error(format!("failed to unpack the image: {error}")))?;
        }
        Ok(())
    }
}
