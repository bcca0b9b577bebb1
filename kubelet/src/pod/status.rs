//! Computes the pod status to report, as a pure function of the pod's [`State`].

use super::rules::admission::Rejection;
use super::rules::resize;
use super::rules::restarts;
use super::spec::mounted::mount_statuses;
use super::spec::resources::qos_class;
use super::state::{Ending, ImageState, State, Volumes, after, may_run, time};
use crate::plugins::dra;
use crate::pod::spec::containers::{Role, ephemeral, init_role, specs};
use crate::pod::spec::labels::MOUNTS;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, HostIP, Pod, PodCondition, PodIP, PodSpec, PodStatus,
    VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use rkube_api::extensions::kept;
use rkube_api::object::typed::container_statuses;
use rkube_cri::{self as cri, ContainerState as Cri};
use rkube_runtime::clock::whole_seconds;
use rkube_wire::diagnostics::STOPPED_BY_NODE_REASON;
use std::collections::BTreeMap;

/// The node information in every pod status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    pub ips: Vec<String>,
}

/// The conditions that the kubelet owns besides those of kept containers; all others belong to other writers.
pub const OWN_CONDITIONS: [&str; 8] = [
    "PodScheduled",
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    resize::PENDING,
    resize::IN_PROGRESS,
    restarts::CONDITION,
];

/// The status of a pod at `now`.
pub fn status(state: &State, node: &Node, now: Timestamp) -> PodStatus {
    let pod = &state.pod;
    let before = pod.status.as_ref();
    let mut init = Vec::new();
    let mut main = Vec::new();
    // A rejected pod has no container statuses, so that `kubectl get` shows the reason.
    if state.rejection.is_none() {
        for (spec, role) in specs(pod) {
            let status = container_status(state, spec, role, now);
            if role == Role::Main { main.push(status) } else { init.push(status) }
        }
    }
    let added: Vec<_> = ephemeral(pod)
        .map(|(spec, _)| container_status(state, &spec, Role::Ephemeral, now))
        .collect();
    let phase = phase(state);
    let ips = pod_ips(state, node);
    let (reason, message) = pod_reason(state);
    PodStatus {
        conditions: Some(conditions(state, &phase, now)),
        phase: Some(phase),
        host_ip: node.ips.first().cloned(),
        host_ips: Some(node.ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect()),
        start_time: Some(
            before.and_then(|s| s.start_time.clone()).unwrap_or(Time(whole_seconds(state.since))),
        ),
        container_statuses: (!main.is_empty()).then_some(main),
        init_container_statuses: (!init.is_empty()).then_some(init),
        ephemeral_container_statuses: (!added.is_empty()).then_some(added),
        qos_class: Some(
            before.and_then(|s| s.qos_class.clone()).unwrap_or_else(|| qos_class(pod).to_owned()),
        ),
        observed_generation: pod.metadata.generation,
        reason,
        message,
        ..PodStatus::default()
    }
}

/// Whether two statuses agree in all fields that the kubelet owns.
pub fn agree(one: Option<&PodStatus>, other: Option<&PodStatus>) -> bool {
    one.map(own) == other.map(own)
}

/// Returns a status without the fields that other components own.
fn own(status: &PodStatus) -> PodStatus {
    let mut own = PodStatus {
        nominated_node_name: None,
        resource_claim_statuses: None,
        extended_resource_claim_status: None,
        node_allocatable_resource_claim_statuses: None,
        ..status.clone()
    };
    if let Some(list) = &mut own.conditions {
        list.retain(|c| {
            OWN_CONDITIONS.contains(&c.type_.as_str()) || c.type_.starts_with(kept::PREFIX)
        });
        list.sort_by(|one, other| one.type_.cmp(&other.type_));
    }
    own
}

/// Whether a status only reports that all containers are being created.
pub fn is_being_created(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Pending")
        && container_statuses(status).all(|container| {
            let waiting = container.state.as_ref().and_then(|s| s.waiting.as_ref());
            let reason = waiting.and_then(|w| w.reason.as_deref());
            matches!(reason, Some("ContainerCreating" | "PodInitializing"))
        })
}

/// Whether the pod has completed: its containers have exited and will not restart.
pub fn is_terminal(state: &State) -> bool {
    let pod = &state.pod;
    if state.closed {
        return true;
    }
    let ended = |spec: &Container, role| {
        let current = state.current(&spec.name);
        current.filter(|c| c.state == Cri::Exited && !state.restarts_after(role, c))
    };
    let mut regular = specs(pod).filter(|(_, role)| *role == Role::Init);
    if regular.any(|(spec, role)| ended(spec, role).is_some_and(|c| c.exit_code != 0)) {
        return true;
    }
    let mut mains = specs(pod).filter(|(_, role)| *role == Role::Main).peekable();
    !state.is_kept()
        && mains.peek().is_some()
        && mains.all(|(spec, role)| ended(spec, role).is_some())
}

/// Whether the pod's stored phase is Succeeded or Failed.
pub fn already_terminal(pod: &Pod) -> bool {
    rkube_api::object::typed::is_finished(pod.status.as_ref())
}

/// Whether a main container was created in the current sandbox, so that the init containers are done.
pub fn has_started_main(state: &State) -> bool {
    let mut mains = specs(&state.pod).filter(|(_, role)| *role == Role::Main);
    mains.any(|(spec, _)| state.current_here(&spec.name).is_some())
}

/// When a pod with `activeDeadlineSeconds` must terminate.
pub fn active_deadline(state: &State) -> Option<Timestamp> {
    let limit = state.pod.spec.as_ref()?.active_deadline_seconds?;
    let started = state.pod.status.as_ref().and_then(|s| s.start_time.as_ref());
    Some(after(started.map_or(state.since, |t| t.0), limit))
}

fn spec_of(state: &State) -> Option<&PodSpec> {
    state.pod.spec.as_ref()
}

fn pod_ips(state: &State, node: &Node) -> Vec<String> {
    let host = spec_of(state).and_then(|s| s.host_network) == Some(true);
    match &state.sandbox {
        Some(sandbox) if state.is_kept() && (state.is_resting() || !sandbox.ready) => Vec::new(),
        Some(_) if host => node.ips.clone(),
        Some(sandbox) if !sandbox.ips.is_empty() => {
            // The API server accepts one address per IP family.
            let first = &sandbox.ips[0];
            let is_ipv6 = |ip: &String| ip.contains(':');
            let second = sandbox.ips.iter().find(|ip| is_ipv6(ip) != is_ipv6(first));
            [first].into_iter().chain(second).cloned().collect()
        }
        _ => {
            let known = state.pod.status.as_ref().and_then(|s| s.pod_ips.as_ref());
            let ended = state.ending.is_some() || is_terminal(state);
            if !ended {
                return Vec::new();
            }
            known.into_iter().flatten().map(|ip| ip.ip.clone()).collect()
        }
    }
}

fn pod_reason(state: &State) -> (Option<String>, Option<String>) {
    if state.ending == Some(Ending::Deadline) {
        let message = "Pod was active on the node longer than the specified deadline";
        return (Some("DeadlineExceeded".into()), Some(message.into()));
    }
    if let Some(eviction) = &state.eviction {
        return (Some(eviction.reason.into()), Some(eviction.message.clone()));
    }
    if let Some(Rejection { reason, message }) = &state.rejection {
        return (Some(reason.clone()), Some(format!("Pod was rejected: {message}")));
    }
    match &state.pod.status {
        Some(before) if already_terminal(&state.pod) => {
            (before.reason.clone(), before.message.clone())
        }
        _ => (None, None),
    }
}

fn phase(state: &State) -> String {
    let before = state.pod.status.as_ref().and_then(|s| s.phase.as_deref());
    // A terminal phase never changes.
    if let Some(last @ ("Succeeded" | "Failed")) = before {
        return last.to_owned();
    }
    let unfinished = if all_started_once(state) { "Running" } else { "Pending" };
    // A terminal phase makes the pod's claimed devices available to other pods.
    if dra::has_claims(&state.pod) && !state.released {
        return unfinished.to_owned();
    }
    let over = state.ending.is_some() && state.running().next().is_none();
    let has_terminated = is_terminal(state);
    let phase =
        if matches!(state.ending, Some(Ending::Deadline | Ending::Rejected | Ending::Evicted)) {
            "Failed"
        } else if !has_terminated && over && !state.busy("start/") {
            match state.ending {
                Some(Ending::Halt) => unfinished,
                Some(Ending::Shutdown) if state.is_kept() => unfinished,
                Some(Ending::Shutdown) => "Failed",
                _ => ended_phase(state),
            }
        } else if has_terminated {
            ended_phase(state)
        } else {
            unfinished
        };
    phase.to_owned()
}

/// Whether every main container has started at least once.
fn all_started_once(state: &State) -> bool {
    let instances = |spec: &Container| state.containers.get(&spec.name).into_iter().flatten();
    let mut mains = specs(&state.pod).filter(|(_, role)| *role == Role::Main).peekable();
    mains.peek().is_some()
        && mains.all(|(spec, _)| instances(spec).any(|c| c.state != Cri::Created))
}

/// The terminal phase of a pod. A pod that was stopped before its containers ran counts as failed.
fn ended_phase(state: &State) -> &'static str {
    let failed = |spec: &Container| {
        state.current(&spec.name).is_none_or(|c| c.state != Cri::Exited || c.exit_code != 0)
    };
    let mut regular = specs(&state.pod).filter(|(_, role)| *role != Role::Sidecar);
    if regular.any(|(spec, _)| failed(spec)) { "Failed" } else { "Succeeded" }
}

// --- conditions ---

fn conditions(state: &State, phase: &str, now: Timestamp) -> Vec<PodCondition> {
    let running = state.running().next().is_some();
    let network =
        state.sandbox.as_ref().is_some_and(|s| s.ready) && (state.ending.is_none() || running);
    let containers = containers_ready(state, phase);
    let ready = containers.clone().and_then(|()| gates_ready(state));
    let entries = [
        ("PodReadyToStartContainers", if network { Ok(()) } else { Err(None) }),
        ("Initialized", initialized(state, phase)),
        ("Ready", ready),
        ("ContainersReady", containers),
        // The scheduler never sees pods that were created with `nodeName`, or later generations of a pod.
        ("PodScheduled", Ok(())),
    ];
    let lasting = entries.map(|(name, value)| condition(state, name, value, now));
    let optional = disrupted(state, now).into_iter().chain(restarting_all(state, now));
    lasting
        .into_iter()
        .chain(resizing(state, now))
        .chain(optional)
        .chain(of_kept(state, now))
        .collect()
}

/// The conditions of kept containers. A terminating pod keeps those from before, which decide whether it is replaced.
fn of_kept(state: &State, now: Timestamp) -> Vec<PodCondition> {
    if state.ending.is_some() || is_terminal(state) {
        let known = state.known_status().into_iter().flat_map(|s| s.conditions.iter().flatten());
        return known.filter(|c| c.type_.starts_with(kept::PREFIX)).cloned().collect();
    }
    let convert = |(name, holds, reason): (String, bool, Option<&str>)| PodCondition {
        reason: reason.map(Into::into),
        ..condition(state, &name, if holds { Ok(()) } else { Err(None) }, now)
    };
    state.kept_conditions().map(convert).collect()
}

/// The condition of a pod that has a `RestartAllContainers` rule.
fn restarting_all(state: &State, now: Timestamp) -> Option<PodCondition> {
    if !restarts::may_restart_all(&state.pod) {
        return None;
    }
    if state.ending.is_some() || !state.is_restarting_all() {
        return Some(condition(state, restarts::CONDITION, Err(None), now));
    }
    Some(PodCondition {
        reason: Some("RestartAllContainersStarted".into()),
        message: Some("container exited with restart policy rule".into()),
        ..condition(state, restarts::CONDITION, Ok(()), now)
    })
}

/// The `DisruptionTarget` condition, from which a Job learns that the pod did not cause its failure.
fn disrupted(state: &State, now: Timestamp) -> Option<PodCondition> {
    let eviction = state.eviction.as_ref().filter(|eviction| eviction.is_disruption)?;
    Some(PodCondition {
        reason: Some("TerminationByKubelet".into()),
        message: Some(eviction.message.clone()),
        ..condition(state, "DisruptionTarget", Ok(()), now)
    })
}

/// The conditions that are present only while a resize is pending or in progress.
fn resizing(state: &State, now: Timestamp) -> Vec<PodCondition> {
    if state.ending.is_some() || is_terminal(state) {
        return Vec::new();
    }
    let pending = state.resize_pending.as_ref().map(|pending| PodCondition {
        reason: Some(pending.reason.to_owned()),
        message: Some(pending.message.clone()),
        ..condition(state, resize::PENDING, Ok(()), now)
    });
    let behind = state.running().any(|container| state.needs_resize(container));
    let error = state.resize_error.as_ref();
    let in_progress = behind.then(|| PodCondition {
        reason: error.map(|error| error.reason.clone()),
        message: error.map(|error| error.message.clone()),
        ..condition(state, resize::IN_PROGRESS, Ok(()), now)
    });
    pending.into_iter().chain(in_progress).collect()
}

type ConditionResult = Result<(), Option<(String, String)>>;

fn condition(state: &State, name: &str, value: ConditionResult, now: Timestamp) -> PodCondition {
    let status = if value.is_ok() { "True" } else { "False" };
    let (reason, message) = match value {
        Err(Some((reason, message))) => (Some(reason), Some(message).filter(|m| !m.is_empty())),
        _ => (None, None),
    };
    let known = state.known_status().and_then(|s| s.conditions.as_ref()).into_iter().flatten();
    let same = known.filter(|c| c.type_ == name && c.status == status);
    let since = same.filter_map(|c| c.last_transition_time.clone()).next();
    PodCondition {
        type_: name.to_owned(),
        status: status.to_owned(),
        reason,
        message,
        last_transition_time: Some(since.unwrap_or(Time(whole_seconds(now)))),
        observed_generation: state.pod.metadata.generation,
        ..PodCondition::default()
    }
}

fn names(list: &[&str]) -> String {
    format!("[{}]", list.join(" "))
}

fn initialized(state: &State, phase: &str) -> ConditionResult {
    let was_initialized = state.round > 0 && all_started_once(state);
    if phase == "Succeeded" || has_started_main(state) || was_initialized {
        return Ok(());
    }
    let pending = |spec: &Container, role| match (role, state.current_here(&spec.name)) {
        (Role::Main | Role::Ephemeral, _) => false,
        (Role::Init, current) => !current.is_some_and(super::plan::is_done),
        (Role::Sidecar, current) => !current.is_some_and(|c| state.is_started(spec, c)),
    };
    let waiting: Vec<_> = specs(&state.pod)
        .filter(|(spec, role)| pending(spec, *role))
        .map(|(spec, _)| spec.name.as_str())
        .collect();
    if waiting.is_empty() {
        return Ok(());
    }
    let message = format!("containers with incomplete status: {}", names(&waiting));
    Err(Some(("ContainersNotInitialized".into(), message)))
}

fn containers_ready(state: &State, phase: &str) -> ConditionResult {
    match phase {
        "Succeeded" => return Err(Some(("PodCompleted".into(), String::new()))),
        "Failed" => return Err(Some(("PodFailed".into(), String::new()))),
        _ => {}
    }
    // A deleted pod stays ready while its probes pass, so that its endpoint keeps serving.
    if state.ending.is_some_and(|ending| ending != Ending::Deleted) {
        return Err(Some(("PodTerminating".into(), "the pod is being stopped".into())));
    }
    let unready: Vec<_> = specs(&state.pod)
        .filter(|(spec, role)| {
            *role != Role::Init
                && (state.rest(&spec.name).is_none() || state.is_resting())
                && !state.current_here(&spec.name).is_some_and(|c| state.is_ready(spec, c))
        })
        .map(|(spec, _)| spec.name.as_str())
        .collect();
    if unready.is_empty() {
        return Ok(());
    }
    let message = format!("containers with unready status: {}", names(&unready));
    Err(Some(("ContainersNotReady".into(), message)))
}

fn gates_ready(state: &State) -> ConditionResult {
    let conditions = state.pod.status.as_ref().and_then(|s| s.conditions.as_ref());
    let is_true = |name: &str| {
        conditions.into_iter().flatten().any(|c| c.type_ == name && c.status == "True")
    };
    let gates = spec_of(state).and_then(|s| s.readiness_gates.as_ref()).into_iter().flatten();
    let unmet: Vec<_> =
        gates.map(|gate| &gate.condition_type).filter(|name| !is_true(name)).collect();
    if unmet.is_empty() {
        return Ok(());
    }
    let each = unmet.iter().map(|name| {
        format!("corresponding condition of pod readiness gate \"{name}\" does not exist.")
    });
    Err(Some(("ReadinessGatesNotReady".into(), each.collect::<Vec<_>>().join(", "))))
}

// --- containers ---

fn container_status(
    state: &State,
    spec: &Container,
    role: Role,
    now: Timestamp,
) -> ContainerStatus {
    let instances = state.containers.get(&spec.name).map(Vec::as_slice).unwrap_or_default();
    let (current, earlier) = match instances.split_last() {
        Some((current, earlier)) if current.state != Cri::Created => {
            (Some(current), earlier.last())
        }
        Some((_, earlier)) => (earlier.last(), None),
        None => (None, None),
    };
    let waiting = waiting(state, spec, role, current, now);
    let (now_state, last_state) = match (current, waiting) {
        (Some(ended), Some(waiting)) => (waiting, Some(ended)),
        (None, Some(waiting)) => (waiting, None),
        (Some(current), None) => (shown(current), earlier),
        (None, None) => (wait("ContainerCreating", ""), None),
    };
    let running = current.filter(|c| may_run(c));
    let allocated = spec.resources.clone().unwrap_or_default();
    let ready = match role {
        Role::Init => current.is_some_and(super::plan::is_done),
        Role::Ephemeral => false,
        _ => running.is_some_and(|c| state.is_ready(spec, c)),
    };
    ContainerStatus {
        name: spec.name.clone(),
        state: Some(now_state),
        last_state: Some(last_state.map(shown).unwrap_or_default()),
        ready,
        started: (role != Role::Ephemeral)
            .then(|| running.is_some_and(|c| state.is_started(spec, c))),
        allocated_resources: allocated.requests.clone(),
        resources: (role != Role::Ephemeral)
            .then(|| running.map_or_else(|| allocated.clone(), |c| state.actual_resources(c))),
        restart_count: current.map_or(0, |c| i32::try_from(c.attempt).unwrap_or(i32::MAX)),
        image: current.map_or_else(|| spec.image.clone().unwrap_or_default(), |c| named(c, spec)),
        image_id: current.map(|c| c.image_ref.clone()).unwrap_or_default(),
        container_id: current.map(|c| format!("containerd://{}", c.id)),
        volume_mounts: Some(mounted(spec, current)).filter(|mounted| !mounted.is_empty()),
        ..ContainerStatus::default()
    }
}

/// A container's mount statuses: from the annotation set at its creation, or from its spec before that.
fn mounted(spec: &Container, current: Option<&cri::Container>) -> Vec<VolumeMountStatus> {
    let annotated = current.and_then(|c| serde_json::from_str(c.annotations.get(MOUNTS)?).ok());
    annotated.unwrap_or_else(|| mount_statuses(spec, &BTreeMap::new(), false))
}

/// The image's name; the spec's if the runtime reports only an ID.
fn named(container: &cri::Container, spec: &Container) -> String {
    if container.image.starts_with("sha256:") || container.image.is_empty() {
        spec.image.clone().unwrap_or_default()
    } else {
        container.image.clone()
    }
}

/// The waiting state of a container; `None` if it runs or will not restart.
fn waiting(
    state: &State,
    spec: &Container,
    role: Role,
    current: Option<&cri::Container>,
    now: Timestamp,
) -> Option<ContainerState> {
    if current.is_some_and(may_run) || (state.ending.is_some() && current.is_some()) {
        return None;
    }
    if current.is_some_and(|c| !state.restarts_after(role, c)) {
        return None;
    }
    if state.rest(&spec.name).is_some() {
        return Some(wait("Stopped", ""));
    }
    if let Some(hold) = &state.kept.hold {
        return Some(wait(STOPPED_BY_NODE_REASON, &hold.message));
    }
    if let Some(failed @ ImageState::Failed { .. }) = state.images.get(&spec.name) {
        return image_wait(failed, now);
    }
    if let Some(error) = state.start_errors.get(&spec.name) {
        return Some(wait(&error.reason, &error.message));
    }
    if current.is_some_and(|c| state.is_superseded(c)) {
        return Some(wait("RestartingAllContainers", ""));
    }
    // The API server would reject a step from terminated to running that the restart policy does not allow.
    if current.is_some_and(|c| state.is_restart_requested(c)) {
        return Some(wait("ContainerCreating", ""));
    }
    if current.is_some() {
        return crash_loop(state, spec, now);
    }
    let has_init = spec_of(state)
        .is_some_and(|s| s.init_containers.iter().flatten().any(|c| init_role(c) == Role::Init));
    if let Volumes::Failed { message, .. } = &state.volumes {
        return Some(wait("ContainerCreating", message));
    }
    Some(wait(if has_init { "PodInitializing" } else { "ContainerCreating" }, ""))
}

/// The first pull failure is reported as such; later ones as a back-off until the next attempt.
fn image_wait(state: &ImageState, now: Timestamp) -> Option<ContainerState> {
    let ImageState::Failed { image, reason, message, failures, due } = state else { return None };
    if reason == "ErrImagePull" && (*failures > 1 && *due > now) {
        let text = format!("Back-off pulling image \"{image}\": ErrImagePull: {message}");
        return Some(wait("ImagePullBackOff", &text));
    }
    Some(wait(reason, message))
}

fn crash_loop(state: &State, spec: &Container, now: Timestamp) -> Option<ContainerState> {
    let backoff = state.backoff.get(&spec.name).filter(|b| b.due > now)?;
    let namespace = state.pod.namespace().unwrap_or_default();
    let name = state.pod.name_any();
    let text = format!(
        "back-off {} restarting failed container={} pod={name}_{namespace}({})",
        duration(backoff.delay_seconds),
        spec.name,
        state.uid()
    );
    Some(wait("CrashLoopBackOff", &text))
}

/// Formats seconds as a Go duration: `10s`, `1m20s`, `5m0s`.
fn duration(seconds: i64) -> String {
    match seconds / 60 {
        0 => format!("{seconds}s"),
        minutes => format!("{minutes}m{}s", seconds % 60),
    }
}

fn wait(reason: &str, message: &str) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: (!message.is_empty()).then(|| message.to_owned()),
        }),
        ..ContainerState::default()
    }
}

fn shown(container: &cri::Container) -> ContainerState {
    let at =
        |nanoseconds| Some(Time(whole_seconds(time(nanoseconds).unwrap_or(Timestamp::UNIX_EPOCH))));
    if may_run(container) {
        return ContainerState {
            running: Some(ContainerStateRunning { started_at: at(container.started_at) }),
            ..ContainerState::default()
        };
    }
    let fallback = if container.exit_code == 0 { "Completed" } else { "Error" };
    let reason = Some(container.reason.clone()).filter(|r| !r.is_empty());
    let message = Some(container.message.clone()).filter(|m| !m.is_empty());
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(format!("containerd://{}", container.id)),
            exit_code: container.exit_code,
            reason: Some(reason.unwrap_or_else(|| fallback.to_owned())),
            message,
            started_at: at(container.started_at),
            finished_at: at(container.finished_at),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    }
}
