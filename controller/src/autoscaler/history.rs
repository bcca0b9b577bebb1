//! Recent recommendations and scale events of an autoscaler, kept between syncs.

use crate::common::{after, spec_seconds};
use jiff::Timestamp;

/// The longest window or period that an autoscaler's `behavior` may specify.
const RETENTION_SECONDS: i64 = 3600;

/// Recent recommendations and changes of the target's replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    recommended: Vec<(Timestamp, i32)>,
    changes: Vec<(Timestamp, i32)>,
}

impl History {
    /// The history of a target first seen with `current` replicas. If the status `reported` another number, a former
    /// leader may have scaled it and crashed before updating the status; that counts as a change made now.
    pub fn new(current: i32, reported: Option<i32>, now: Timestamp) -> Self {
        let mut history = History { recommended: vec![(now, current)], changes: Vec::new() };
        if let Some(reported) = reported.filter(|replicas| *replicas != current) {
            history.scaled(reported, current, now);
        }
        history
    }

    /// Records a recommendation, before any limit is applied.
    pub fn recommend(&mut self, replicas: i32, now: Timestamp) {
        self.recommended.retain(|(at, _)| is_within(*at, RETENTION_SECONDS, now));
        self.recommended.push((now, replicas));
    }

    /// Records a scale event.
    pub fn scaled(&mut self, from: i32, to: i32, now: Timestamp) {
        self.changes.retain(|(at, _)| is_within(*at, RETENTION_SECONDS, now));
        self.changes.push((now, to.saturating_sub(from)));
    }

    /// The recommendations of the last `seconds` seconds.
    pub(super) fn recommended(&self, seconds: i32, now: Timestamp) -> impl Iterator<Item = i32> {
        let recent = move |at| is_within(at, seconds.into(), now);
        self.recommended.iter().filter(move |(at, _)| recent(*at)).map(|(_, replicas)| *replicas)
    }

    /// The net change in replicas over the last `seconds`.
    pub(super) fn growth(&self, seconds: i32, now: Timestamp) -> i32 {
        let recent = self.changes.iter().filter(|(at, _)| is_within(*at, seconds.into(), now));
        recent.fold(0, |sum: i32, (_, change)| sum.saturating_add(*change))
    }
}

fn is_within(at: Timestamp, seconds: i64, now: Timestamp) -> bool {
    after(at, spec_seconds(seconds)) > now
}
