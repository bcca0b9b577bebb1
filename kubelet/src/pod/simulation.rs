//! Tests of the planner: single plans, and whole pod lifecycles under random outcomes.

use super::plan::{Action, Plan, plan};
use super::probes::Kind;
use super::state::{Ending, ImageState, State, Volumes, after};
use super::status::{Node, is_terminal};
use crate::images::pull::ImageError;
use crate::pod::spec::containers::{Role, find};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use proptest::prelude::*;
use rkube_cri::{Container, ContainerState, Sandbox};
use serde_json::{Value, json};
use std::sync::Arc;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + second).unwrap()
}

fn pod(spec: Value) -> Arc<Pod> {
    let meta = json!({"name": "web", "namespace": "default", "uid": "u1", "generation": 1});
    Arc::new(serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap())
}

fn one_container() -> State {
    let pod = pod(json!({"containers": [{"name": "app", "image": "web:1"}]}));
    State::adopt(pod, Vec::new(), Vec::new(), at(0))
}

fn sandbox(attempt: u32) -> Sandbox {
    Sandbox {
        id: format!("s{attempt}"),
        attempt,
        ready: true,
        ips: vec!["10.0.0.2".into()],
        ..Sandbox::default()
    }
}

fn nanoseconds(at: Timestamp) -> i64 {
    i64::try_from(at.as_nanosecond()).unwrap()
}

fn container(name: &str, attempt: u32, state: ContainerState) -> Container {
    Container {
        id: format!("{name}{attempt}"),
        name: name.into(),
        attempt,
        state,
        started_at: nanoseconds(at(0)),
        ..Container::default()
    }
}

fn exited(name: &str, attempt: u32, exit_code: i32) -> Container {
    let finished_at = nanoseconds(at(1));
    Container { exit_code, finished_at, ..container(name, attempt, ContainerState::Exited) }
}

/// Simulates the API server accepting a status update and assigning the next revision.
fn accept(state: &mut State, status: &PodStatus, now: Timestamp) {
    let mut response = (*state.pod).clone();
    response.status = Some(status.clone());
    let version = response.metadata.resource_version.map_or(0, |v| v.parse().unwrap());
    response.metadata.resource_version = Some((version + 1i64).to_string());
    state.on_reported(status.clone(), Some(&response), now);
    state.on_pod(Arc::new(response), now);
}

/// The status update in a plan.
fn report(state: &State, second: i64) -> Option<PodStatus> {
    let actions = plan(state, &Node::default(), at(second)).actions;
    actions.into_iter().find_map(|action| match action {
        Action::Report(status) => Some(*status),
        _ => None,
    })
}

/// The keys of the planned actions, excluding status reports.
fn keys(state: &State, second: i64) -> Vec<String> {
    let plan: Plan = plan(state, &Node::default(), at(second));
    plan.actions.iter().map(Action::key).filter(|key| key != "report").collect()
}

fn running() -> State {
    let mut state = one_container();
    state.volumes = Volumes::Ready;
    state.on_sandbox(sandbox(0));
    state.on_container(container("app", 0, ContainerState::Running), at(0));
    state
}

#[test]
fn new_pod_prepares_volumes_sandbox_and_image_concurrently() {
    assert_eq!(keys(&one_container(), 0), ["prepare", "sandbox/run", "pull/app"]);
}

#[test]
fn change_during_volume_preparation_triggers_another_attempt() {
    let mut state = running();
    state.on_volumes_changed(at(1));
    assert_eq!(keys(&state, 1), ["prepare"]);
    state.in_flight = ["prepare"].map(String::from).into();
    state.on_volumes_changed(at(2));
    state.in_flight.clear();
    state.on_volumes_prepared(Ok(()), at(3));
    assert_eq!(keys(&state, 3), ["prepare"]);
    state.on_volumes_prepared(Err("no such thing".into()), at(4));
    assert!(keys(&state, 4).is_empty());
    state.on_volumes_changed(at(5));
    assert_eq!(keys(&state, 5), ["prepare"], "the missing object may exist now");
    state.on_volumes_prepared(Ok(()), at(6));
    assert!(keys(&state, 6).is_empty());
}

#[test]
fn an_ephemeral_container_waits_for_a_volume_that_was_unused() {
    let mut state = running();
    let mut pod = serde_json::to_value(&*state.pod).unwrap();
    pod["spec"]["volumes"] = json!([{"name": "tools", "emptyDir": {}}]);
    state.on_pod(serde_json::from_value(pod.clone()).unwrap(), at(1));
    assert!(keys(&state, 1).is_empty());

    // An attempt that began before the container was added does not cover its volume.
    state.in_flight = ["prepare"].map(String::from).into();
    let mounts = json!([{"name": "tools", "mountPath": "/tools"}]);
    pod["spec"]["ephemeralContainers"] = json!([{"name": "debug", "volumeMounts": mounts}]);
    state.on_pod(serde_json::from_value(pod).unwrap(), at(2));
    state.images.insert("debug".into(), ImageState::Present("image".into()));
    state.on_volumes_changed(at(2));
    assert!(keys(&state, 2).is_empty());
    state.in_flight.clear();
    state.on_volumes_prepared(Ok(()), at(3));
    assert_eq!(keys(&state, 3), ["prepare"]);
    state.on_volumes_prepared(Ok(()), at(4));
    assert_eq!(keys(&state, 4), ["start/debug"]);
}

#[test]
fn actions_in_flight_are_not_planned_again() {
    let mut state = one_container();
    state.in_flight = ["prepare", "sandbox/run"].map(String::from).into();
    assert_eq!(keys(&state, 0), ["pull/app"]);
}

#[test]
fn a_container_waits_for_sandbox_image_and_volumes() {
    let mut state = one_container();
    state.on_sandbox(sandbox(0));
    state.images.insert("app".into(), ImageState::Present("sha256:1".into()));
    assert_eq!(keys(&state, 0), ["prepare"]);
    state.volumes = Volumes::Ready;
    let start = Action::Start {
        container: "app".into(),
        attempt: 0,
        image: "sha256:1".into(),
        target: None,
    };
    assert_eq!(plan(&state, &Node::default(), at(0)).actions, [start]);
}

/// Simulates another writer updating the status, which creates the object's next version.
fn write_status(state: &mut State, second: i64, change: impl FnOnce(&mut PodStatus)) {
    let mut pod = (*state.pod).clone();
    change(pod.status.as_mut().unwrap());
    let version: u64 = pod.metadata.resource_version.as_ref().unwrap().parse().unwrap();
    pod.metadata.resource_version = Some((version + 1).to_string());
    state.on_pod(Arc::new(pod), at(second));
}

fn ready(status: &PodStatus) -> &PodCondition {
    status.conditions.iter().flatten().find(|c| c.type_ == "Ready").unwrap()
}

#[test]
fn only_a_slow_start_is_reported_as_being_created() {
    let starting = one_container();
    assert_eq!(report(&starting, 0), None);
    let recheck = plan(&starting, &Node::default(), at(0)).recheck_after;
    assert_eq!(recheck.unwrap().as_millis(), 300);
    assert_eq!(report(&starting, 1).unwrap().phase.unwrap(), "Pending");
    assert_eq!(report(&running(), 0).unwrap().phase.unwrap(), "Running");
}

#[test]
fn status_changed_by_another_writer_is_restored() {
    let mut state = running();
    let first = report(&state, 0).unwrap();
    accept(&mut state, &first, at(0));
    assert_eq!(report(&state, 100), None);
    // As the node controller does after missed heartbeats.
    write_status(&mut state, 100, |status| {
        let mut conditions = status.conditions.iter_mut().flatten();
        conditions.find(|c| c.type_ == "Ready").unwrap().status = "False".into();
    });
    let again = report(&state, 100).unwrap();
    assert_eq!(ready(&again).status, "True");
    assert_eq!(ready(&again).last_transition_time.as_ref().unwrap().0, at(100));
    accept(&mut state, &again, at(100));
    assert_eq!(report(&state, 101), None);
    // Repeated conflicting writes are rate-limited.
    write_status(&mut state, 100, |status| status.phase = Some("Pending".into()));
    assert_eq!(report(&state, 100), None);
    assert_eq!(plan(&state, &Node::default(), at(100)).recheck_after.unwrap().as_secs(), 1);
    assert!(report(&state, 101).is_some());
}

#[test]
fn foreign_fields_and_server_defaults_trigger_no_update() {
    let mut state = running();
    let sent = report(&state, 0).unwrap();
    let mut response = (*state.pod).clone();
    response.metadata.resource_version = Some("7".into());
    // An API server that applies its own defaults.
    response.status = Some(PodStatus { resize: Some("Proposed".into()), ..sent.clone() });
    state.on_reported(sent, Some(&response), at(0));
    assert_eq!(report(&state, 9), None, "the watch has not delivered it yet");
    state.on_pod(Arc::new(response), at(9));
    assert_eq!(report(&state, 9), None);
    write_status(&mut state, 10, |status| {
        status.nominated_node_name = Some("n2".into());
        let other = PodCondition { type_: "DisruptionTarget".into(), ..PodCondition::default() };
        status.conditions.as_mut().unwrap().insert(0, other);
    });
    assert_eq!(report(&state, 10), None);
}

#[test]
fn status_is_sent_again_after_an_api_server_rollback() {
    let mut state = running();
    let before = state.pod.clone();
    let first = report(&state, 0).unwrap();
    accept(&mut state, &first, at(0));
    state.on_pod(before, at(50));
    assert!(report(&state, 50).is_some());
}

#[test]
fn a_container_in_an_unknown_state_is_stopped_before_another_starts() {
    let mut state = running();
    state.on_container(container("app", 0, ContainerState::Unknown), at(1));
    assert_eq!(keys(&state, 1), [format!("stop/app0/{}", at(31).as_second())]);
}

#[test]
fn attempt_number_of_a_never_started_container_is_reused() {
    let mut state = running();
    state.containers.clear();
    state.images.insert("app".into(), ImageState::Present("sha256:1".into()));
    state.on_container(container("app", 0, ContainerState::Created), at(1));
    assert_eq!(keys(&state, 1), ["remove/app0"]);
    state.containers.clear();
    let start = Action::Start {
        container: "app".into(),
        attempt: 0,
        image: "sha256:1".into(),
        target: None,
    };
    assert!(plan(&state, &Node::default(), at(1)).actions.contains(&start));
}

#[test]
fn lost_container_keeps_its_restart_count() {
    let mut state = running();
    state.on_container(container("app", 3, ContainerState::Running), at(1));
    let lost = state.lost("app3", at(2)).unwrap();
    state.on_container(lost, at(2));
    let status = super::status::status(&state, &Node::default(), at(2));
    assert_eq!(status.container_statuses.unwrap()[0].restart_count, 3);
}

#[test]
fn running_pod_needs_no_actions() {
    assert_eq!(keys(&running(), 0), Vec::<String>::new());
}

#[test]
fn an_ephemeral_container_waits_for_its_target_and_runs_once() {
    let spec = json!({
        "containers": [{"name": "app", "image": "web:1"}],
        "ephemeralContainers": [
            {"name": "debug", "image": "tools:1", "targetContainerName": "app"},
        ],
    });
    let mut state = State { pod: pod(spec), ..one_container() };
    state.volumes = Volumes::Ready;
    state.on_sandbox(sandbox(0));
    let present = ImageState::Present("sha256:1".into());
    state.images = ["app", "debug"].map(|name| (name.into(), present.clone())).into();
    assert_eq!(keys(&state, 0), ["start/app"]);
    state.on_container(container("app", 0, ContainerState::Running), at(0));
    let start = Action::Start {
        container: "debug".into(),
        attempt: 0,
        image: "sha256:1".into(),
        target: Some("app0".into()),
    };
    assert!(plan(&state, &Node::default(), at(0)).actions.contains(&start));
    state.on_container(container("debug", 0, ContainerState::Running), at(0));
    assert_eq!(keys(&state, 0), Vec::<String>::new());
    state.on_container(exited("debug", 0, 1), at(1));
    assert_eq!(keys(&state, 1), Vec::<String>::new());
    let status = super::status::status(&state, &Node::default(), at(1));
    assert_eq!(status.phase.as_deref(), Some("Running"));
    let added = &status.ephemeral_container_statuses.unwrap()[0];
    assert_eq!(added.state.as_ref().unwrap().terminated.as_ref().unwrap().exit_code, 1);
}

/// A pod whose only container requests this much CPU.
fn requesting_cpu(cpu: &str) -> Arc<Pod> {
    let resources = json!({"requests": {"cpu": cpu}});
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let app = json!({
        "name": "app", "image": "web:1", "resources": resources, "resizePolicy": policy,
    });
    pod(json!({"containers": [app]}))
}

#[test]
fn running_container_is_resized_once_resources_are_allocated() {
    let mut state = State::adopt(requesting_cpu("1"), Vec::new(), Vec::new(), at(0));
    state.volumes = Volumes::Ready;
    state.on_sandbox(sandbox(0));
    let made_with = json!({"requests": {"cpu": "1"}}).to_string();
    let annotations = [(super::spec::labels::RESOURCES.to_owned(), made_with)].into();
    let app = container("app", 0, ContainerState::Running);
    state.on_container(Container { annotations, ..app }, at(0));
    let conditions = |state: &State| {
        let status = super::status::status(state, &Node::default(), at(0));
        let all = status.conditions.unwrap().into_iter().skip(5);
        all.map(|c| (c.type_, c.reason)).collect::<Vec<_>>()
    };

    state.on_pod(requesting_cpu("2"), at(0));
    assert_eq!(keys(&state, 0), Vec::<String>::new(), "nothing is allocated yet");
    let message = String::new();
    state.resize_pending = Some(super::rules::resize::Pending { reason: "Deferred", message });
    assert_eq!(conditions(&state), [("PodResizePending".into(), Some("Deferred".into()))]);
    state.allocate();
    assert_eq!(keys(&state, 0), ["resize"]);
    assert_eq!(conditions(&state), [("PodResizeInProgress".into(), None)]);
    state.on_resized(Vec::new(), Some("too little"), at(0));
    assert_eq!(conditions(&state), [("PodResizeInProgress".into(), Some("Error".into()))]);
    assert_eq!(keys(&state, 60), ["resize"]);
    state.on_resized(vec![("app0".into(), state.allocated["app"].clone())], None, at(0));
    assert_eq!(conditions(&state), []);
    assert_eq!(keys(&state, 0), Vec::<String>::new());
    let status = super::status::status(&state, &Node::default(), at(0));
    let app = &status.container_statuses.unwrap()[0];
    assert_eq!(app.resources.as_ref(), Some(&state.allocated["app"]));
    assert_eq!(app.allocated_resources, state.allocated["app"].requests);
}

#[test]
fn exits_are_handled_according_to_the_restart_policy() {
    let next = |policy: &str, code: i32| {
        let pod = pod(
            json!({"restartPolicy": policy, "containers": [{"name": "app", "image": "web:1"}]}),
        );
        let mut state = State { pod, ..running() };
        state.on_container(exited("app", 0, code), at(1));
        keys(&state, 1)
    };
    assert_eq!(next("Always", 0), ["pull/app"]);
    assert_eq!(next("OnFailure", 1), ["pull/app"]);
    assert_eq!(next("OnFailure", 0), ["sandbox/stop/s0"]);
    assert_eq!(next("Never", 1), ["sandbox/stop/s0"]);
}

#[test]
fn second_restart_waits_ten_seconds() {
    let mut state = running();
    state.on_container(exited("app", 0, 1), at(1));
    state.on_container(exited("app", 1, 1), at(1));
    assert_eq!(keys(&state, 1), Vec::<String>::new());
    let wait = plan(&state, &Node::default(), at(1)).recheck_after.unwrap();
    assert!(wait.as_secs() <= 10, "{wait:?}");
    assert_eq!(keys(&state, 11), ["pull/app"]);
}

#[test]
fn requested_restart_overrides_the_restart_policy_once() {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "app", "image": "web:1"}]});
    let mut state = State { pod: pod(spec), ..running() };
    state.on_restart_request("app0");
    assert_eq!(keys(&state, 0), [format!("stop/app0/{}", at(30).as_second())]);
    state.on_container(exited("app", 0, 143), at(1));
    assert_eq!(keys(&state, 1), ["pull/app"]);
    let status = super::status::status(&state, &Node::default(), at(1));
    assert_eq!(status.phase.as_deref(), Some("Running"));
    assert!(status.container_statuses.unwrap()[0].state.as_ref().unwrap().waiting.is_some());
    state.on_container(exited("app", 1, 1), at(2));
    assert_eq!(keys(&state, 2), ["sandbox/stop/s0"]);
}

#[test]
fn dead_sandbox_is_stopped_and_recreated() {
    let mut state = running();
    state.on_container(exited("app", 0, 137), at(1));
    state.on_sandbox(Sandbox { ready: false, ..sandbox(0) });
    assert_eq!(keys(&state, 1), ["sandbox/stop/s0", "pull/app"]);
    state.stopped.insert("s0".into());
    let actions = plan(&state, &Node::default(), at(1)).actions;
    assert!(actions.contains(&Action::RunSandbox { attempt: 1 }), "{actions:?}");
}

#[test]
fn containers_of_a_dead_sandbox_are_stopped_before_the_sandbox() {
    let mut state = running();
    let sandbox = sandbox(0);
    let started = container("app", 0, ContainerState::Running);
    state.on_container(Container { sandbox: sandbox.id.clone(), ..started }, at(1));
    state.on_sandbox(Sandbox { ready: false, ..sandbox });
    assert_eq!(keys(&state, 1), [format!("stop/app0/{}", at(31).as_second())]);
    state.on_container(exited("app", 0, 143), at(2));
    assert_eq!(keys(&state, 2), ["sandbox/stop/s0", "pull/app"]);
}

#[test]
fn failed_liveness_probe_stops_the_container_with_its_grace_period() {
    let probe = json!({"exec": {"command": ["x"]}, "failureThreshold": 1});
    let pod = pod(json!({"terminationGracePeriodSeconds": 7, "containers": [
        {"name": "app", "image": "web:1", "livenessProbe": probe}]}));
    let mut state = State { pod, ..running() };
    state.on_probe("app", "app0", Kind::Liveness, false);
    let stop = Action::Stop {
        container: "app".into(),
        id: "app0".into(),
        deadline: at(12),
        hook: true,
        message: "Container app failed liveness probe, will be restarted".into(),
    };
    assert!(plan(&state, &Node::default(), at(5)).actions.contains(&stop));
}

#[test]
fn deleted_pod_is_torn_down_in_order() {
    let mut state = running();
    let mut deleted = (*state.pod).clone();
    deleted.metadata.deletion_timestamp =
        Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(30)));
    deleted.metadata.deletion_grace_period_seconds = Some(30);
    state.on_pod(Arc::new(deleted), at(0));
    state.in_flight.insert("pull/app".into());
    assert_eq!(
        keys(&state, 0),
        ["cancel/pull/app".to_owned(), format!("stop/app0/{}", at(30).as_second())]
    );
    state.in_flight.clear();
    state.on_container(exited("app", 0, 0), at(1));
    assert_eq!(keys(&state, 1), ["sandbox/stop/s0"]);
    state.stopped.insert("s0".into());
    // The final status is reported before the object is deleted.
    assert_eq!(keys(&state, 1), ["sandbox/remove/s0"]);
    let last = report(&state, 1).unwrap();
    accept(&mut state, &last, at(1));
    assert_eq!(keys(&state, 1), ["sandbox/remove/s0", "finalize"]);
    state.sandbox = None;
    state.finalized = true;
    assert_eq!(keys(&state, 1), ["clean"]);
}

#[test]
fn volumes_are_released_before_the_pod_is_deleted() {
    let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    let app = json!({"name": "app", "image": "web:1"});
    let spec = pod(json!({"containers": [app], "volumes": [claim]}));
    let mut state = State::adopt(spec, Vec::new(), Vec::new(), at(0));
    state.ending = Some(Ending::Deleted);
    let last = report(&state, 1).unwrap();
    accept(&mut state, &last, at(1));
    state.in_flight = ["prepare"].map(String::from).into();
    assert!(keys(&state, 1).is_empty(), "a volume may still be being prepared");
    state.in_flight.clear();
    assert_eq!(keys(&state, 1), ["release"]);
    state.released = true;
    assert_eq!(keys(&state, 1), ["clean", "finalize"]);
}

#[test]
fn arrival_of_an_image_ends_its_back_off() {
    let mut state = one_container();
    let error =
        ImageError { reason: "ErrImagePull", message: String::new(), image: "web:1".into() };
    state.on_image_error("app", &error, at(0));
    let pulls = |state: &State| keys(state, 1).iter().any(|key| key == "pull/app");
    assert!(state.awaits_image());
    state.on_image_arrival(|image| image == "other:1", at(1));
    assert!(!pulls(&state));
    state.on_image_arrival(|image| image == "web:1", at(1));
    assert!(pulls(&state));
    // An arrival during an attempt must count for the next one.
    state.in_flight.insert("pull/app".into());
    assert!(!state.awaits_image());
}

// --- whole lifecycles ---

/// A pod with an init container, a sidecar and two main containers, under outcomes drawn from `dice`.
struct Simulation {
    state: State,
    /// Actions in flight, each with the sandbox that it was planned for.
    pending: Vec<(Action, String)>,
    second: i64,
    failures_left: u32,
}

impl Simulation {
    fn new(policy: &str, failures_left: u32) -> Self {
        let pod = pod(json!({"restartPolicy": policy,
            "initContainers": [{"name": "i", "image": "x:1"},
                {"name": "side", "image": "x:1", "restartPolicy": "Always"}],
            "containers": [{"name": "a", "image": "x:1"}, {"name": "b", "image": "x:1"}]}));
        let state = State::adopt(pod, Vec::new(), Vec::new(), at(0));
        Self { state, pending: Vec::new(), second: 0, failures_left }
    }

    fn now(&self) -> Timestamp {
        at(self.second)
    }

    /// Plans, checks each action against the invariants, and starts it.
    fn plan(&mut self) {
        let plan = plan(&self.state, &Node::default(), self.now());
        for action in plan.actions {
            self.check(&action);
            if let Action::Cancel(key) = &action {
                self.pending.retain(|(flying, _)| flying.key() != *key);
                self.state.in_flight.remove(key);
                continue;
            }
            assert!(self.state.in_flight.insert(action.key()), "planned twice: {action:?}");
            let sandbox = self.state.sandbox.as_ref().map(|s| s.id.clone());
            self.pending.push((action, sandbox.unwrap_or_default()));
        }
    }

    fn check(&self, action: &Action) {
        let state = &self.state;
        match action {
            Action::Start { container, .. } => {
                assert!(state.ending.is_none(), "a container was started in a terminating pod");
                assert!(
                    state.sandbox.as_ref().is_some_and(|s| s.ready),
                    "a start without a sandbox"
                );
                let alive = state
                    .current_here(container)
                    .is_some_and(|c| c.state == ContainerState::Running);
                assert!(!alive, "a second instance of {container}");
                let (_, role) = find(&state.pod, container).unwrap();
                let init_done = state
                    .current_here("i")
                    .is_some_and(|c| c.exit_code == 0 && c.state == ContainerState::Exited);
                assert!(role != Role::Main || init_done, "{container} before its init container");
            }
            Action::Finalize | Action::Clean => {
                assert_eq!(state.running().count(), 0, "{action:?} while something runs");
            }
            Action::StopSandbox { id } => {
                let inside = state.running().filter(|c| c.sandbox == *id).count();
                assert_eq!(inside, 0, "a sandbox is stopped with containers in it");
            }
            _ => {}
        }
    }

    /// Completes one of the actions in flight.
    fn complete_one(&mut self, dice: usize) {
        if self.pending.is_empty() {
            self.second += 1;
            return;
        }
        let (action, sandbox) = self.pending.remove(dice % self.pending.len());
        self.state.in_flight.remove(&action.key());
        let fails = dice.is_multiple_of(3) && self.failures_left > 0;
        self.failures_left -= u32::from(fails);
        if fails { self.fail(&action) } else { self.succeed(&action, sandbox) }
    }

    fn fail(&mut self, action: &Action) {
        let now = self.now();
        match action {
            Action::Prepare => {
                self.state.volumes = Volumes::Failed { message: "x".into(), due: after(now, 1) };
            }
            Action::Pull { container } => {
                let reason = "ErrImagePull";
                let message = "x".to_owned();
                let error = ImageError { reason, message, image: "web:1".into() };
                self.state.on_image_error(container, &error, now)
            }
            Action::RunSandbox { .. } => self.state.on_sandbox_error("x", now),
            Action::Start { container, .. } => {
                self.state.on_start_error(container, "CreateContainerError", "x", now)
            }
            // All other actions are simply retried.
            _ => {}
        }
    }

    fn succeed(&mut self, action: &Action, in_sandbox: String) {
        let now = self.now();
        match action {
            Action::Prepare => self.state.volumes = Volumes::Ready,
            Action::Pull { container } => {
                self.state.images.insert(container.clone(), ImageState::Present("x".into()));
            }
            Action::RunSandbox { attempt } => self.state.on_sandbox(sandbox(*attempt)),
            Action::Start { container: name, attempt, .. } => {
                self.state.start_errors.remove(name);
                self.state.images.remove(name);
                let state =
                    if name == "i" { ContainerState::Exited } else { ContainerState::Running };
                let started = Container {
                    sandbox: in_sandbox,
                    finished_at: nanoseconds(now),
                    ..container(name, *attempt, state)
                };
                self.state.on_container(started, now);
            }
            Action::Stop { id, .. } => self.end(id, 143),
            Action::Remove { id, .. } => {
                for list in self.state.containers.values_mut() {
                    list.retain(|c| c.id != *id);
                }
            }
            Action::StopSandbox { id } => {
                self.state.stopped.insert(id.clone());
                if let Some(sandbox) = self.state.sandbox.as_mut().filter(|s| s.id == *id) {
                    sandbox.ready = false;
                }
            }
            Action::RemoveSandbox { id } => {
                self.state.old_sandboxes.remove(id);
                if self.state.sandbox.as_ref().is_some_and(|s| s.id == *id) {
                    self.state.sandbox = None;
                }
            }
            Action::Report(status) => accept(&mut self.state, status, now),
            Action::Finalize => self.state.finalized = true,
            Action::Release => self.state.released = true,
            Action::Clean => self.state.cleaned = true,
            Action::Resize { .. } | Action::Cancel(_) => {}
        }
    }

    fn end(&mut self, id: &str, code: i32) {
        let found = self.state.containers.values().flatten().find(|c| c.id == id).cloned();
        let Some(found) = found.filter(|c| c.state == ContainerState::Running) else { return };
        let now = self.now();
        let finished_at = nanoseconds(now);
        let ended =
            Container { state: ContainerState::Exited, exit_code: code, finished_at, ..found };
        self.state.on_container(ended, now);
    }

    /// Injects a fault: a container crash, or the death of the whole sandbox.
    fn inject_fault(&mut self, dice: usize) {
        let ids: Vec<String> = self.state.running().map(|c| c.id.clone()).collect();
        if dice.is_multiple_of(5) {
            for id in ids {
                self.end(&id, 137);
            }
            if let Some(dead) = self.state.sandbox.clone() {
                self.state.on_sandbox(Sandbox { ready: false, ..dead });
            }
        } else if !ids.is_empty() {
            let id = ids[dice % ids.len()].clone();
            self.end(&id, i32::from(dice.is_multiple_of(2)));
        }
    }

    fn settle(&mut self, what: &str, done: impl Fn(&State) -> bool) {
        for step in 0..5_000 {
            self.plan();
            if self.pending.is_empty() && done(&self.state) {
                return;
            }
            self.complete_one(step * 7 + 1);
        }
        panic!("never {what}: {:#?}\nin flight {:?}", self.state, self.pending);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Whatever fails and in whatever order outcomes arrive, a pod ends up running or in a terminal phase, and a
    /// deleted pod is removed.
    #[test]
    fn every_pod_converges_under_random_failures(
        policy in prop::sample::select(vec!["Always", "OnFailure", "Never"]),
        dice in prop::collection::vec(any::<u16>(), 0..120),
        failures in 0u32..8,
    ) {
        let mut life = Simulation::new(policy, failures);
        for roll in dice {
            life.plan();
            match roll % 8 {
                0 => life.inject_fault(usize::from(roll / 8)),
                1 => life.second += 3,
                _ => life.complete_one(usize::from(roll / 8)),
            }
        }
        life.failures_left = 0;
        let runs = |state: &State, name: &str| {
            state.current_here(name).is_some_and(|c| c.state == ContainerState::Running)
        };
        life.settle("settled", |state| {
            is_terminal(state) || ["side", "a", "b"].iter().all(|name| {
                runs(state, name) || (*name != "side" && state.current_here(name).is_some_and(|c| c.exit_code == 0))
                    || (*name != "side" && policy == "Never" && state.current_here(name).is_some())
            })
        });
        life.state.ending = Some(Ending::Deleted);
        life.state.deadline = Some(after(life.now(), 30));
        life.settle("gone", State::finished);
    }
}
