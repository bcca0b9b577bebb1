//! The NodeUnschedulable plugin: keeps new pods off cordoned nodes.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use k8s_openapi::api::core::v1::Taint;
use rkube_api::toleration::tolerates;
use std::fmt;

/// Rejects a cordoned node, unless the pod tolerates the `unschedulable` taint.
#[derive(Clone, Debug, Default)]
pub struct NodeUnschedulable;

/// The node is cordoned (`spec.unschedulable`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cordoned;

impl Plugin for NodeUnschedulable {
    type Reason = Cordoned;
    const IGNORES_RUNNING_PODS: bool = true;

    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), Cordoned> {
        if !node.unschedulable {
            return Ok(());
        }
        let taint = Taint {
            key: "node.kubernetes.io/unschedulable".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        if pod.tolerations.iter().any(|t| tolerates(t, &taint)) { Ok(()) } else { Err(Cordoned) }
    }
}

impl Explain for Cordoned {
    fn summarize(&self, summary: &mut Summary) {
        summary.count("node(s) were unschedulable");
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::NODE_CHANGED
    }
}

impl fmt::Display for Cordoned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cordoned")
    }
}
