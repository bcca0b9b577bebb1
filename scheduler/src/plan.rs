//! The scheduling cycle: filters and scores nodes, and decides where each pod goes.

use crate::filter_cache::{FilterCache, FilterFailure, FilterFailures};
use crate::fit_error::FitError;
use crate::node::NodeState;
use crate::plugin::{NORMALIZED, Plugins, SCALES, Scores, WEIGHTS};
use crate::pod::PodInfo;
use crate::preemption;
use crate::profile::Profile;
use crate::snapshot::Snapshot;
use std::sync::Arc;

/// The decision for a pod.
#[derive(Clone, Debug)]
pub enum Decision {
    /// Bind it; the snapshot already assumes it there, with the volumes and devices promised to its claims.
    Bind { pod: Arc<PodInfo>, node: Arc<str> },
    /// Report why it is unschedulable.
    Unschedulable {
        pod: Arc<PodInfo>,
        fit_error: FitError,
        /// The lower-priority pods to preempt; `fit_error` names the nominated node.
        evict: Vec<Arc<PodInfo>>,
    },
}

/// How many nodes a cycle examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The search stops once this percentage of all nodes is feasible (`percentageOfNodesToScore` in Kubernetes).
    pub percentage_of_nodes_to_score: u8,
    /// The minimum number of feasible nodes to find.
    pub min_nodes_to_score: usize,
}

impl Default for Tuning {
    /// 5% of the nodes, and at least 100. Each search starts where the last one ended, so that all nodes get their
    /// turn.
    fn default() -> Self {
        Tuning { percentage_of_nodes_to_score: 5, min_nodes_to_score: 100 }
    }
}

impl Tuning {
    fn wanted(&self, nodes: usize, profile: &Profile) -> usize {
        let percent =
            profile.percentage_of_nodes_to_score.unwrap_or(self.percentage_of_nodes_to_score);
        let share = nodes * usize::from(percent.min(100)) / 100;
        share.max(self.min_nodes_to_score.max(1))
    }
}

/// Decides where each pod goes, and caches filter failures between cycles.
#[derive(Debug, Default)]
pub struct Planner {
    tuning: Tuning,
    pub(crate) filter_cache: FilterCache,
}

impl Planner {
    pub fn new(tuning: Tuning) -> Self {
        Planner { tuning, filter_cache: FilterCache::default() }
    }

    /// Schedules the pods in order. Each pod that gets a node is assumed there before the next is scheduled.
    pub fn cycle(&mut self, snapshot: &mut Snapshot, batch: &[Arc<PodInfo>]) -> Vec<Decision> {
        let mut scratch = Vec::new();
        batch.iter().map(|pod| self.decide(snapshot, pod, &mut scratch)).collect()
    }

    fn decide(
        &mut self,
        snapshot: &mut Snapshot,
        pod: &Arc<PodInfo>,
        candidates: &mut Vec<Candidate>,
    ) -> Decision {
        candidates.clear();
        let plugins = Plugins::prepare(pod, snapshot);
        let unschedulable_everywhere = |snapshot: &mut Snapshot, reason| {
            snapshot.withdraw(&pod.uid);
            let fit_error = FitError::everywhere(reason, snapshot.known());
            Decision::Unschedulable { pod: pod.clone(), fit_error, evict: Vec::new() }
        };
        if let Some(reason) = plugins.pre_filter_failure(pod) {
            return unschedulable_everywhere(snapshot, reason);
        }
        let fits = |node: &NodeState, snapshot: &Snapshot| {
            preemption::fits_beside_nominated(pod, node, &plugins, snapshot)
        };
        if let Some(node) =
            snapshot.nomination(&pod.uid).filter(|node| fits(node, snapshot).is_ok())
        {
            let node = node.name.clone();
            return bind(snapshot, pod, node, plugins);
        }
        let local = plugins.are_local();
        let mut known = if local { self.filter_cache.take(pod, snapshot) } else { None };
        let mut failed = Vec::new();
        let wanted = self.tuning.wanted(snapshot.known(), &pod.profile);
        let nodes = snapshot.nodes();
        let start = snapshot.next;
        let mut seen = 0;
        for i in 0..nodes.len() {
            let index = (start + i) % nodes.len();
            let node = &nodes[index];
            seen += 1;
            if known.as_ref().is_some_and(|known| known.is_valid(index, node)) {
                continue;
            }
            let result = node.known.then(|| fits(node, snapshot));
            if let Some(Ok(())) = result {
                candidates.push(Candidate { node: index, scores: plugins.scores(pod, node) });
            }
            let failure =
                result.and_then(Result::err).map(|reason| FilterFailure::new(pod, node, reason));
            match &mut known {
                Some(known) => known.set(index, failure),
                None if candidates.is_empty() => {
                    failed.extend(failure.map(|misfit| (index, misfit)))
                }
                None => {}
            }
            if candidates.len() == wanted {
                break;
            }
        }
        // A device selector may have failed on one of the nodes.
        if !local && let Some(reason) = plugins.pre_filter_failure(pod) {
            return unschedulable_everywhere(snapshot, reason);
        }
        let best = best(candidates, &pod.profile).map(|i| nodes[i].name.clone());
        snapshot.next = if nodes.is_empty() { 0 } else { (start + seen) % snapshot.nodes().len() };
        if let Some(node) = best {
            known.into_iter().for_each(|known| self.filter_cache.put(pod, known));
            return bind(snapshot, pod, node, plugins);
        }
        let mut failures = known.unwrap_or_else(|| failed.into_iter().collect());
        failures.truncate(snapshot.nodes().len());
        let mut fit_error = FitError { nodes: failures.summarize(snapshot), ..FitError::default() };
        let evict = preempt(snapshot, pod, plugins, &mut failures, &mut fit_error, wanted);
        if local {
            self.filter_cache.put(pod, failures);
        }
        Decision::Unschedulable { pod: pod.clone(), fit_error, evict }
    }
}

/// A feasible node.
struct Candidate {
    node: usize,
    scores: Scores,
}

/// Assumes the pod on the node. `plugins` is dropped first, because it shares counts that the snapshot is about to
/// change.
fn bind(snapshot: &mut Snapshot, pod: &Arc<PodInfo>, node: Arc<str>, plugins: Plugins) -> Decision {
    let choices = if pod.claims.is_empty() {
        Vec::new()
    } else {
        snapshot.node(&node).map_or(Vec::new(), |node| plugins.volumes(pod, node))
    };
    let reservations = if pod.resource_claims.is_empty() {
        Vec::new()
    } else {
        snapshot.node(&node).map_or(Vec::new(), |node| plugins.devices(pod, node))
    };
    drop(plugins);
    snapshot.assume(pod.clone(), &node);
    if !reservations.is_empty() {
        snapshot.devices_mut().promise(&pod.uid, reservations);
    }
    if !choices.is_empty() {
        snapshot.promise(pod, choices);
    }
    Decision::Bind { pod: pod.clone(), node }
}

/// Finds victims for a pod that fits nowhere, and records the nominated node in the snapshot and in `fit_error`.
fn preempt(
    snapshot: &mut Snapshot,
    pod: &Arc<PodInfo>,
    plugins: Plugins,
    failures: &mut FilterFailures,
    fit_error: &mut FitError,
    wanted: usize,
) -> Vec<Arc<PodInfo>> {
    if preemption::is_waiting(pod, snapshot) {
        fit_error.nominated = snapshot.nomination(&pod.uid).map(|node| node.name.clone());
        return Vec::new();
    }
    let found = preemption::find(pod, failures, &plugins, snapshot, wanted);
    drop(plugins);
    let Some(found) = found else {
        snapshot.withdraw(&pod.uid);
        return Vec::new();
    };
    snapshot.nominate(pod, &found.node);
    found.victims.iter().for_each(|victim| snapshot.set_terminating(&victim.uid, true));
    fit_error.nominated = Some(found.node);
    fit_error.evicted = found.victims.iter().map(|victim| victim.key.clone()).collect();
    found.victims
}

/// The normalized score of the best node.
const MAX_SCORE: i64 = 100;

/// The candidate with the highest weighted sum of scores; the first one on a tie.
fn best(candidates: &[Candidate], profile: &Profile) -> Option<usize> {
    let own = profile.weights.as_deref().unwrap_or(WEIGHTS);
    let weights: Scores = std::array::from_fn(|k| own.get(k).copied().unwrap_or(0));
    let mut low: Scores = std::array::from_fn(|_| i64::MAX);
    let mut high: Scores = std::array::from_fn(|_| i64::MIN);
    for candidate in candidates {
        for (k, score) in candidate.scores.iter().enumerate() {
            if NORMALIZED[k] {
                low[k] = low[k].min(*score);
                high[k] = high[k].max(*score);
            }
        }
    }
    let total = |candidate: &Candidate| {
        let mut sum = 0;
        for (k, score) in candidate.scores.iter().enumerate() {
            if !NORMALIZED[k] {
                sum += weights[k] * SCALES[k] * score;
            } else if high[k] > low[k] {
                sum += weights[k] * (score - low[k]) * MAX_SCORE / (high[k] - low[k]) * SCALES[k];
            }
        }
        sum
    };
    let mut best: Option<(i64, usize)> = None;
    for candidate in candidates {
        let sum = total(candidate);
        if best.is_none_or(|(highest, _)| sum > highest) {
            best = Some((sum, candidate.node));
        }
    }
    best.map(|(_, node)| node)
}

#[cfg(test)]
mod tests;
