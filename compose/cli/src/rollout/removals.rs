//! The workloads that a rollout removes, and when. Pure.

use super::decide::Step;
use super::orphans::is_in_the_way;
use crate::state::{OwnedWorkload, Snapshot};

/// The workloads of the cluster that are not planned, except those of services that the command does not concern.
#[derive(Clone, Default)]
pub struct Removals {
    /// Surplus replicas, and workloads whose service has moved to another one. They go before the steps.
    pub obsolete: Vec<OwnedWorkload>,
    /// The orphans to remove. They serve until a step needs their data or ports, or else until all steps have succeeded.
    pub orphans: Vec<OwnedWorkload>,
    pub staying_orphans: Vec<OwnedWorkload>,
    /// The one-off pods that have exited, with `--remove-orphans`. They are no part of a release.
    pub one_offs: Vec<OwnedWorkload>,
    /// The same without that flag.
    pub staying_one_offs: Vec<OwnedWorkload>,
}

impl Removals {
    pub fn all(&self) -> Vec<OwnedWorkload> {
        [self.obsolete.as_slice(), &self.orphans].concat()
    }

    /// Tells each step which orphans it displaces.
    pub fn assign(&self, snapshot: &Snapshot<'_>, steps: &mut [Step]) {
        for step in steps {
            step.displaced = self
                .orphans
                .iter()
                .filter(|orphan| is_in_the_way(snapshot, orphan, step))
                .cloned()
                .collect();
        }
    }
}
