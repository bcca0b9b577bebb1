//! Decides the action for a pod from the pod alone, and builds its status.

use crate::node::seconds;
use jiff::Timestamp;
use kube::core::Object;
use rkube_api::extensions::kept::{self, Control, Rest};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// The decoded subset of a pod; other fields are skipped.
pub type Pod = Object<Spec, Status>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spec {
    pub node_name: String,
    pub host_network: bool,
    pub restart_policy: String,
    pub init_containers: Vec<Container>,
    pub containers: Vec<Container>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    pub name: String,
    pub image: String,
    pub restart_policy: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    pub phase: String,
    #[serde(rename = "podIP")]
    pub pod_ip: String,
    pub conditions: Vec<Condition>,
    #[serde(rename = "containerStatuses")]
    pub containers: Vec<ContainerStatus>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatus {
    pub restart_count: u32,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
}

/// The pod's IPv4 address, if it has one.
pub fn address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.status.as_ref()?.pod_ip.parse().ok()
}

/// The action for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The pod is new on its node: report it as Running or Succeeded.
    Report,
    /// The pod is terminating: its containers stop instantly, so delete the object.
    Remove,
    /// No action.
    Ignore,
}

/// Decides what to do about a pod that is bound to a simulated node.
pub fn decide(pod: &Pod) -> Action {
    let metadata = &pod.metadata;
    if metadata.deletion_timestamp.is_some() {
        // With a grace period of 0 it was deleted already and only waits for its finalizers.
        return match metadata.deletion_grace_period_seconds {
            Some(0) => Action::Ignore,
            _ => Action::Remove,
        };
    }
    match pod.status.as_ref().map_or("", |status| &status.phase) {
        "" | "Pending" => Action::Report,
        "Running" if !follows_controls(pod) => Action::Report,
        _ => Action::Ignore,
    }
}

/// The control of each container; empty unless they are [kept] ones.
fn controls(pod: &Pod) -> Vec<(&Container, Control)> {
    let by_name = kept::controls(&pod.metadata);
    if by_name.is_empty() {
        return Vec::new();
    }
    pod.spec
        .containers
        .iter()
        .map(|c| (c, by_name.get(&c.name).copied().unwrap_or_default()))
        .collect()
}

fn follows_controls(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    controls(pod).iter().zip(&status.containers).all(|((container, control), reported)| {
        let condition = status.conditions.iter().find(|c| c.kind == kept::key(&container.name));
        reported.restart_count == control.from
            && condition.is_some_and(|c| (c.status == "False") == control.stopped)
    })
}

/// Like [`decide`], for a node that has just started. The node controller marks the pods of an unreachable node as not
/// ready, and the node has to revert that. Later changes of a running pod's status are kept, so that a test can make them.
pub fn decide_at_start(pod: &Pod) -> Action {
    let is_unready = |c: &Condition| c.kind == "Ready" && c.status != "True";
    let is_marked = |s: &Status| s.phase == "Running" && s.conditions.iter().any(is_unready);
    if pod.metadata.deletion_timestamp.is_none() && pod.status.as_ref().is_some_and(is_marked) {
        Action::Report
    } else {
        decide(pod)
    }
}

/// The status patch that reports all containers as running and ready. If the restart policy is not `Always`, it reports
/// them as completed successfully instead. A kept container runs unless it is stopped.
pub fn report(pod: &Pod, host: Ipv4Addr, address: Ipv4Addr, now: Timestamp) -> Value {
    let now = seconds(now);
    let host = host.to_string();
    let address = address.to_string();
    let controls = controls(pod);
    let runs = if controls.is_empty() {
        matches!(pod.spec.restart_policy.as_str(), "" | "Always")
    } else {
        controls.iter().any(|(_, control)| !control.stopped)
    };
    let is_stopped =
        |c: &Container| controls.iter().any(|(o, control)| o.name == c.name && control.stopped);
    let condition = |kind: &str| {
        let holds = runs || !matches!(kind, "Ready" | "ContainersReady");
        let mut condition = json!({
            "type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": now,
        });
        if !holds {
            condition["reason"] = "PodCompleted".into();
        }
        condition
    };
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let mut status = json!({
        "phase": if runs || !controls.is_empty() { "Running" } else { "Succeeded" },
        "startTime": now,
        "hostIP": host,
        "hostIPs": [{"ip": host}],
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": (["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"]
            .map(condition)),
        "containerStatuses": statuses(uid, &pod.spec.containers, |c| runs && !is_stopped(c), runs, &now),
    });
    for (index, (container, control)) in controls.iter().enumerate() {
        status["containerStatuses"][index]["restartCount"] = control.from.into();
        let own = json!({
            "type": kept::key(&container.name), "status": if control.stopped { "False" } else { "True" },
            "reason": control.stopped.then_some(Rest::Stopped.as_str()), "lastTransitionTime": now,
        });
        status["conditions"].as_array_mut().into_iter().for_each(|all| all.push(own.clone()));
    }
    if !pod.spec.init_containers.is_empty() {
        let sidecar = |c: &Container| runs && c.restart_policy.as_deref() == Some("Always");
        status["initContainerStatuses"] =
            statuses(uid, &pod.spec.init_containers, sidecar, true, &now);
    }
    // The UID makes the server reject the patch for another pod of the same name.
    json!({"metadata": {"uid": uid}, "status": status})
}

fn statuses(
    uid: &str,
    all: &[Container],
    runs: impl Fn(&Container) -> bool,
    ready: bool,
    now: &str,
) -> Value {
    let status = |container: &Container| {
        let id = format!("hollow://{uid}-{}", container.name);
        let running = runs(container);
        let state = if running {
            json!({"running": {"startedAt": now}})
        } else {
            json!({"terminated": {
                "exitCode": 0, "reason": "Completed", "containerID": id,
                "startedAt": now, "finishedAt": now,
            }})
        };
        json!({
            "name": container.name, "image": container.image, "imageID": container.image,
            "containerID": id, "restartCount": 0, "ready": ready, "started": running,
            "state": state,
        })
    };
    all.iter().map(status).collect()
}

/// The options for deleting exactly this pod immediately.
pub fn removal(uid: &str) -> Value {
    json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(mut value: Value) -> Pod {
        if value["spec"].is_null() {
            value["spec"] = json!({});
        }
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn action_follows_from_phase_and_deletion_state() {
        let ending = |grace: i64| json!({"deletionTimestamp": "2026-11-21T10:00:00Z", "deletionGracePeriodSeconds": grace});
        let cases = [
            (json!({"metadata": {}}), Action::Report),
            (json!({"metadata": {}, "status": {"phase": "Pending"}}), Action::Report),
            (json!({"metadata": {}, "status": {"phase": "Running"}}), Action::Ignore),
            (json!({"metadata": {}, "status": {"phase": "Failed"}}), Action::Ignore),
            (json!({"metadata": ending(30), "status": {"phase": "Running"}}), Action::Remove),
            (json!({"metadata": ending(30), "status": {"phase": "Pending"}}), Action::Remove),
            (json!({"metadata": ending(0), "status": {"phase": "Running"}}), Action::Ignore),
        ];
        for (value, action) in cases {
            assert_eq!(decide(&pod(value.clone())), action, "{value}");
        }
    }

    #[test]
    fn unready_pod_is_reported_again_only_when_its_node_starts() {
        let conditions = json!([{"type": "Ready", "status": "False"}]);
        let pod =
            pod(json!({"metadata": {}, "status": {"phase": "Running", "conditions": conditions}}));
        assert_eq!([decide_at_start(&pod), decide(&pod)], [Action::Report, Action::Ignore]);
    }

    #[test]
    fn every_container_is_reported() {
        let pod = pod(json!({
            "metadata": {"uid": "u"},
            "spec": {
                "initContainers": [
                    {"name": "i", "image": "a"},
                    {"name": "s", "image": "a", "restartPolicy": "Always"},
                ],
                "containers": [{"name": "c", "image": "a"}],
            },
        }));
        let host = Ipv4Addr::new(127, 1, 0, 1);
        let patch = report(&pod, host, Ipv4Addr::new(100, 64, 0, 9), Timestamp::UNIX_EPOCH);
        let status = &patch["status"];
        assert_eq!(status["podIP"], "100.64.0.9");
        assert_eq!(status["hostIPs"][0]["ip"], "127.1.0.1");
        assert_eq!(status["containerStatuses"][0]["ready"], true);
        assert!(status["containerStatuses"][0]["state"]["running"].is_object());
        assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["exitCode"], 0);
        assert!(status["initContainerStatuses"][1]["state"]["running"].is_object());
        assert_eq!(status["conditions"].as_array().unwrap().len(), 4);
        assert_eq!(patch["metadata"]["uid"], "u");
    }

    #[test]
    fn pod_succeeds_at_once_unless_restart_policy_is_always() {
        let host = Ipv4Addr::new(127, 1, 0, 1);
        for (policy, phase, ready) in
            [("Always", "Running", "True"), ("OnFailure", "Succeeded", "False")]
        {
            let spec =
                json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "a"}]});
            let pod = pod(json!({"metadata": {}, "spec": spec}));
            let status = report(&pod, host, host, Timestamp::UNIX_EPOCH)["status"].take();
            assert_eq!(
                (&status["phase"], &status["conditions"][3]["status"]),
                (&phase.into(), &ready.into())
            );
            let state = &status["containerStatuses"][0]["state"];
            assert_eq!(state["terminated"]["exitCode"].is_null(), phase == "Running");
        }
    }
}
