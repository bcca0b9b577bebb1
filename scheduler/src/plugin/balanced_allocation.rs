//! The NodeResourcesBalancedAllocation plugin: prefers nodes whose CPU and memory are used evenly.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::scoring::Resource;

/// Prefers nodes whose CPU and memory utilization would be similar with the pod. A pod that requests neither scores 0
/// everywhere (`NodeResourcesBalancedAllocation` in Kubernetes).
#[derive(Clone, Debug, Default)]
pub struct BalancedAllocation;

impl Plugin for BalancedAllocation {
    type Reason = !;
    const WEIGHT: i64 = 1;
    const NORMALIZE: bool = false;

    fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        if let Some(resources) = &pod.profile.balanced_resources {
            return evenness(resources, pod, node);
        }
        let requested = &pod.requests;
        let used = &node.requested;
        let has = &node.allocatable;
        if requested.cpu_milli == 0 && requested.memory == 0 {
            return 0;
        }
        let percent = |requested: i64, used: i64, has: i64| match has {
            ..=0 => 100,
            has => (requested.saturating_add(used).saturating_mul(100) / has).min(100),
        };
        let cpu = percent(requested.cpu_milli, used.cpu_milli, has.cpu_milli);
        let memory = percent(requested.memory, used.memory, has.memory);
        // The standard deviation of two values is half their difference.
        100 - (cpu - memory).abs() / 2
    }
}

/// 100 minus the standard deviation of the utilizations, in percent.
fn evenness(resources: &[Resource], pod: &PodInfo, node: &NodeState) -> i64 {
    if resources.iter().all(|resource| resource.pod_request(pod) == 0) {
        return 0;
    }
    let counted = resources.iter().filter_map(|resource| resource.requested(pod, node));
    let shares: Vec<f64> =
        counted.map(|(taken, has)| (taken as f64 / has as f64).min(1.0)).collect();
    let count = shares.len().max(1) as f64;
    let mean = shares.iter().sum::<f64>() / count;
    let variance = shares.iter().map(|share| (share - mean).powi(2)).sum::<f64>() / count;
    ((1.0 - variance.sqrt()) * 100.0) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::{Snapshot, tests as fixture};
    use serde_json::json;

    #[test]
    fn balanced_utilization_scores_higher() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "4"));
        let score = |cpu: &str, memory: &str| {
            let mut pod = fixture::pod("p", "0");
            let requests = json!({"cpu": cpu, "memory": memory});
            pod["spec"]["containers"][0]["resources"]["requests"] = requests;
            BalancedAllocation.score(&info(pod), s.node("n").unwrap())
        };
        assert_eq!(score("2", "4Gi"), 100);
        assert_eq!(score("4", "0"), 50);
        assert_eq!(score("1", "4Gi"), 88);
        assert_eq!(score("0", "0"), 0);
    }
}
