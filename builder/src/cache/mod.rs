//! The build cache: files by digest, the results of steps, and the directories of cache mounts.
//!
//! Each entry is a file or a directory whose modification time is its last use. The layer of a step is in containerd,
//! under a lease that the step's record names.

mod files;
mod index;
mod mounts;

pub use index::{Layer, StepResult};
pub use mounts::MountLock;

use crate::task::blocking;
use crate::workspace::{self, Workspace};
use anyhow::{Context as _, Result};
use index::{Class, Entry, Index, Key, MountState, Pin, State};
use parking_lot::Mutex;
use rkube_cri::Store;
use rkube_dockerfile::protocol::{CacheUsage, is_file_digest};
use rkube_process::file;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, OwnedMutexGuard};

/// The prefix of the IDs of the builder's leases and of the keys of its writable snapshots.
pub const LEASE_PREFIX: &str = "rkube-build-";
/// How far the stored time of a file's last use may lag, so that a build does not write to each file of its context.
const FILE_TIME_RESOLUTION: Duration = Duration::from_secs(600);

pub struct Cache {
    directory: PathBuf,
    pub limit: u64,
    workspace: Workspace,
    store: Store,
    index: Mutex<Index>,
    /// Notified when an upload has progressed or a cache mount was released.
    changed: Notify,
    /// A lock for each step that a build executes or waits for.
    executing: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// The entries that one build uses.
pub struct Pins {
    started: SystemTime,
    pins: Mutex<Vec<Pin>>,
}

impl Pins {
    pub fn new() -> Self {
        Self { started: SystemTime::now(), pins: Mutex::default() }
    }

    /// What a build uses later counts as older. A layer is thus evicted before its parent, which it keeps on the disk.
    fn add(&self, entry: &mut Entry) {
        let mut pins = self.pins.lock();
        entry.used = entry.used.max(self.started - Duration::from_nanos(pins.len() as u64));
        pins.push(entry.pin.clone());
    }
}

impl Cache {
    /// Loads the cache. Removes the records whose leases are not among `leases`, and from those the ones that records name.
    pub async fn open(
        directory: PathBuf,
        limit: u64,
        workspace: Workspace,
        store: Store,
        leases: &mut BTreeSet<String>,
    ) -> Result<Arc<Self>> {
        let cache = Arc::new(Self::new(directory, limit, workspace, store));
        let loading = cache.clone();
        let mut unused = std::mem::take(leases);
        *leases = blocking(move || loading.load(&mut unused).map(|()| unused)).await?;
        Ok(cache)
    }

    fn new(directory: PathBuf, limit: u64, workspace: Workspace, store: Store) -> Self {
        let (index, changed, executing) = Default::default();
        Self { directory, limit, workspace, store, index, changed, executing }
    }

    /// Reads the entries, and removes the leases that they name from `leases`.
    fn load(&self, leases: &mut BTreeSet<String>) -> Result<()> {
        for class in Class::ALL {
            let directory = self.directory.join(class.directory());
            fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
            for found in fs::read_dir(&directory)? {
                let found = found?;
                let name = found.file_name().to_string_lossy().into_owned();
                let metadata = found.metadata()?;
                let entry = match class {
                    _ if !is_file_digest(&name) => None,
                    Class::File => Some(Entry::new(State::Unverified, metadata.len())),
                    Class::Mount => Some(Entry::new(State::Mount(MountState::default()), 0)),
                    Class::Step => {
                        serde_json::from_slice(&fs::read(found.path())?).ok().map(Entry::step)
                    }
                };
                match entry.filter(|entry| entry.lease().is_none_or(|lease| leases.remove(lease))) {
                    Some(entry) => {
                        let used = metadata.modified()?;
                        self.index
                            .lock()
                            .entries
                            .insert((class, name), Entry { used, saved: used, ..entry });
                    }
                    None => workspace::remove(&found.path())?,
                }
            }
        }
        Ok(())
    }

    fn path(&self, (class, name): &Key) -> PathBuf {
        self.directory.join(class.directory()).join(name)
    }

    /// Waits until no other build executes the step with this key, so that its result can be reused.
    pub async fn lock_step(&self, key: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.executing.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            locks.entry(key.to_owned()).or_default().clone()
        };
        lock.lock_owned().await
    }

    pub fn record(&self, key: &str, pins: &Pins) -> Option<StepResult> {
        let mut index = self.index.lock();
        let entry = index.entries.get_mut(&(Class::Step, key.to_owned()))?;
        pins.add(entry);
        match &entry.state {
            State::Step(record) => Some(record.clone()),
            _ => None,
        }
    }

    /// Stores a record, which takes over the lease of its layer. The caller holds [`Cache::lock_step`].
    pub async fn insert_record(&self, key: &str, record: StepResult, pins: &Pins) -> Result<()> {
        let key = (Class::Step, key.to_owned());
        let path = self.path(&key);
        let content = serde_json::to_vec(&record)?;
        let written = blocking(move || Ok(file::write(&path, &content, file::PRIVATE)?)).await;
        written.context("failed to write to the build cache")?;
        let mut index = self.index.lock();
        let mut entry = Entry::step(record);
        pins.add(&mut entry);
        let replaced = index.entries.insert(key, entry);
        index.replaced.extend(replaced);
        Ok(())
    }

    pub async fn usage(self: &Arc<Self>) -> Result<CacheUsage> {
        let cache = self.clone();
        blocking(move || {
            cache.measure_mounts();
            Ok(CacheUsage { limit: cache.limit, ..cache.index.lock().usage() })
        })
        .await
    }

    /// Evicts unpinned entries until the cache has at most `keep` bytes, and returns what was evicted.
    pub async fn trim(self: &Arc<Self>, keep: u64) -> Result<CacheUsage> {
        let cache = self.clone();
        // The task continues if the caller is dropped, because evicted entries must not keep their leases.
        let trim = tokio::spawn(async move {
            let evicting = cache.clone();
            let evicted = blocking(move || Ok(evicting.evict(keep))).await?;
            let mut usage = CacheUsage { limit: cache.limit, ..CacheUsage::default() };
            evicted.iter().for_each(|entry| entry.add_to(&mut usage));
            cache.delete_leases(evicted.iter().filter_map(Entry::lease).cloned().collect()).await?;
            Ok(usage)
        });
        trim.await?
    }

    fn evict(&self, keep: u64) -> Vec<Entry> {
        self.measure_mounts();
        let (mut evicted, surplus) = {
            let mut index = self.index.lock();
            index
                .entries
                .retain(|_, entry| entry.is_pinned() || !matches!(entry.state, State::Requested));
            let replaced =
                Vec::from_iter(index.replaced.extract_if(.., |entry| !entry.is_pinned()));
            (replaced, index.surplus(keep))
        };
        for key in surplus {
            let mut index = self.index.lock();
            if index.entries.get(&key).is_none_or(Entry::is_pinned) {
                continue;
            }
            // The name is free again before a build can miss the entry.
            let trash = self.workspace.path();
            let renamed = fs::rename(self.path(&key), &trash);
            evicted.extend(index.entries.remove(&key));
            drop(index);
            if let Err(error) = renamed.and_then(|()| workspace::remove(&trash))
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(%error, ?key, "failed to remove an entry of the build cache");
            }
        }
        self.save_times();
        evicted
    }

    fn save_times(&self) {
        let mut stale = Vec::new();
        for (key, entry) in &mut self.index.lock().entries {
            let lag = if key.0 == Class::File { FILE_TIME_RESOLUTION } else { Duration::ZERO };
            if entry.used > entry.saved + lag {
                entry.saved = entry.used;
                stale.push((self.path(key), entry.used));
            }
        }
        for (path, used) in stale {
            // The time only orders evictions after a restart.
            let _ = File::open(path).and_then(|file| file.set_modified(used));
        }
    }

    /// Returns once containerd has freed what only these leases held.
    pub async fn delete_leases(&self, leases: Vec<String>) -> Result<()> {
        for (position, lease) in leases.iter().enumerate() {
            self.store.delete_lease(lease, position + 1 == leases.len()).await?;
        }
        Ok(())
    }

    /// Waits until `attempt` succeeds, and repeats it after each change.
    async fn wait_for<T>(&self, mut attempt: impl FnMut(&mut Index) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = attempt(&mut self.index.lock()) {
                return result;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests;
