//! The in-memory index of the cache, and the choice of entries to evict.

use rkube_cri::oci::Descriptor;
use rkube_dockerfile::protocol::CacheUsage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

/// Even an empty entry occupies a block of the disk.
const BLOCK_BYTES: u64 = 4096;

/// The kinds of entries, each with its directory.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Class {
    File,
    Step,
    Mount,
}

/// The class of an entry and the digest that names it.
pub type Key = (Class, String);

/// Protects an entry from eviction.
pub type Pin = Arc<()>;

pub struct Entry {
    pub state: State,
    pub bytes: u64,
    pub used: SystemTime,
    /// The value of `used` on the disk, which is the modification time of the entry.
    pub saved: SystemTime,
    pub pin: Pin,
}

pub enum State {
    /// A file that a build waits for.
    Requested,
    /// A file from before the last start. Files are not synced, so a crash may have damaged it.
    Unverified,
    Verified,
    Step(StepResult),
    Mount(MountState),
}

#[derive(Default)]
pub struct MountState {
    pub users: usize,
    pub is_exclusive: bool,
    /// Whether [`Entry::bytes`] is up to date.
    pub is_measured: bool,
}

/// The result of a step, or the digest of files of a snapshot, or that of a layer.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct StepResult {
    /// What the keys of dependent steps include.
    pub digest: String,
    /// An RFC 3339 time.
    pub created: String,
    /// `None` if no file changed.
    pub layer: Option<Layer>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Layer {
    pub blob: Descriptor,
    /// The lease that holds the blob and the snapshot.
    pub lease: String,
    /// The disk usage of both.
    pub bytes: u64,
}

#[derive(Default)]
pub struct Index {
    pub entries: BTreeMap<Key, Entry>,
    /// Steps that were executed again. A build may still use their layers.
    pub replaced: Vec<Entry>,
}

impl StepResult {
    pub fn new(digest: String, layer: Option<Layer>) -> Self {
        Self { digest, created: jiff::Timestamp::now().to_string(), layer }
    }
}

impl Class {
    pub const ALL: [Self; 3] = [Self::File, Self::Step, Self::Mount];

    pub fn directory(self) -> &'static str {
        match self {
            Self::File => "files",
            Self::Step => "steps",
            Self::Mount => "mounts",
        }
    }
}

impl Entry {
    pub fn new(state: State, bytes: u64) -> Self {
        let never = SystemTime::UNIX_EPOCH;
        Self { state, bytes, used: never, saved: never, pin: Pin::default() }
    }

    pub fn step(record: StepResult) -> Self {
        let bytes = record.layer.as_ref().map_or(0, |layer| layer.bytes);
        Self::new(State::Step(record), bytes)
    }

    pub fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    pub fn lease(&self) -> Option<&String> {
        match &self.state {
            State::Step(record) => record.layer.as_ref().map(|layer| &layer.lease),
            _ => None,
        }
    }

    fn disk_usage(&self) -> u64 {
        self.bytes.max(1).next_multiple_of(BLOCK_BYTES)
    }

    pub fn add_to(&self, usage: &mut CacheUsage) {
        let usage = match self.state {
            State::Requested => return,
            State::Unverified | State::Verified => &mut usage.files,
            State::Step(_) => &mut usage.layers,
            State::Mount(_) => &mut usage.mounts,
        };
        usage.count += 1;
        usage.bytes += self.disk_usage();
    }
}

impl Index {
    pub fn usage(&self) -> CacheUsage {
        let mut usage = CacheUsage::default();
        self.entries.values().chain(&self.replaced).for_each(|entry| entry.add_to(&mut usage));
        usage
    }

    /// The least recently used entries without which the cache has at most `keep` bytes.
    pub fn surplus(&self, keep: u64) -> Vec<Key> {
        let mut excess = self.usage().bytes().saturating_sub(keep);
        let is_candidate = |entry: &Entry| !entry.is_pinned() && excess > 0;
        let mut candidates =
            Vec::from_iter(self.entries.iter().filter(|(_, entry)| is_candidate(entry)));
        candidates.sort_by_key(|(_, entry)| entry.used);
        let victims = candidates.into_iter().take_while(|(_, entry)| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(entry.disk_usage());
            is_needed
        });
        victims.map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn oldest_unpinned_entries_are_evicted_until_the_rest_fits() {
        let mut index = Index::default();
        for (name, used, blocks) in
            [("new", 4, 1), ("old", 2, 2), ("pinned", 1, 4), ("recent", 3, 1)]
        {
            let used = SystemTime::UNIX_EPOCH + Duration::from_secs(used);
            let entry = Entry { used, ..Entry::new(State::Verified, blocks * BLOCK_BYTES) };
            index.entries.insert((Class::File, name.into()), entry);
        }
        let _pin = index.entries[&(Class::File, "pinned".into())].pin.clone();
        let surplus = |blocks| {
            Vec::from_iter(index.surplus(blocks * BLOCK_BYTES).into_iter().map(|key| key.1))
        };
        assert!(surplus(8).is_empty());
        assert_eq!(surplus(6), ["old"]);
        assert_eq!(surplus(5), ["old", "recent"]);
        assert_eq!(surplus(0), ["old", "recent", "new"]);
    }
}
