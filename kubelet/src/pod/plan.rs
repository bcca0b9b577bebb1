//! Plans the next actions for a pod, as a pure function of its [`State`].
//!
//! A plan lists everything that may start now; actions run concurrently. An action in flight is never planned again, so
//! it is safe to plan after every event.

use super::probes::Kind;
use super::rules::resize;
use super::spec::resources::{PodLimits, pod_limits};
use super::state::{Ending, ImageState, State, Volumes, after, is_outdated, may_run};
use super::status::{self, status};
use super::volumes;
use crate::plugins::{devices, dra};
use crate::pod::spec::containers::{Role, ephemeral, find, specs};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, PodStatus};
use rkube_cri::{self as cri, ContainerState};
use std::time::Duration;

/// A pod that starts within this time is reported as Running in its first status update; a slower one is first shown as
/// being created. It is half of the delay that a person notices.
const FIRST_REPORT_DELAY_MS: i64 = 300;

/// The minimum time between a status update and one that only reverts another writer's change, so that two conflicting
/// writers do not loop at full speed.
const CORRECTION_DELAY_SECONDS: i64 = 1;

/// An action to execute. At most one action per key is in flight.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Create or refresh the pod's directory, volumes and files, and allocate its devices.
    Prepare,
    /// Find or pull the image of this container.
    Pull { container: String },
    /// Run a sandbox.
    RunSandbox {
        /// The sandbox's attempt number.
        attempt: u32,
    },
    /// Create and start a container.
    Start {
        container: String,
        /// The container's attempt number.
        attempt: u32,
        /// The runtime's image reference.
        image: String,
        /// For an ephemeral container with a target, the instance whose PID namespace it joins.
        target: Option<String>,
    },
    /// Apply the allocated resources to running containers.
    Resize {
        /// Container names and instance IDs.
        containers: Vec<(String, String)>,
        /// The pod's limits before the resize.
        before: PodLimits,
    },
    /// Stop a container.
    Stop {
        container: String,
        /// The container ID.
        id: String,
        /// The time at which the container is killed if it is still running.
        deadline: Timestamp,
        /// Whether to run the preStop hook first.
        hook: bool,
        /// The message for the event.
        message: String,
    },
    /// Remove an instance that is no longer needed.
    Remove {
        /// The container ID.
        id: String,
        container: String,
        /// The instance's attempt number; its log is removed too.
        attempt: u32,
    },
    /// Stop a sandbox.
    StopSandbox { id: String },
    /// Remove a sandbox and its containers.
    RemoveSandbox { id: String },
    /// Update the pod's status in the API server.
    Report(Box<PodStatus>),
    /// Delete the Pod object.
    Finalize,
    /// Release volumes and devices for use by other pods.
    Release,
    /// Remove the pod's directories, cgroups and other resources.
    Clean,
    /// Cancel the action in flight with this key.
    Cancel(String),
}

impl Action {
    /// The key that identifies equivalent actions.
    pub fn key(&self) -> String {
        match self {
            Action::Prepare => "prepare".into(),
            Action::Pull { container } => format!("pull/{container}"),
            Action::RunSandbox { .. } => "sandbox/run".into(),
            Action::Start { container, .. } => format!("start/{container}"),
            Action::Resize { .. } => "resize".into(),
            Action::Stop { id, deadline, .. } => format!("stop/{id}/{}", deadline.as_second()),
            Action::Remove { id, .. } => format!("remove/{id}"),
            Action::StopSandbox { id } => format!("sandbox/stop/{id}"),
            Action::RemoveSandbox { id } => format!("sandbox/remove/{id}"),
            Action::Report(_) => "report".into(),
            Action::Finalize => "finalize".into(),
            Action::Release => "release".into(),
            Action::Clean => "clean".into(),
            Action::Cancel(key) => format!("cancel/{key}"),
        }
    }
}

/// The actions to start now, and when to plan again if no event arrives.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Actions that run concurrently.
    pub actions: Vec<Action>,
    /// The delay until the next action is due.
    pub recheck_after: Option<Duration>,
}

/// A plan under construction.
struct Draft<'a> {
    state: &'a State,
    now: Timestamp,
    actions: Vec<Action>,
    next: Option<Timestamp>,
}

/// Plans the next actions for a pod.
pub fn plan(state: &State, node: &status::Node, now: Timestamp) -> Plan {
    let mut draft = Draft { state, now, actions: Vec::new(), next: None };
    match state.ending {
        Some(_) => draft.terminate(),
        None if status::is_terminal(state) => draft.settle(),
        None => draft.run(),
    }
    draft.old_sandboxes();
    draft.report(node);
    let in_flight = &state.in_flight;
    draft.actions.retain(|action| !in_flight.contains(&action.key()));
    Plan { recheck_after: draft.recheck_after(), actions: draft.actions }
}

impl Draft<'_> {
    fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Whether `due` has passed; if not, schedules a recheck for that time.
    fn is_due(&mut self, due: Timestamp) -> bool {
        if due > self.now {
            self.next = Some(self.next.map_or(due, |next| next.min(due)));
        }
        due <= self.now
    }

    fn recheck_after(&self) -> Option<Duration> {
        let next = self.next?;
        Duration::try_from(next.duration_since(self.now)).ok()
    }

    // --- running ---

    fn run(&mut self) {
        if self.is_past_active_deadline() {
            return;
        }
        if self.state.is_resting() {
            return self.rest();
        }
        if let Some(hold) = &self.state.kept.hold {
            return self.hold(hold.deadline);
        }
        self.prepare();
        self.sandbox();
        self.pulls();
        self.containers();
        self.unhealthy();
        self.resize();
        self.surplus();
    }

    /// The worker turns this into [`Ending::Deadline`]; the plan only schedules a recheck at the deadline.
    fn is_past_active_deadline(&mut self) -> bool {
        match status::active_deadline(self.state) {
            Some(deadline) => self.is_due(deadline),
            None => false,
        }
    }

    fn prepare(&mut self) {
        let due = match &self.state.volumes {
            Volumes::Ready => match self.state.refresh_due {
                Some(due) => due,
                None => return,
            },
            Volumes::Failed { due, .. } => *due,
            Volumes::Unprepared | Volumes::Outdated => self.now,
        };
        if self.is_due(due) && !self.state.busy("release") {
            self.push(Action::Prepare);
        }
    }

    fn is_prepared(&self) -> bool {
        matches!(self.state.volumes, Volumes::Ready | Volumes::Outdated)
    }

    /// A kept container may be started again while its sandbox is being stopped.
    fn has_usable_sandbox(&self) -> bool {
        let Some(sandbox) = &self.state.sandbox else { return false };
        let stop = Action::StopSandbox { id: sandbox.id.clone() };
        sandbox.ready && !self.state.in_flight.contains(&stop.key())
    }

    fn sandbox(&mut self) {
        if self.has_usable_sandbox() {
            return;
        }
        let attempt = match &self.state.sandbox {
            Some(dead) => {
                if !self.state.stopped.contains(&dead.id) {
                    // A start that was in flight may have succeeded in the dead sandbox.
                    if self.state.running().any(|c| c.sandbox == dead.id) {
                        return;
                    }
                    let id = dead.id.clone();
                    return self.push(Action::StopSandbox { id });
                }
                dead.attempt + 1
            }
            None => 0,
        };
        // DRA network drivers add their devices to the sandbox while it is created.
        if dra::has_claims(&self.state.pod) && !self.is_prepared() {
            return;
        }
        let failures = self.state.sandbox_error.as_ref();
        let due = failures.map_or(self.now, |error| error.due);
        // A sandbox name stays reserved for a while after a failure, so each attempt uses a new one.
        let attempt = attempt + failures.map_or(0, |error| error.failures);
        if self.is_due(due) {
            self.push(Action::RunSandbox { attempt });
        }
    }

    /// Pulls the images of all containers that are still to start, in parallel with creating the sandbox.
    fn pulls(&mut self) {
        let state = self.state;
        for (spec, role) in specs(&state.pod) {
            if is_to_start(state, spec, role) {
                self.pull(&spec.name);
            }
        }
        for (spec, _) in ephemeral(&state.pod) {
            if state.current(&spec.name).is_none() {
                self.pull(&spec.name);
            }
        }
    }

    fn pull(&mut self, name: &str) {
        if self.state.in_flight.contains(&format!("start/{name}")) {
            return;
        }
        let due = match self.state.images.get(name) {
            Some(ImageState::Present(_)) => return,
            Some(ImageState::Failed { due, .. }) => *due,
            None => self.now,
        };
        let due = due.max(self.restart_due(name));
        if self.is_due(due) {
            self.push(Action::Pull { container: name.to_owned() });
        }
    }

    fn restart_due(&self, name: &str) -> Timestamp {
        let ended = self.state.current_here(name).is_some();
        match self.state.backoff.get(name) {
            Some(backoff) if ended => backoff.due,
            _ => self.now,
        }
    }

    /// Plans init containers sequentially, then all other containers in parallel.
    fn containers(&mut self) {
        let state = self.state;
        if !self.has_usable_sandbox() {
            return;
        }
        self.ephemerals();
        if state.is_restarting_all() {
            let is_stopping =
                state.busy("start/") || state.running().any(|c| state.is_superseded(c));
            if is_stopping || !self.is_due(state.round_due.unwrap_or(self.now)) {
                return;
            }
        }
        let initialized = status::has_started_main(state);
        for (spec, role) in specs(&state.pod) {
            let current = state.current_here(&spec.name);
            match role {
                Role::Init if initialized => {}
                Role::Init => match current {
                    Some(c) if is_done(c) => {}
                    _ => return self.start_if_ended(spec, role),
                },
                Role::Sidecar => {
                    self.start_if_ended(spec, role);
                    if !initialized && !current.is_some_and(|c| state.is_started(spec, c)) {
                        return;
                    }
                }
                Role::Main | Role::Ephemeral => self.start_if_ended(spec, role),
            }
        }
    }

    /// Ephemeral containers wait only for their target container, and run once.
    fn ephemerals(&mut self) {
        let state = self.state;
        for (spec, target) in ephemeral(&state.pod) {
            let seen = target.and_then(|name| state.current_here(name)).filter(|c| may_run(c));
            if state.current(&spec.name).is_none() && target.is_none() == seen.is_none() {
                self.start(&spec.name, seen.map(|c| c.id.clone()));
            }
        }
    }

    fn start_if_ended(&mut self, spec: &Container, role: Role) {
        if !is_to_start(self.state, spec, role) {
            return;
        }
        // After a reboot, such an instance of a kept container may have its files.
        let current = if self.state.is_kept() {
            self.state.current(&spec.name)
        } else {
            self.state.current_here(&spec.name)
        };
        match current {
            // It never ran, so the next instance reuses its attempt number.
            Some(made) if made.state == ContainerState::Created => self.remove(made),
            _ => self.start(&spec.name, None),
        }
    }

    fn remove(&mut self, instance: &cri::Container) {
        let id = instance.id.clone();
        let container = instance.name.clone();
        self.push(Action::Remove { id, container, attempt: instance.attempt });
    }

    fn start(&mut self, name: &str, target: Option<String>) {
        let state = self.state;
        let Some(ImageState::Present(image)) = state.images.get(name) else { return };
        if !self.is_prepared() {
            return;
        }
        let error_due = state.start_errors.get(name).map_or(self.now, |error| error.due);
        if self.is_due(error_due.max(self.restart_due(name))) {
            let attempt = state.current(name).map_or(0, |c| c.attempt + 1);
            let attempt = attempt.max(state.control(name).map_or(0, |control| control.from));
            let image = image.clone();
            self.push(Action::Start { container: name.to_owned(), attempt, image, target });
        }
    }

    /// Stops containers that failed a probe, whose image differs from the spec's, or whose sandbox has died.
    fn unhealthy(&mut self) {
        let state = self.state;
        let mut stopping = Vec::new();
        for container in state.running() {
            match state.kept.deadlines.get(&container.id) {
                Some(deadline) => self.stop(container, *deadline),
                None => stopping.extend(self.why_restart(container)),
            }
        }
        for stop in stopping {
            if !state.busy(&format!("stop/{}/", stop.0.id)) {
                let (container, grace, message) = stop;
                let name = container.name.clone();
                let id = container.id.clone();
                let deadline = after(self.now, grace);
                let hook = !state.is_superseded(container);
                self.push(Action::Stop { container: name, id, deadline, hook, message });
            }
        }
    }

    fn why_restart<'c>(
        &self,
        container: &'c cri::Container,
    ) -> Option<(&'c cri::Container, i64, String)> {
        let (spec, _) = find(&self.state.pod, &container.name)?;
        let name = &container.name;
        if self.state.is_superseded(container) {
            let message = format!("Container {name} will be restarted with all other containers");
            return Some((container, 0, message));
        }
        if container.state == ContainerState::Unknown {
            // It may be running, and a second instance must not start beside it.
            let message =
                format!("Container {name} is in unknown state, try killing it before restart");
            return Some((container, self.state.grace_seconds(), message));
        }
        let dead =
            self.state.sandbox.as_ref().is_some_and(|s| !s.ready && s.id == container.sandbox);
        if dead {
            let message = "Pod sandbox changed, it will be killed and re-created.".into();
            return Some((container, self.state.grace_seconds(), message));
        }
        if self.state.is_restart_requested(container) {
            let message = format!("Container {name} will be restarted on request");
            return Some((container, self.state.grace_seconds(), message));
        }
        if is_outdated(container, spec) {
            let message = format!("Container {name} definition changed, will be restarted");
            return Some((container, self.state.grace_seconds(), message));
        }
        if self.state.needs_resize(container) && self.restarts_for_resize(spec, container) {
            let message = format!("Container {name} resize requires restart");
            return Some((container, self.state.grace_seconds(), message));
        }
        let probed = self.state.probes.get(name).filter(|p| p.id == container.id)?;
        let kind = probed.unhealthy?;
        let own_grace = kind.of(spec).and_then(|p| p.termination_grace_period_seconds);
        let probe_type = kind.name().to_lowercase();
        let after = if kind == Kind::Startup { "startup" } else { probe_type.as_str() };
        let message = format!("Container {name} failed {after} probe, will be restarted");
        Some((container, own_grace.unwrap_or_else(|| self.state.grace_seconds()), message))
    }

    fn restarts_for_resize(&self, spec: &Container, instance: &cri::Container) -> bool {
        let to = spec.resources.clone().unwrap_or_default();
        resize::needs_restart(spec, &self.state.actual_resources(instance), &to)
    }

    /// Resizes the containers that can be resized in place.
    fn resize(&mut self) {
        let state = self.state;
        let current = |spec: &Container| state.current_here(&spec.name).cloned();
        let running = specs(&state.pod).filter_map(|(spec, _)| Some((spec, current(spec)?)));
        let behind: Vec<_> = running.filter(|(_, c)| state.needs_resize(c)).collect();
        let in_place = behind.iter().filter(|(spec, c)| !self.restarts_for_resize(spec, c));
        let containers: Vec<_> =
            in_place.map(|(spec, c)| (spec.name.clone(), c.id.clone())).collect();
        let due = state.resize_error.as_ref().map_or(self.now, |error| error.due);
        if containers.is_empty() || !self.is_due(due) {
            return;
        }
        let mut given = state.allocated.clone();
        given.extend(behind.iter().map(|(spec, c)| (spec.name.clone(), state.actual_resources(c))));
        let before = pod_limits(&resize::with(&state.pod, &given));
        self.push(Action::Resize { containers, before });
    }

    /// Keeps one exited instance per container for its log and state, and removes older ones.
    fn surplus(&mut self) {
        for instances in self.state.containers.values() {
            let older = instances.len().saturating_sub(2);
            instances.iter().take(older).filter(|c| !may_run(c)).for_each(|c| self.remove(c));
        }
    }

    // --- completed ---

    /// All containers have exited and none restarts: release the IP and keep the logs.
    fn settle(&mut self) {
        self.stop_running();
        if self.state.running().next().is_none() {
            self.stop_sandbox();
            self.is_released();
        }
    }

    /// All kept containers are at rest: release the IP, the host ports and the devices.
    fn rest(&mut self) {
        let state = self.state;
        self.stop_running();
        if state.running().next().is_none() && !state.busy("start/") {
            self.stop_sandbox();
            // Another range of user IDs would not match the owners of the containers' files.
            if devices::requests_extended_resources(&state.pod)
                && !crate::user_namespaces::is_requested(&state.pod)
            {
                self.is_released();
            }
        }
    }

    /// The sandbox stops too, which frees its shared memory.
    fn hold(&mut self, deadline: Timestamp) {
        let state = self.state;
        state.running().for_each(|container| self.stop(container, deadline));
        if state.running().next().is_none() && !state.busy("start/") {
            self.stop_sandbox();
        }
    }

    // --- terminating ---

    fn terminate(&mut self) {
        for key in self.state.in_flight.iter().filter(|key| key.starts_with("pull/")) {
            self.actions.push(Action::Cancel(key.clone()));
        }
        self.stop_running();
        let starting = self.state.busy("start/") || self.state.busy("sandbox/run");
        if starting || self.state.running().next().is_some() {
            return;
        }
        self.stop_sandbox();
        if !self.is_released() {
            return;
        }
        if matches!(self.state.ending, Some(Ending::Deleted | Ending::Gone)) {
            self.finalize();
        }
    }

    /// Stops the main containers first, then the sidecars in reverse order.
    fn stop_running(&mut self) {
        let state = self.state;
        let deadline =
            state.deadline.unwrap_or_else(|| after(self.now, self.state.grace_seconds()));
        let is_sidecar = |c: &&cri::Container| {
            find(&state.pod, &c.name).is_some_and(|(_, role)| role == Role::Sidecar)
        };
        let mains: Vec<_> = state.running().filter(|c| !is_sidecar(c)).collect();
        let stopping = if mains.is_empty() && !state.busy("start/") {
            let order: Vec<_> = specs(&state.pod).map(|(c, _)| c.name.as_str()).collect();
            let place = |c: &cri::Container| order.iter().position(|name| *name == c.name);
            state.running().max_by_key(|c| place(c)).into_iter().collect()
        } else {
            mains
        };
        stopping.into_iter().for_each(|container| self.stop(container, deadline));
    }

    /// Stops a container, or moves the deadline of its stop.
    fn stop(&mut self, container: &cri::Container, deadline: Timestamp) {
        let name = container.name.clone();
        let id = container.id.clone();
        let hook = !self.state.busy(&format!("stop/{id}/"));
        let message = format!("Stopping container {name}");
        self.push(Action::Stop { container: name, id, deadline, hook, message });
    }

    /// Whether nothing of the pod runs and its volumes are released. The pod must not be reported as gone before that.
    fn is_released(&mut self) -> bool {
        let state = self.state;
        if state.sandbox.as_ref().is_some_and(|s| !state.stopped.contains(&s.id)) {
            return false;
        }
        // The volumes of a pod without an API object are unknown.
        let is_unknown = state.ending == Some(Ending::Gone);
        let has_any = volumes::has_external(&state.pod)
            || devices::requests_extended_resources(&state.pod)
            || dra::has_claims(&state.pod)
            || crate::user_namespaces::is_requested(&state.pod);
        let is_released = state.released || !(is_unknown || has_any);
        if !is_released && !state.busy("prepare") {
            self.push(Action::Release);
        }
        is_released
    }

    fn stop_sandbox(&mut self) {
        if let Some(sandbox) = &self.state.sandbox
            && !self.state.stopped.contains(&sandbox.id)
        {
            self.actions.push(Action::StopSandbox { id: sandbox.id.clone() });
        }
    }

    /// Deletes the Pod object once the final status is reported; the remaining cleanup runs concurrently.
    fn finalize(&mut self) {
        let state = self.state;
        if let Some(sandbox) = &state.sandbox {
            self.push(Action::RemoveSandbox { id: sandbox.id.clone() });
        } else if !state.cleaned && state.old_sandboxes.is_empty() && !state.busy("prepare") {
            self.push(Action::Clean);
        }
        let due = state.finalize_due.unwrap_or(self.now);
        if !state.finalized && self.is_due(due) {
            self.push(Action::Finalize);
        }
    }

    // --- in every phase ---

    fn old_sandboxes(&mut self) {
        for id in self.state.old_sandboxes.iter().cloned() {
            let is_deleted = matches!(self.state.ending, Some(Ending::Deleted | Ending::Gone));
            if !self.state.stopped.contains(&id) {
                self.actions.push(Action::StopSandbox { id });
            } else if is_deleted || !self.state.has_kept_files_in(&id) {
                self.actions.push(Action::RemoveSandbox { id });
            }
        }
    }

    fn report(&mut self, node: &status::Node) {
        let state = self.state;
        if state.finalized || state.closed {
            return;
        }
        let wanted = status(state, node, self.now);
        let mut due = state.report_due.unwrap_or(self.now);
        match &state.reported {
            // For example, after an agent restart.
            None if status::agree(Some(&wanted), state.known_status()) => return,
            None if status::is_being_created(&wanted) => {
                let quiet = SignedDuration::from_millis(FIRST_REPORT_DELAY_MS);
                due = due.max(state.since.checked_add(quiet).unwrap_or(Timestamp::MAX));
            }
            None => {}
            // Another writer has changed fields that the kubelet owns.
            Some(report) if !status::agree(report.stored.as_ref(), state.known_status()) => {
                due = due.max(after(report.at, CORRECTION_DELAY_SECONDS));
            }
            Some(report) if report.sent == wanted => return,
            Some(_) => {}
        }
        if self.is_due(due) {
            // The final status must be stored before the object is deleted.
            let last = self.actions.iter().position(|a| *a == Action::Finalize);
            if let Some(position) = last {
                self.actions.remove(position);
            }
            self.actions.insert(0, Action::Report(Box::new(wanted)));
        }
    }
}

/// Whether a container needs a new instance in the current sandbox.
fn is_to_start(state: &State, spec: &Container, role: Role) -> bool {
    state.rest(&spec.name).is_none()
        && state.current_here(&spec.name).is_none_or(|current| restarts(state, current, role))
}

/// Whether an instance exited successfully.
pub fn is_done(container: &cri::Container) -> bool {
    container.state == ContainerState::Exited && container.exit_code == 0
}

/// Whether a container instance must be restarted.
pub fn restarts(state: &State, container: &cri::Container, role: Role) -> bool {
    match container.state {
        ContainerState::Running | ContainerState::Unknown => false,
        // Created but never started: the previous agent process exited in between.
        ContainerState::Created => !state.busy(&format!("start/{}", container.name)),
        ContainerState::Exited => state.restarts_after(role, container),
    }
}
