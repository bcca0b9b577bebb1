//! The trait that scheduler plugins implement.

use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::Explain;
use crate::snapshot::Snapshot;

/// A scheduler plugin. An instance is prepared for one pod and then evaluated on many nodes.
pub trait Plugin: Clone + Default {
    /// Why a node does not fit. A plugin without a filter has [`Infallible`](std::convert::Infallible).
    type Reason: Explain;

    /// How much the score counts beside those of other plugins. 0 for a plugin without a score.
    const WEIGHT: i64 = 0;

    /// Scores can have any range: the worst node that fits gets 0, the best 100. If false, the
    /// plugin itself gives scores from 0 to [`BEST`](Self::BEST).
    const NORMALIZE: bool = true;

    /// The best score of a plugin whose scores are not normalized.
    const BEST: i64 = 100;

    /// The filter reads the node, but not which pods run on it.
    const IGNORES_RUNNING_PODS: bool = false;

    /// Precomputes what does not depend on the node, once per pod (`PreFilter` in Kubernetes).
    fn prepare(_pod: &PodInfo, _snapshot: &Snapshot) -> Self {
        Self::default()
    }

    /// Why the pod fits no node at all, regardless of nodes and running pods.
    fn refuses(&self) -> Option<Self::Reason> {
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

    /// How good the node is for the pod. More is better.
    fn score(&self, _pod: &PodInfo, _node: &NodeState) -> i64 {
        0
    }
}

/// The hypothetical addition of another pod to a node, or its removal.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The other pod.
    pub other: &'a PodInfo,
    /// Its node.
    pub node: &'a NodeState,
    /// 1 to add it, -1 to remove it.
    pub by: i64,
}
