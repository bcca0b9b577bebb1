//! The NodeAffinity plugin: `nodeSelector` and node affinity.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;

/// Rejects a node that does not match the pod's `nodeSelector`, its required node affinity, or its profile's
/// `addedAffinity`. The score is the sum of the weights of the preferred terms that match.
#[derive(Clone, Debug, Default)]
pub struct NodeAffinity;

/// The node selector or affinity that the node does not match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoMatch {
    /// The pod's selector or affinity.
    Pod,
    /// The affinity that the pod's profile adds.
    Profile,
}

impl Plugin for NodeAffinity {
    type Reason = NoMatch;
    const WEIGHT: i64 = 2;
    const IGNORES_RUNNING_PODS: bool = true;

    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), NoMatch> {
        if !node.is_selected(&[], pod.profile.added_required_nodes.as_deref()) {
            return Err(NoMatch::Profile);
        }
        let required = pod.required_nodes.as_deref();
        if node.is_selected(&pod.node_selector, required) { Ok(()) } else { Err(NoMatch::Pod) }
    }

    fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        let preferred = pod.preferred_nodes.iter().chain(&pod.profile.added_preferred_nodes);
        let matching = preferred.filter(|(_, t)| t.matches(&node.name, &node.labels));
        matching.map(|(weight, _)| weight).sum()
    }
}

impl Explain for NoMatch {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            NoMatch::Pod => "node(s) didn't match Pod's node affinity/selector",
            NoMatch::Profile => "node(s) didn't match scheduler-enforced node affinity",
        });
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::NODE_CHANGED
    }
}

impl fmt::Display for NoMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NoMatch::Pod => "node selector or affinity does not match",
            NoMatch::Profile => "scheduler-enforced node affinity does not match",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::{Snapshot, tests as fixture};
    use serde_json::{Value, json};

    fn pod(spec: Value) -> std::sync::Arc<PodInfo> {
        let mut pod = fixture::pod("p", "1");
        pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        info(pod)
    }

    fn node_affinity(terms: Value) -> Value {
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
    }

    fn expression(key: &str, operator: &str, values: Value) -> Value {
        json!([{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}])
    }

    #[test]
    fn selectors_and_node_affinity_filter_and_score() {
        let mut s = Snapshot::default();
        let mut n = fixture::node("n", "1");
        n["metadata"]["labels"] = json!({"disk": "ssd", "cores": "16"});
        fixture::set(&mut s, n);
        let node = s.node("n").unwrap();
        for (spec, expected) in [
            (json!({}), true),
            (json!({"nodeSelector": {"disk": "ssd"}}), true),
            (json!({"nodeSelector": {"disk": "ssd", "gpu": "x"}}), false),
            (node_affinity(expression("disk", "In", json!(["hdd", "ssd"]))), true),
            (node_affinity(expression("disk", "NotIn", json!(["ssd"]))), false),
            (node_affinity(expression("gpu", "DoesNotExist", json!([]))), true),
            (node_affinity(expression("gpu", "Exists", json!([]))), false),
            (node_affinity(expression("cores", "Gt", json!(["8"]))), true),
            (node_affinity(expression("cores", "Lt", json!(["8"]))), false),
            (node_affinity(expression("cores", "Odd", json!(["8"]))), false),
            (node_affinity(json!([{}])), false),
            (
                node_affinity(
                    json!([{}, {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]),
                ),
                true,
            ),
            (
                node_affinity(
                    json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}]),
                ),
                true,
            ),
            (
                node_affinity(
                    json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["m"]}]}]),
                ),
                false,
            ),
        ] {
            assert_eq!(NodeAffinity.filter(&pod(spec.clone()), node).is_ok(), expected, "{spec}");
        }
        let preferred = json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
            {"weight": 10, "preference": expression("disk", "In", json!(["ssd"]))[0]},
            {"weight": 5, "preference": expression("disk", "In", json!(["hdd"]))[0]}]}}});
        assert_eq!(NodeAffinity.score(&pod(preferred), node), 10);
    }
}
