//! The VolumeBinding plugin: bound volumes must be accessible from the node, and unbound claims must be bindable or
//! provisionable there.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;
use crate::volumes::Choice;
use crate::volumes::needs::Needs;
use crate::volumes::reason::NoVolume;
use std::sync::Arc;

/// Rejects a node that cannot satisfy the pod's claims. `None` for a pod without claims.
#[derive(Clone, Debug, Default)]
pub struct VolumeBinding(Option<Arc<Result<Needs, NoVolume>>>);

impl VolumeBinding {
    /// The volumes chosen for the unbound claims on a feasible node.
    pub(crate) fn choices(&self, node: &NodeState) -> Vec<Choice> {
        let needs = self.0.as_ref().and_then(|needs| needs.as_ref().as_ref().ok());
        needs.and_then(|needs| needs.on(node).ok()).unwrap_or_default()
    }
}

impl Plugin for VolumeBinding {
    type Reason = NoVolume;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        if pod.claims.is_empty() {
            return VolumeBinding(None);
        }
        let is_node = |name: &str| snapshot.node(name).is_some_and(|node| node.known);
        VolumeBinding(Some(Needs::of(pod, snapshot.volumes(), is_node).into()))
    }

    fn pre_filter_failure(&self) -> Option<NoVolume> {
        self.0.as_ref()?.as_ref().as_ref().err().cloned()
    }

    #[inline]
    fn filter(&self, _pod: &PodInfo, node: &NodeState) -> Result<(), NoVolume> {
        self.0.as_deref().map_or(Ok(()), |needs| check(needs, node))
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.0.is_none()
    }
}

// Kept out of the hot loop over nodes, because most pods have no claims.
#[cold]
fn check(needs: &Result<Needs, NoVolume>, node: &NodeState) -> Result<(), NoVolume> {
    needs.as_ref().map_err(Clone::clone)?.on(node).map(drop)
}

#[cfg(test)]
mod tests;
