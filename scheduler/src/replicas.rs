//! Counts each controller's pods per node. Scoring needs this for hundreds of nodes per pod, and one small table that
//! stays in the CPU cache is faster than scanning each node's pods.

use crate::node::NodeState;
use crate::pod::PodInfo;
use foldhash::HashMap;
use std::sync::Arc;

/// Keyed by [`PodInfo::controller`]. Empty entries are removed.
#[derive(Debug, Default)]
pub(crate) struct Replicas(HashMap<u64, Arc<PerNode>>);

/// How many pods of one controller each node has, by [`NodeState::id`].
#[derive(Clone, Debug, Default)]
pub(crate) struct PerNode(HashMap<u64, i64>);

impl Replicas {
    /// Counts a pod that was added to a node (`by` is 1) or removed (-1).
    pub fn pod(&mut self, pod: &PodInfo, node: &NodeState, by: i64) {
        let Some(controller) = pod.controller else { return };
        let PerNode(counts) = Arc::make_mut(self.0.entry(controller).or_default());
        let count = counts.entry(node.id).or_default();
        *count += by;
        if *count == 0 {
            counts.remove(&node.id);
        }
        if counts.is_empty() {
            self.0.remove(&controller);
        }
    }

    /// The counts for this pod's controller. They are copied on write while shared.
    pub fn of(&self, pod: &PodInfo) -> Option<Arc<PerNode>> {
        self.0.get(&pod.controller?).cloned()
    }
}

impl PerNode {
    pub fn on(&self, node: &NodeState) -> i64 {
        self.0.get(&node.id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use crate::pod::info;
    use crate::snapshot::{Snapshot, tests as fixture};
    use serde_json::json;

    #[test]
    fn counts_survive_adding_and_removing_other_nodes() {
        let of = |owner: &str, name: &str| {
            let mut pod = fixture::pod(name, "1");
            pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1",
                "kind": "ReplicaSet", "name": owner, "uid": owner, "controller": true}]);
            info(pod)
        };
        let pods = [of("web", "a"), of("web", "b"), of("web", "c"), of("db", "d")];
        let mut s = Snapshot::default();
        for (pod, node) in pods.iter().zip(["x", "y", "y", "y"]) {
            s.place(pod.clone(), node);
        }
        let counts = |s: &Snapshot, nodes: [&str; 2]| {
            nodes.map(|node| s.replicas().of(&pods[0]).unwrap().on(s.node(node).unwrap()))
        };
        assert_eq!(counts(&s, ["x", "y"]), [1, 2]);
        s.remove_pod(&pods[0].uid);
        fixture::set(&mut s, fixture::node("z", "4"));
        s.set_terminating(&pods[1].uid, true);
        assert_eq!(counts(&s, ["y", "z"]), [2, 0]);
        for pod in &pods {
            s.remove_pod(&pod.uid);
        }
        assert!(s.replicas().0.is_empty());
    }
}
