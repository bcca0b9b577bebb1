//! Reasons why a pod's claims rule out a node, or all nodes.

use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;
use std::sync::Arc;

/// A volume-related reason for rejecting a node. Claims, volumes and classes are given by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoVolume {
    /// A reason that applies to all nodes, as a message.
    Nowhere(Arc<str>),
    /// The node affinity of the claim's volume does not match the node.
    NodeAffinityConflict { claim: Arc<str>, volume: Arc<str> },
    /// The claim is bound to a volume that does not exist.
    Gone { claim: Arc<str>, volume: Arc<str> },
    /// The claim's volume is being provisioned on another node.
    Elsewhere {
        claim: Arc<str>,
        /// The selected node.
        node: Arc<str>,
    },
    /// No available volume on the node matches the claim, and its class has no provisioner.
    NoMatchingVolume { claim: Arc<str>, class: Arc<str> },
    /// The `allowedTopologies` of the claim's class exclude the node.
    TopologyNotAllowed { claim: Arc<str>, class: Arc<str> },
    /// The claim's class has standby copies, which the node cannot store.
    StandbyUnsupported { class: Arc<str> },
    /// The node has too little free capacity to provision the volume.
    InsufficientCapacity {
        claim: Arc<str>,
        /// The requested bytes.
        wants: i64,
        /// The free bytes, or `None` if no capacity is reported.
        free: Option<i64>,
    },
}

impl Explain for NoVolume {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            NoVolume::Nowhere(why) => why,
            NoVolume::NodeAffinityConflict { .. } => {
                "node(s) didn't match PersistentVolume's node affinity"
            }
            NoVolume::Gone { .. } => {
                "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"
            }
            NoVolume::Elsewhere { .. }
            | NoVolume::NoMatchingVolume { .. }
            | NoVolume::TopologyNotAllowed { .. } => {
                "node(s) didn't find available persistent volumes to bind"
            }
            NoVolume::StandbyUnsupported { .. } => "node(s) had no btrfs for standby volumes",
            NoVolume::InsufficientCapacity { .. } => "node(s) did not have enough free storage",
        });
    }

    fn helped_by(&self) -> ClusterEvents {
        match self {
            NoVolume::Nowhere(_) => ClusterEvents::VOLUMES_CHANGED,
            _ => ClusterEvents::VOLUMES_CHANGED.or(ClusterEvents::NODE_CHANGED),
        }
    }
}

impl fmt::Display for NoVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoVolume::Nowhere(why) => f.write_str(why),
            NoVolume::NodeAffinityConflict { claim, volume } => {
                write!(f, "volume {volume} of claim {claim} is not accessible from this node")
            }
            NoVolume::Gone { claim, volume } => {
                write!(f, "volume {volume} of claim {claim} does not exist")
            }
            NoVolume::Elsewhere { claim, node } => {
                write!(f, "the volume of claim {claim} is being provisioned on {node}")
            }
            NoVolume::NoMatchingVolume { claim, class } => {
                write!(
                    f,
                    "no available volume matches claim {claim}, and class {class} has no provisioner"
                )
            }
            NoVolume::TopologyNotAllowed { claim, class } => {
                write!(f, "class {class} of claim {claim} cannot provision volumes on this node")
            }
            NoVolume::StandbyUnsupported { class } => {
                write!(
                    f,
                    "class {class} needs btrfs-progs, a kernel with btrfs, and an agent that runs as root"
                )
            }
            NoVolume::InsufficientCapacity { claim, wants, free: Some(free) } => {
                let free = Bytes(*free);
                let wants = Bytes(*wants);
                write!(f, "{free} free for volumes, claim {claim} requests {wants}")
            }
            NoVolume::InsufficientCapacity { claim, wants, free: None } => {
                let wants = Bytes(*wants);
                write!(f, "reports no storage capacity, claim {claim} requests {wants}")
            }
        }
    }
}

/// A human-readable size, such as `3.2 GiB`.
struct Bytes(i64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match rkube_api::amounts::in_binary_unit(self.0) {
            Some((number, prefix)) => write!(f, "{number} {prefix}B"),
            None => write!(f, "{} bytes", self.0.max(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_rounded_down() {
        let shown = |bytes: i64| Bytes(bytes).to_string();
        assert_eq!(shown(-5), "0 bytes");
        assert_eq!(shown(1023), "1023 bytes");
        assert_eq!(shown(10 << 30), "10 GiB");
        assert_eq!(shown(3_500_000_000), "3.2 GiB");
        assert_eq!(shown(i64::MAX), "7.9 EiB");
    }
}
