//! How other members are asked how they are.

use futures::future::BoxFuture;
use rkube_store::Member;
use std::time::Duration;

/// How a member says it is.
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
    /// The version of its program.
    pub version: String,
    /// Its disk has no room for the log.
    pub disk_full: bool,
    /// By how many seconds its clock is ahead of this member's; 0 if that is nothing to speak of.
    pub clock_ahead: i64,
}

/// Asks other members how they are; the way between members is behind it.
pub trait PeerStatuses: Send + Sync {
    /// Asks all at once, each for at most `patience`: one answer for each, in their order, or why
    /// there is none.
    fn statuses(
        &self,
        members: Vec<Member>,
        patience: Duration,
    ) -> BoxFuture<'static, Vec<Result<PeerStatus, String>>>;

    /// Tells a member that it is about to be removed: it takes no new writes for some seconds. Waits
    /// until those under way are done.
    fn drain(&self, member: Member) -> BoxFuture<'static, Result<(), String>>;
}
