//! Decides whether a service has reached a state, is on its way there, or has failed. Pure.

use super::state::{Container, Snapshot, State, Workload, is_scheduled, last_exit};
use rkube_api::extensions::compose::OTHER_PROTOCOL;
use rkube_api::extensions::kept;
use rkube_api::object::{condition, is_terminating, list, name, number, text};
use rkube_compose_planner::model::Condition;
use rkube_wire::diagnostics::{VOLUME_OPENING, is_runtime_unanswered};
use serde_json::Value;
use std::time::Duration;

/// How long a pod may be unschedulable. A pod that is terminating may still hold its resources.
const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the creation of a pod or container may keep failing.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it may take to create and schedule a pod while no component reports a problem.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a scheduled pod may take to start, which includes pulling its images.
const START_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a container may be on an unreachable node. The failover of a standby volume takes less.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a container without a health check may take to serve its port, unless `--wait-timeout` sets the limit.
pub const PORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Reasons for which a container waits, and which a retry is unlikely to remove.
const FATAL_REASONS: [&str; 5] = [
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CreateContainerError",
    "RunContainerError",
];

/// Parts of the messages with which admission rejects a pod regardless of timing.
const FATAL_REJECTIONS: [&str; 3] = ["violates PodSecurity", "must specify", "is invalid"];

/// The number of failed attempts after which a Job that retries is not expected to become healthy.
const MAX_FAILED_ATTEMPTS: i64 = 2;

/// The start of the message with which the node reports the exit of a container whose hook has failed.
const FAILED_HOOK: &str = "PostStartHook failed: ";

const CLOSED_PORT: &str = "does not accept connections on its port";
pub const PROTOCOL_ADVICE: &str = "set `x-rkube.protocol` to `h2c` for gRPC, or to `https`";

/// A state to wait for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Goal {
    /// The container has a node.
    Created,
    /// The process has been started, whatever became of it.
    Started,
    Healthy,
    Completed,
    /// The goal of `--wait`: healthy if there is a health check, and otherwise running and past the probe of its port; or
    /// completed.
    Settled {
        port_timeout: Duration,
    },
    /// Only containers of the current version remain, and they are ready.
    Updated,
}

impl Goal {
    pub const SETTLED: Goal = Goal::Settled { port_timeout: PORT_TIMEOUT };
}

impl From<Condition> for Goal {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Started => Goal::Started,
            Condition::Healthy => Goal::Healthy,
            Condition::Completed => Goal::Completed,
        }
    }
}

/// Why a container has not reached a goal.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Obstacle {
    pub container: String,
    /// The name of the pod, if there is one.
    pub pod: Option<String>,
    /// A predicate, such as `is not healthy`.
    pub reason: String,
    /// How long the obstacle may last before it counts as a failure; `None` is no limit.
    pub limit: Option<Duration>,
}

impl Obstacle {
    pub fn is_fatal(&self) -> bool {
        self.limit == Some(Duration::ZERO)
    }
}

/// The most urgent obstacle among the replicas of a service, or of one `replica`. `None` if all of them have reached the goal.
pub fn obstacle(
    snapshot: &Snapshot<'_>,
    project: &str,
    workload: &Workload<&Value>,
    service: &str,
    replica: Option<u32>,
    goal: Goal,
) -> Option<Obstacle> {
    let mut containers = snapshot.containers(workload);
    containers.retain(|container| container.service.name == service);
    containers.retain(|container| replica.is_none_or(|number| container.number == number));
    // A global service is meant for the nodes that there are.
    containers.retain(|container| !(workload.is_global() && container.is_stranded));
    let first = *containers.first()?;
    let is_update = goal == Goal::Updated;
    if is_update {
        containers.retain(|c| c.active_pod().is_some_and(|pod| workload.is_current(pod)));
        if containers.is_empty() || workload.condition(&["ReplicaFailure"]).is_some() {
            containers.push(Container { pod: None, is_stranded: false, ..first });
        }
    }
    let obstacle = |container: &Container<'_>, (reason, limit)| {
        let pod = container.pod.map(|pod| name(pod).to_owned());
        Obstacle { container: container.name(project), pod, reason, limit }
    };
    let obstacles = containers
        .iter()
        .filter_map(|container| Some(obstacle(container, reason(snapshot, container, goal)?)));
    let most_urgent = obstacles.min_by_key(|obstacle| obstacle.limit.unwrap_or(Duration::MAX));
    if most_urgent.is_some() {
        return most_urgent;
    }
    if !is_update || workload.is_rolled_out() {
        return None;
    }
    let deadline = workload.value()["spec"]["progressDeadlineSeconds"].as_u64();
    let reason = ("is ready, and the update continues".into(), deadline.map(Duration::from_secs));
    Some(obstacle(containers.last()?, reason))
}

/// The [`Obstacle::reason`] and the [`Obstacle::limit`] of a container; `None` if it has reached the goal.
type Reason = Option<(String, Option<Duration>)>;

fn fatal(reason: impl Into<String>) -> Reason {
    Some((reason.into(), Some(Duration::ZERO)))
}

fn reason(snapshot: &Snapshot<'_>, container: &Container<'_>, goal: Goal) -> Reason {
    let workload = container.workload;
    let status = container.status();
    let state = container.state();
    let health_limit = container.service.unhealthy_after();
    let exit = container.exit();
    let condition = container.condition();
    if goal == Goal::Created && container.active_pod().is_some_and(is_scheduled) {
        return None;
    }
    let is_known = state != State::Unknown;
    if is_known && state != State::Running && exit["reason"] == "StartError" {
        return fatal(format!("failed to start: {}", text(&exit["message"])));
    }
    let message = text(&exit["message"]);
    if is_known && state != State::Running && message.starts_with(FAILED_HOOK) {
        let cause = &message[FAILED_HOOK.len()..];
        return fatal(format!("was stopped, because its post_start hook failed: {cause}"));
    }
    if is_known
        && container.id().is_none()
        && let Some(reason) = container.pod.and_then(failed_pre_start)
    {
        return fatal(reason);
    }
    let is_being_removed = !workload.is_one_off() && container.pod.is_some_and(is_terminating);
    match (goal, state) {
        (_, State::Unknown) => {
            let reason = format!("is on the unreachable node {}", container.node());
            Some((reason, Some(UNREACHABLE_TIMEOUT)))
        }
        (_, State::Scheduled) => None,
        (Goal::Healthy, _) if health_limit.is_none() => fatal("has no healthcheck configured"),
        (Goal::Completed, _) if always_restarts(container) => {
            fatal("never completes, because its restart policy always restarts it")
        }
        // Its successor may have to wait for the whole grace period.
        (_, State::Running) if is_being_removed => Some(("is being removed".into(), None)),
        (Goal::Created, _) => startup(snapshot, container),
        (_, State::Created) if container.is_idle() => fatal("has stopped"),
        (_, State::Created) => startup(snapshot, container),
        _ if container.is_pending() => startup(snapshot, container),
        (Goal::Healthy, State::Exited(Some(0))) => fatal("exited (0)"),
        (_, State::Exited(Some(0))) => None,
        // The pods of a completed Job may have been deleted.
        (_, State::Exited(None))
            if goal != Goal::Healthy && workload.condition(&["Complete"]).is_some() =>
        {
            None
        }
        (_, State::Exited(None)) => {
            match container.pod.map(|pod| text(&pod["status"]["message"])) {
                None | Some("") => fatal("has stopped"),
                Some(message) => fatal(format!("has stopped: {message}")),
            }
        }
        (Goal::Started, _) => None,
        (Goal::Completed, State::Exited(Some(code))) => {
            fatal(format!("didn't complete successfully: exit {code}"))
        }
        (_, State::Exited(Some(code))) => fatal(format!("exited ({code})")),
        (_, State::Restarting(code)) => {
            let failures = number(&workload.value()["status"]["failed"]).max(container.restarts());
            if goal != Goal::Completed && failures >= MAX_FAILED_ATTEMPTS {
                fatal(format!("keeps exiting ({code})"))
            } else {
                Some((format!("exited ({code}) and is restarting"), None))
            }
        }
        // A simulated container never exits.
        (Goal::Completed, State::Running) if container.is_simulated() => None,
        (Goal::Completed, State::Running) => Some(("has not completed".into(), None)),
        (Goal::Updated, State::Running) if health_limit.is_none() && status["ready"] != true => {
            closed_port(snapshot, container, PORT_TIMEOUT)
        }
        (Goal::Settled { port_timeout }, State::Running) if container.awaits_port() => {
            closed_port(snapshot, container, port_timeout)
        }
        (_, State::Running) if health_limit.is_none() || status["ready"] == true => None,
        (_, State::Running) if condition["reason"] == kept::UNHEALTHY => fatal("is unhealthy"),
        (_, State::Running) => {
            // The agent reports when a kept container is unhealthy, so only other containers need a timeout.
            let timeout = if condition.is_null() { health_limit } else { None };
            Some(("is not healthy".into(), timeout))
        }
    }
}

/// Why a running container has not passed the probe of its port.
fn closed_port(snapshot: &Snapshot<'_>, container: &Container<'_>, timeout: Duration) -> Reason {
    let warning = container.pod.and_then(|pod| snapshot.warning(pod));
    if warning.is_some_and(|event| text(&event["message"]).contains(OTHER_PROTOCOL)) {
        return fatal(format!("responds on its port, but not in HTTP/1; {PROTOCOL_ADVICE}"));
    }
    Some((CLOSED_PORT.into(), Some(timeout)))
}

fn always_restarts(container: &Container<'_>) -> bool {
    let spec = container.workload.pod_spec();
    container.spec().get("restartPolicy").unwrap_or(&spec["restartPolicy"]) == "Always"
}

/// Names the `pre_start` hook that has failed. Each is an init container `CONTAINER-pre-start-NUMBER`.
fn failed_pre_start(pod: &Value) -> Option<String> {
    list(&pod["status"]["initContainerStatuses"]).iter().find_map(|status| {
        let code = last_exit(status)["exitCode"].as_i64().filter(|code| *code > 0)?;
        let container = text(&status["name"]);
        let number = container.rsplit('-').next()?.parse::<u32>().ok();
        let hook = number.map(|number| format!("in pre_start[{}], ", number.saturating_sub(1)));
        let reason = format!(
            "failed to start: {}its init container {container} exited ({code})",
            hook.unwrap_or_default()
        );
        (status["ready"] != true).then_some(reason)
    })
}

/// Why a container has not started.
fn startup(snapshot: &Snapshot<'_>, container: &Container<'_>) -> Reason {
    let workload = container.workload;
    let Some(pod) = container.pod.filter(|pod| !is_terminating(pod)) else {
        let rejection =
            workload.condition(&["ReplicaFailure"]).or(snapshot.warning(workload.value()));
        return match rejection.map(|rejection| text(&rejection["message"])) {
            Some(message) if FATAL_REJECTIONS.iter().any(|part| message.contains(part)) => {
                fatal(format!("cannot be created: {message}"))
            }
            // Each attempt has another pod name in its message, which must not restart the timer.
            Some(_) => Some(("cannot be created".into(), Some(FAILURE_TIMEOUT))),
            None => Some(("has no pod".into(), Some(SCHEDULING_TIMEOUT))),
        };
    };
    if !is_scheduled(pod) {
        let mut conditions = list(&pod["status"]["conditions"]).iter();
        return Some(if conditions.any(|c| c["reason"] == "Unschedulable") {
            ("fits on no node".into(), Some(UNSCHEDULABLE_TIMEOUT))
        } else {
            ("is not scheduled".into(), Some(SCHEDULING_TIMEOUT))
        });
    }
    let init = list(&pod["status"]["initContainerStatuses"]);
    for waiting in init.iter().chain([container.status()]).map(|status| &status["state"]["waiting"])
    {
        match text(&waiting["reason"]) {
            _ if is_runtime_unanswered(text(&waiting["message"])) => {
                let reason = "cannot start, because the container runtime does not respond";
                return Some((reason.into(), Some(FAILURE_TIMEOUT)));
            }
            reason if FATAL_REASONS.contains(&reason) => {
                return fatal(format!("failed to start: {reason}: {}", text(&waiting["message"])));
            }
            reason if reason.contains("Err") => {
                return Some((format!("cannot start ({reason})"), Some(FAILURE_TIMEOUT)));
            }
            _ => {}
        }
    }
    Some(match setup_failure(snapshot, pod, container.status()) {
        Some(reason) => (format!("cannot start ({reason})"), Some(FAILURE_TIMEOUT)),
        None => ("is starting".into(), Some(START_TIMEOUT)),
    })
}

/// The reason of the event with which the node reports that it cannot set up a pod's volumes or its sandbox. An event
/// outlasts its failure, so the status of the pod or of its container must confirm it.
fn setup_failure<'a>(snapshot: &Snapshot<'a>, pod: &Value, status: &Value) -> Option<&'a str> {
    let event = snapshot.warning(pod)?;
    let reason = text(&event["reason"]);
    let is_failing = match reason {
        "FailedMount" => {
            let cause = text(&status["state"]["waiting"]["message"]);
            !cause.is_empty() && !cause.ends_with(VOLUME_OPENING)
        }
        "FailedCreatePodSandBox" => condition(pod, "PodReadyToStartContainers")["status"] != "True",
        _ => false,
    };
    is_failing.then_some(reason)
}
