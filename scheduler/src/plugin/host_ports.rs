//! The NodePorts plugin: two pods on a node cannot use the same host port.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;

/// Rejects a node on which another pod uses one of the pod's host ports (`NodePorts` in Kubernetes; it has nothing to
/// do with Services).
#[derive(Clone, Debug, Default)]
pub struct HostPorts;

/// The requested host ports that other pods already use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortsTaken(pub Vec<i32>);

impl Plugin for HostPorts {
    type Reason = PortsTaken;

    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), PortsTaken> {
        let taken: Vec<i32> = pod
            .ports
            .iter()
            .filter(|port| node.ports.iter().any(|other| port.collides(other)))
            .map(|port| port.port)
            .collect();
        if taken.is_empty() { Ok(()) } else { Err(PortsTaken(taken)) }
    }
}

impl Explain for PortsTaken {
    fn summarize(&self, summary: &mut Summary) {
        summary.count("node(s) didn't have free ports for the requested pod ports");
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::CAPACITY_FREED
    }
}

impl fmt::Display for PortsTaken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        write!(f, "host port {} taken", ports.join(", "))
    }
}
