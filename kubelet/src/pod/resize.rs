//! Other amounts of CPU and memory for a pod that runs (`pods/resize`).
//!
//! Three amounts are told apart for each container: what its spec desires, what the node has
//! allocated to it, and what its instance was given. A pod works with what is allocated; a desire
//! becomes an allocation once the node has room for it, and then the instance is given it, in place
//! or by a restart, as its `resizePolicy` says.

use super::resources::Amount;
use crate::pod::containers::specs;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Conditions that are there while a resize waits or is carried out.
pub const CONDITIONS: [&str; 2] = [PENDING, IN_PROGRESS];
/// The node does not give what is desired, for now or ever.
pub const PENDING: &str = "PodResizePending";
/// What is allocated is not yet what the containers have.
pub const IN_PROGRESS: &str = "PodResizeInProgress";

/// By container name.
pub type Amounts = BTreeMap<String, ResourceRequirements>;

/// Why a desire is not an allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// `Deferred` or `Infeasible`.
    pub reason: &'static str,
    /// What there is too little of.
    pub message: String,
}

/// What the pod's spec says.
pub fn amounts(pod: &Pod) -> Amounts {
    let of = |c: &Container| c.resources.clone().unwrap_or_default();
    specs(pod).map(|(container, _)| (container.name.clone(), of(container))).collect()
}

/// What a former process of ours has allocated, as far as the pod's status tells.
pub fn recall(pod: &Pod) -> Amounts {
    let mut amounts = amounts(pod);
    let Some(status) = &pod.status else { return amounts };
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    for known in all {
        let asked = known.allocated_resources.as_ref();
        if let (Some(known_amounts), Some(entry)) = (&known.resources, amounts.get_mut(&known.name))
        {
            *entry = known_amounts.clone();
            entry.requests = asked.cloned().or(entry.requests.take());
        }
    }
    amounts
}

/// The pod with other amounts.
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

/// Whether a node of this size, of which others have taken `taken`, has room for `wanted`.
///
/// # Errors
/// Says what there is too little of.
pub fn admit(wanted: Amount, capacity: Amount, taken: Amount) -> Result<(), Pending> {
    let asked = [
        ("memory", wanted.memory, capacity.memory, taken.memory),
        ("cpu", wanted.cpu_milli, capacity.cpu_milli, taken.cpu_milli),
    ];
    for (name, asked, capacity, _) in asked {
        let (asked, capacity) = (asked.unwrap_or(0), capacity.unwrap_or(0));
        if asked > capacity {
            let message = format!(
                "Node didn't have enough capacity: {name}, requested: {asked}, capacity: {capacity}"
            );
            return Err(Pending { reason: "Infeasible", message });
        }
    }
    for (name, asked, capacity, used) in asked {
        let (asked, capacity, used) =
            (asked.unwrap_or(0), capacity.unwrap_or(0), used.unwrap_or(0));
        if asked > 0 && asked + used > capacity {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {asked}, used: {used}, capacity: {capacity}"
            );
            return Err(Pending { reason: "Deferred", message });
        }
    }
    Ok(())
}

/// Whether a limit of memory can be set without the kernel killing for it. Both are in bytes.
///
/// # Errors
/// Says who uses more.
pub fn fits_memory(who: &str, working_set: u64, limit: i64) -> Result<(), String> {
    match i128::from(working_set) <= i128::from(limit) {
        true => Ok(()),
        false => Err(format!(
            "cannot decrease memory limits: attempting to set {who} memory limit ({limit}) below current usage ({working_set})"
        )),
    }
}

/// Whether going from one amount to another takes a restart of the container.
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
    use super::super::resources::requests;
    use super::*;
    use crate::pod::resources::pod_requests;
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
    fn what_fits_never_is_infeasible_and_what_does_not_fit_now_is_deferred() {
        let (pod, size) = (pod("2", json!({})), 1 << 30);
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
    fn allocations_are_recalled_from_the_status_and_put_in_the_spec() {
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
    fn a_restart_is_for_the_resources_whose_policy_says_so() {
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
