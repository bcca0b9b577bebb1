//! Cluster membership: member identities, roles, changes, and the transport between members.

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The ids of a member and its cluster. Both are random and never reused: a member whose disk is
/// lost has to rejoin with another id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Identity {
    pub cluster_id: u64,
    /// The member's Raft id, which is never 0.
    pub member_id: u64,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {:x} of cluster {:x}", self.member_id, self.cluster_id)
    }
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Receives the log but does not vote yet.
    Learner,
    Voter,
}

/// A member's name, addresses and versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// A human-readable name, unique among the members.
    pub name: String,
    /// The host and port of the member's peer service.
    pub peer_address: String,
    /// The URL of the member's API server.
    pub api_url: String,
    /// The version of its binary.
    pub version: String,
    /// The newest log entry version that the member can read. The store sets it; it is 0 until published.
    pub level: u8,
}

/// A member as recorded in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's Raft id.
    pub id: u64,
    pub role: Role,
    /// Its name, addresses and versions.
    pub info: MemberInfo,
}

impl std::fmt::Display for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.info.name.is_empty() {
            write!(f, "{:x}", self.id)
        } else {
            write!(f, "{} ({})", self.info.name, self.info.peer_address)
        }
    }
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, which the leader makes a voter once it has caught up.
    Add {
        /// An id that no member of this cluster ever had.
        id: u64,
        /// Its name, addresses and versions.
        info: MemberInfo,
    },
    /// Replaces a member's info, which it publishes after a start.
    Update {
        id: u64,
        /// The new info.
        info: MemberInfo,
    },
    /// Makes a learner a voter.
    Promote(u64),
    /// Removes a member; its id is never reused.
    Remove(u64),
}

/// The current leader, as known to this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The Raft term.
    pub term: u64,
    /// The leader's id, 0 if unknown.
    pub leader: u64,
    /// This member leads and has committed an entry of its term: commands that carry `term` may be
    /// proposed here.
    pub leads: bool,
}

/// Sends frames to other members. Pass it to [`crate::Store::connect`].
pub trait Transport: Send {
    /// Sends frames in order, each at most once. Never blocks; drops frames if there are too many.
    fn send(&mut self, to: u64, frame: Bytes);
    /// Sets the current members, including this one. Links to any other member must be closed.
    fn set_members(&mut self, members: &[Member]);
}

/// The duration of a Raft tick. A leader sends heartbeats every second tick, and is replaced after ten to twenty ticks
/// without one.
pub const TICK: Duration = Duration::from_millis(50);

/// The allowed range of the election timeout (ten ticks). The shortest is the default.
pub const ELECTION_TIMEOUTS: RangeInclusive<Duration> =
    TICK.saturating_mul(10)..=Duration::from_secs(4);

/// How long a member may serve watches without a message from a leader.
pub const MAX_LEADER_SILENCE: Duration = Duration::from_secs(10);
