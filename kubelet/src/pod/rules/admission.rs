//! Kubelet admission: whether the node accepts a new pod.
//!
//! The scheduler ensures that a pod fits. A pod that bypassed it by setting `nodeName` may not fit; it fails at once,
//! so that its controller can create another.

use crate::pod::spec::resources::{Amount, pod_requests};
use k8s_openapi::api::core::v1::Pod;
use rkube_api::host_port::HostPort;
use rkube_api::sysctl;
use std::sync::Arc;

/// Why the node rejects a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The reason in the pod's status and in an event.
    pub reason: String,
    /// The human-readable message.
    pub message: String,
}

/// The node's capacity for pods.
#[derive(Clone, Copy, Debug)]
pub struct NodeCapacity {
    /// CPU and memory.
    pub capacity: Amount,
    /// The maximum number of pods.
    pub pods: usize,
}

/// Rejects a pod for another operating system, or with a sysctl that the node does not allow.
pub fn check_support(pod: &Pod, unsafe_sysctls: &[sysctl::Pattern]) -> Result<(), Rejection> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    if let Some(os) = spec.os.as_ref().filter(|os| os.name != "linux") {
        let message = format!("the pod requires {}, and this node runs Linux", os.name);
        return Err(Rejection { reason: "PodOSNotSupported".into(), message });
    }
    let mut sysctls = spec.security_context.iter().flat_map(|s| s.sysctls.iter().flatten());
    match sysctls.find(|wanted| !sysctl::is_allowed(&wanted.name, unsafe_sysctls)) {
        Some(forbidden) => Err(Rejection {
            reason: "SysctlForbidden".into(),
            message: format!(
                "forbidden sysctl: {:?} not allowlisted; see the node's --allowed-unsafe-sysctls",
                forbidden.name
            ),
        }),
        None => Ok(()),
    }
}

/// Checks that a pod fits beside the node's other pods.
///
/// # Errors
/// Names the insufficient resource, or reports a host port conflict.
pub fn admit(pod: &Pod, others: &[Arc<Pod>], node: NodeCapacity) -> Result<(), Rejection> {
    let wanted = pod_requests(pod);
    let taken: Vec<Amount> = others.iter().map(|other| pod_requests(other)).collect();
    let used = |part: fn(&Amount) -> Option<i64>| taken.iter().filter_map(part).sum::<i64>();
    let cpu = |a: &Amount| a.cpu_milli;
    let memory = |a: &Amount| a.memory;
    for (name, requested, used, capacity) in [
        ("pods", 1, others.len() as i64, node.pods as i64),
        ("cpu", cpu(&wanted).unwrap_or(0), used(cpu), cpu(&node.capacity).unwrap_or(i64::MAX)),
        (
            "memory",
            memory(&wanted).unwrap_or(0),
            used(memory),
            memory(&node.capacity).unwrap_or(i64::MAX),
        ),
    ] {
        if requested > 0 && requested > capacity.saturating_sub(used) {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            );
            return Err(Rejection { reason: format!("OutOf{name}"), message });
        }
    }
    let ports = |pod: &Pod| pod.spec.as_ref().map(HostPort::of).unwrap_or_default();
    let taken: Vec<HostPort> = others.iter().flat_map(|other| ports(other)).collect();
    if ports(pod).iter().any(|port| taken.iter().any(|other| port.collides(other))) {
        Err(Rejection {
            reason: "NodePorts".into(),
            message: "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports".into(),
        })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(cpu: &str, ports: Value) -> Arc<Pod> {
        let container =
            json!({"name": "c", "ports": ports, "resources": {"requests": {"cpu": cpu}}});
        Arc::new(serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap())
    }

    fn port(number: i32, ip: &str) -> Value {
        json!([{"containerPort": 80, "hostPort": number, "hostIP": ip}])
    }

    #[test]
    fn admission_requires_capacity_and_free_host_ports() {
        let capacity = Amount { cpu_milli: Some(1000), memory: Some(1 << 30) };
        let node = NodeCapacity { capacity, pods: 2 };
        let first = [pod("600m", port(8080, "127.0.0.1"))];
        let outcome = |others: &[Arc<Pod>], new: Arc<Pod>| match admit(&new, others, node) {
            Ok(()) => "ok".to_owned(),
            Err(rejection) => rejection.reason,
        };
        assert_eq!(outcome(&first, pod("400m", port(8081, ""))), "ok");
        assert_eq!(outcome(&first, pod("400m", port(8080, "127.0.0.2"))), "ok");
        assert_eq!(outcome(&first, pod("400m", port(8080, ""))), "NodePorts");
        assert_eq!(outcome(&first, pod("500m", json!([]))), "OutOfcpu");
        assert_eq!(
            outcome(&[pod("0", json!([])), pod("0", json!([]))], pod("0", json!([]))),
            "OutOfpods"
        );
        let why = admit(&pod("500m", json!([])), &first, node).unwrap_err().message;
        assert_eq!(
            why,
            "Node didn't have enough resource: cpu, requested: 500, used: 600, capacity: 1000"
        );
    }
}
