//! The scheduler's verdict on a pod that fits no node.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Why a pod is unschedulable, with the numbers from which a client derives a remedy.
///
/// The scheduler writes it in the same request as the `PodScheduled` condition, and the API server removes it when it
/// binds the pod. It applies only while that condition has the reason `Unschedulable`. Its size does not depend on the
/// number of nodes. When a large cluster has many different pending pods, some get their verdict only at a later
/// scheduling attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verdict {
    /// The number of nodes in the cluster. In a cluster without nodes, pods get no verdict.
    pub nodes: usize,
    /// Upstream's reasons, as in the condition's message. Only a node's first failed filter counts.
    pub reasons: Vec<ReasonCount>,
    /// The nodes, grouped by all the filters that reject them, the group with the fewest obstacles first. At most
    /// [`Self::MAX_GROUPS`].
    pub groups: Vec<NodeGroup>,
    pub preemption: Preemption,
}

impl Verdict {
    pub const ANNOTATION: &str = "rkube.dev/scheduling-verdict.v1";
    pub const MAX_GROUPS: usize = 4;

    /// Reads the annotations of a pod. The result is meaningless for a pod that has a node.
    pub fn of(annotations: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(annotations.get(Self::ANNOTATION)?).ok()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReasonCount {
    /// Such as `Insufficient cpu`.
    pub reason: String,
    pub nodes: usize,
}

/// Nodes that the same filters reject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeGroup {
    pub nodes: usize,
    /// The node of the group that the pod is closest to fitting. Empty if the obstacle does not depend on the node,
    /// such as a missing claim.
    pub closest: String,
    /// What keeps the pod off that node, from every filter. A filter for volumes, devices, pod affinity or topology
    /// spread reports only its first obstacle.
    pub obstacles: Vec<Obstacle>,
}

/// What keeps a pod off a node. Lists are cut to a few entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all_fields = "camelCase")]
pub enum Obstacle {
    /// The taint of a cordoned node is not listed separately.
    Cordoned,
    /// `value` may be empty.
    Taint {
        key: String,
        value: String,
        effect: String,
    },
    /// An unmet entry of `nodeSelector`, or an unmet requirement of the closest term of required node affinity.
    NodeLabel {
        /// False for `nodeSelector`.
        is_affinity: bool,
        /// A label, or `metadata.name`.
        key: String,
        /// `In`, `NotIn`, `Exists`, `DoesNotExist`, `Gt` or `Lt`. `In` for `nodeSelector`.
        operator: String,
        values: Vec<String>,
        /// How many nodes of the cluster meet this requirement.
        matching_nodes: usize,
        /// The values that nodes have for the key, nearest first.
        existing_values: Vec<String>,
        /// If no node has the key: the keys with a similar spelling that nodes have, nearest first.
        similar_keys: Vec<String>,
    },
    /// Another pod on the node uses the port.
    HostPort {
        port: i32,
        protocol: String,
    },
    Insufficient(Shortage),
    TooManyPods {
        max: i64,
    },
    /// With the pod, the node's domain would have a skew above `maxSkew`.
    SpreadSkew {
        topology_key: String,
        skew: i64,
        max_skew: i64,
    },
    /// The node lacks the label of a topology spread constraint.
    SpreadLabelMissing {
        topology_key: String,
        similar_keys: Vec<String>,
    },
    /// No pod that the required pod affinity selects is in the node's domain.
    PodAffinity {
        topology_key: String,
    },
    /// A pod that the required anti-affinity selects is in the node's domain.
    PodAntiAffinity {
        topology_key: String,
    },
    /// The anti-affinity of a pod in the node's domain selects this pod.
    ExistingPodAntiAffinity {
        topology_key: String,
    },
    /// The node has too little capacity for the claim's volume. `free_bytes` is `None` if it reports none.
    VolumeCapacity {
        claim: String,
        requested_bytes: i64,
        free_bytes: Option<i64>,
    },
    /// Any other obstacle that concerns volumes.
    Volume {
        claim: Option<String>,
        message: String,
    },
    /// An obstacle that concerns ResourceClaims.
    Devices {
        message: String,
    },
    /// Any other obstacle, such as the node affinity that the scheduler's profile adds.
    Other {
        message: String,
    },
    /// An obstacle of a later release.
    #[serde(other)]
    Unknown,
}

/// A resource of which the pod requests more than is free. CPU is in millicores, memory and storage are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Shortage {
    pub resource: String,
    /// The pod's effective request, including init containers and overhead.
    pub requested: i64,
    /// What is not yet requested on the group's closest node.
    pub free: i64,
    /// The most that any node of the group has allocatable.
    pub largest_allocatable: i64,
}

/// Whether evicting pods of lower priority makes the pod fit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Preemption {
    /// The pod gets this node once the victims have terminated.
    Nominated { node: String },
    /// The pod's `preemptionPolicy` is `Never`.
    Disabled,
    /// No node would fit even without its pods, so a higher priority does not help.
    NotHelpful,
    /// Other pods are in the way, and too few of them have a lower priority.
    NoVictims,
    #[default]
    #[serde(other)]
    Unknown,
}
