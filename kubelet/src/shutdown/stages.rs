//! Groups pods into shutdown stages by priority, each with its grace period. Pure.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Pods that terminate concurrently.
#[derive(Debug, PartialEq, Eq)]
pub struct Stage {
    /// The stage's maximum grace period.
    pub seconds: u32,
    /// Each pod's UID and grace period in seconds.
    pub pods: Vec<(String, i64)>,
}

/// The stages by their lowest priority. The first stage also includes pods below its priority.
pub fn of(grace: &[(i32, u32)], pods: &[Arc<Pod>]) -> BTreeMap<i32, Stage> {
    let empty = |&(priority, seconds)| (priority, Stage { seconds, pods: Vec::new() });
    let mut stages: BTreeMap<i32, Stage> = grace.iter().map(empty).collect();
    let lowest = stages.keys().next().copied().unwrap_or_default();
    for pod in pods {
        let spec = pod.spec.as_ref();
        let priority = spec.and_then(|spec| spec.priority).unwrap_or(0).max(lowest);
        let own = spec.and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30);
        if let Some((_, stage)) = stages.range_mut(..=priority).next_back() {
            stage.pods.push((pod.uid().unwrap_or_default(), own.min(stage.seconds.into())));
        }
    }
    stages
}

/// The same stages, in which each pod has its own grace period.
pub fn without_limits(grace: &[(i32, u32)], pods: &[Arc<Pod>]) -> BTreeMap<i32, Stage> {
    let unlimited = Vec::from_iter(grace.iter().map(|&(priority, _)| (priority, u32::MAX)));
    let mut stages = of(&unlimited, pods);
    for stage in stages.values_mut() {
        let longest = stage.pods.iter().map(|(_, seconds)| *seconds).max().unwrap_or(0);
        stage.seconds = u32::try_from(longest).unwrap_or(0);
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pods_are_staged_by_priority_with_the_shorter_grace_period() {
        let pod = |(uid, priority, grace): (&str, i32, i64)| {
            let spec = json!({"priority": priority, "terminationGracePeriodSeconds": grace});
            Arc::new(
                serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap(),
            )
        };
        let pods = [("high", 100, 30), ("below", -5, 3), ("between", 99, 60)].map(pod);
        let first = Stage { seconds: 20, pods: vec![("below".into(), 3), ("between".into(), 20)] };
        let last = Stage { seconds: 5, pods: vec![("high".into(), 5)] };
        assert_eq!(of(&[(100, 5), (0, 20)], &pods), [(0, first), (100, last)].into());
    }
}
