//! Spreads the pods of one controller over the nodes.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::replicas::PerNode;
use crate::snapshot::Snapshot;
use std::sync::Arc;

/// Prefers nodes with few pods of the same controller, such as a ReplicaSet. It replaces Kubernetes' default topology
/// spread constraints, so a profile's `defaultConstraints` disable it.
#[derive(Clone, Debug, Default)]
pub struct ControllerSpread(Option<Arc<PerNode>>);

impl Plugin for ControllerSpread {
    type Reason = !;
    const WEIGHT: i64 = 2;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        if !pod.profile.spreads_by_controller {
            return ControllerSpread(None);
        }
        ControllerSpread(snapshot.replicas().of(pod))
    }

    fn score(&self, _pod: &PodInfo, node: &NodeState) -> i64 {
        self.0.as_ref().map_or(0, |replicas| -replicas.on(node))
    }
}
