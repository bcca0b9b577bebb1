//! Preemption: a pod that fits nowhere evicts pods of lower priority.
//!
//! On each node that could help, all lower-priority pods are hypothetically removed. If the pod then fits, as many as
//! possible are put back: first those whose disruption budget would be violated, and within each group the most
//! important first. The rest are the victims. The node with the cheapest victims is chosen. The pod is nominated for it
//! and waits until they have terminated, while pods of the same or lower priority leave its resources free.

use crate::filter_cache::FilterFailures;
use crate::node::NodeState;
use crate::plugin::{Change, Plugins, Reason};
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain};
use crate::snapshot::Snapshot;
use std::cmp::Reverse;
use std::sync::Arc;

/// The cost of a set of victims, in Kubernetes' order: budget violations, the highest priority, the sum of priorities,
/// their number, and how long the most important ones have run.
type Cost = (usize, i64, i64, usize, Reverse<jiff::Timestamp>);

/// A node on which the pod would fit after evicting some pods.
#[derive(Clone, Debug)]
pub(crate) struct Preemption {
    pub node: Arc<str>,
    /// The pods to evict, most important first. Empty if all blocking pods are already terminating.
    pub victims: Vec<Arc<PodInfo>>,
    cost: Cost,
}

/// The cheapest preemption for an unschedulable pod, if it may preempt and that helps anywhere. `wanted` is how many
/// candidate nodes are compared.
pub(crate) fn find(
    pod: &Arc<PodInfo>,
    failures: &mut FilterFailures,
    plugins: &Plugins,
    snapshot: &Snapshot,
    wanted: usize,
) -> Option<Preemption> {
    if !pod.preempts || !snapshot.has_pods_below(pod.priority) {
        return None;
    }
    let nodes = failures.from(snapshot.next).filter(|(_, m)| may_help(&m.reason));
    let candidates = nodes.filter_map(|(i, failure)| {
        let compute = || on_node(pod, &snapshot.nodes()[i], plugins, snapshot);
        failure.preemption.get_or_insert_with(compute).as_ref()
    });
    candidates.take(wanted).min_by_key(|candidate| candidate.cost).cloned()
}

/// Whether evicting pods may remove the reason.
pub(crate) fn may_help(reason: &Reason) -> bool {
    reason.helped_by().intersects(ClusterEvents::CAPACITY_FREED.or(ClusterEvents::POD_REMOVED))
}

/// Whether lower-priority pods are still terminating on the pod's nominated node.
pub(crate) fn is_waiting(pod: &PodInfo, snapshot: &Snapshot) -> bool {
    let ending = |node: &NodeState| {
        node.pods.values().any(|other| other.terminating && other.priority < pod.priority)
    };
    snapshot.nomination(&pod.uid).is_some_and(ending)
}

/// Whether the pod fits the node, also with the nominated pods of equal or higher priority added.
pub(crate) fn fits_beside_nominated(
    pod: &PodInfo,
    node: &NodeState,
    plugins: &Plugins,
    snapshot: &Snapshot,
) -> Result<(), Reason> {
    if competing_nominees(pod, node).next().is_some() {
        let mut simulation = NodeSimulation::new(pod, node, plugins, snapshot);
        competing_nominees(pod, node).for_each(|other| simulation.add(other));
        simulation.fits()?;
    }
    // The nominated pods may never be bound, so the pod must also fit without them.
    plugins.filter(pod, node)
}

/// The plugins and the node with the competing nominated pods added, if there are any.
pub(crate) fn with_nominees(
    pod: &PodInfo,
    node: &NodeState,
    plugins: &Plugins,
    snapshot: &Snapshot,
) -> Option<(Plugins, NodeState)> {
    competing_nominees(pod, node).next()?;
    let mut simulation = NodeSimulation::new(pod, node, plugins, snapshot);
    competing_nominees(pod, node).for_each(|other| simulation.add(other));
    Some((simulation.plugins, simulation.node))
}

/// The other pods nominated for the node with equal or higher priority.
fn competing_nominees<'a>(
    pod: &'a PodInfo,
    node: &'a NodeState,
) -> impl Iterator<Item = &'a Arc<PodInfo>> {
    let others = node.nominated.iter();
    others.filter(|other| other.uid != pod.uid && other.priority >= pod.priority)
}

fn cost(victims: &[Arc<PodInfo>], violations: usize) -> Cost {
    let highest = victims.iter().map(|pod| i64::from(pod.priority)).max().unwrap_or(i64::MIN);
    // Shifts priorities above zero, so that several pods of negative priority do not cost less than one.
    let weigh = |pod: &Arc<PodInfo>| i64::from(pod.priority) - i64::from(i32::MIN) + 1;
    let most_important = victims.iter().filter(|pod| i64::from(pod.priority) == highest);
    let oldest = most_important.map(|pod| pod.created).min().unwrap_or(jiff::Timestamp::MAX);
    let sum = victims.iter().map(weigh).sum();
    (violations, highest, sum, victims.len(), Reverse(oldest))
}

fn on_node(
    pod: &Arc<PodInfo>,
    node: &NodeState,
    plugins: &Plugins,
    snapshot: &Snapshot,
) -> Option<Preemption> {
    let mut lower: Vec<&Arc<PodInfo>> =
        node.pods.values().filter(|other| other.priority < pod.priority).collect();
    if lower.is_empty() {
        return None;
    }
    let mut simulation = NodeSimulation::new(pod, node, plugins, snapshot);
    lower.iter().for_each(|other| simulation.remove(other));
    competing_nominees(pod, node).for_each(|other| simulation.add(other));
    simulation.fits().ok()?;
    lower.retain(|other| !other.terminating);
    lower.sort_by_key(|other| importance(other));
    let (violating, others) = by_budget(&lower, snapshot);
    let mut victims = Vec::new();
    let mut violations = 0;
    for (other, violates) in
        violating.iter().map(|other| (other, 1)).chain(others.iter().map(|other| (other, 0)))
    {
        simulation.add(other);
        if simulation.fits().is_err() {
            simulation.remove(other);
            victims.push(Arc::clone(other));
            violations += violates;
        }
    }
    victims.sort_by_key(importance);
    Some(Preemption { node: node.name.clone(), cost: cost(&victims, violations), victims })
}

/// The sort key that puts the most important pod first: by priority, then by age.
fn importance(pod: &Arc<PodInfo>) -> (Reverse<i32>, jiff::Timestamp, Arc<str>) {
    (Reverse(pod.priority), pod.created, pod.uid.clone())
}

/// Partitions the pods into those that would violate a budget, if all were evicted in this order, and the others.
fn by_budget<'a>(
    pods: &[&'a Arc<PodInfo>],
    snapshot: &Snapshot,
) -> (Vec<&'a Arc<PodInfo>>, Vec<&'a Arc<PodInfo>>) {
    let mut budgets: Vec<_> =
        snapshot.budgets().map(|(key, budget)| (key, budget, budget.allowed)).collect();
    pods.iter().partition(|pod| {
        let mut violates = false;
        for (key, budget, allowed) in &mut budgets {
            let holds = key.namespace == pod.key.namespace
                && budget.selector.matches(&*pod.labels)
                && !budget.disrupted.contains(&pod.key.name);
            if holds {
                *allowed -= 1;
                violates |= *allowed < 0;
            }
        }
        violates
    })
}

/// A copy of a node to which pods are hypothetically added or from which they are removed.
struct NodeSimulation<'a> {
    pod: &'a PodInfo,
    node: NodeState,
    plugins: Plugins,
    snapshot: &'a Snapshot,
}

impl<'a> NodeSimulation<'a> {
    fn new(pod: &'a PodInfo, node: &NodeState, plugins: &Plugins, snapshot: &'a Snapshot) -> Self {
        NodeSimulation { pod, node: node.clone(), plugins: plugins.clone(), snapshot }
    }

    fn add(&mut self, other: &Arc<PodInfo>) {
        self.node.add(other);
        self.adjust(other, 1);
    }

    fn remove(&mut self, other: &PodInfo) {
        self.node.remove(other);
        self.adjust(other, -1);
    }

    fn adjust(&mut self, other: &PodInfo, by: i64) {
        let change = Change { other, node: &self.node, by };
        self.plugins.adjust(self.pod, change, self.snapshot);
    }

    fn fits(&self) -> Result<(), Reason> {
        self.plugins.filter(self.pod, &self.node)
    }
}

#[cfg(test)]
mod tests;
