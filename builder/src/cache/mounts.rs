//! The directories of `RUN --mount=type=cache`, and the locks of their sharing modes.

use super::index::{Class, Entry, Index, Key, MountState, Pin, State};
use super::{Cache, Pins};
use crate::digest;
use anyhow::Result;
use rkube_dockerfile::Sharing;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use walkdir::os::unix::MetadataExt;

/// The mounted directory within an entry. The entry's own modification time is its last use.
const DATA: &str = "data";

/// The right to use the directory of a cache mount.
pub struct MountLock {
    cache: Arc<Cache>,
    key: Key,
    _pin: Pin,
}

impl Cache {
    /// Locks the directories with these IDs. It takes all locks at once, so that two builds cannot block each other.
    pub async fn lock_mounts(
        self: &Arc<Self>,
        wanted: &BTreeMap<String, Sharing>,
        pins: &Pins,
    ) -> BTreeMap<String, MountLock> {
        let attempt = |index: &mut Index| {
            let keys = wanted.iter().map(|(id, sharing)| available(index, id, *sharing));
            let keys: Vec<Key> = keys.collect::<Option<_>>()?;
            let lock = |((id, sharing), key): ((&String, &Sharing), Key)| {
                let new = || Entry::new(State::Mount(MountState::default()), 0);
                let entry = index.entries.entry(key.clone()).or_insert_with(new);
                pins.add(entry);
                if let State::Mount(mount) = &mut entry.state {
                    mount.users += 1;
                    mount.is_exclusive = *sharing != Sharing::Shared;
                }
                (id.clone(), MountLock { cache: self.clone(), key, _pin: entry.pin.clone() })
            };
            Some(wanted.iter().zip(keys).map(lock).collect())
        };
        self.wait_for(attempt).await
    }

    /// Updates the sizes of the directories that were used since their last measurement.
    pub(super) fn measure_mounts(&self) {
        let mut stale = Vec::new();
        for (key, entry) in self.index.lock().entries.range_mut((Class::Mount, String::new())..) {
            if let State::Mount(mount) = &mut entry.state
                && !std::mem::replace(&mut mount.is_measured, true)
            {
                stale.push(key.clone());
            }
        }
        for key in stale {
            // A running step may remove files meanwhile.
            let files = walkdir::WalkDir::new(self.path(&key)).into_iter().flatten();
            let bytes = files.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512)).sum();
            if let Some(entry) = self.index.lock().entries.get_mut(&key) {
                entry.bytes = bytes;
            }
        }
    }
}

/// The directory that a mount may use now. A private mount takes another directory instead of waiting.
fn available(index: &Index, id: &str, sharing: Sharing) -> Option<Key> {
    let is_available = |key: &Key| match index.entries.get(key).map(|entry| &entry.state) {
        Some(State::Mount(mount)) => {
            mount.users == 0 || sharing == Sharing::Shared && !mount.is_exclusive
        }
        _ => true,
    };
    let copies = if sharing == Sharing::Private { u32::MAX } else { 1 };
    (0..copies).map(|copy| (Class::Mount, digest::of_value(&(id, copy)))).find(is_available)
}

impl MountLock {
    /// Returns the directory. If it is new, `fill` first prepares it at another path. Blocks.
    pub fn directory(&self, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let entry = self.cache.path(&self.key);
        if !entry.exists() {
            let temporary = self.cache.workspace.directory()?;
            fs::create_dir(temporary.path().join(DATA))?;
            fill(&temporary.path().join(DATA))?;
            match fs::rename(temporary.path(), &entry) {
                // Another user of a shared mount was faster.
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
                renamed => renamed?,
            }
        }
        Ok(entry.join(DATA))
    }
}

impl Drop for MountLock {
    fn drop(&mut self) {
        let mut index = self.cache.index.lock();
        if let Some(Entry { state: State::Mount(mount), .. }) = index.entries.get_mut(&self.key) {
            mount.users -= 1;
            mount.is_measured = false;
        }
        self.cache.changed.notify_waiters();
    }
}
