//! Weighs the reports of the nodes that probe a node ([`reachability`]), and selects the pods that may be replaced before
//! their tolerations end. Pure.
//!
//! A lease cannot distinguish a failed machine from a stopped agent or a slow control plane, so its grace period is
//! long. The other nodes' probes can, because the machine's kernel responds to them.
//!
//! # Guarantees
//!
//! - Evidence needs at least two witnesses, and a majority of all nodes that probe the node. So one broken path, or one
//!   isolated node, is no evidence against another node.
//! - A report counts only while its node is ready and has a current lease.
//! - Among the nodes that have the taint, the times of replacement are at least [`REPLACEMENT_INTERVAL`] apart. They
//!   follow from the stored taints alone, so a new leader computes the same times.
//! - [`is_replaceable`] rejects a pod with a volume that outlives it, a fixed node, a toleration for the taint other
//!   than the default, or the strategy `Recreate` outside of Compose.
//!
//! # Assumptions
//!
//! - The agents select the nodes to probe from the same ring as [`reachability::witnesses`].
//! - Evidence does not prove that the machine has stopped: behind a partition, its pods still run. So a replaceable pod
//!   must tolerate running twice.

use super::taint::UNREACHABLE;
use crate::common::{after, name};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, Taint, Toleration, Volume};
use rkube_api::extensions::{compose, reachability};
use rkube_api::object::typed::is_node_ready;
use rkube_api::toleration::{DEFAULT_SECONDS, tolerates};
use rkube_runtime::Pod;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The age at which a lease has missed a renewal, with the default interval of 10 s.
pub const LATE_LEASE_AGE: Duration = Duration::from_secs(11);
/// The age of its own lease at which a node's report no longer counts.
pub const MAX_WITNESS_LEASE_AGE: SignedDuration = SignedDuration::from_secs(20);
/// A broken path between two nodes does not show which of them is at fault.
const MIN_WITNESSES: usize = 2;
/// How long a node has been marked before its pods are replaced.
const REPLACEMENT_DELAY: SignedDuration = SignedDuration::from_secs(3);
/// The time between the replacements of two nodes' pods: upstream's `--node-eviction-rate`.
const REPLACEMENT_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// The conclusion from the reports about a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Evidence {
    /// The nodes that cannot reach it, in the order of their names.
    pub witnesses: Vec<String>,
    /// When its pods are replaced; `None` until it has the taint.
    pub replace_at: Option<Timestamp>,
}

impl Evidence {
    /// `None` unless a majority of the nodes that probe `node` agree. A node that is not ready or not `is_current` counts
    /// against that majority, so nothing is decided early once most of a small cluster has failed.
    pub fn about(
        node: &str,
        nodes: &[Arc<Node>],
        is_current: impl Fn(&Node) -> bool,
    ) -> Option<Self> {
        let in_ring = nodes.iter().filter(|peer| reachability::is_in_ring(peer));
        let mut ring = Vec::from_iter(in_ring.map(|peer| name(&peer.metadata)));
        ring.sort_unstable();
        let probing = reachability::witnesses(&ring, node);
        let agreeing = nodes.iter().filter(|peer| {
            reachability::reported_by(peer).any(|reported| reported == node)
                && probing.contains(&name(&peer.metadata))
                && is_node_ready(peer)
                && is_current(peer)
        });
        let witnesses = BTreeSet::from_iter(agreeing.map(|peer| name(&peer.metadata).to_owned()));
        let is_majority = witnesses.len() * 2 > probing.len();
        if witnesses.len() < MIN_WITNESSES || !is_majority {
            return None;
        }
        Some(Evidence {
            witnesses: witnesses.into_iter().collect(),
            replace_at: replacement_time(node, nodes),
        })
    }

    /// The evidence as a clause, for conditions and events.
    pub fn text(&self) -> String {
        format!("the machine does not respond to the probes of {}", self.witnesses.join(", "))
    }
}

/// Unreachable nodes take turns in the order of their taints, which a new leader sees too.
fn replacement_time(node: &str, nodes: &[Arc<Node>]) -> Option<Timestamp> {
    let tainted = nodes.iter().filter_map(|candidate| {
        let mut taints = candidate.spec.as_ref()?.taints.iter().flatten();
        let taint = taints.find(|t| t.key == UNREACHABLE && t.effect == "NoExecute")?;
        Some((taint.time_added.as_ref()?.0, name(&candidate.metadata)))
    });
    let mut next_turn = Timestamp::MIN;
    for (tainted_at, tainted_node) in BTreeSet::from_iter(tainted) {
        let turn = after(tainted_at, REPLACEMENT_DELAY).max(next_turn);
        if tainted_node == node {
            return Some(turn);
        }
        next_turn = after(turn, REPLACEMENT_INTERVAL);
    }
    None
}

/// Whether a pod may run twice, can run elsewhere, and has only the default toleration for an unreachable node.
pub fn is_replaceable(pod: &Pod, owner: &ReplicaSet, deployment: Option<&Deployment>) -> bool {
    let template = owner.spec.template.as_ref().and_then(|template| template.spec.as_ref());
    let Some((spec, template)) = pod.spec.as_ref().zip(template) else { return false };
    let taint = Taint { key: UNREACHABLE.into(), effect: "NoExecute".into(), ..Taint::default() };
    let seconds = |tolerations: &Option<Vec<Toleration>>| {
        let matching =
            tolerations.iter().flatten().filter(|toleration| tolerates(toleration, &taint));
        Vec::from_iter(matching.map(|toleration| toleration.toleration_seconds))
    };
    // Compose uses `Recreate` to order updates as Docker does, not to exclude a second container.
    let is_exclusive = deployment.is_some_and(|deployment| {
        let strategy = deployment.spec.strategy.as_ref().and_then(|s| s.type_.as_deref());
        strategy == Some("Recreate")
            && rkube_api::object::typed::find_annotation(&deployment.metadata, compose::RECORD)
                .is_none()
    });
    // A webhook may have added claims to the pod. The cache keeps its other volumes only in the template.
    let mut volumes = template.volumes.iter().chain(&spec.volumes).flatten();
    !is_exclusive
        && template.node_name.as_ref().is_none_or(String::is_empty)
        && seconds(&template.tolerations).is_empty()
        && seconds(&spec.tolerations) == [Some(DEFAULT_SECONDS)]
        && volumes.all(is_temporary)
}

fn is_temporary(volume: &Volume) -> bool {
    volume.empty_dir.is_some()
        || volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.image.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use rkube_api::extensions::reachability::{POD_NETWORK, UNREACHABLE_NODES};
    use rkube_api::patch::merge;
    use serde_json::{Value, from_value, json};

    /// The nodes a, b and so on, each with its report. `down` is a node that is not ready.
    fn nodes(reports: &[&str]) -> Vec<Arc<Node>> {
        let node = |(report, name): (&&str, char)| {
            let ready = if report.contains("down") { "Unknown" } else { "True" };
            let node = json!({
                "metadata": {"name": name, "annotations": {POD_NETWORK: "auto", UNREACHABLE_NODES: report}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            Arc::new(from_value(node).unwrap())
        };
        reports.iter().zip('a'..).map(node).collect()
    }

    #[test]
    fn a_majority_of_all_witnesses_must_agree() {
        let cases: [(&[&str], Option<&str>); 8] = [
            (&["", "a", "a"], Some("bc")),
            (&["", "a", "a", "a", "down"], Some("bcd")),
            // Two nodes; one broken path; an isolated node that still reaches the control plane.
            (&["", "a"], None),
            (&["b", "a", "", "", ""], None),
            (&["a", "a,c", ""], None),
            (&["", "a", "a", "", ""], None),
            // Most of the cluster has failed, and the reports of those nodes are old.
            (&["", "a", "a", "a,down", "a,down"], None),
            (&["", "a", "down"], None),
        ];
        for (reports, expected) in cases {
            let evidence = Evidence::about("a", &nodes(reports), |_| true);
            assert_eq!(evidence.map(|e| e.witnesses.concat()).as_deref(), expected, "{reports:?}");
        }
        let is_current = |node: &Node| name(&node.metadata) != "c";
        assert_eq!(Evidence::about("a", &nodes(&["", "a", "a"]), is_current), None);
    }

    #[test]
    fn pods_of_one_node_are_replaced_every_ten_seconds() {
        let all =
            [("a", 100), ("b", 100), ("c", 105), ("d", 0), ("e", 200)].map(|(name, since)| {
                let taint =
                    json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": at(since)});
                Arc::new(
                    from_value(json!({"metadata": {"name": name}, "spec": {"taints": [taint]}}))
                        .unwrap(),
                )
            });
        let times = ["a", "b", "c", "e"].map(|node| replacement_time(node, &all));
        assert_eq!(times, [103, 113, 123, 203].map(|second| Some(at(second))));
        assert_eq!(replacement_time("untainted", &all), None);
    }

    #[test]
    fn only_pods_without_data_or_explicit_settings_are_replaceable() {
        let toleration = |seconds: i64| json!({"tolerations": [{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds}]});
        let replaceable = |template: Value, of_pod: Value, deployment: Value| {
            let mut spec = toleration(DEFAULT_SECONDS);
            merge(&mut spec, &of_pod);
            let owner = from_value(json!({"spec": {"template": {"spec": template}}})).unwrap();
            let pod = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            is_replaceable(&pod, &owner, Some(&from_value(deployment).unwrap()))
        };
        let none = || json!({});
        let volume = |kind: &str| json!({"volumes": [{"name": "v", kind: {}}]});
        assert!(replaceable(volume("emptyDir"), none(), none()));
        for kind in ["persistentVolumeClaim", "ephemeral", "hostPath", "nfs", "csi"] {
            assert!(!replaceable(volume(kind), none(), none()), "{kind}");
        }
        assert!(!replaceable(none(), volume("persistentVolumeClaim"), none()));
        assert!(!replaceable(json!({"nodeName": "a"}), none(), none()));
        assert!(!replaceable(toleration(DEFAULT_SECONDS), none(), none()));
        assert!(!replaceable(none(), toleration(600), none()));
        let mut recreate = json!({"spec": {"strategy": {"type": "Recreate"}}});
        assert!(!replaceable(none(), none(), recreate.clone()));
        recreate["metadata"] = json!({"annotations": {compose::RECORD: "{}"}});
        assert!(replaceable(none(), none(), recreate));
    }
}
