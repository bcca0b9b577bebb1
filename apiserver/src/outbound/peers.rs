//! The interface for querying the status of other members.

use futures::future::BoxFuture;
use rkube_store::Member;
use std::time::Duration;

/// The status that a member reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// Its Raft id.
    pub id: u64,
    /// Its Raft term.
    pub term: u64,
    /// Index of the last log entry that it knows to be committed.
    pub commit: u64,
    /// Index of the last log entry that it has applied.
    pub applied_index: u64,
    /// Revision of the last change that it has applied.
    pub revision: u64,
    /// Running hash of its state at `applied_index`, the same on all members.
    pub state_hash: u64,
    /// The leader's id as it knows it, 0 for none.
    pub leader: u64,
    /// Its rkube version.
    pub version: String,
    /// Whether its disk has no space for the write-ahead log.
    pub disk_full: bool,
    /// How many seconds its clock is ahead of this member's; 0 if the skew is negligible.
    pub clock_ahead: i64,
}

/// Queries other members over the peer transport.
pub trait PeerStatuses: Send + Sync {
    /// Queries the members concurrently, waiting at most `timeout` for each. Returns one result per member, in order.
    fn statuses(
        &self,
        members: Vec<Member>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<PeerStatus, String>>>;

    /// Notifies a member that it is about to be removed, so that it accepts no new writes for some seconds. Waits until
    /// its in-flight writes have finished.
    fn drain(&self, member: Member) -> BoxFuture<'static, Result<(), String>>;
}
