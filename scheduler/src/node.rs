//! A node and its pods, as the scheduler tracks them.

use crate::images;
use crate::pod::{Labels, PodInfo};
use crate::resources::Resources;
use crate::topology::Topology;
use k8s_openapi::api::core::v1::{Taint, Toleration};
use rkube_api::affinity::NodeTerm;
use rkube_api::host_port::HostPort;
use rkube_api::toleration::tolerates;
use std::collections::HashMap;
use std::sync::Arc;

/// The scheduler's view of a node.
#[derive(Clone, Debug)]
pub struct NodeState {
    pub name: Arc<str>,
    /// Stable while the node is in the snapshot, unlike its index, and unique.
    pub(crate) id: u64,
    pub labels: Arc<Labels>,
    /// The labels in interned form, for topology domain lookups.
    pub(crate) topology: Topology,
    pub taints: Arc<[Taint]>,
    /// Whether the node is cordoned.
    pub unschedulable: bool,
    pub allocatable: Resources,
    /// The maximum number of pods.
    pub max_pods: i64,
    /// Whether the Node object exists.
    pub known: bool,
    /// The total requests of the node's pods.
    pub requested: Resources,
    /// The total cpu and memory of [`PodInfo::non_zero_requests`], for scoring.
    pub non_zero_requested: (i64, i64),
    /// The host ports in use.
    pub ports: Vec<HostPort>,
    /// The node's pods by UID.
    pub pods: HashMap<Arc<str>, Arc<PodInfo>>,
    /// How many of them count against `max_pods`.
    pub active_pods: i64,
    /// The names of the node's images, sorted.
    pub images: Box<[images::Name]>,
    /// Free bytes for local volumes; `None` if the node provides none.
    pub volume_capacity: Option<i64>,
    /// The pods that are nominated for this node.
    pub nominated: Vec<Arc<PodInfo>>,
    /// Changes with each update, and is unique among nodes.
    pub(crate) version: u64,
}

impl NodeState {
    /// A placeholder for a node that pods refer to but that has no Node object.
    pub(crate) fn unknown(name: Arc<str>, id: u64) -> Self {
        NodeState {
            name,
            id,
            labels: Arc::default(),
            topology: Topology::default(),
            taints: Arc::default(),
            unschedulable: false,
            allocatable: Resources::default(),
            max_pods: 0,
            known: false,
            requested: Resources::default(),
            non_zero_requested: (0, 0),
            ports: Vec::new(),
            pods: HashMap::new(),
            active_pods: 0,
            nominated: Vec::new(),
            images: Box::default(),
            volume_capacity: None,
            version: 0,
        }
    }

    pub(crate) fn add(&mut self, pod: &Arc<PodInfo>) {
        self.active_pods += i64::from(!pod.is_at_rest);
        self.requested.add(&pod.requests);
        self.non_zero_requested.0 += pod.non_zero_requests.0;
        self.non_zero_requested.1 += pod.non_zero_requests.1;
        self.ports.extend(pod.ports.iter().cloned());
        self.pods.insert(pod.uid.clone(), pod.clone());
    }

    pub(crate) fn remove(&mut self, pod: &PodInfo) {
        self.pods.remove(&pod.uid);
        self.active_pods -= i64::from(!pod.is_at_rest);
        self.requested.subtract(&pod.requests);
        self.non_zero_requested.0 -= pod.non_zero_requests.0;
        self.non_zero_requested.1 -= pod.non_zero_requests.1;
        for port in &pod.ports {
            if let Some(i) = self.ports.iter().position(|p| p == port) {
                self.ports.swap_remove(i);
            }
        }
    }

    /// Whether the node has all labels of the selector and matches one of the required terms, if there are any.
    pub(crate) fn is_selected(
        &self,
        selector: &[(String, String)],
        required: Option<&[NodeTerm]>,
    ) -> bool {
        selector.iter().all(|(key, value)| self.labels.get(key) == Some(value))
            && required
                .is_none_or(|terms| terms.iter().any(|t| t.matches(&self.name, &self.labels)))
    }

    /// The first taint that prevents scheduling a pod with these tolerations.
    pub(crate) fn untolerated(&self, tolerations: &[Toleration]) -> Option<&Taint> {
        let hard = |t: &&Taint| t.effect == "NoSchedule" || t.effect == "NoExecute";
        self.taints.iter().filter(hard).find(|taint| !tolerated(tolerations, taint))
    }
}

/// Whether any of the tolerations matches the taint.
pub(crate) fn tolerated(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|toleration| tolerates(toleration, taint))
}
