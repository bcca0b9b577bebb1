//! Why a pod's resource claims get no devices.

use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;

/// Why a pod's resource claims keep it from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoDevices {
    /// What is wrong with a claim, whatever the node.
    Claim(Box<str>),
    /// The claim of this name has devices that the node can't use.
    Elsewhere(Box<str>),
    /// What the node lacks.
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
