//! Why a pod has no node. The reasons and the numbers are those of the scheduler's verdict.

mod node_labels;
mod obstacle;
mod volume_move;

use crate::cluster::Cluster;
use crate::nearest::nearest;
use crate::object::{counted, duration_text, joined, time};
use crate::remedy::Workload;
use crate::rules::storage::claim;
use crate::{Diagnosis, Finding, Remedy};
use jiff::SignedDuration;
use rkube_api::kinds;
use rkube_api::object::{claims_of, condition, namespace, text};
use rkube_wire::diagnostics::{NodeGroup, Obstacle, Preemption, Verdict};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DEFAULT_SCHEDULER: &str = "default-scheduler";
/// How long a scheduler may take to report on a new pod.
const SCHEDULER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// Examines a pod without `nodeName`.
pub fn of_pod<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::new("not scheduled");
    for name in claims_of(pod) {
        let claim = cluster.get(kinds::CLAIM, namespace(pod), &name).found();
        diagnosis.findings.extend(claim.and_then(|claim| claim::of_pod(cluster, claim, pod)));
    }
    if diagnosis.findings.is_empty() {
        let workload = Workload::of(cluster, pod);
        let scheduled = condition(pod, "PodScheduled");
        let findings = if scheduled["status"] == "False" {
            rejected(cluster, pod, &workload, scheduled)
        } else {
            Vec::from_iter(ignored(cluster, pod, &workload))
        };
        let since = time(&scheduled["lastTransitionTime"]);
        diagnosis
            .findings
            .extend(findings.into_iter().map(|f| Finding { since: f.since.or(since), ..f }));
    }
    diagnosis.in_progress = diagnosis.findings.is_empty();
    diagnosis
}

/// Reports a pod on which no scheduler has reported.
fn ignored(cluster: &Cluster<'_>, pod: &Value, workload: &Workload<'_>) -> Option<Finding> {
    let scheduler = pod["spec"]["schedulerName"].as_str().unwrap_or(DEFAULT_SCHEDULER);
    let age = cluster.age(&pod["metadata"]["creationTimestamp"]);
    if age < SCHEDULER_TIMEOUT && nearest(scheduler, [DEFAULT_SCHEDULER]).is_none() {
        return None;
    }
    let remedy = match scheduler {
        DEFAULT_SCHEDULER => {
            Remedy::new("check the log of the leading server, which runs the scheduler")
        }
        _ => workload.patch_spec(
            format!("use {DEFAULT_SCHEDULER}"),
            json!({"schedulerName": DEFAULT_SCHEDULER}),
        ),
    };
    let start = (scheduler != DEFAULT_SCHEDULER)
        .then(|| Remedy::new(format!("start a scheduler named {scheduler}")));
    let cause =
        format!("its pods are not scheduled, because no scheduler named {scheduler} responds");
    let evidence = format!("no scheduler has reported on the pod in {}", duration_text(age));
    Some(
        Finding::error("SchedulerNotFound", workload, cause)
            .evidence(evidence)
            .remedy(remedy)
            .remedy(start),
    )
}

fn rejected<'a>(
    cluster: &Cluster<'a>,
    pod: &'a Value,
    workload: &Workload<'a>,
    scheduled: &Value,
) -> Vec<Finding> {
    let annotations = BTreeMap::deserialize(&pod["metadata"]["annotations"]).unwrap_or_default();
    let is_unschedulable = scheduled["reason"] == "Unschedulable";
    let verdict = if is_unschedulable { Verdict::of(&annotations) } else { None };
    let fallback = || {
        let cause = format!("its pods fit no node: {}", text(&scheduled["message"]));
        let remedy = workload.edit("change the requirement that the message names");
        vec![Finding::error("Unschedulable", workload, cause).remedy(remedy)]
    };
    if text(&scheduled["message"]).starts_with("no nodes available") {
        let remedy = Remedy::new("add a node with `rkube agent`");
        return vec![
            Finding::error("NoNodes", workload, "the cluster has no nodes for its pods")
                .remedy(remedy),
        ];
    }
    let Some(verdict) = verdict else { return fallback() };
    if matches!(verdict.preemption, Preemption::Nominated { .. }) {
        return Vec::new();
    }
    let Some(best) = verdict.groups.iter().min_by_key(|group| effort(group)) else {
        return fallback();
    };
    // The scheduler does not examine a pod again when a node is deleted.
    let is_deleted =
        |node: &str| cluster.quietly(|| cluster.get(kinds::NODE, "", node)).is_absent();
    // A verdict names no node if the obstacle concerns all, such as a claim that is not bound yet.
    if !best.closest.is_empty() && is_deleted(&best.closest) {
        let cause = format!(
            "its pods fit no node, and node {}, which came closest, has been deleted",
            best.closest
        );
        let finding = Finding::error("NodeNotFound", workload, cause)
            .all_evidence(verdict.groups.iter().filter(|group| *group != best).map(group_text))
            .remedy(Remedy::new(
                "add a node like the deleted one, or change another node so that it fits",
            ))
            .remedy(workload.edit("change the requirement that the other nodes do not meet"));
        return vec![finding];
    }
    let pending = obstacle::Pending { cluster, pod, workload, group: best, nodes: verdict.nodes };
    let mut findings = Vec::from_iter(best.obstacles.iter().flat_map(|one| pending.explain(one)));
    if let Some(first) = findings.first_mut().filter(|first| first.object == workload.reference) {
        let others = verdict.groups.iter().filter(|group| *group != best);
        first.evidence.extend(others.map(group_text));
        if let Some(remedy) = volume_move::remedy(cluster, pod, &verdict) {
            first.remedies.insert(0, remedy);
        }
    }
    findings
}

/// How far a group of nodes is from what the user intends. The remedy is for the group with the least effort.
fn effort(group: &NodeGroup) -> usize {
    let weight = |obstacle: &Obstacle| match obstacle {
        // These are temporary, so the pod probably ran on that node before.
        Obstacle::Cordoned => 2,
        Obstacle::Taint { key, .. } if obstacle::is_condition_taint(key) => 1,
        // The node is reserved for other pods.
        Obstacle::Taint { .. } => 6,
        // The pod or its volume is meant for other nodes.
        Obstacle::NodeLabel { matching_nodes: 1.., .. } | Obstacle::Volume { .. } => 100,
        Obstacle::Insufficient(shortage) if shortage.requested > shortage.largest_allocatable => 7,
        _ => 4,
    };
    group.obstacles.iter().map(weight).sum()
}

fn group_text(group: &NodeGroup) -> String {
    let nodes = match group.nodes {
        1 => format!("node {}", group.closest),
        count => format!("{}, such as {}", counted(count, "other node"), group.closest),
    };
    format!("{nodes}: {}", joined(group.obstacles.iter().map(obstacle::summary)))
}
