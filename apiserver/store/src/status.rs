//! The status of a member.

use std::time::Duration;

/// A member's own status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This member's id.
    pub node_id: u64,
    /// The Raft term.
    pub term: u64,
    /// The leader's id, 0 if unknown.
    pub leader: u64,
    /// Index of the last log entry known to be committed.
    pub commit: u64,
    /// Index of the last log entry applied here.
    pub applied_index: u64,
    /// Index of the last log entry here, committed or not.
    pub last_index: u64,
    /// Revision of the last change.
    pub revision: u64,
    /// The approximate size of the log since the last snapshot.
    pub log_bytes: u64,
    /// Index of the last entry that a snapshot contains, 0 without one.
    pub snapshot_index: u64,
    /// Running hash of the state at `applied_index`, the same on all members.
    pub state_hash: u64,
    /// The time since the last message from a leader of this member's term; zero on the leader itself.
    pub leader_contact: Duration,
    /// The disk is too full for the log: writes wait or are rejected.
    pub disk_full: bool,
}

/// How far a member has replicated the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member's id.
    pub id: u64,
    /// The last index that the member has acknowledged.
    pub matched: u64,
    /// The member has responded within the last election timeout.
    pub active: bool,
}
