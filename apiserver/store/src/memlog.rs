//! Raft's storage: the newest log entries, in memory. Only a few applied entries are kept, for followers that are
//! slightly behind.

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// Entries in `(truncated_index, last]`, and Raft's initial state.
pub(crate) struct MemLog {
    truncated_index: u64,
    truncated_term: u64,
    entries: VecDeque<Entry>,
    /// The size of the entries' data.
    bytes: usize,
    hard_state: HardState,
    conf_state: ConfState,
    /// The snapshot that Raft may send.
    offered: Option<SnapshotMetadata>,
    /// Raft has requested a snapshot, and there was none that is recent enough.
    snapshot_requested: Cell<bool>,
}

impl MemLog {
    /// A log that starts after `(index, term)`.
    pub(crate) fn new(
        (truncated_index, truncated_term): (u64, u64),
        entries: VecDeque<Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Self {
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        Self {
            truncated_index,
            truncated_term,
            entries,
            bytes,
            hard_state,
            conf_state,
            offered: None,
            snapshot_requested: Cell::new(false),
        }
    }

    /// Adds entries and replaces those from the first one's index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while let Some(entry) = self.entries.pop_back_if(|last| last.index >= first.index) {
            self.bytes -= entry.data.len();
        }
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Restarts the log after a snapshot.
    pub(crate) fn reset(&mut self, index: u64, term: u64) {
        self.truncated_index = index;
        self.truncated_term = term;
        self.entries.clear();
        self.bytes = 0;
        self.offered = None;
    }

    /// Drops the oldest entries up to `index`, which must be applied and persisted, as long as
    /// the rest has more than `keep_bytes` of data.
    pub(crate) fn truncate(&mut self, index: u64, keep_bytes: usize) {
        while let Some(first) = self.entries.front() {
            // The cluster's first members are in no entry, so no member can start from the first entry: it is always
            // dropped, and a snapshot sent instead.
            if first.index > index || (first.index > 1 && self.bytes <= keep_bytes) {
                return;
            }
            self.truncated_index = first.index;
            self.truncated_term = first.term;
            self.bytes -= first.data.len();
            self.entries.pop_front();
        }
    }

    /// Sets the snapshot that Raft may send, if any.
    pub(crate) fn offer_snapshot(&mut self, snapshot: Option<SnapshotMetadata>) {
        self.offered = snapshot;
    }

    /// Whether a snapshot request of Raft has failed since the last call.
    pub(crate) fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.take()
    }

    fn last(&self) -> u64 {
        self.truncated_index + self.entries.len() as u64
    }
}

impl Storage for MemLog {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.truncated_index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let place = |index: u64| (index - self.truncated_index - 1) as usize;
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        // Return at least one entry, however large.
        let fits = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += entry.data.len() as u64 + 32;
            first || bytes <= max_bytes
        };
        Ok(self.entries.range(place(low)..place(high)).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.truncated_index {
            return Ok(self.truncated_term);
        }
        let place = index.checked_sub(self.truncated_index + 1);
        let place = place.ok_or(Error::Store(StorageError::Compacted))?;
        let entry = self.entries.get(place as usize);
        entry.map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.truncated_index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    /// Returns only the index, term and members: the state is too large for a message and is sent in chunks.
    fn snapshot(&self, request_index: u64, _to: u64) -> Result<Snapshot> {
        let fits = |metadata: &&SnapshotMetadata| {
            metadata.index >= request_index && metadata.index >= self.truncated_index
        };
        match self.offered.as_ref().filter(fits) {
            Some(metadata) => {
                let mut snapshot = Snapshot::default();
                snapshot.set_metadata(metadata.clone());
                Ok(snapshot)
            }
            None => {
                self.snapshot_requested.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
