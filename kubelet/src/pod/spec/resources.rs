//! Converts requests and limits to kernel settings: CPU shares and quota, memory limit, `oom_score_adj`.

use super::containers::{Role, specs};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use rkube_api::object::peak;
use rkube_api::quantity::Quantity;
use rkube_cri::config::LinuxContainerResources;
use std::collections::BTreeMap;

/// The CFS period of CPU quotas, in microseconds.
pub const CFS_PERIOD_MICROS: i64 = 100_000;
const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
const MIN_QUOTA: i64 = 1_000;

/// CPU in millicores and memory in bytes; `None` where unspecified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    /// CPU in millicores.
    pub cpu_milli: Option<i64>,
    /// Memory in bytes.
    pub memory: Option<i64>,
}

impl Amount {
    fn of(list: Option<&BTreeMap<String, Text>>) -> Self {
        let get = |name: &str| list.and_then(|list| list.get(name)).map(|q| q.0.as_str());
        Self {
            cpu_milli: get("cpu").and_then(milli).filter(|v| *v > 0),
            memory: get("memory").and_then(whole).filter(|v| *v > 0),
        }
    }
}

/// A container's requests; a missing request defaults to the limit.
pub fn requests(container: &Container) -> Amount {
    let own = Amount::of(container.resources.as_ref().and_then(|r| r.requests.as_ref()));
    let limits = limits(container);
    Amount { cpu_milli: own.cpu_milli.or(limits.cpu_milli), memory: own.memory.or(limits.memory) }
}

/// A container's limits.
pub fn limits(container: &Container) -> Amount {
    Amount::of(container.resources.as_ref().and_then(|r| r.limits.as_ref()))
}

/// Parses a quantity into milli-units, rounded up; `None` if it is invalid.
pub fn milli(quantity: &str) -> Option<i64> {
    Quantity::parse(quantity).ok().map(|q| q.as_milli())
}

/// Parses a quantity into whole units, rounded up; `None` if it is invalid.
pub fn whole(quantity: &str) -> Option<i64> {
    Quantity::parse(quantity).ok().map(|q| q.value())
}

/// Converts a CPU request to CPU shares.
pub fn shares(cpu_milli: i64) -> i64 {
    (cpu_milli * 1024 / 1000).clamp(MIN_SHARES, MAX_SHARES)
}

/// Converts a CPU limit to a CFS quota in microseconds per period.
pub fn quota(cpu_milli: i64) -> i64 {
    (cpu_milli * CFS_PERIOD_MICROS / 1000).max(MIN_QUOTA)
}

/// The pod's QoS class, from its pod-level resources or, without those, from its containers.
pub fn qos_class(pod: &Pod) -> &'static str {
    let none = (Amount::default(), Amount::default());
    let amounts: Vec<(Amount, Amount)> = match pod_level(pod) {
        whole if whole != none => vec![whole],
        _ => specs(pod).map(|(container, _)| (requests(container), limits(container))).collect(),
    };
    if amounts.iter().all(|amounts| *amounts == none) {
        return "BestEffort";
    }
    let is_guaranteed = |(requests, limits): &(Amount, Amount)| {
        limits.cpu_milli.is_some() && limits.memory.is_some() && requests == limits
    };
    if amounts.iter().all(is_guaranteed) { "Guaranteed" } else { "Burstable" }
}

/// The lowest priority of a critical pod.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// A container's `oom_score_adj`, which orders OOM kills when the node runs out of memory.
pub fn oom_score_adj(pod: &Pod, container: &Container, node_memory: i64) -> i64 {
    let priority = pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0);
    if priority >= CRITICAL_PRIORITY {
        return -997;
    }
    match qos_class(pod) {
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let request = protected_memory(pod, container);
            let share = 1000 - 1000 * i128::from(request) / i128::from(node_memory.max(1));
            i64::try_from(share).unwrap_or(999).clamp(3, 999)
        }
    }
}

/// The memory request that lowers a container's `oom_score_adj`. A sidecar counts at least as much as
/// the smallest regular container, and the containers share the rest of a pod-level request equally.
fn protected_memory(pod: &Pod, container: &Container) -> i64 {
    let request = |container: &Container| requests(container).memory.unwrap_or(0);
    let with_role = |role: Role| specs(pod).filter(move |(_, r)| *r == role).map(|(c, _)| c);
    let mut own = request(container);
    if with_role(Role::Sidecar).any(|sidecar| sidecar.name == container.name) {
        own = own.max(with_role(Role::Main).map(request).min().unwrap_or(0));
    }
    let claimed = total(pod, |c| Some(requests(c).memory.unwrap_or(0))).unwrap_or(0);
    let rest = pod_level(pod).0.memory.map_or(0, |whole| (whole - claimed).max(0));
    let containers = specs(pod).filter(|(_, role)| *role != Role::Ephemeral).count();
    own + rest / i64::try_from(containers).unwrap_or(1).max(1)
}

/// A container's resources for the runtime. A pod-level limit applies to each container that has none,
/// because language runtimes size heaps and thread pools by the container's own cgroup.
pub fn linux_resources(
    pod: &Pod,
    container: &Container,
    node_memory: i64,
) -> LinuxContainerResources {
    let limits = limits(container);
    let (_, whole) = pod_level(pod);
    let cpu_limit = limits.cpu_milli.or(whole.cpu_milli);
    LinuxContainerResources {
        cpu_period: CFS_PERIOD_MICROS,
        cpu_quota: cpu_limit.map_or(0, quota),
        cpu_shares: shares(requests(container).cpu_milli.or(cpu_limit).unwrap_or(0)),
        memory_limit_in_bytes: limits.memory.or(whole.memory).unwrap_or(0),
        oom_score_adj: oom_score_adj(pod, container, node_memory),
        ..LinuxContainerResources::default()
    }
}

/// The limits of the pod-level cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodLimits {
    pub shares: i64,
    /// Microseconds per period; `None` if a container is unlimited.
    pub quota: Option<i64>,
    /// The memory limit in bytes; `None` if any container is unlimited.
    pub memory: Option<i64>,
}

impl PodLimits {
    /// Limits that cover both.
    pub fn or(self, other: Self) -> Self {
        Self {
            shares: self.shares.max(other.shares),
            quota: self.quota.zip(other.quota).map(|(one, two)| one.max(two)),
            memory: self.memory.zip(other.memory).map(|(one, two)| one.max(two)),
        }
    }
}

/// The [`peak`] of a value over the pod's containers. `None` if a container has no value.
pub fn total(pod: &Pod, get: fn(&Container) -> Option<i64>) -> Option<i64> {
    let values: Vec<_> =
        specs(pod).map(|(c, role)| Some((get(c)?, role))).collect::<Option<_>>()?;
    let main = values.iter().filter(|(_, role)| *role == Role::Main).map(|(value, _)| *value);
    let init = values.iter().filter(|(_, role)| *role != Role::Main);
    let init = init.map(|(value, role)| (*value, *role == Role::Sidecar));
    Some(peak(
        main,
        init,
        |sum, own| *sum = sum.saturating_add(*own),
        |most, own| *most = (*most).max(*own),
    ))
}

/// The pod overhead from its RuntimeClass.
fn overhead(pod: &Pod) -> Amount {
    Amount::of(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()))
}

/// The pod-level requests and limits, where specified.
pub fn pod_level(pod: &Pod) -> (Amount, Amount) {
    let own = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let limits = Amount::of(own.and_then(|own| own.limits.as_ref()));
    let requests = Amount::of(own.and_then(|own| own.requests.as_ref()));
    let requests = Amount {
        cpu_milli: requests.cpu_milli.or(limits.cpu_milli),
        memory: requests.memory.or(limits.memory),
    };
    (requests, limits)
}

fn requested(pod: &Pod) -> Amount {
    let (whole, _) = pod_level(pod);
    Amount {
        cpu_milli: whole
            .cpu_milli
            .or_else(|| total(pod, |c| Some(requests(c).cpu_milli.unwrap_or(0)))),
        memory: whole.memory.or_else(|| total(pod, |c| Some(requests(c).memory.unwrap_or(0)))),
    }
}

fn limited(pod: &Pod) -> Amount {
    let (_, whole) = pod_level(pod);
    Amount {
        cpu_milli: whole.cpu_milli.or_else(|| total(pod, |c| limits(c).cpu_milli)),
        memory: whole.memory.or_else(|| total(pod, |c| limits(c).memory)),
    }
}

/// The pod's total requests, including overhead.
pub fn pod_requests(pod: &Pod) -> Amount {
    let containers = requested(pod);
    let overhead = overhead(pod);
    Amount {
        cpu_milli: containers.cpu_milli.map(|cpu| cpu + overhead.cpu_milli.unwrap_or(0)),
        memory: containers.memory.map(|memory| memory + overhead.memory.unwrap_or(0)),
    }
}

/// Computes the limits of the pod-level cgroup.
pub fn pod_limits(pod: &Pod) -> PodLimits {
    let containers = limited(pod);
    let overhead = overhead(pod);
    let cpu = containers.cpu_milli.map(|cpu| cpu + overhead.cpu_milli.unwrap_or(0));
    PodLimits {
        shares: shares(pod_requests(pod).cpu_milli.unwrap_or(0)),
        quota: cpu.map(quota),
        memory: containers.memory.map(|memory| memory + overhead.memory.unwrap_or(0)),
    }
}

/// The pod overhead and the containers' total, for runtimes that size a VM by them.
pub fn of_sandbox(pod: &Pod) -> (LinuxContainerResources, LinuxContainerResources) {
    let sized = |requests: Amount, limits: Amount| LinuxContainerResources {
        cpu_period: CFS_PERIOD_MICROS,
        cpu_quota: limits.cpu_milli.map_or(0, quota),
        cpu_shares: shares(requests.cpu_milli.unwrap_or(0)),
        memory_limit_in_bytes: limits.memory.unwrap_or(0),
        ..LinuxContainerResources::default()
    };
    let overhead = overhead(pod);
    (sized(overhead, overhead), sized(requested(pod), limited(pod)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(containers: serde_json::Value) -> Pod {
        serde_json::from_value(json!({"spec": {"containers": containers}})).unwrap()
    }

    #[test]
    fn quantities_are_parsed_and_rounded_up() {
        let cases = [
            ("100m", Some(100), Some(1)),
            ("1.5", Some(1500), Some(2)),
            ("2", Some(2000), Some(2)),
            ("1Ki", Some(1_024_000), Some(1024)),
            ("1.5Gi", Some(1_610_612_736_000), Some(1_610_612_736)),
            ("3M", Some(3_000_000_000), Some(3_000_000)),
            ("2k", Some(2_000_000), Some(2000)),
            ("1e3", Some(1_000_000), Some(1000)),
            ("500e-3", Some(500), Some(1)),
            ("100n", Some(1), Some(1)),
            ("x", None, None),
            ("1Q", None, None),
        ];
        for (text, as_milli, as_whole) in cases {
            assert_eq!((milli(text), whole(text)), (as_milli, as_whole), "{text}");
        }
    }

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let none = pod(json!([{"name": "a"}]));
        let limits = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        let full = pod(json!([{"name": "a", "resources": limits}]));
        let part = pod(json!([{"name": "a", "resources": {"requests": {"cpu": "1"}}}]));
        assert_eq!(
            [qos_class(&none), qos_class(&full), qos_class(&part)],
            ["BestEffort", "Guaranteed", "Burstable"]
        );
    }

    fn with_pod_level(resources: serde_json::Value) -> Pod {
        let own = json!({"limits": {"cpu": "100m", "memory": "100"}});
        let containers = json!([{"name": "a"}, {"name": "b", "resources": own}]);
        serde_json::from_value(json!({"spec": {"containers": containers, "resources": resources}}))
            .unwrap()
    }

    #[test]
    fn pod_level_resources_decide_the_class_and_limit_containers_without_limits() {
        let pod = with_pod_level(json!({"limits": {"cpu": "1", "memory": "500"}}));
        assert_eq!(qos_class(&pod), "Guaranteed");
        let given = specs(&pod).map(|(container, _)| linux_resources(&pod, container, 1000));
        let given: Vec<_> =
            given.map(|r| (r.cpu_quota, r.cpu_shares, r.memory_limit_in_bytes)).collect();
        assert_eq!(given, [(100_000, 1024, 500), (10_000, 102, 100)]);
    }

    #[test]
    fn oom_scores_count_pod_level_requests_and_protect_sidecars() {
        let scores = |pod: &Pod| -> Vec<i64> {
            specs(pod).map(|(container, _)| oom_score_adj(pod, container, 1000)).collect()
        };
        assert_eq!(scores(&with_pod_level(json!({"requests": {"memory": "500"}}))), [800, 700]);
        let spec = json!({
            "initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}],
            "containers": [{"name": "a", "resources": {"requests": {"memory": "300"}}}],
        });
        assert_eq!(
            scores(&serde_json::from_value(json!({"spec": spec})).unwrap()),
            [999, 700, 700]
        );
    }

    #[test]
    fn a_pod_is_limited_when_all_its_containers_are() {
        let both = pod(json!([
            {"name": "a", "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}}},
            {"name": "b", "resources": {"limits": {"cpu": "1500m"}}},
        ]));
        assert_eq!(
            pod_limits(&both),
            PodLimits { shares: 2048, quota: Some(200_000), memory: None }
        );
    }

    #[test]
    fn pod_limits_include_overhead_and_pod_level_resources() {
        let limits = json!({"limits": {"cpu": "1", "memory": "64Mi"}});
        let mut pod = pod(json!([{"name": "a", "resources": limits}]));
        let spec = pod.spec.as_mut().unwrap();
        spec.overhead = serde_json::from_value(json!({"cpu": "500m", "memory": "32Mi"})).unwrap();
        let both = PodLimits { shares: 1536, quota: Some(150_000), memory: Some(96 << 20) };
        assert_eq!(pod_limits(&pod), both);
        assert_eq!(pod_requests(&pod).cpu_milli, Some(1500));
        let (overhead, containers) = of_sandbox(&pod);
        assert_eq!(
            (overhead.memory_limit_in_bytes, containers.memory_limit_in_bytes),
            (32 << 20, 64 << 20)
        );
        let whole = json!({"limits": {"cpu": "3", "memory": "1Gi"}});
        pod.spec.as_mut().unwrap().resources = serde_json::from_value(whole).unwrap();
        assert_eq!(pod_limits(&pod).memory, Some((1 << 30) + (32 << 20)));
        assert_eq!(pod_requests(&pod).cpu_milli, Some(3500));
    }
}
