//! The NodeResourcesFit plugin: checks that a node has enough resources for the pod's requests.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::resources::Resources;
use crate::scoring;
use rkube_api::quantity::Quantity;
use std::fmt;
use std::sync::Arc;

/// Rejects a node with insufficient resources. The score is the average share of CPU and memory that would be left
/// (`LeastAllocated` in Kubernetes), unless the pod's profile has another strategy.
#[derive(Clone, Debug, Default)]
pub struct NodeResourcesFit;

/// The resources that the node lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Each insufficient resource, with the missing amount.
    Insufficient(Vec<(Arc<str>, Quantity)>),
    /// Like `Insufficient`, but the pod would not fit even on the empty node.
    TooSmall(Vec<(Arc<str>, Quantity)>),
    /// The node is at its pod limit.
    TooManyPods { max: i64 },
}

impl Plugin for NodeResourcesFit {
    type Reason = Shortage;
    const WEIGHT: i64 = 1;
    const NORMALIZE: bool = false;
    const BEST: i64 = scoring::BEST;

    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), Shortage> {
        if node.active_pods >= node.max_pods {
            return Err(Shortage::TooManyPods { max: node.max_pods });
        }
        if covers(pod, &node.requested, &node.allocatable) {
            return Ok(());
        }
        let ever = covers(pod, &Resources::default(), &node.allocatable);
        Err((if ever { Shortage::Insufficient } else { Shortage::TooSmall })(shortages(pod, node)))
    }

    fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        if let Some(strategy) = &pod.profile.scoring_strategy {
            return strategy.score(pod, node);
        }
        let left = |used: i64, requested: i64, has: i64| match has - used - requested {
            left if has > 0 && left > 0 => left.saturating_mul(100) / has,
            _ => 0,
        };
        let used = node.non_zero_requested;
        let requested = pod.non_zero_requests;
        let cpu = left(used.0, requested.0, node.allocatable.cpu_milli);
        let memory = left(used.1, requested.1, node.allocatable.memory);
        // Rounded to whole percent, so that nearly equal nodes tie and are chosen in rotation.
        (cpu + memory) / 2 * (Self::BEST / 100)
    }
}

impl Explain for Shortage {
    fn summarize(&self, summary: &mut Summary) {
        match self {
            Shortage::Insufficient(list) | Shortage::TooSmall(list) => {
                list.iter().for_each(|(name, _)| summary.count(&format!("Insufficient {name}")));
            }
            Shortage::TooManyPods { .. } => summary.count("Too many pods"),
        }
    }

    fn helped_by(&self) -> ClusterEvents {
        match self {
            Shortage::TooSmall(_) => ClusterEvents::NODE_CHANGED,
            Shortage::Insufficient(_) | Shortage::TooManyPods { .. } => {
                ClusterEvents::CAPACITY_FREED
            }
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Insufficient(list) | Shortage::TooSmall(list) => {
                for (i, (name, by)) in list.iter().enumerate() {
                    let comma = if i > 0 { ", " } else { "" };
                    write!(f, "{comma}{name} short by {by}")?;
                }
                Ok(())
            }
            Shortage::TooManyPods { max } => write!(f, "at its limit of {max} pods"),
        }
    }
}

fn short(requested: i64, used: i64, has: i64) -> i64 {
    if requested > 0 { requested.saturating_add(used).saturating_sub(has) } else { 0 }
}

/// Whether the pod's requests fit beside what is used.
fn covers(pod: &PodInfo, used: &Resources, has: &Resources) -> bool {
    let requested = &pod.requests;
    short(requested.cpu_milli, used.cpu_milli, has.cpu_milli) <= 0
        && short(requested.memory, used.memory, has.memory) <= 0
        && short(requested.ephemeral_storage, used.ephemeral_storage, has.ephemeral_storage) <= 0
        && requested
            .extended
            .iter()
            .filter(|(name, _)| !pod.profile.ignores_resource(name))
            .all(|(name, n)| short(*n, used.extended(name), has.extended(name)) <= 0)
}

fn shortages(pod: &PodInfo, node: &NodeState) -> Vec<(Arc<str>, Quantity)> {
    let requested = &pod.requests;
    let used = &node.requested;
    let has = &node.allocatable;
    let bytes = |n: i64| {
        Quantity::parse(&format!("{}Ki", (n + 1023) / 1024)).unwrap_or(Quantity::from_i64(n))
    };
    let mut out: Vec<(Arc<str>, Quantity)> = Vec::new();
    let mut note = |name: &str, by: i64, show: &dyn Fn(i64) -> Quantity| {
        if by > 0 {
            out.push((name.into(), show(by)));
        }
    };
    note("cpu", short(requested.cpu_milli, used.cpu_milli, has.cpu_milli), &Quantity::from_milli);
    note("memory", short(requested.memory, used.memory, has.memory), &bytes);
    let ephemeral =
        short(requested.ephemeral_storage, used.ephemeral_storage, has.ephemeral_storage);
    note("ephemeral-storage", ephemeral, &bytes);
    for (name, n) in
        requested.extended.iter().filter(|(name, _)| !pod.profile.ignores_resource(name))
    {
        note(name, short(*n, used.extended(name), has.extended(name)), &Quantity::from_i64);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::{Snapshot, tests as fixture};
    use serde_json::json;

    #[test]
    fn filter_reports_each_shortage() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "1"));
        s.place(info(fixture::pod("a", "750m")), "n");
        let node = s.node("n").unwrap();
        assert_eq!(NodeResourcesFit.filter(&info(fixture::pod("b", "250m")), node), Ok(()));
        let reason = NodeResourcesFit.filter(&info(fixture::pod("b", "500m")), node).unwrap_err();
        assert_eq!(reason.to_string(), "cpu short by 250m");
        let mut big = fixture::pod("c", "2");
        big["spec"]["containers"][0]["resources"]["requests"] =
            json!({"cpu": "2", "memory": "9Gi", "example.com/gpu": "1"});
        let reason = NodeResourcesFit.filter(&info(big), node).unwrap_err();
        assert_eq!(
            reason.to_string(),
            "cpu short by 1750m, memory short by 1Gi, example.com/gpu short by 1"
        );
    }

    #[test]
    fn an_empty_node_can_be_too_small() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "1"));
        s.place(info(fixture::pod("a", "750m")), "n");
        for (cpu, help) in
            [("1", ClusterEvents::CAPACITY_FREED), ("1001m", ClusterEvents::NODE_CHANGED)]
        {
            let pod = info(fixture::pod("b", cpu));
            let reason = NodeResourcesFit.filter(&pod, s.node("n").unwrap()).unwrap_err();
            assert_eq!(reason.helped_by(), help, "{cpu}");
        }
    }

    #[test]
    fn pod_without_requests_fits_a_full_node() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "1"));
        s.place(info(fixture::pod("a", "2")), "n");
        assert_eq!(
            NodeResourcesFit.filter(&info(fixture::pod("b", "0")), s.node("n").unwrap()),
            Ok(())
        );
        for i in 0..9 {
            s.place(info(fixture::pod(&format!("p{i}"), "0")), "n");
        }
        let full = NodeResourcesFit.filter(&info(fixture::pod("b", "0")), s.node("n").unwrap());
        assert_eq!(full, Err(Shortage::TooManyPods { max: 10 }));
    }

    #[test]
    fn less_allocated_node_scores_higher() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("a", "4"));
        fixture::set(&mut s, fixture::node("b", "4"));
        s.place(info(fixture::pod("p", "2")), "a");
        let pod = info(fixture::pod("q", "1"));
        assert!(
            NodeResourcesFit.score(&pod, s.node("b").unwrap())
                > NodeResourcesFit.score(&pod, s.node("a").unwrap())
        );
    }
}
