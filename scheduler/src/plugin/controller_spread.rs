//! Pods of one controller are spread over the nodes.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use std::convert::Infallible;

/// Prefers nodes with few pods of the same controller, such as a ReplicaSet. It does what default
/// topology spread constraints do in Kubernetes, so a profile may replace it by some of its own.
#[derive(Clone, Debug, Default)]
pub struct ControllerSpread;

impl Plugin for ControllerSpread {
    type Reason = Infallible;
    const WEIGHT: i64 = 2;

    fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        let controller = pod.controller.filter(|_| pod.profile.spreads_by_controller);
        controller
            .map_or(0, |own| -(node.controllers.iter().filter(|id| **id == own).count() as i64))
    }
}
