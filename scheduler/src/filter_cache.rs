//! Caches filter failures for the next equivalent pod.
//!
//! When one replica fits nowhere, many more are pending, and each is retried whenever a pod ends. A node's filter
//! result and its preemption victims remain valid until that node changes. So a full cluster is scanned once, and after
//! that only the nodes that have changed.

use crate::fit_error::FailedNodes;
use crate::node::NodeState;
use crate::plugin::Reason;
use crate::pod::PodInfo;
use crate::preemption::Preemption;
use crate::reason::Summary;
use crate::snapshot::Snapshot;
use std::sync::Arc;

/// How many classes of equivalent pods are cached. Each takes up to 1 MB with 5,000 nodes.
const MAX_ENTRIES: usize = 16;

/// The nodes that failed the filters for a pod.
#[derive(Debug, Default)]
pub(crate) struct FilterFailures {
    /// The cached failure of each node, by its index in the snapshot.
    nodes: Vec<Option<FilterFailure>>,
    summary: Summary,
}

/// A node's filter failure.
#[derive(Debug)]
pub(crate) struct FilterFailure {
    /// [`NodeState::version`] at the time of the failure; 0 if the result may differ for an equivalent pod.
    version: u64,
    pub reason: Reason,
    /// The preemption on this node, once computed; the inner `None` if preemption does not help.
    pub preemption: Option<Option<Preemption>>,
}

impl FilterFailure {
    pub fn new(pod: &PodInfo, node: &NodeState, reason: Reason) -> Self {
        // Not reusable if this pod is nominated here, since it does not block itself, or if a nominated pod has
        // affinity terms, which may select only this pod.
        let lasts = |other: &Arc<PodInfo>| other.uid != pod.uid && other.affinity_terms.is_none();
        let version = if node.nominated.iter().all(lasts) { node.version } else { 0 };
        FilterFailure { version, reason, preemption: None }
    }
}

impl FromIterator<(usize, FilterFailure)> for FilterFailures {
    fn from_iter<I: IntoIterator<Item = (usize, FilterFailure)>>(nodes: I) -> Self {
        let mut failures = FilterFailures::default();
        nodes.into_iter().for_each(|(index, failure)| failures.set(index, Some(failure)));
        failures
    }
}

/// Filter failures by class of equivalent pods.
#[derive(Debug, Default)]
pub(crate) struct FilterCache {
    /// Each entry with a representative pod.
    kept: Vec<(Arc<PodInfo>, FilterFailures)>,
    /// The [`Snapshot::budget_changes`] for which the cached preemptions are valid.
    budget_changes: u64,
}

impl FilterFailures {
    /// Whether the node failed for an equivalent pod and has not changed since.
    pub fn is_valid(&self, index: usize, node: &NodeState) -> bool {
        matches!(self.nodes.get(index), Some(Some(failure)) if failure.version == node.version)
    }

    /// Records a node's result: `None` if the pod fits or the node is gone.
    pub fn set(&mut self, index: usize, new: Option<FilterFailure>) {
        if index >= self.nodes.len() {
            self.nodes.resize_with(index + 1, || None);
        }
        if let Some(new) = &new {
            self.summary.add(&new.reason);
        }
        if let Some(old) = std::mem::replace(&mut self.nodes[index], new) {
            self.summary.remove(&old.reason);
        }
    }

    /// Keeps only the first `nodes` entries.
    pub fn truncate(&mut self, nodes: usize) {
        while self.nodes.len() > nodes {
            self.set(self.nodes.len() - 1, None);
            self.nodes.pop();
        }
    }

    /// Drops the cached preemptions.
    pub fn forget_preemptions(&mut self) {
        self.nodes.iter_mut().flatten().for_each(|failure| failure.preemption = None);
    }

    /// All failed nodes, starting at this index and wrapping around.
    pub fn from(&mut self, start: usize) -> impl Iterator<Item = (usize, &mut FilterFailure)> {
        let start = start.min(self.nodes.len());
        let (before, after) = self.nodes.split_at_mut(start);
        let after = after.iter_mut().enumerate().map(move |(i, failure)| (start + i, failure));
        let all = after.chain(before.iter_mut().enumerate());
        all.filter_map(|(i, failure)| Some((i, failure.as_mut()?)))
    }

    /// Why the node failed.
    pub fn reason(&self, index: usize) -> Option<&Reason> {
        self.nodes.get(index)?.as_ref().map(|failure| &failure.reason)
    }

    /// The summary for the user, once all nodes have failed.
    pub fn summarize(&self, snapshot: &Snapshot) -> FailedNodes {
        let by_name = snapshot.by_name();
        let by_name = by_name.filter_map(|(name, i)| Some((name.clone(), self.reason(i)?.clone())));
        FailedNodes::new(by_name, self.summary.clone(), snapshot.known())
    }
}

impl FilterCache {
    /// Removes and returns the entry for equivalent pods. The pod's nominated node is checked again, because the pod
    /// does not block itself there.
    pub fn take(&mut self, pod: &PodInfo, snapshot: &Snapshot) -> Option<FilterFailures> {
        if self.budget_changes != snapshot.budget_changes {
            self.budget_changes = snapshot.budget_changes;
            self.kept.iter_mut().for_each(|(_, failures)| failures.forget_preemptions());
        }
        let at = self.kept.iter().position(|(like, _)| like.is_equivalent(pod))?;
        let (_, mut failures) = self.kept.remove(at);
        if let Some(index) = snapshot.nominated_index(&pod.uid) {
            failures.set(index, None);
        }
        Some(failures)
    }

    /// Inserts an entry, evicting the oldest if the cache is full.
    pub fn put(&mut self, pod: &Arc<PodInfo>, failures: FilterFailures) {
        if self.kept.len() == MAX_ENTRIES {
            self.kept.remove(0);
        }
        self.kept.push((pod.clone(), failures));
    }

    #[cfg(test)]
    pub fn all(&self) -> &[(Arc<PodInfo>, FilterFailures)] {
        &self.kept
    }
}
