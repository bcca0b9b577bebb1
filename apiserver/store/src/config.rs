//! The store's settings.

use crate::files::Bootstrap;
use crate::journal::Retention;
use crate::member::{Member, MemberInfo, TICK};
use std::path::PathBuf;
use std::time::Duration;

/// The settings for opening a store. [`StoreConfig::new`] provides the defaults.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The directory that contains `wal/`, `snap/` and `history/`. It is created if missing.
    pub dir: PathBuf,
    /// What to do if the directory has no member yet.
    pub bootstrap: Bootstrap,
    /// The members that a joining member connects to. It knows no others until its first snapshot.
    pub seeds: Vec<Member>,
    /// A file with the key for the log and snapshots, 32 bytes in hex. If `None`, the file `key` in `dir` is used, and
    /// created if the store is new.
    pub encryption_key: Option<PathBuf>,
    /// This member's info; it is published in the cluster when it has changed.
    pub info: MemberInfo,
    /// Maximum snapshot bytes sent to one member per second.
    pub snapshot_bytes_per_second: usize,
    /// The preallocated size of a log file.
    pub segment_bytes: u64,
    /// A snapshot is taken when the log has grown by this much since the last one, and by half
    /// the size of the state.
    pub snapshot_every_bytes: u64,
    /// Maximum size of one log entry, and so of one batch of commands; at most a quarter of `segment_bytes`.
    pub entry_bytes: usize,
    /// Maximum bytes of pending proposals; further ones wait.
    pub pending_bytes: usize,
    /// Maximum bytes of objects kept for watchers to catch up.
    pub history_bytes: usize,
    /// The maximum age of events in the watch history.
    pub history_age: Duration,
    /// The number of log entries for which a request id is remembered. It must be the same on all members.
    pub remember_entries: u64,
    /// The limits of the journal in `history/`.
    pub journal: Retention,
}

impl StoreConfig {
    /// Returns the defaults for a single member.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            bootstrap: Bootstrap::NewCluster,
            seeds: Vec::new(),
            encryption_key: None,
            info: MemberInfo::default(),
            snapshot_bytes_per_second: 100 << 20,
            segment_bytes: 16 << 20,
            snapshot_every_bytes: 48 << 20,
            entry_bytes: 1 << 20,
            pending_bytes: 32 << 20,
            history_bytes: 32 << 20,
            history_age: Duration::from_secs(300),
            remember_entries: 1 << 13,
            journal: Retention::default(),
        }
    }

    pub(crate) fn snapshot_bytes_per_tick(&self) -> usize {
        self.snapshot_bytes_per_second / (Duration::from_secs(1).div_duration_f64(TICK) as usize)
    }
}
