//! The state that the builds of one [owner](crate::owners) share on a node.

use crate::cache::{Cache, LEASE_PREFIX};
use crate::digest;
use crate::task::blocking;
use crate::workspace::Workspace;
use anyhow::Result;
use rkube_cri::{Containerd, Store};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The version of the directory layout, the records and the cache keys.
pub const CACHE_VERSION: &str = "1";
/// Further builds wait.
const MAX_BUILDS: usize = 32;
/// How many steps of all builds execute at once, for each CPU. Steps often wait for the network.
const MAX_STEPS_PER_CPU: usize = 4;

/// The settings of a node's builder.
pub struct Settings {
    /// The directory for the cache and for temporary files, which the first build creates.
    pub directory: PathBuf,
    /// containerd's socket.
    pub endpoint: String,
    /// The size of the cache above which entries are evicted.
    pub cache_bytes: u64,
}

#[derive(Clone)]
pub struct Shared {
    pub runtime: Containerd,
    pub store: Store,
    pub snapshotter: String,
    pub workspace: Workspace,
    pub cache: Arc<Cache>,
    pub builds: Arc<Semaphore>,
    pub steps: Arc<Semaphore>,
}

impl Shared {
    /// See [`Cache::open`] for `leases`.
    pub async fn open(
        Settings { directory, endpoint, cache_bytes }: &Settings,
        leases: &mut BTreeSet<String>,
    ) -> Result<Arc<Self>> {
        rkube_process::dir::make_private(directory)?;
        let work = directory.join("work");
        let workspace = blocking(move || Workspace::open(work)).await?;
        let runtime = Containerd::new(endpoint);
        let store = Store::new(endpoint);
        let snapshotter = runtime.snapshotter().await?;
        let directory = directory.join(format!("cache-{CACHE_VERSION}"));
        let cache =
            Cache::open(directory, *cache_bytes, workspace.clone(), store.clone(), leases).await?;
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let builds = Arc::new(Semaphore::new(MAX_BUILDS));
        let steps = Arc::new(Semaphore::new(cpus * MAX_STEPS_PER_CPU));
        Ok(Arc::new(Self { runtime, store, snapshotter, workspace, cache, builds, steps }))
    }

    /// The state for another owner, which differs only in its cache.
    pub async fn with_cache(
        &self,
        directory: PathBuf,
        leases: &mut BTreeSet<String>,
    ) -> Result<Arc<Self>> {
        let workspace = self.workspace.clone();
        let cache =
            Cache::open(directory, self.cache.limit, workspace, self.store.clone(), leases).await?;
        Ok(Arc::new(Self { cache, ..self.clone() }))
    }

    /// Creates a lease, which the next process deletes unless a cache entry names it.
    pub async fn create_lease(&self) -> Result<String> {
        let id = format!("{LEASE_PREFIX}{}", digest::unique_name());
        self.store.create_lease(&id, rkube_cri::Map::new()).await?;
        Ok(id)
    }

    pub async fn delete_lease(&self, id: &str) {
        if let Err(error) = self.store.delete_lease(id, false).await {
            tracing::warn!(%error, "failed to delete the lease of a build, will retry at the next start");
        }
    }
}
