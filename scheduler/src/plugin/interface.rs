//! The trait that scheduler plugins implement.

use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::Explain;
use crate::snapshot::Snapshot;

/// A scheduler plugin. An instance is prepared for one pod and then evaluated on many nodes.
pub trait Plugin: Clone + Default {
    /// Why a node does not fit. A plugin without a filter has [`!`](!).
    type Reason: Explain;

    /// The weight of the plugin's score; 0 for a plugin without a score.
    const WEIGHT: i64 = 0;

    /// Whether scores are normalized, so that the worst feasible node gets 0 and the best 100. If false, the plugin
    /// itself must return scores from 0 to [`BEST`](Self::BEST).
    const NORMALIZE: bool = true;

    /// The maximum score of a plugin whose scores are not normalized.
    const BEST: i64 = 100;

    /// Whether the filter depends only on the node, and not on the pods that run on it.
    const IGNORES_RUNNING_PODS: bool = false;

    /// Precomputes what does not depend on the node, once per pod (`PreFilter` in Kubernetes).
    fn prepare(_pod: &PodInfo, _snapshot: &Snapshot) -> Self {
        Self::default()
    }

    /// Why the pod fits no node at all, regardless of nodes and running pods.
    fn pre_filter_failure(&self) -> Option<Self::Reason> {
        None
    }

    /// Corrects the counts of [`prepare`](Self::prepare) for a node with one pod more or less than in the snapshot
    /// (`PreFilterExtensions` in Kubernetes). Afterwards the instance is only used for that node.
    fn adjust(&mut self, _pod: &PodInfo, _change: Change<'_>, _snapshot: &Snapshot) {}

    /// Whether the pod fits the node.
    fn filter(&self, _pod: &PodInfo, _node: &NodeState) -> Result<(), Self::Reason> {
        Ok(())
    }

    /// Whether the filter reads only the pod and the node, so that its result is valid until the node changes.
    fn is_local(&self) -> bool {
        true
    }

    /// Scores the node for the pod. Higher is better.
    fn score(&self, _pod: &PodInfo, _node: &NodeState) -> i64 {
        0
    }
}

/// The hypothetical addition of another pod to a node, or its removal.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The pod that is added or removed.
    pub other: &'a PodInfo,
    /// The node of that pod.
    pub node: &'a NodeState,
    /// 1 to add it, -1 to remove it.
    pub by: i64,
}
