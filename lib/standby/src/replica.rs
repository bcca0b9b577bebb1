//! A node's part of the rules. `now` is the time since the machine started.
//!
//! # Guarantees
//!
//! - The epoch never decreases, because an assignment of an earlier epoch is ignored.
//! - A sealed standby accepts no heartbeat and no data until it gets a later epoch, so its silence only grows. A restart
//!   sets the silence to zero, which delays a promotion.
//! - While the roles are armed, [`Replica::may_run`] is false after [`FENCE_TIMEOUT`] of silence.
//! - While the roles are armed, [`Replica::may_start`] also needs a contact since the agent started and since the nodes got
//!   these roles. Containers that are already running get one [`FENCE_TIMEOUT`] for that contact.
//! - A copy from before a recovery becomes [`Replica::superseded`], and no longer counts as a copy of the volume.
//!
//! # Assumptions
//!
//! - `now` never decreases, and continues while the machine is suspended.
//! - The primary passes the time at which it sent a heartbeat to [`Replica::confirm`], and not that of the response. So its
//!   silence since a heartbeat is never shorter than the standby's.
//! - The node persists its state as [`Replica`] describes, and kills the pods that may not run.

use rkube_api::extensions::standby::Roles;
use rkube_wire::volumes::standby::{Assignment, Checkpoint};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for a new leader to disarm the roles if the standby's machine has failed.
pub const FENCE_TIMEOUT: Duration = Duration::from_secs(25);
/// The difference is the time in which the primary kills its pods.
pub const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node knows about one volume.
///
/// The node must persist it before it reports a seal, and before it tells a standby an epoch. It must call
/// [`Self::restart`] after reading it from disk.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub assignment: Assignment,
    pub copy: Option<Checkpoint>,
    pub sealed: bool,
    /// Whether the node has become the primary, and has yet to create the data from `copy`.
    pub promoting: bool,
    /// A copy from before lost data was replaced, which the node has yet to set aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Checkpoint>,
    /// The start of the agent, or of this pair of primary and standby.
    #[serde(skip)]
    since: Duration,
    /// The last heartbeat or transfer between the two since then.
    #[serde(skip)]
    contact: Option<Duration>,
}

fn has_same_nodes(old: &Roles, new: &Roles) -> bool {
    old.primary == new.primary && old.standby == new.standby
}

impl Replica {
    pub fn new(assignment: Assignment, now: Duration) -> Self {
        Replica {
            assignment,
            copy: None,
            sealed: false,
            promoting: false,
            superseded: None,
            since: now,
            contact: None,
        }
    }

    /// Forgets all contacts, whose times are not persisted.
    pub fn restart(&mut self, now: Duration) {
        self.since = now;
        self.contact = None;
    }

    pub fn roles(&self) -> &Roles {
        &self.assignment.roles
    }

    pub fn is_primary(&self, node: &str) -> bool {
        self.roles().primary == node
    }

    /// Whether `node` is a former holder that may delete its copy.
    pub fn is_released(&self, node: &str) -> bool {
        self.assignment.release && self.roles().former.contains(node)
    }

    /// Follows an assignment, unless it is outdated. Returns whether the nodes or the primary's data have changed.
    pub fn assign(&mut self, new: Assignment, node: &str, now: Duration) -> bool {
        let old = &self.assignment.roles;
        if new.roles.epoch < old.epoch {
            return false;
        }
        let missed_recovery = new.roles.recovered_in.is_some_and(|epoch| epoch > old.epoch);
        if missed_recovery && self.copy.is_some() {
            self.superseded = self.copy.take();
        }
        if new.roles.epoch > old.epoch {
            self.sealed = false;
        }
        if new.roles.primary != node {
            self.promoting = false;
        } else if old.primary != node {
            self.promoting = true;
        }
        let has_changed = missed_recovery || !has_same_nodes(old, &new.roles);
        self.assignment = new;
        if has_changed {
            self.restart(now);
        }
        has_changed
    }

    /// Whether `standby`, which is this node, accepts heartbeats and data from `primary`. That counts as a contact.
    pub fn accept(&mut self, primary: &str, standby: &str, now: Duration) -> bool {
        !self.sealed && self.confirm(primary, standby, now)
    }

    /// Records that `standby` has accepted a heartbeat that `primary`, which is this node, sent at `time`. Returns
    /// whether the two still have these roles.
    pub fn confirm(&mut self, primary: &str, standby: &str, time: Duration) -> bool {
        let is_current =
            self.is_primary(primary) && self.roles().standby.as_deref() == Some(standby);
        let is_latest = self.contact.is_none_or(|contact| contact < time);
        if is_current && is_latest {
            self.contact = Some(time);
        }
        is_current
    }

    pub fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.contact.unwrap_or(self.since))
    }

    /// Rejects the primary for the rest of an epoch, provided that it has been silent for that long.
    pub fn seal(&mut self, epoch: u64, min_silence: Duration, now: Duration) {
        if self.roles().epoch == epoch && self.silence(now) >= min_silence {
            self.sealed = true;
        }
    }

    /// Whether running containers may continue. Those that a restarted agent finds get the time for a first contact.
    pub fn may_run(&self, node: &str, now: Duration) -> bool {
        let is_fenced = self.roles().armed && self.silence(now) >= FENCE_TIMEOUT;
        self.is_primary(node) && !is_fenced
    }

    /// Whether a container may start. The standby may have been promoted before this agent started.
    pub fn may_start(&self, node: &str, now: Duration) -> bool {
        let awaits_first_contact = self.roles().armed && self.contact.is_none();
        self.may_run(node, now) && !awaits_first_contact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A standby, as 4c84ab52 stored it.
    const STORED: &str = r#"{"assignment": {"volume": "v", "bytes": 1, "address": null, "group": "v", "release": false,
            "record": {"epoch": 3, "primary": "a", "standby": "b", "armed": true, "former": [],
                "policy": {"intervalSeconds": 60, "automatic": true, "maxDataLossSeconds": 300}}},
        "copy": {"snapshot": "1", "time": "2026-01-01T00:00:00Z", "epoch": 3, "standby": "b"},
        "sealed": false, "promoting": false}"#;

    #[test]
    fn only_a_copy_from_before_a_recovery_is_superseded() {
        let stored: Replica = serde_json::from_str(STORED).unwrap();
        for (recovered_in, is_superseded) in [(None, false), (Some(3), false), (Some(9), true)] {
            let mut replica = stored.clone();
            let roles = Roles { recovered_in, ..stored.roles().replaced_on("a", 9) };
            let assignment = Assignment { roles, ..stored.assignment.clone() };
            assert_eq!(replica.assign(assignment, "b", Duration::ZERO), is_superseded);
            assert_eq!(replica.superseded.is_some(), is_superseded);
            assert_eq!(replica.copy.is_none(), is_superseded);
        }
    }
}
