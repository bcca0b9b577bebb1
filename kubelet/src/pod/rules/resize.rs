//! In-place resize of a running pod's CPU and memory (`pods/resize`).
//!
//! Each container has three sets of resources: desired (its spec), allocated (by the node) and actual (applied to its
//! instance). A pod runs with the allocated resources. Desired resources are allocated once they fit on the node, and
//! are then applied in place or by a restart, according to `resizePolicy`.

use crate::pod::spec::containers::specs;
use crate::pod::spec::resources::Amount;
use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use rkube_api::object::typed::container_statuses;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The pod conditions that are present while a resize is pending or in progress.
pub const CONDITIONS: [&str; 2] = [PENDING, IN_PROGRESS];
/// The desired resources are not allocated, temporarily or permanently.
pub const PENDING: &str = "PodResizePending";
/// The allocated resources are not yet applied to the containers.
pub const IN_PROGRESS: &str = "PodResizeInProgress";

/// Resources by container name.
pub type Amounts = BTreeMap<String, ResourceRequirements>;

/// Why the desired resources are not allocated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// `Deferred` or `Infeasible`.
    pub reason: &'static str,
    /// Names the insufficient resource.
    pub message: String,
}

/// The resources in the pod's spec.
pub fn amounts(pod: &Pod) -> Amounts {
    let of = |c: &Container| c.resources.clone().unwrap_or_default();
    specs(pod).map(|(container, _)| (container.name.clone(), of(container))).collect()
}

/// Recovers from the pod's status what the previous agent process allocated.
pub fn recall(pod: &Pod) -> Amounts {
    let mut amounts = amounts(pod);
    let Some(status) = &pod.status else { return amounts };
    for known in container_statuses(status) {
        let allocated = known.allocated_resources.as_ref();
        if let (Some(known_amounts), Some(entry)) = (&known.resources, amounts.get_mut(&known.name))
        {
            *entry = known_amounts.clone();
            entry.requests = allocated.cloned().or(entry.requests.take());
        }
    }
    amounts
}

/// A copy of the pod with these resources.
pub fn with(pod: &Arc<Pod>, amounts: &Amounts) -> Arc<Pod> {
    if self::amounts(pod) == *amounts {
        return pod.clone();
    }
    let mut changed = pod.as_ref().clone();
    if let Some(spec) = &mut changed.spec {
        let init = spec.init_containers.iter_mut().flatten();
        for container in init.chain(&mut spec.containers) {
            if let Some(amount) = amounts.get(&container.name) {
                container.resources = Some(amount.clone());
            }
        }
    }
    Arc::new(changed)
}

/// Checks that `wanted` fits on a node of this capacity, of which other pods use `taken`.
///
/// # Errors
/// Names the insufficient resource.
pub fn admit(wanted: Amount, capacity: Amount, taken: Amount) -> Result<(), Pending> {
    let resources = [
        ("memory", wanted.memory, capacity.memory, taken.memory),
        ("cpu", wanted.cpu_milli, capacity.cpu_milli, taken.cpu_milli),
    ];
    for (name, request, capacity, _) in resources {
        let requested = request.unwrap_or(0);
        let capacity = capacity.unwrap_or(0);
        if requested > capacity {
            let message = format!(
                "Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}"
            );
            return Err(Pending { reason: "Infeasible", message });
        }
    }
    for (name, requested, capacity, used) in resources {
        let request = requested.unwrap_or(0);
        let capacity = capacity.unwrap_or(0);
        let used = used.unwrap_or(0);
        if request > 0 && request + used > capacity {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {request}, used: {used}, capacity: {capacity}"
            );
            return Err(Pending { reason: "Deferred", message });
        }
    }
    Ok(())
}

/// Checks that a memory limit can be set without causing an OOM kill. Both values are in bytes.
///
/// # Errors
/// `subject` uses more than the limit.
pub fn fits_memory(subject: &str, working_set: u64, limit: i64) -> Result<()> {
    if i128::from(working_set) <= i128::from(limit) {
        Ok(())
    } else {
        Err(anyhow!(
            "cannot decrease memory limits: attempting to set {subject} memory limit ({limit}) below current usage ({working_set})"
        ))
    }
}

/// Whether a change of resources requires a restart of the container.
pub fn needs_restart(
    container: &Container,
    from: &ResourceRequirements,
    to: &ResourceRequirements,
) -> bool {
    let amount = |amounts: &ResourceRequirements, name: &str| {
        let get = |list: &Option<BTreeMap<_, _>>| list.as_ref().and_then(|l| l.get(name)).cloned();
        (get(&amounts.requests), get(&amounts.limits))
    };
    let restarts = container.resize_policy.iter().flatten();
    restarts
        .filter(|policy| policy.restart_policy == "RestartContainer")
        .any(|policy| amount(from, &policy.resource_name) != amount(to, &policy.resource_name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::spec::resources::pod_requests;
    use crate::pod::spec::resources::requests;
    use serde_json::json;

    fn pod(cpu: &str, status: serde_json::Value) -> Arc<Pod> {
        let resources = json!({"requests": {"cpu": cpu, "memory": "10Mi"}});
        let pod = json!({
            "spec": {"containers": [{"name": "a", "resources": resources}, {"name": "b", "resources": {}}]},
            "status": status,
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn amount(cpu_milli: i64, memory: i64) -> Amount {
        Amount { cpu_milli: Some(cpu_milli), memory: Some(memory) }
    }

    #[test]
    fn resize_is_infeasible_above_capacity_and_deferred_above_free_resources() {
        let pod = pod("2", json!({}));
        let size = 1 << 30;
        assert_eq!(admit(pod_requests(&pod), amount(2000, size), amount(0, 0)), Ok(()));
        let pending = admit(pod_requests(&pod), amount(1000, size), amount(0, 0)).unwrap_err();
        assert_eq!(pending.reason, "Infeasible");
        let message = "Node didn't have enough capacity: cpu, requested: 2000, capacity: 1000";
        assert_eq!(pending.message, message);
        let pending = admit(pod_requests(&pod), amount(3000, size), amount(1500, 0)).unwrap_err();
        assert_eq!(pending.reason, "Deferred");
        assert!(pending.message.ends_with("requested: 2000, used: 1500, capacity: 3000"));
    }

    #[test]
    fn allocations_are_restored_from_status_and_applied_to_spec() {
        let resources = json!({"requests": {"cpu": "1", "memory": "10Mi"}});
        let status = json!({"containerStatuses": [{
            "name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "resources": resources, "allocatedResources": {"cpu": "1500m", "memory": "10Mi"},
        }]});
        let desired = pod("2", status);
        let allocated = recall(&desired);
        let worked_with = with(&desired, &allocated);
        let container = &worked_with.spec.as_ref().unwrap().containers[0];
        assert_eq!(requests(container).cpu_milli, Some(1500));
        assert_eq!(with(&worked_with, &amounts(&desired)).spec, desired.spec);
    }

    #[test]
    fn resize_restarts_only_for_resources_with_a_restart_policy() {
        let container: Container = serde_json::from_value(json!({
            "name": "a",
            "resizePolicy": [
                {"resourceName": "cpu", "restartPolicy": "NotRequired"},
                {"resourceName": "memory", "restartPolicy": "RestartContainer"},
            ],
        }))
        .unwrap();
        let of = |cpu: &str, memory: &str| {
            serde_json::from_value(json!({"limits": {"cpu": cpu, "memory": memory}})).unwrap()
        };
        assert!(!needs_restart(&container, &of("1", "1Gi"), &of("2", "1Gi")));
        assert!(needs_restart(&container, &of("1", "1Gi"), &of("1", "2Gi")));
    }
}
