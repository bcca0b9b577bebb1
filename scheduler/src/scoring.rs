//! Scores a node by its resource utilization (`scoringStrategy` of `NodeResourcesFitArgs`).

use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::resources::Resources;
use std::sync::Arc;

/// The maximum score. Percentages would be too coarse to pack small pods onto large nodes.
pub const BEST: i64 = 10_000;

/// Scores a node by the utilization it would have with the pod on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoringStrategy {
    /// How a single resource is scored.
    pub shape: Shape,
    /// The resources that are scored, with their weights.
    pub resources: Vec<(Resource, i64)>,
}

/// Maps utilization to a score.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Lower utilization scores higher, which spreads pods.
    LeastAllocated,
    /// Higher utilization scores higher, which packs pods onto few nodes.
    MostAllocated,
    /// A piecewise linear function through (utilization, score) points, both from 0 to [`BEST`].
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

/// A node resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Cpu,
    Memory,
    EphemeralStorage,
    /// Any other resource.
    Extended(Arc<str>),
}

impl ScoringStrategy {
    /// Whether the strategy prefers more allocated nodes (bin packing).
    pub fn packs(&self) -> bool {
        match &self.shape {
            Shape::LeastAllocated => false,
            Shape::MostAllocated => true,
            Shape::RequestedToCapacityRatio(points) => {
                points.first().map(|(_, score)| score) < points.last().map(|(_, score)| score)
            }
        }
    }

    /// Scores a node from 0 to [`BEST`]: the weighted mean over the resources that the node has.
    pub fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        let mut sum = 0;
        let mut weights = 0;
        for (resource, weight) in &self.resources {
            let Some((taken, has)) = resource.counted(pod, node) else { continue };
            let score = self.shape.score(taken, has);
            // With a custom shape, upstream skips resources that score 0.
            if score > 0 || !matches!(self.shape, Shape::RequestedToCapacityRatio(_)) {
                sum += score * weight;
                weights += weight;
            }
        }
        match self.shape {
            _ if weights == 0 => 0,
            Shape::RequestedToCapacityRatio(_) => (sum + weights / 2) / weights,
            _ => sum / weights,
        }
    }
}

impl Shape {
    fn score(&self, taken: i64, has: i64) -> i64 {
        let share = |amount: i64| amount.saturating_mul(BEST) / has;
        match self {
            Shape::LeastAllocated => share((has - taken).max(0)),
            Shape::MostAllocated => share(taken.min(has)),
            Shape::RequestedToCapacityRatio(points) => interpolate(points, share(taken.min(has))),
        }
    }
}

/// Interpolates linearly between the points at `x`. The value is constant before the first point and after the last.
fn interpolate(points: &[(i64, i64)], x: i64) -> i64 {
    let next = points.iter().position(|(at, _)| x <= *at);
    match next {
        None => points.last().map_or(0, |(_, score)| *score),
        Some(0) => points[0].1,
        Some(i) => {
            let (x0, y0) = points[i - 1];
            let (x1, y1) = points[i];
            y0 + (y1 - y0) * (x - x0) / (x1 - x0)
        }
    }
}

impl Resource {
    pub fn of(name: &str) -> Self {
        match name {
            "cpu" => Resource::Cpu,
            "memory" => Resource::Memory,
            "ephemeral-storage" => Resource::EphemeralStorage,
            other => Resource::Extended(other.into()),
        }
    }

    /// The amount requested on the node including the pod, and the allocatable amount. Containers without requests
    /// count with defaults. `None` if the node lacks the resource, or if it is an extended resource that the pod does
    /// not request.
    fn counted(&self, pod: &PodInfo, node: &NodeState) -> Option<(i64, i64)> {
        let used = node.non_zero_requested;
        let incoming = pod.non_zero_requests;
        let (taken, has) = match self {
            Resource::Cpu => (used.0 + incoming.0, node.allocatable.cpu_milli),
            Resource::Memory => (used.1 + incoming.1, node.allocatable.memory),
            _ => return self.requested(pod, node),
        };
        (has > 0).then_some((taken, has))
    }

    /// Like `counted`, but without defaults for missing requests.
    pub fn requested(&self, pod: &PodInfo, node: &NodeState) -> Option<(i64, i64)> {
        let incoming = self.pod_request(pod);
        let has = self.amount(&node.allocatable);
        let unusual = matches!(self, Resource::Extended(_)) && incoming == 0;
        (has > 0 && !unusual).then(|| (incoming.saturating_add(self.amount(&node.requested)), has))
    }

    /// The amount that the pod requests.
    pub fn pod_request(&self, pod: &PodInfo) -> i64 {
        self.amount(&pod.requests)
    }

    fn amount(&self, resources: &Resources) -> i64 {
        match self {
            Resource::Cpu => resources.cpu_milli,
            Resource::Memory => resources.memory,
            Resource::EphemeralStorage => resources.ephemeral_storage,
            Resource::Extended(name) => resources.extended(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::{Snapshot, tests as fixture};
    use serde_json::json;

    #[test]
    fn each_shape_scores_utilization() {
        let mut s = Snapshot::default();
        let mut n = fixture::node("n", "4");
        n["status"]["allocatable"]["example.com/gpu"] = "4".into();
        fixture::set(&mut s, n);
        s.place(info(fixture::pod("a", "1")), "n");
        let score = |shape: &Shape, resources: &[(&str, i64)], requests: serde_json::Value| {
            let mut pod = fixture::pod("p", "0");
            pod["spec"]["containers"][0]["resources"]["requests"] = requests;
            let resources = resources.iter().map(|(name, weight)| (Resource::of(name), *weight));
            let strategy = ScoringStrategy { shape: shape.clone(), resources: resources.collect() };
            strategy.score(&info(pod), s.node("n").unwrap())
        };
        let cpu = json!({"cpu": "2"});
        let both = json!({"cpu": "2", "example.com/gpu": "1"});
        let gpu = [("cpu", 1), ("example.com/gpu", 3)];
        assert_eq!(score(&Shape::MostAllocated, &[("cpu", 1)], cpu.clone()), 7500);
        assert_eq!(score(&Shape::LeastAllocated, &[("cpu", 1)], cpu.clone()), 2500);
        assert_eq!(score(&Shape::MostAllocated, &gpu, both), (7500 + 3 * 2500) / 4);
        assert_eq!(
            score(&Shape::MostAllocated, &gpu, cpu.clone()),
            7500,
            "the pod requests no GPU"
        );
        assert_eq!(score(&Shape::MostAllocated, &[("hugepages-2Mi", 1)], cpu.clone()), 0);
        let bend = Shape::RequestedToCapacityRatio(vec![(0, 0), (5000, BEST), (BEST, 0)]);
        assert_eq!(score(&bend, &[("cpu", 1)], cpu), 5000);
        assert_eq!(score(&bend, &[("cpu", 1)], json!({"cpu": "1"})), BEST);
        assert_eq!(score(&bend, &[("cpu", 1)], json!({"cpu": "8"})), 0);
    }
}
