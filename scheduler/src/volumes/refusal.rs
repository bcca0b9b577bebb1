//! Why a pod with claims fits a node not, or no node at all.

use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;
use std::sync::Arc;

/// What is in the way. Claims and volumes are named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoVolume {
    /// No node helps; a sentence that says why.
    Nowhere(Arc<str>),
    /// The claim's volume can't be used there.
    OutOfReach {
        /// The claim.
        claim: Arc<str>,
        /// Its volume.
        volume: Arc<str>,
    },
    /// The claim is bound to a volume that is not there.
    Gone {
        /// The claim.
        claim: Arc<str>,
        /// The volume that it names.
        volume: Arc<str>,
    },
    /// The claim's volume is being made for another node.
    Elsewhere {
        /// The claim.
        claim: Arc<str>,
        /// That node.
        node: Arc<str>,
    },
    /// No volume there suits the claim, and its class makes none.
    NothingSuits {
        /// The claim.
        claim: Arc<str>,
        /// Its class.
        class: Arc<str>,
    },
    /// The claim's class makes volumes for other nodes only (`allowedTopologies`).
    ClassElsewhere {
        /// The claim.
        claim: Arc<str>,
        /// Its class.
        class: Arc<str>,
    },
    /// A volume could be made there, but not one of that size.
    NoRoom {
        /// The claim.
        claim: Arc<str>,
        /// Bytes that it wants.
        wants: i64,
        /// Bytes that are free; None if nobody says.
        free: Option<i64>,
    },
}

impl Explain for NoVolume {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            NoVolume::Nowhere(why) => why,
            NoVolume::OutOfReach { .. } => "node(s) didn't match PersistentVolume's node affinity",
            NoVolume::Gone { .. } => {
                "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"
            }
            NoVolume::Elsewhere { .. }
            | NoVolume::NothingSuits { .. }
            | NoVolume::ClassElsewhere { .. } => {
                "node(s) didn't find available persistent volumes to bind"
            }
            NoVolume::NoRoom { .. } => "node(s) did not have enough free storage",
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
            NoVolume::OutOfReach { claim, volume } => {
                write!(f, "volume {volume} of claim {claim} is not accessible from this node")
            }
            NoVolume::Gone { claim, volume } => {
                write!(f, "volume {volume} of claim {claim} does not exist")
            }
            NoVolume::Elsewhere { claim, node } => {
                write!(f, "the volume of claim {claim} is being provisioned on {node}")
            }
            NoVolume::NothingSuits { claim, class } => {
                write!(
                    f,
                    "no available volume matches claim {claim}, and class {class} has no provisioner"
                )
            }
            NoVolume::ClassElsewhere { claim, class } => {
                write!(f, "class {class} of claim {claim} cannot provision volumes on this node")
            }
            NoVolume::NoRoom { claim, wants, free: Some(free) } => {
                let (free, wants) = (Bytes(*free), Bytes(*wants));
                write!(f, "{free} free for volumes, claim {claim} requests {wants}")
            }
            NoVolume::NoRoom { claim, wants, free: None } => {
                let wants = Bytes(*wants);
                write!(f, "reports no storage capacity, claim {claim} requests {wants}")
            }
        }
    }
}

/// An amount as people read it: `3.2 GiB`.
struct Bytes(i64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
        let (mut tenths, mut unit) = (i128::from(self.0.max(0)) * 10, "bytes");
        for next in units {
            if tenths < 10_240 {
                break;
            }
            (tenths, unit) = (tenths / 1024, next);
        }
        match tenths % 10 {
            0 => write!(f, "{} {unit}", tenths / 10),
            rest => write!(f, "{}.{rest} {unit}", tenths / 10),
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
