//! Handling of a full disk: a leader transfers the leadership to a member that may have free space, and a follower
//! rejects requests. Both return to normal once space is freed.

use super::{Effect, Replica};
use crate::codec::request_id;
use crate::error::StoreError;
use crate::frame::Frame;
use crate::wal::FreeSpace;
use std::path::PathBuf;

/// How often a full disk is tried again while there is no write that would show whether it has free space.
const RETRY_TICKS: u64 = 10;
/// The minimum time between two leadership transfers, so that members whose disks are all full do not keep passing the
/// leadership around.
const MIN_TRANSFER_INTERVAL_TICKS: u64 = 200;

/// The last known state of this member's disk.
#[derive(Default)]
pub(super) struct DiskState {
    /// The last attempt to extend the log failed for lack of space.
    full: bool,
    /// When the leadership was last transferred because the disk was full.
    yielded_at: Option<u64>,
}

impl<T> Replica<T> {
    /// The result of allocating log space, whether or not this replica requested it.
    pub(crate) fn prepared(&mut self, prepared: Result<FreeSpace, StoreError>) {
        let requested = std::mem::take(&mut self.preparing);
        match prepared {
            Ok(space) => self.set_space(space),
            Err(error) if requested => {
                self.log_full();
                if !self.yield_leadership() {
                    self.reject_queue(&error);
                }
            }
            Err(_) => {}
        }
    }

    /// A write is waiting for free disk space.
    pub(crate) fn log_full(&mut self) {
        if !std::mem::replace(&mut self.disk.full, true) {
            tracing::warn!("cannot write the Raft log: the disk is full");
        }
    }

    /// Records the log's current free space.
    pub(super) fn set_space(&mut self, space: FreeSpace) {
        self.config.space = space;
        if self.disk.full && space.fits(self.config.entry_bytes) {
            self.disk.full = false;
            tracing::info!("the disk has free space for the Raft log again");
        }
    }

    /// Whether the disk is too full for the log.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk.full
    }

    /// True if clients should use another member, since nothing new becomes durable here. A leader
    /// without a successor still serves reads.
    pub(crate) fn rejects_clients(&self) -> bool {
        self.disk.full && !self.core.is_leader() && !self.core.is_only_voter()
    }

    /// The error for requests, if this member rejects clients.
    pub(super) fn disk_full_error(&self) -> Option<StoreError> {
        let dir = || PathBuf::from("this member's data directory");
        self.rejects_clients().then(|| StoreError::DiskFull { dir: dir() })
    }

    /// Fails waiting reads, and periodically checks whether there is free space again.
    pub(super) fn tick_disk_full(&mut self) {
        if !self.disk.full {
            return;
        }
        if let Some(error) = self.disk_full_error() {
            let reads = self.reads.drain();
            self.effects.extend(reads.map(|caller| Effect::Read(caller, Err(error.clone()))));
        }
        let idle = !self.preparing && !self.core.is_writing();
        if idle && self.now.is_multiple_of(RETRY_TICKS) {
            self.effects.push_back(Effect::Prepare);
        }
    }

    /// Transfers the leadership; pending writes are then sent to the new leader. False if there is
    /// no successor, or a transfer was tried recently.
    fn yield_leadership(&mut self) -> bool {
        let lately = |at| self.now - at < MIN_TRANSFER_INTERVAL_TICKS;
        if self.successor().is_none() || self.disk.yielded_at.is_some_and(lately) {
            return false;
        }
        self.disk.yielded_at = Some(self.now);
        self.transfer_leadership();
        true
    }

    fn reject_queue(&mut self, error: &StoreError) {
        let items = std::mem::take(&mut self.queue.items);
        let ids: Vec<_> = items.iter().filter_map(|item| request_id(item)).collect();
        self.queue.known.retain(|id| !ids.contains(id));
        self.fail_requests(&ids, error);
        self.broadcast(Frame::Reject { ids, reason: None });
    }

    /// Handles the leader's rejection of these requests because its disk is full.
    pub(super) fn leader_disk_full(&mut self, ids: &[u128]) {
        let dir = PathBuf::from("the leader's data directory");
        self.fail_requests(ids, &StoreError::DiskFull { dir });
    }
}
