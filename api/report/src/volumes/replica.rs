//! The rules with which a primary and its standby exclude each other. Pure, so that the simulation runs them too.
//!
//! The primary of an armed record runs pods only within [`FENCE_TIMEOUT`] of a heartbeat that the standby accepted. A
//! standby is promoted only after it is sealed and has accepted none for the longer [`PROMOTION_TIMEOUT`]. So safety
//! depends on the rates of two clocks, and neither on their values nor on which member leads.
//!
//! `now` is the time since the machine started.

use super::standby::{Assignment, Checkpoint};
use rkube_api::standby::Record;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for a new leader to disarm the record if the standby's machine has failed.
pub const FENCE_TIMEOUT: Duration = Duration::from_secs(25);
/// The difference is the time in which the primary kills its pods.
pub const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node knows about one volume.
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
    #[serde(skip)]
    contact: Option<Duration>,
}

fn pair(record: &Record) -> (&str, Option<&str>) {
    (&record.primary, record.standby.as_deref())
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
        (self.since, self.contact) = (now, None);
    }

    pub fn record(&self) -> &Record {
        &self.assignment.record
    }

    /// Follows an assignment, unless it is outdated. Returns whether the roles or the primary's data have changed.
    pub fn assign(&mut self, new: Assignment, node: &str, now: Duration) -> bool {
        let old = &self.assignment.record;
        if new.record.epoch < old.epoch {
            return false;
        }
        let missed_recovery = new.record.recovered_in.is_some_and(|epoch| epoch > old.epoch);
        if missed_recovery && self.copy.is_some() {
            self.superseded = self.copy.take();
        }
        let has_changed = missed_recovery || pair(old) != pair(&new.record);
        self.sealed &= new.record.epoch == old.epoch;
        self.promoting = new.record.primary == node && (self.promoting || old.primary != node);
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

    /// Records that `standby` has accepted a heartbeat that `primary`, which is this node, sent at `time`.
    pub fn confirm(&mut self, primary: &str, standby: &str, time: Duration) -> bool {
        let is_current = pair(self.record()) == (primary, Some(standby));
        if is_current {
            self.contact = self.contact.max(Some(time));
        }
        is_current
    }

    pub fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.contact.unwrap_or(self.since))
    }

    /// Rejects the primary for the rest of an epoch, provided that it has been silent for that long.
    pub fn seal(&mut self, epoch: u64, min_silence: Duration, now: Duration) {
        self.sealed |= self.record().epoch == epoch && self.silence(now) >= min_silence;
    }

    /// Whether running containers may continue. Those that a restarted agent finds get the time for a first contact.
    pub fn may_run(&self, node: &str, now: Duration) -> bool {
        self.record().primary == node && (!self.record().armed || self.silence(now) < FENCE_TIMEOUT)
    }

    pub fn may_start(&self, node: &str, now: Duration) -> bool {
        self.may_run(node, now) && (!self.record().armed || self.contact.is_some())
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
            let record = Record { recovered_in, ..stored.record().replaced_on("a", 9) };
            let assignment = Assignment { record, ..stored.assignment.clone() };
            assert_eq!(replica.assign(assignment, "b", Duration::ZERO), is_superseded);
            assert_eq!(replica.superseded.is_some(), is_superseded);
            assert_eq!(replica.copy.is_none(), is_superseded);
        }
    }
}
