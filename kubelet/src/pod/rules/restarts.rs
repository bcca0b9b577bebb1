//! Decides whether an exited container is restarted: by its own rules, its own policy or its pod's.
//!
//! A `RestartAllContainers` rule begins a new round, in which the pod starts again from its first init container. Each
//! instance records its round in an annotation, so the round survives an agent restart.

use crate::pod::spec::containers::{Role, find, specs};
use crate::pod::spec::labels::ROUND;
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, Pod};
use rkube_cri as cri;

/// The pod condition that is true while all containers are being restarted.
pub const CONDITION: &str = "AllContainersRestarting";
const RESTART_ALL: &str = "RestartAllContainers";

/// Whether a container of the pod has a rule that restarts all containers.
pub fn may_restart_all(pod: &Pod) -> bool {
    let mut rules = specs(pod).flat_map(|(spec, _)| spec.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL)
}

/// Whether this exit restarts all containers of the pod.
pub fn restarts_all(pod: &Pod, ended: &cri::Container) -> bool {
    matching_rule(pod, ended).is_some_and(|rule| rule.action == RESTART_ALL)
}

/// The number of times that all containers of the pod had been restarted when this instance was created.
pub fn round(instance: &cri::Container) -> u32 {
    instance.annotations.get(ROUND).and_then(|round| round.parse().ok()).unwrap_or(0)
}

fn matching_rule<'a>(pod: &'a Pod, ended: &cri::Container) -> Option<&'a ContainerRestartRule> {
    let (spec, _) = find(pod, &ended.name)?;
    spec.restart_policy_rules.iter().flatten().find(|rule| is_met(rule, ended.exit_code))
}

/// Whether a container with this role is restarted after it exited.
pub fn restarts_after(pod: &Pod, role: Role, ended: &cri::Container) -> bool {
    if matching_rule(pod, ended).is_some() {
        return true;
    }
    let spec = find(pod, &ended.name).map(|(spec, _)| spec);
    let code = ended.exit_code;
    match (role, policy(pod, spec)) {
        (Role::Sidecar, _) => true,
        (Role::Ephemeral, _) => false,
        (Role::Init, "Never") | (Role::Main, "Never") => false,
        (Role::Init, _) | (Role::Main, "OnFailure") => code != 0,
        (Role::Main, _) => true,
    }
}

fn policy<'a>(pod: &'a Pod, container: Option<&'a Container>) -> &'a str {
    let own = container.and_then(|spec| spec.restart_policy.as_deref());
    let of_pod = || pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    own.or_else(of_pod).unwrap_or("Always")
}

fn is_met(rule: &ContainerRestartRule, code: i32) -> bool {
    rule.exit_codes.as_ref().is_some_and(|codes| {
        let is_named = codes.values.as_ref().is_some_and(|values| values.contains(&code));
        is_named == (codes.operator == "In")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn container_restart_policy_and_rules_override_the_pod_policy() {
        let restarts = |of_pod: &str, own: Value| {
            let mut container = own;
            container["name"] = "a".into();
            let spec = json!({"restartPolicy": of_pod, "containers": [container]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            [0, 1, 42].map(|exit_code| {
                let ended = cri::Container { name: "a".into(), exit_code, ..Default::default() };
                restarts_after(&pod, Role::Main, &ended)
            })
        };
        assert_eq!(restarts("Always", json!({})), [true, true, true]);
        assert_eq!(restarts("Always", json!({"restartPolicy": "Never"})), [false; 3]);
        assert_eq!(restarts("Never", json!({"restartPolicy": "OnFailure"})), [false, true, true]);
        let with_rule = |operator: &str| {
            let codes = json!({"operator": operator, "values": [42]});
            let rules = json!([{"action": "Restart", "exitCodes": codes}]);
            restarts("Always", json!({"restartPolicy": "Never", "restartPolicyRules": rules}))
        };
        assert_eq!(with_rule("In"), [false, false, true]);
        assert_eq!(with_rule("NotIn"), [true, true, false]);
    }
}
