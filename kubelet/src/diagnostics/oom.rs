//! Determines how much memory an OOM-killed container used, and which limit it reached.
//!
//! The runtime removes a container's cgroup soon after the kill. The agent reads it when the runtime reports the kill,
//! and falls back to the pod's cgroup if that was too late or the agent has restarted since.

use crate::host::cgroup::MemoryPeak;
use k8s_openapi::api::core::v1::ResourceRequirements;
use rkube_api::quantity::Quantity;
use rkube_wire::diagnostics::{OomCause, OomKill};

/// The memory limit in bytes of a container or a pod.
pub fn limit(resources: Option<&ResourceRequirements>) -> Option<u64> {
    let quantity = Quantity::parse(&resources?.limits.as_ref()?.get("memory")?.0).ok()?;
    u64::try_from(quantity.value()).ok().filter(|bytes| *bytes > 0)
}

/// What is known about a killed container.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    /// The limit in the container's spec.
    pub limit: Option<u64>,
    /// The limit in the pod's `spec.resources`.
    pub pod_limit: Option<u64>,
    /// The container's cgroup at the time of the kill.
    pub own: Option<MemoryPeak>,
    /// The pod's cgroup now.
    pub pod: Option<MemoryPeak>,
}

impl Facts {
    pub fn explain(mut self) -> OomKill {
        // The container may have been resized since.
        self.limit = self.limit.map(|now| self.own.and_then(|own| own.limit).unwrap_or(now));
        let cause = self.cause();
        let container_peak = if cause == OomCause::PodLimit {
            None
        } else {
            self.own.and_then(|cgroup| cgroup.peak)
        };
        // Without a cause, the pod's cgroup may be newer than the kill.
        let pod_peak =
            if cause == OomCause::Unknown { None } else { self.pod.and_then(|cgroup| cgroup.peak) };
        OomKill {
            cause,
            limit_bytes: if cause == OomCause::PodLimit { self.pod_limit } else { self.limit },
            peak_bytes: container_peak.or(pod_peak),
            peak_is_of_pod: container_peak.is_none() && pod_peak.is_some(),
        }
    }

    fn cause(&self) -> OomCause {
        let Facts { limit, pod_limit, own, pod } = *self;
        if limit.is_none() && pod_limit.is_none() {
            return OomCause::Node;
        }
        if reached(own, limit) {
            return OomCause::ContainerLimit;
        }
        if reached(pod, pod_limit) {
            let is_ambiguous = own.is_none() && limit.is_some() && limit < pod_limit;
            return if is_ambiguous { OomCause::Unknown } else { OomCause::PodLimit };
        }
        // The sandbox also counts toward the sum of the containers' limits, so the pod may reach that sum first.
        let threshold = if own.is_some() { pod.and_then(|pod| pod.limit) } else { limit };
        if limit.is_some() && reached(pod, threshold) {
            return OomCause::ContainerLimit;
        }
        let saw_the_kill = own.is_some() || pod.is_some_and(|pod| pod.kills > 0);
        if saw_the_kill { OomCause::Node } else { OomCause::Unknown }
    }
}

/// Whether a cgroup ran out of memory at a limit. cgroup v1 does not count that, so its peak decides.
pub fn reached(cgroup: Option<MemoryPeak>, limit: Option<u64>) -> bool {
    let (Some(cgroup), Some(limit)) = (cgroup, limit) else { return false };
    match cgroup.limit_ooms {
        Some(count) => count > 0,
        None => cgroup.peak.is_some_and(|peak| peak >= limit - limit / 20),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OomCause::{ContainerLimit, Node, PodLimit, Unknown};

    #[test]
    fn cause_and_peak_follow_from_the_cgroups() {
        let v1 = |peak, limit| Some(MemoryPeak { peak: Some(peak), limit, ..Default::default() });
        let v2 = |peak, limit, ooms| {
            v1(peak, limit).map(|v1| MemoryPeak { limit_ooms: Some(ooms), kills: 1, ..v1 })
        };
        let small = Some(100);
        let large = Some(500);
        for (limit, pod_limit, own, pod, expected) in [
            (small, None, v1(100, small), None, (ContainerLimit, small, Some(100), false)),
            (large, None, v1(100, small), None, (ContainerLimit, small, Some(100), false)),
            (small, None, None, v1(99, small), (ContainerLimit, small, Some(99), true)),
            (
                small,
                None,
                v2(90, small, 0),
                v2(100, small, 1),
                (ContainerLimit, small, Some(90), false),
            ),
            (small, None, v1(40, small), v1(300, large), (Node, small, Some(40), false)),
            (small, None, None, v2(100, small, 0), (Node, small, Some(100), true)),
            (None, None, None, v1(700, None), (Node, None, Some(700), true)),
            (None, large, v1(80, None), v1(500, large), (PodLimit, large, Some(500), true)),
            (small, large, None, v1(500, large), (Unknown, small, None, false)),
            (small, None, None, v1(3, small), (Unknown, small, None, false)),
        ] {
            let facts = Facts { limit, pod_limit, own, pod };
            let OomKill { cause, limit_bytes, peak_bytes, peak_is_of_pod } = facts.explain();
            assert_eq!((cause, limit_bytes, peak_bytes, peak_is_of_pod), expected, "{facts:?}");
        }
    }
}
