//! The interface for querying the status of other members.

use anyhow::Result;
use futures::future::BoxFuture;
use rkube_store::Member;
use std::time::Duration;

/// The status that a member reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's Raft ID.
    pub id: u64,
    /// The member's Raft term.
    pub term: u64,
    /// The member's commit index.
    pub commit: u64,
    /// The index of the last applied log entry.
    pub applied_index: u64,
    /// The revision of the last applied change.
    pub revision: u64,
    /// The running hash of the state at `applied_index`. It is the same on all members.
    pub state_hash: u64,
    /// The ID of the leader known to the member, or 0 if there is none.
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
    /// Queries the members concurrently, waiting at most `timeout` for each one that has no link. Returns one result per
    /// member, in order.
    fn statuses(
        &self,
        members: Vec<Member>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<PeerStatus>>>;

    /// Notifies a member that it is about to be removed, so that it accepts no new writes for some seconds. Waits until
    /// its in-flight writes have finished.
    fn drain(&self, member: Member) -> BoxFuture<'static, Result<()>>;
}
