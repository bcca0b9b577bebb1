//! What the console keeps of a pod.

use super::{AppType, Owner};
use crate::ui::Tone;
use crate::usage::Amount;
use jiff::Timestamp;
use rkube_api::extensions::compose::workload_of;
use rkube_api::extensions::kept::Rest;
use rkube_api::object::{
    claims_of, condition, controller, is_finished, is_ready, is_sidecar, is_terminating, list,
    name, number, text,
};
use rkube_compose_planner::labels;
use rkube_why::object::time;
use serde_json::Value;

const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

#[derive(Clone, Debug, PartialEq)]
pub struct Pod {
    pub name: String,
    pub uid: String,
    /// Empty until the pod is scheduled.
    pub node: String,
    pub node_ip: String,
    /// The columns STATUS and READY of `get pods`.
    pub status: String,
    pub readiness: String,
    pub tone: Tone,
    pub is_ready: bool,
    /// Whether the phase is Succeeded or Failed, or all kept containers are at rest.
    pub is_finished: bool,
    pub is_terminating: bool,
    pub created: Option<Timestamp>,
    /// The workload of the pod's Compose service.
    pub service: Option<String>,
    /// The name of the object that controls the pod, such as a ReplicaSet.
    pub controller: String,
    /// The workload behind that object.
    pub owner: Option<(AppType, String)>,
    /// Init containers come first, and ephemeral containers last.
    pub containers: Vec<Container>,
    pub claims: Vec<String>,
    pub requests: Amount,
    /// 0 for a resource without a limit.
    pub limits: Amount,
    /// The container that an annotation names as the default, or empty.
    preferred_container: String,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Container {
    pub name: String,
    pub role: Role,
    pub state: State,
    /// Why the container is waiting or has terminated. It may be empty.
    pub reason: String,
    pub is_ready: bool,
    pub restarts: i64,
    /// The most recent termination, of this instance or the previous one.
    pub last_exit: Option<Box<Exit>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Init,
    /// An init container that keeps running.
    Sidecar,
    Main,
    Ephemeral,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Waiting,
    Running,
    Terminated,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Exit {
    pub code: i64,
    pub reason: String,
    pub time: Option<Timestamp>,
}

impl Pod {
    pub fn new(pod: &Value) -> Self {
        let kind = rkube_api::registry::builtin().kind("", "v1", "Pod").expect("a built-in kind");
        let cells = kind.strategy.cells(pod, Timestamp::UNIX_EPOCH);
        let rest = if is_terminating(pod) { None } else { Rest::of_pod(pod) };
        let metadata = &pod["metadata"];
        let status = text(&cells[2]);
        let status = if rest == Some(Rest::Stopped) { "Stopped" } else { status };
        let service = workload_of(pod).or(metadata["labels"][labels::ONE_OFF].as_str());
        let groups = [
            (Role::Init, "initContainers", "initContainerStatuses"),
            (Role::Main, "containers", "containerStatuses"),
            (Role::Ephemeral, "ephemeralContainers", "ephemeralContainerStatuses"),
        ];
        let containers = groups.into_iter().flat_map(|(role, specs, statuses)| {
            let statuses = list(&pod["status"][statuses]);
            list(&pod["spec"][specs]).iter().map(move |spec| Container::new(role, spec, statuses))
        });
        let mut containers = Vec::from_iter(containers);
        containers.shrink_to_fit();
        Pod {
            name: name(pod).into(),
            uid: text(&metadata["uid"]).into(),
            node: text(&pod["spec"]["nodeName"]).into(),
            node_ip: text(&pod["status"]["hostIP"]).into(),
            status: status.into(),
            readiness: text(&cells[1]).into(),
            tone: tone(pod, status),
            is_ready: is_ready(pod),
            is_finished: is_finished(pod) || rest.is_some(),
            is_terminating: is_terminating(pod),
            created: time(&metadata["creationTimestamp"]),
            service: service.map(Into::into),
            controller: controller(pod).map_or("", |owner| text(&owner["name"])).into(),
            owner: Owner::of(pod).map(|owner| (owner.ty, owner.name.into())),
            containers,
            claims: claims_of(pod),
            requests: Amount::requested(&pod["spec"]),
            limits: limits(&pod["spec"]),
            preferred_container: text(&metadata["annotations"][DEFAULT_CONTAINER]).into(),
        }
    }

    /// The container that `logs` and `exec` select.
    pub fn default_container(&self) -> Option<&Container> {
        let preferred = self.containers.iter().find(|c| c.name == self.preferred_container);
        preferred.or_else(|| self.containers.iter().find(|c| c.role == Role::Main))
    }

    pub fn restarts(&self) -> i64 {
        self.containers.iter().map(|container| container.restarts).sum()
    }
}

/// The pod's own limit, or else the sum of its containers' limits if each has one.
fn limits(spec: &Value) -> Amount {
    let sidecars = list(&spec["initContainers"]).iter().filter(|c| is_sidecar(c));
    let containers = list(&spec["containers"]).iter().chain(sidecars);
    let all = Vec::from_iter(containers.map(|c| Amount::of(&c["resources"]["limits"])));
    let own = Amount::of(&spec["resources"]["limits"]);
    let sum = all.iter().copied().sum();
    let limit = |of: fn(&Amount) -> i64| match of(&own) {
        0 if all.iter().all(|limits| of(limits) > 0) => of(&sum),
        own => own,
    };
    Amount { cpu: limit(|amount| amount.cpu), memory: limit(|amount| amount.memory) }
}

fn tone(pod: &Value, status: &str) -> Tone {
    let step = status.strip_prefix("Init:").unwrap_or(status);
    let is_compose = pod["metadata"]["labels"][labels::PROJECT].is_string();
    match text(&pod["status"]["phase"]) {
        _ if is_terminating(pod) => Tone::Neutral,
        "Succeeded" => Tone::Neutral,
        _ if Rest::of_pod(pod).is_some_and(Rest::is_idle) => Tone::Neutral,
        // `compose stop` of release 85ef82b7 gave the pod a deadline.
        "Failed" if is_compose && pod["status"]["reason"] == "DeadlineExceeded" => Tone::Neutral,
        "Failed" => Tone::Error,
        _ if is_ready(pod) => Tone::Ok,
        _ if condition(pod, "PodScheduled")["reason"] == "Unschedulable" => Tone::Warning,
        _ if is_starting(step) => Tone::Progress,
        _ if matches!(step, "Running" | "NotReady" | "Completed") => Tone::Warning,
        _ => Tone::Error,
    }
}

/// Whether a status is a step of a normal start, including the count of init containers, such as `1/2`.
fn is_starting(status: &str) -> bool {
    matches!(status, "" | "Pending" | "SchedulingGated" | "ContainerCreating" | "PodInitializing")
        || status.contains('/')
}

impl Container {
    fn new(role: Role, spec: &Value, statuses: &[Value]) -> Self {
        let status = statuses.iter().find(|status| status["name"] == spec["name"]);
        let status = status.unwrap_or(&Value::Null);
        let waiting = &status["state"]["waiting"];
        let terminated = &status["state"]["terminated"];
        let (state, reason) = if status["state"]["running"].is_object() {
            (State::Running, "")
        } else if terminated.is_object() {
            (State::Terminated, text(&terminated["reason"]))
        } else {
            (State::Waiting, text(&waiting["reason"]))
        };
        let exits = [terminated, &status["lastState"]["terminated"]];
        let last_exit = exits.into_iter().find(|exit| exit.is_object()).map(|exit| Exit {
            code: number(&exit["exitCode"]),
            reason: text(&exit["reason"]).into(),
            time: time(&exit["finishedAt"]),
        });
        let is_sidecar = role == Role::Init && is_sidecar(spec);
        Container {
            name: text(&spec["name"]).into(),
            role: if is_sidecar { Role::Sidecar } else { role },
            state,
            reason: reason.into(),
            is_ready: status["ready"] == true,
            restarts: number(&status["restartCount"]),
            last_exit: last_exit.map(Box::new),
        }
    }

    /// The state in a word or two, and its color.
    pub fn status(&self) -> (Tone, &str) {
        let has_probes = matches!(self.role, Role::Main | Role::Sidecar);
        let has_failed = self.last_exit.as_ref().is_some_and(|exit| exit.code != 0);
        let reason = |default| if self.reason.is_empty() { default } else { self.reason.as_str() };
        match self.state {
            State::Running if has_probes && !self.is_ready => (Tone::Warning, "Not ready"),
            State::Running => (Tone::Ok, "Running"),
            State::Terminated if has_failed => (Tone::Error, reason("Terminated")),
            State::Terminated => (Tone::Neutral, reason("Terminated")),
            State::Waiting if is_starting(&self.reason) => (Tone::Progress, reason("Waiting")),
            State::Waiting => (Tone::Error, &self.reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pod_has_the_status_of_get_pods_and_a_tone() {
        let with = |phase: &str, state: Value, condition: Value| {
            let status =
                json!({"name": "c", "state": state, "ready": condition["status"] == "True"});
            Pod::new(&json!({"spec": {"containers": [{"name": "c"}]},
                "status": {"phase": phase, "containerStatuses": [status], "conditions": [condition]}}))
        };
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let exited = |code, reason| json!({"terminated": {"exitCode": code, "reason": reason}});
        let ready = json!({"type": "Ready", "status": "True"});
        let unschedulable = json!({"type": "PodScheduled", "reason": "Unschedulable"});
        for (pod, status, tone) in [
            (with("Running", json!({"running": {}}), ready), "Running", Tone::Ok),
            (with("Running", json!({"running": {}}), json!({})), "Running", Tone::Warning),
            (with("Pending", json!({}), json!({})), "Pending", Tone::Progress),
            (with("Pending", json!({}), unschedulable), "Pending", Tone::Warning),
            (with("Pending", waiting("ErrImagePull"), json!({})), "ErrImagePull", Tone::Error),
            (with("Running", exited(137, "OOMKilled"), json!({})), "OOMKilled", Tone::Error),
            (with("Succeeded", exited(0, "Completed"), json!({})), "Completed", Tone::Neutral),
        ] {
            assert_eq!((pod.status.as_str(), pod.tone), (status, tone));
        }
    }

    #[test]
    fn pod_has_a_limit_only_if_each_container_has_one() {
        let container = |limits| json!({"resources": {"limits": limits}});
        let both = [json!({"cpu": "1", "memory": "1Ki"}), json!({"memory": "2Ki"})].map(container);
        assert_eq!(limits(&json!({"containers": both})), Amount { cpu: 0, memory: 3072 });
    }

    #[test]
    fn containers_have_roles_and_their_last_exit() {
        let crashed = json!({"name": "web", "restartCount": 2, "state": {"running": {}},
            "lastState": {"terminated": {"exitCode": 3}}});
        let pod = Pod::new(&json!({
            "spec": {"containers": [{"name": "web"}],
                "initContainers": [{"name": "setup"}, {"name": "proxy", "restartPolicy": "Always"}]},
            "status": {"containerStatuses": [crashed]},
        }));
        let roles = Vec::from_iter(pod.containers.iter().map(|container| container.role));
        assert_eq!(roles, [Role::Init, Role::Sidecar, Role::Main]);
        let web = pod.default_container().unwrap();
        assert_eq!((web.state, web.last_exit.as_ref().unwrap().code), (State::Running, 3));
        assert_eq!(pod.restarts(), 2);
    }
}
