//! Computes the [`Verdict`] on an unschedulable pod, from which `rkubectl why` derives a remedy.
//!
//! A scheduling cycle stops at a node's first failed filter, but a remedy must satisfy all of them. So a verdict takes
//! a pass of its own over the nodes. A budget keeps these passes from delaying pods that do fit.

mod obstacles;

use crate::fit_error::FitError;
use crate::node::NodeState;
use crate::plugin::{Plugins, Reason};
use crate::pod::PodInfo;
use crate::preemption;
use crate::resources::Resources;
use crate::snapshot::Snapshot;
use obstacles::Misfit;
use rkube_wire::diagnostics::{NodeGroup, Obstacle, Preemption, ReasonCount, Verdict};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The budget is counted in nodes visited, each of which takes about a microsecond.
const MAX_BUDGET: f64 = 300_000.0;
const BUDGET_PER_SECOND: f64 = 50_000.0;
/// What a write for a changed verdict alone costs, which allows two of them per second.
const REFRESH_COST: f64 = BUDGET_PER_SECOND / 2.0;
/// How long replicas with the same message share a verdict.
const SHARE_DURATION: Duration = Duration::from_secs(1);
const MAX_REASONS: usize = 16;
const MAX_ANNOTATION_BYTES: usize = 8 << 10;

/// Computes the annotations of unschedulable pods within a budget.
#[derive(Debug)]
pub(crate) struct Verdicts {
    budget: f64,
    refilled: Instant,
    last: Option<Shared>,
}

/// The last verdict, for the next replica.
#[derive(Debug)]
struct Shared {
    pod: Arc<PodInfo>,
    message: String,
    computed: Instant,
    text: String,
}

/// An unschedulable pod, with the error and the message of its last attempt.
#[derive(Clone, Copy)]
pub(crate) struct Unschedulable<'a> {
    pub pod: &'a Arc<PodInfo>,
    pub error: &'a FitError,
    pub message: &'a str,
}

impl Verdicts {
    pub fn new(now: Instant) -> Self {
        Verdicts { budget: MAX_BUDGET, refilled: now, last: None }
    }

    /// The pod's annotation. `None` if the budget is spent, so that a later attempt adds it, or if there are no nodes.
    pub fn annotation(
        &mut self,
        Unschedulable { pod, error, message }: Unschedulable<'_>,
        snapshot: &Snapshot,
        now: Instant,
    ) -> Option<String> {
        self.refill(now);
        let is_shared = |last: &&Shared| {
            now < last.computed + SHARE_DURATION
                && last.message == message
                && last.pod.uid != pod.uid
                && is_replica(&last.pod, pod)
        };
        if let Some(last) = self.last.as_ref().filter(is_shared) {
            return Some(last.text.clone());
        }
        if self.budget <= 0.0 || snapshot.known() == 0 {
            return None;
        }
        let verdict = judge(pod, error, snapshot);
        let obstacles = verdict.groups.iter().flat_map(|group| &group.obstacles);
        let searches = obstacles.filter(|o| matches!(o, Obstacle::NodeLabel { .. })).count();
        self.budget -= (snapshot.known() * (1 + searches)) as f64;
        let text = encode(verdict)?;
        let pod = pod.clone();
        let message = message.to_owned();
        self.last = Some(Shared { pod, message, computed: now, text: text.clone() });
        Some(text)
    }

    /// A new annotation for a pod whose condition is up to date, if the annotation is missing or has changed. Changes
    /// use only the upper half of the budget.
    pub fn refresh(
        &mut self,
        attempt: Unschedulable<'_>,
        snapshot: &Snapshot,
        now: Instant,
    ) -> Option<String> {
        let Some(stored) = &attempt.pod.verdict else {
            return self.annotation(attempt, snapshot, now);
        };
        self.refill(now);
        if self.budget < MAX_BUDGET / 2.0 {
            return None;
        }
        let text = self.annotation(attempt, snapshot, now).filter(|text| **text != **stored)?;
        self.budget -= REFRESH_COST;
        Some(text)
    }

    fn refill(&mut self, now: Instant) {
        let seconds = now.duration_since(self.refilled).as_secs_f64();
        self.budget = (self.budget + seconds * BUDGET_PER_SECOND).min(MAX_BUDGET);
        self.refilled = now;
    }
}

/// Whether the same obstacles apply to both pods.
fn is_replica(one: &PodInfo, other: &PodInfo) -> bool {
    let has_claims = |pod: &PodInfo| !pod.claims.is_empty() || !pod.resource_claims.is_empty();
    one.is_equivalent(other)
        && (&one.key.namespace, one.controller, &one.labels, one.preempts)
            == (&other.key.namespace, other.controller, &other.labels, other.preempts)
        && one.controller.is_some()
        && !has_claims(one)
        && !has_claims(other)
}

/// Serializes a verdict, without the last groups if it would be too large.
fn encode(mut verdict: Verdict) -> Option<String> {
    loop {
        let text = serde_json::to_string(&verdict).ok()?;
        if text.len() <= MAX_ANNOTATION_BYTES || verdict.groups.pop().is_none() {
            return Some(text);
        }
    }
}

/// Nodes that the same filters reject.
struct Group<'a> {
    nodes: usize,
    largest: Resources,
    closest: Misfit<'a>,
    distance: (usize, i64),
}

/// The verdict on a pod for which a cycle has found no node.
pub fn judge(pod: &PodInfo, error: &FitError, snapshot: &Snapshot) -> Verdict {
    let nodes = snapshot.known();
    if let Some(reason) = &error.everywhere {
        let group =
            NodeGroup { nodes, closest: String::new(), obstacles: vec![obstacles::of(reason)] };
        let reasons = vec![ReasonCount { reason: obstacles::clipped(reason), nodes }];
        return Verdict { nodes, reasons, groups: vec![group], preemption: Preemption::NotHelpful };
    }
    let (groups, pods_are_in_the_way) = group_nodes(pod, snapshot);
    let groups = groups.iter().take(Verdict::MAX_GROUPS).map(|group| NodeGroup {
        nodes: group.nodes,
        closest: group.closest.node.name.to_string(),
        obstacles: group.closest.obstacles(pod, &group.largest, snapshot),
    });
    let reasons = error.nodes.reasons().take(MAX_REASONS);
    let reasons =
        reasons.map(|(text, nodes)| ReasonCount { reason: obstacles::clipped(&text), nodes });
    let preemption = match &error.nominated {
        Some(node) => Preemption::Nominated { node: node.to_string() },
        None if !pods_are_in_the_way => Preemption::NotHelpful,
        None if !pod.preempts => Preemption::Disabled,
        None => Preemption::NoVictims,
    };
    Verdict { nodes, reasons: reasons.collect(), groups: groups.collect(), preemption }
}

/// The groups, best first, and whether any node is unfit only because of other pods.
fn group_nodes<'a>(pod: &PodInfo, snapshot: &'a Snapshot) -> (Vec<Group<'a>>, bool) {
    let plugins = Plugins::prepare(pod, snapshot);
    let mut groups = BTreeMap::<u32, Group<'a>>::new();
    let mut pods_are_in_the_way = false;
    for (_, index) in snapshot.by_name() {
        let node = &snapshot.nodes()[index];
        let Some((filters, misfit)) = examine(pod, node, &plugins, snapshot) else { continue };
        pods_are_in_the_way |= misfit.reasons.iter().all(preemption::may_help);
        let distance = misfit.distance(pod);
        let Some(group) = groups.get_mut(&filters) else {
            let largest = node.allocatable.clone();
            groups.insert(filters, Group { nodes: 1, largest, closest: misfit, distance });
            continue;
        };
        group.nodes += 1;
        group.largest.raise_to(&node.allocatable);
        if distance < group.distance {
            group.closest = misfit;
            group.distance = distance;
        }
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| (group.distance.0, std::cmp::Reverse(group.nodes)));
    (groups, pods_are_in_the_way)
}

/// Runs all filters on a node. Returns the set of those that reject it, if there are any.
fn examine<'a>(
    pod: &PodInfo,
    node: &'a NodeState,
    plugins: &Plugins,
    snapshot: &Snapshot,
) -> Option<(u32, Misfit<'a>)> {
    if !node.known {
        return None;
    }
    let failures = |plugins: &Plugins, node: &NodeState| -> Option<(u32, Vec<Reason>, Resources)> {
        let (filters, reasons) = plugins.failures(pod, node);
        (filters != 0).then(|| (filters, reasons, node.requested.clone()))
    };
    let crowded = preemption::with_nominees(pod, node, plugins, snapshot);
    let found = crowded.and_then(|(plugins, node)| failures(&plugins, &node));
    let (filters, reasons, requested) = found.or_else(|| failures(plugins, node))?;
    Some((filters, Misfit { node, reasons, requested }))
}

#[cfg(test)]
mod tests;
