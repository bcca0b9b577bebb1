//! The reasons why devices cannot be allocated for a pod's resource claims.

use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;

/// The reason why a pod's resource claims make a node infeasible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoDevices {
    /// A problem with a claim that is independent of the node.
    Claim(Box<str>),
    /// The named claim is allocated devices that the node cannot access.
    Elsewhere(Box<str>),
    /// The node cannot provide the requested devices.
    Unallocatable(Box<str>),
}

impl fmt::Display for NoDevices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoDevices::Claim(why) | NoDevices::Unallocatable(why) => f.write_str(why),
            NoDevices::Elsewhere(claim) => write!(f, "claim {claim} is allocated on other nodes"),
        }
    }
}

impl Explain for NoDevices {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            NoDevices::Claim(why) => why,
            NoDevices::Elsewhere(_) => "resourceclaim not available on the node",
            NoDevices::Unallocatable(_) => "cannot allocate all claims",
        });
    }

    /// Pod removal is not among them, so no pod is preempted for a device: a device belongs to its claim.
    fn helped_by(&self) -> ClusterEvents {
        match self {
            NoDevices::Claim(_) => ClusterEvents::DEVICES_CHANGED,
            _ => ClusterEvents::DEVICES_CHANGED.or(ClusterEvents::NODE_CHANGED),
        }
    }
}
