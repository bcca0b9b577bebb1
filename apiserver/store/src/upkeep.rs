//! Decides when a snapshot is due and when a closing member may stop. The driver and the simulation share this code.

use crate::error::StoreError;
use crate::replica::Replica;
use raft::eraftpb::Entry;

/// How long a closing member waits for the other members to take over or to commit its writes.
const CLOSE_TIMEOUT_TICKS: u32 = 20;

/// Tracks the growth of the log since the last snapshot.
#[derive(Default)]
pub(crate) struct LogBytes {
    pub(crate) since_snapshot: u64,
    /// The value of `since_snapshot` when the current snapshot was started.
    at_snapshot: u64,
    pub(crate) snapshot_index: u64,
}

impl LogBytes {
    /// Starts counting from a snapshot's index and the bytes logged since that snapshot.
    pub(crate) fn new(snapshot_index: u64, since_snapshot: u64) -> Self {
        Self { since_snapshot, at_snapshot: 0, snapshot_index }
    }

    /// Counts entries that are written to the log.
    pub(crate) fn grow<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        self.since_snapshot += written_bytes(entries);
    }

    /// True if the log has grown by so much that a snapshot should be taken. A large state
    /// waits for half its own size, so that snapshots cost a write the same at any size.
    pub(crate) fn is_due(&self, every: u64, state_bytes: u64) -> bool {
        self.since_snapshot >= every.max(state_bytes / 2)
    }

    /// A snapshot is being taken.
    pub(crate) fn begin(&mut self) {
        self.at_snapshot = self.since_snapshot;
    }

    /// Records the result of a snapshot. After a failure, the next one is due once the log has grown by the same amount
    /// again.
    pub(crate) fn end(&mut self, taken: &Result<u64, StoreError>) {
        self.since_snapshot = self.since_snapshot.saturating_sub(self.at_snapshot);
        if let Ok(index) = taken {
            self.snapshot_index = self.snapshot_index.max(*index);
        }
    }
}

/// Estimates the size of the entries in the log.
pub(crate) fn written_bytes<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> u64 {
    entries.into_iter().map(|entry| entry.data.len() as u64 + 64).sum()
}

/// True if a member that has been closing for so many ticks may stop: the leadership is handed over and all pending
/// writes are done, or it has waited long enough. It always waits for a write to the log, unless the disk is full:
/// space may never be freed.
pub(crate) fn may_end<T>(replica: &Replica<T>, ticks: u32, disk_full: bool) -> bool {
    let keeps_waiting = ticks < CLOSE_TIMEOUT_TICKS && !replica.core().is_single_member();
    let settled = !replica.is_transferring_leadership() && replica.is_idle();
    settled || !keeps_waiting && (disk_full || !replica.core().is_writing())
}
