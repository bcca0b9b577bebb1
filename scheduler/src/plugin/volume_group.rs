//! The score of the VolumeBinding plugin: keeps the volumes of a group on one node, so that a later pod can mount any
//! combination of them.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;
use std::sync::Arc;

/// Prefers the node that has most volumes of the groups of the pod's new claims.
#[derive(Clone, Debug, Default)]
pub struct VolumeGroup(Option<Arc<str>>);

impl Plugin for VolumeGroup {
    type Reason = !;

    /// Outweighs the other plugins together, because a volume stays where it is created.
    const WEIGHT: i64 = 12;
    const NORMALIZE: bool = false;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let mut claims = pod.claims.iter();
        VolumeGroup(claims.find_map(|c| snapshot.volumes().node_of_group(&c.key)).map(Into::into))
    }

    #[inline]
    fn score(&self, _pod: &PodInfo, node: &NodeState) -> i64 {
        if self.0.as_ref() == Some(&node.name) { Self::BEST } else { 0 }
    }
}
