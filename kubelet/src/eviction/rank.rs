//! Selects the pod to evict and builds its status message. Pure.

use super::evaluator::Observation;
use super::signal::Signal;
use super::thresholds::Threshold;
use crate::pod::spec::resources::CRITICAL_PRIORITY;
use rkube_api::quantity::{Format, Quantity};
use std::cmp::Reverse;

/// A pod is evicted for a full disk only if it uses this part of the threshold.
const MIN_SHARE_DIVISOR: u64 = 20;

/// A pod and its usage of the starved resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidate {
    pub uid: String,
    pub priority: i32,
    pub used: u64,
    pub requested: u64,
    pub containers: Vec<ContainerUsage>,
}

/// One container's usage and request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerUsage {
    pub name: String,
    pub used: u64,
    pub requested: u64,
}

/// The pod to evict. Pods that exceed their request come first, then lower priority, then the largest usage above the
/// request.
pub fn first(candidates: Vec<Candidate>, signal: Signal) -> Option<Candidate> {
    let evictable = candidates.into_iter().filter(|pod| pod.priority < CRITICAL_PRIORITY);
    evictable.min_by_key(|pod| {
        // PIDs cannot be requested.
        let is_above = signal != Signal::Pids && pod.used > pod.requested;
        let above = i128::from(pod.used) - i128::from(pod.requested);
        (!is_above, pod.priority, Reverse(above))
    })
}

/// The pods whose eviction helps against a full disk: none unless together they can end the shortage, and none that has
/// only a small part of the threshold.
pub fn worth_evicting(
    mut candidates: Vec<Candidate>,
    threshold: &Threshold,
    seen: Observation,
) -> Vec<Candidate> {
    let required = threshold.required(seen.capacity);
    candidates.retain(|pod| pod.priority < CRITICAL_PRIORITY);
    candidates.retain(|pod| pod.used > 0 && pod.used >= required / MIN_SHARE_DIVISOR);
    let evictable: u64 = candidates.iter().map(|pod| pod.used).sum();
    if seen.available.saturating_add(evictable) < required {
        candidates.clear();
    }
    candidates
}

/// The status message of an evicted pod.
pub fn message(threshold: &Threshold, seen: Observation, pod: &Candidate) -> String {
    let resource = threshold.signal.resource();
    let mut text = format!("The node was low on resource: {resource}. ");
    let wanted = threshold.required(seen.capacity);
    let free = seen.available;
    text += &format!(
        "Threshold quantity: {}, available: {}. ",
        format_quantity(wanted),
        format_quantity(free)
    );
    for part in pod.containers.iter().filter(|part| part.used > part.requested) {
        let name = &part.name;
        let used = format_quantity(part.used);
        let requested = format_quantity(part.requested);
        text += &format!(
            "Container {name} was using {used}, request is {requested}, has larger consumption of \
             {resource}. "
        );
    }
    text
}

/// Formats a number as a binary SI quantity.
pub fn format_quantity(amount: u64) -> String {
    let quantity = Quantity::from_i64(i64::try_from(amount).unwrap_or(i64::MAX));
    quantity.with_format(Format::BinarySi).to_string()
}

#[cfg(test)]
mod tests {
    use super::super::thresholds::thresholds;
    use super::*;
    use crate::config::KubeletConfig;

    fn pod(uid: &str, priority: i32, used: u64, requested: u64) -> Candidate {
        Candidate { uid: uid.into(), priority, used, requested, containers: Vec::new() }
    }

    #[test]
    fn pods_are_ranked_by_exceeding_request_then_priority_then_usage() {
        let order = |mut pods: Vec<Candidate>, signal| {
            let mut order = Vec::new();
            while let Some(next) = first(pods.clone(), signal) {
                pods.retain(|pod| pod.uid != next.uid);
                order.push(next.uid);
            }
            order.join(" ")
        };
        let pods = vec![
            pod("modest", 0, 100, 200),
            pod("important", 10, 900, 100),
            pod("greedy", 0, 500, 100),
            pod("less-greedy", 0, 600, 300),
            pod("critical", CRITICAL_PRIORITY, 5000, 0),
        ];
        assert_eq!(order(pods.clone(), Signal::Memory), "greedy less-greedy important modest");
        assert_eq!(order(pods, Signal::Pids), "greedy less-greedy modest important");
    }

    #[test]
    fn pod_is_evicted_for_a_full_disk_only_if_that_helps() {
        let thresholds = thresholds(&KubeletConfig::default()).unwrap();
        let disk = thresholds.iter().find(|t| t.signal == Signal::NodeFs).unwrap();
        let pods = vec![
            pod("innocent", -1, 32 << 10, 0),
            pod("writer", 0, 30 << 20, 0),
            pod("critical", CRITICAL_PRIORITY, 500 << 20, 0),
        ];
        // The threshold is 50 MiB.
        let worth = |available: u64| {
            let seen = Observation { available, capacity: 1000 << 20 };
            Vec::from_iter(worth_evicting(pods.clone(), disk, seen).into_iter().map(|pod| pod.uid))
        };
        assert_eq!(worth((50 << 20) - 1), ["writer"]);
        assert_eq!(worth(20 << 20), ["writer"]);
        assert!(worth(19 << 20).is_empty());
    }

    #[test]
    fn eviction_message_matches_upstream() {
        let thresholds = thresholds(&KubeletConfig::default()).unwrap();
        let memory = thresholds.iter().find(|t| t.signal == Signal::Memory).unwrap();
        let part =
            |name: &str, used, requested| ContainerUsage { name: name.into(), used, requested };
        let containers = vec![part("app", 300 << 20, 0), part("modest", 1 << 20, 2 << 20)];
        let pod = Candidate { containers, ..Candidate::default() };
        let seen = Observation { available: 225_800 << 10, capacity: 8 << 30 };
        let expected = "The node was low on resource: memory. Threshold quantity: 100Mi, available: \
            225800Ki. Container app was using 300Mi, request is 0, has larger consumption of memory. ";
        assert_eq!(message(memory, seen, &pod), expected);
    }
}
