//! Caches filter failures for the next equivalent pod.
//!
//! When one replica fits nowhere, many more are pending, and each is retried whenever a pod ends. A node's filter
//! result and its preemption victims remain valid until that node changes. So a full cluster is scanned once, and after
//! that only the nodes that have changed.

use crate::node::NodeState;
use crate::plugin::Reason;
use crate::pod::PodInfo;
use crate::preemption::Preemption;
use crate::reason::Summary;
use crate::refusal::RefusedNodes;
use crate::snapshot::Snapshot;
use std::sync::Arc;

/// How many classes of equivalent pods are cached. Each takes up to 1 MB with 5,000 nodes.
const KEPT: usize = 16;

/// The nodes that failed the filters for a pod.
#[derive(Debug, Default)]
pub(crate) struct Misfits {
    /// By index in the snapshot.
    nodes: Vec<Option<Misfit>>,
    summary: Summary,
}

/// A node's filter failure.
#[derive(Debug)]
pub(crate) struct Misfit {
    /// [`NodeState::version`] at the time of the failure; 0 if the result may differ for an equivalent pod.
    version: u64,
    pub reason: Reason,
    /// The preemption on this node, once computed; the inner `None` if preemption does not help.
    pub room: Option<Option<Preemption>>,
}

impl Misfit {
    pub fn new(pod: &PodInfo, node: &NodeState, reason: Reason) -> Self {
        // Not reusable if this pod is nominated here, since it does not block itself, or if a nominated pod has
        // affinity terms, which may select only this pod.
        let lasts = |other: &Arc<PodInfo>| other.uid != pod.uid && other.affinity_terms.is_none();
        let version = if node.nominated.iter().all(lasts) { node.version } else { 0 };
        Misfit { version, reason, room: None }
    }
}

impl FromIterator<(usize, Misfit)> for Misfits {
    fn from_iter<I: IntoIterator<Item = (usize, Misfit)>>(nodes: I) -> Self {
        let mut misfits = Misfits::default();
        nodes.into_iter().for_each(|(index, misfit)| misfits.set(index, Some(misfit)));
        misfits
    }
}

/// Filter failures by class of equivalent pods.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Each entry with a representative pod.
    kept: Vec<(Arc<PodInfo>, Misfits)>,
    /// The [`Snapshot::budget_changes`] for which the cached preemptions are valid.
    budget_changes: u64,
}

impl Misfits {
    /// Whether the node failed for an equivalent pod and has not changed since.
    pub fn hold(&self, index: usize, node: &NodeState) -> bool {
        matches!(self.nodes.get(index), Some(Some(misfit)) if misfit.version == node.version)
    }

    /// Records a node's result: `None` if the pod fits or the node is gone.
    pub fn set(&mut self, index: usize, new: Option<Misfit>) {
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
    pub fn forget_rooms(&mut self) {
        self.nodes.iter_mut().flatten().for_each(|misfit| misfit.room = None);
    }

    /// All failed nodes, starting at this index and wrapping around.
    pub fn from(&mut self, start: usize) -> impl Iterator<Item = (usize, &mut Misfit)> {
        let start = start.min(self.nodes.len());
        let (before, after) = self.nodes.split_at_mut(start);
        let after = after.iter_mut().enumerate().map(move |(i, misfit)| (start + i, misfit));
        let all = after.chain(before.iter_mut().enumerate());
        all.filter_map(|(i, misfit)| Some((i, misfit.as_mut()?)))
    }

    /// Why the node failed.
    pub fn reason(&self, index: usize) -> Option<&Reason> {
        self.nodes.get(index)?.as_ref().map(|misfit| &misfit.reason)
    }

    /// The summary for the user, once all nodes have failed.
    pub fn tell(&self, snapshot: &Snapshot) -> RefusedNodes {
        let by_name = snapshot.by_name();
        let by_name = by_name.filter_map(|(name, i)| Some((name.clone(), self.reason(i)?.clone())));
        RefusedNodes::new(by_name, self.summary.clone(), snapshot.known())
    }
}

impl Memory {
    /// Removes and returns the entry for equivalent pods. The pod's nominated node is checked again, because the pod
    /// does not block itself there.
    pub fn take(&mut self, pod: &PodInfo, snapshot: &Snapshot) -> Option<Misfits> {
        if self.budget_changes != snapshot.budget_changes {
            self.budget_changes = snapshot.budget_changes;
            self.kept.iter_mut().for_each(|(_, misfits)| misfits.forget_rooms());
        }
        let at = self.kept.iter().position(|(like, _)| like.asks_the_same(pod))?;
        let (_, mut misfits) = self.kept.remove(at);
        if let Some(index) = snapshot.nominated_index(&pod.uid) {
            misfits.set(index, None);
        }
        Some(misfits)
    }

    /// Inserts an entry, evicting the oldest if the cache is full.
    pub fn put(&mut self, pod: &Arc<PodInfo>, misfits: Misfits) {
        if self.kept.len() == KEPT {
            self.kept.remove(0);
        }
        self.kept.push((pod.clone(), misfits));
    }

    #[cfg(test)]
    pub fn all(&self) -> &[(Arc<PodInfo>, Misfits)] {
        &self.kept
    }
}
