//! A worker's state of its pod: what is desired, what was observed, and what is in flight.
//!
//! The state changes only by applying events (the `on_…` methods); plans and statuses are pure functions of it.
//! Invariants:
//! - instances of a container are ordered by attempt, and the last one is the current one;
//! - a dispatched action stays in `in_flight` until its outcome is applied;
//! - `ending` never goes back to `None`.

use super::evicted::Eviction;
use super::probes::{Count, Kind};
use super::rules::admission::Rejection;
use super::rules::backoff::{BackOff, Limits, delay};
use super::rules::kept::{Hold, Kept};
use super::rules::resize::{self, Amounts, Pending};
use super::rules::restarts;
use super::spec::mounted;
use crate::images::pull::ImageError;
use crate::pod::spec::containers::{Role, find, specs};
use crate::pod::spec::labels::RESOURCES;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceRequirements};
use kube::ResourceExt;
use rkube_api::object::typed::container_statuses;
use rkube_cri::{self as cri, ContainerState, Sandbox};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Why the pod is terminating.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The pod was deleted; the object remains until the kubelet removes it.
    Deleted,
    /// The Pod object has been removed from the API.
    Gone,
    /// The pod exceeded `activeDeadlineSeconds`.
    Deadline,
    /// The node rejected the pod: [`State::rejection`].
    Rejected,
    /// The pod was evicted: [`State::eviction`].
    Evicted,
    /// The node is shutting down. Unlike an evicted pod, the pod is Failed only once its containers have exited.
    /// A pod with kept containers does not fail, and continues after the next boot.
    Shutdown,
    /// The node is stopped on a host that keeps running. The pod does not fail, and continues with the next agent.
    Halt,
}

/// The state of the image for a container's next start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageState {
    /// The image is on the node, with this reference.
    Present(String),
    /// The image is unavailable.
    Failed {
        /// The image's name: the container's own, or that of an image volume.
        image: String,
        /// The waiting reason, such as `ErrImagePull`.
        reason: String,
        /// The message of the registry or the runtime.
        message: String,
        /// The number of consecutive failures.
        failures: u32,
        /// The earliest time for the next attempt.
        due: Timestamp,
    },
}

/// Seconds until a failed volume setup is retried, unless an object that it needs changes first.
const VOLUMES_RETRY_SECONDS: i64 = 2;

/// The state of the pod's directory, volumes and files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Volumes {
    /// Setup has not been attempted for at least one volume.
    #[default]
    Unprepared,
    /// All are set up.
    Ready,
    /// All are set up, but an object that backs them has changed since.
    Outdated,
    /// The last attempt failed.
    Failed {
        /// Describes what is missing.
        message: String,
        /// The earliest time for the next attempt.
        due: Timestamp,
    },
}

/// A failure to create or start a container or sandbox, or to resize a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartError {
    /// The waiting reason, such as `CreateContainerConfigError`.
    pub reason: String,
    pub message: String,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The earliest time for the next attempt.
    pub due: Timestamp,
}

/// The probe results of one container instance.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Probed {
    /// The container ID.
    pub id: String,
    /// The startup probe has succeeded.
    pub started: bool,
    /// The last readiness result that reached its threshold.
    pub ready: bool,
    /// The probe whose failure requires a restart.
    pub unhealthy: Option<Kind>,
    counts: BTreeMap<Kind, Count>,
}

/// The last status update, and what the API server stored for it.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The status as sent.
    pub sent: PodStatus,
    /// The status as stored, with the API server's defaults and rounding.
    pub stored: Option<PodStatus>,
    /// The object's revision after the update.
    pub revision: u64,
    /// The time of the update.
    pub at: Timestamp,
}

/// A pod worker's state.
#[derive(Debug, Clone, Default)]
pub struct State {
    /// The latest version of the Pod, with its allocated resources.
    pub pod: Arc<Pod>,
    /// The resources that the newest version of the object requests.
    pub desired: Amounts,
    /// The resources that the node has allocated.
    pub allocated: Amounts,
    /// The resources applied to containers by a resize, by ID.
    pub applied: BTreeMap<String, ResourceRequirements>,
    /// Why the desired resources are not allocated.
    pub resize_pending: Option<Pending>,
    /// Why the allocated resources could not be applied.
    pub resize_error: Option<StartError>,
    /// When the worker started. Used as `startTime` if the pod has none yet.
    pub since: Timestamp,
    /// Whether the pod is terminating, and why.
    pub ending: Option<Ending>,
    /// Why the node rejected the pod.
    pub rejection: Option<Rejection>,
    /// Why the pod was evicted.
    pub eviction: Option<Eviction>,
    /// The end of the termination grace period.
    pub deadline: Option<Timestamp>,
    /// The newest sandbox.
    pub sandbox: Option<Sandbox>,
    /// The sandboxes whose network and processes have been torn down.
    pub stopped: BTreeSet<String>,
    /// Earlier sandboxes that still have to be stopped and removed.
    pub old_sandboxes: BTreeSet<String>,
    /// Why the last sandbox could not be created.
    pub sandbox_error: Option<StartError>,
    /// Instances by container name.
    pub containers: BTreeMap<String, Vec<cri::Container>>,
    /// The number of restarts caused by `RestartAllContainers` rules.
    pub round: u32,
    /// The end of the back-off of the container that triggered this round. No container starts earlier.
    pub round_due: Option<Timestamp>,
    /// The ID of the instance that a user last requested to restart, by container name.
    pub restart_requests: BTreeMap<String, String>,
    pub kept: Kept,
    /// The state of the image for the next start, by container name.
    pub images: BTreeMap<String, ImageState>,
    /// The setup state of the pod's volumes and files.
    pub volumes: Volumes,
    /// Set if the volume setup in flight uses outdated data: the state to adopt after it succeeds.
    pub volumes_after_attempt: Option<Volumes>,
    /// When volumes are refreshed next: projected tokens expire, and CSI drivers may require republishing.
    pub refresh_due: Option<Timestamp>,
    /// Start failures by container name.
    pub start_errors: BTreeMap<String, StartError>,
    /// Restart back-offs by container name.
    pub backoff: BTreeMap<String, BackOff>,
    /// Probe results by container name.
    pub probes: BTreeMap<String, Probed>,
    /// Keys of the actions in flight.
    pub in_flight: BTreeSet<String>,
    /// The last status that this worker reported.
    pub reported: Option<Report>,
    /// The earliest time to retry a failed status update.
    pub report_due: Option<Timestamp>,
    /// Whether the Pod object has been deleted or was found to be gone already.
    pub finalized: bool,
    /// The earliest time to retry a failed deletion of the Pod object.
    pub finalize_due: Option<Timestamp>,
    /// Volumes and devices have been released.
    pub released: bool,
    /// The pod's directories, cgroups and other resources are removed.
    pub cleaned: bool,
    /// The pod was already terminal when this worker began, so its stored status is final.
    pub closed: bool,
}

impl State {
    /// A worker's initial state: the object, and its existing sandboxes and containers.
    pub fn adopt(
        pod: Arc<Pod>,
        sandboxes: Vec<Sandbox>,
        containers: Vec<cri::Container>,
        now: Timestamp,
    ) -> Self {
        let closed = super::status::already_terminal(&pod);
        let mut state = Self { pod, since: now, closed, ..Self::default() };
        state.read_controls(now);
        state.backoff.clear();
        for sandbox in sandboxes {
            state.on_sandbox(sandbox);
        }
        for container in containers {
            state.on_container(container, now);
        }
        state.recall_probes();
        state.on_pod(state.pod.clone(), now);
        state
    }

    pub fn uid(&self) -> String {
        self.pod.uid().unwrap_or_default()
    }

    /// The current instance of a container.
    pub fn current(&self, name: &str) -> Option<&cri::Container> {
        self.containers.get(name)?.last()
    }

    /// The current instance of a container, if it belongs to the current sandbox and round.
    pub fn current_here(&self, name: &str) -> Option<&cri::Container> {
        let sandbox = self.sandbox.as_ref()?;
        let current = self.current(name).filter(|c| !self.is_superseded(c));
        current.filter(|c| c.sandbox.is_empty() || c.sandbox == sandbox.id)
    }

    /// Whether an instance belongs to an earlier round. Ephemeral containers are never restarted.
    pub fn is_superseded(&self, instance: &cri::Container) -> bool {
        self.round > 0
            && restarts::round(instance) < self.round
            && find(&self.pod, &instance.name).is_some()
    }

    /// Whether a new round has begun and none of its containers exists yet.
    pub fn is_restarting_all(&self) -> bool {
        let mut current = specs(&self.pod).filter_map(|(spec, _)| self.current(&spec.name));
        self.round > 0 && current.all(|instance| self.is_superseded(instance))
    }

    /// Whether an exited instance is restarted.
    pub fn restarts_after(&self, role: Role, ended: &cri::Container) -> bool {
        self.control_restarts(ended).unwrap_or_else(|| {
            self.is_superseded(ended)
                || self.is_restart_requested(ended)
                || restarts::restarts_after(&self.pod, role, ended)
        })
    }

    /// The pod's termination grace period.
    pub fn grace_seconds(&self) -> i64 {
        self.pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30)
    }

    /// Whether a user requested a restart of this instance, which overrides the restart policy and the back-off.
    pub fn is_restart_requested(&self, instance: &cri::Container) -> bool {
        self.restart_requests.get(&instance.name) == Some(&instance.id)
            || self.control(&instance.name).is_some_and(|control| instance.attempt < control.from)
    }

    /// Records a user's request to restart a running container.
    pub fn on_restart_request(&mut self, id: &str) {
        let found = self.running().find(|c| c.id == id && find(&self.pod, &c.name).is_some());
        if let Some(name) = found.map(|instance| instance.name.clone()) {
            self.restart_requests.insert(name, id.to_owned());
        }
    }

    /// All instances that are or may be running.
    pub fn running(&self) -> impl Iterator<Item = &cri::Container> {
        self.containers.values().flatten().filter(|c| may_run(c))
    }

    /// Whether an action whose key begins with `prefix` is in flight.
    pub fn busy(&self, prefix: &str) -> bool {
        self.in_flight.range(prefix.to_owned()..).next().is_some_and(|key| key.starts_with(prefix))
    }

    /// Whether no container runs and only API calls are in flight.
    pub fn is_at_rest(&self) -> bool {
        let is_for_api = |key: &String| matches!(key.as_str(), "report" | "finalize");
        self.running().next().is_none() && self.in_flight.iter().all(is_for_api)
    }

    /// Whether the worker has permanently finished with this pod.
    pub fn finished(&self) -> bool {
        self.finalized && self.cleaned && self.in_flight.is_empty()
    }

    /// Handles an update of the Pod object.
    pub fn on_pod(&mut self, pod: Arc<Pod>, now: Timestamp) {
        self.desired = resize::amounts(&pod);
        if self.allocated.is_empty() {
            self.allocated = resize::recall(&pod);
        }
        if let Some(report) = self.reported.as_mut()
            && revision(&pod) < revision(&self.pod)
        {
            // The API server was restored to an earlier state, which lacks the last update.
            report.revision = 0;
        }
        if mounted::volumes(&pod).count() > mounted::volumes(&self.pod).count() {
            // A new ephemeral container is the first to use a volume, and must wait for it.
            self.prepare_again();
        }
        self.pod = resize::with(&pod, &self.allocated);
        self.read_controls(now);
        let meta = &self.pod.metadata;
        let Some(deleted) = &meta.deletion_timestamp else { return };
        self.ending = match self.ending {
            Some(Ending::Gone) => Some(Ending::Gone),
            _ => Some(Ending::Deleted),
        };
        // deletionTimestamp is in whole seconds and lies in the future by the grace period.
        let grace = meta.deletion_grace_period_seconds.unwrap_or(30);
        let until = deleted.0.min(after(now, grace));
        self.deadline = Some(self.deadline.map_or(until, |earlier| earlier.min(until)));
    }

    /// Makes containers wait for a setup of the volumes that begins after this call.
    pub(super) fn prepare_again(&mut self) {
        self.volumes = Volumes::Unprepared;
        self.volumes_after_attempt = self.busy("prepare").then_some(Volumes::Unprepared);
    }

    /// The API server has accepted a status update. `response` is the updated object, or `None` if the object is gone.
    pub fn on_reported(&mut self, sent: PodStatus, response: Option<&Pod>, now: Timestamp) {
        let stored = match response {
            Some(pod) => pod.status.clone(),
            None => self.known_status().cloned(),
        };
        let revision = response.map_or(0, revision);
        self.reported = Some(Report { sent, stored, revision, at: now });
        self.report_due = None;
    }

    /// The stored status: the newer of the watched object's and that of the response to the last update.
    pub fn known_status(&self) -> Option<&PodStatus> {
        match &self.reported {
            Some(report) if revision(&self.pod) < report.revision => report.stored.as_ref(),
            _ => self.pod.status.as_ref(),
        }
    }

    /// Marks the desired resources as allocated.
    pub fn allocate(&mut self) {
        self.pod = resize::with(&self.pod, &self.desired);
        self.allocated.clone_from(&self.desired);
        self.resize_pending = None;
        self.resize_error = None;
    }

    /// The resources that are applied to a container.
    pub fn actual_resources(&self, instance: &cri::Container) -> ResourceRequirements {
        let annotated = || serde_json::from_str(instance.annotations.get(RESOURCES)?).ok();
        let allocated = || self.allocated.get(&instance.name).cloned();
        let given = self.applied.get(&instance.id).cloned().or_else(annotated);
        given.or_else(allocated).unwrap_or_default()
    }

    /// Whether a running container's actual resources differ from its allocated ones.
    pub fn needs_resize(&self, instance: &cri::Container) -> bool {
        let allocated = self.allocated.get(&instance.name);
        instance.state == ContainerState::Running
            && allocated.is_some_and(|allocated| self.actual_resources(instance) != *allocated)
    }

    /// Records the result of a resize.
    pub fn on_resized(
        &mut self,
        done: Vec<(String, ResourceRequirements)>,
        error: Option<&str>,
        now: Timestamp,
    ) {
        self.applied.extend(done);
        let before = self.resize_error.take();
        self.resize_error = error.map(|why| next_error(before.as_ref(), "Error", why, now));
    }

    /// An object that backs the volumes has changed. An attempt in flight may have read the old version, so it is
    /// followed by another one.
    pub fn on_volumes_changed(&mut self, now: Timestamp) {
        if self.busy("prepare") {
            self.volumes_after_attempt.get_or_insert(Volumes::Outdated);
        }
        match &mut self.volumes {
            Volumes::Ready => self.volumes = Volumes::Outdated,
            Volumes::Failed { due, .. } => *due = now,
            Volumes::Unprepared | Volumes::Outdated => {}
        }
    }

    /// Records the result of preparing the volumes.
    pub fn on_volumes_prepared(&mut self, result: Result<(), String>, now: Timestamp) {
        let next = self.volumes_after_attempt.take();
        self.volumes = match result {
            Ok(()) => next.unwrap_or(Volumes::Ready),
            Err(message) => {
                let due = if next.is_some() { now } else { after(now, VOLUMES_RETRY_SECONDS) };
                Volumes::Failed { message, due }
            }
        };
    }

    /// The pod is evicted. One with kept containers stays, because those would lose their files.
    pub fn on_evicted(&mut self, eviction: Eviction, now: Timestamp) {
        let deadline = after(now, eviction.grace_seconds);
        if self.is_kept() {
            let Eviction { message, pressure, .. } = eviction;
            self.kept.hold = Some(Hold { message, pressure, deadline });
            return;
        }
        self.ending = Some(Ending::Evicted);
        self.deadline = Some(deadline);
        self.eviction = Some(eviction);
    }

    /// The node is shutting down. A pod that is already terminating keeps its reason, but its deadline is capped like
    /// the others'.
    pub fn on_shutdown(&mut self, ending: Ending, grace_seconds: i64, now: Timestamp) {
        let until = after(now, grace_seconds);
        self.deadline = Some(self.deadline.map_or(until, |earlier| earlier.min(until)));
        if self.ending.is_none() && !super::status::is_terminal(self) {
            let message = "Pod was terminated in response to imminent node shutdown.".to_owned();
            self.ending = Some(ending);
            let eviction = Eviction {
                reason: "Terminated",
                message,
                grace_seconds,
                is_disruption: true,
                pressure: None,
            };
            let continues = self.is_kept() || ending == Ending::Halt;
            self.eviction = if continues { None } else { Some(eviction) };
        }
    }

    /// Handles the removal of the Pod object from the API.
    pub fn on_gone(&mut self, now: Timestamp) {
        let meta = &self.pod.metadata;
        let spec_grace = self.pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds);
        let grace = meta.deletion_grace_period_seconds.or(spec_grace).unwrap_or(30);
        let until = after(now, grace.max(1));
        self.ending = Some(Ending::Gone);
        self.finalized = true;
        self.deadline = Some(self.deadline.map_or(until, |earlier| earlier.min(until)));
    }

    /// Records an observed sandbox status.
    pub fn on_sandbox(&mut self, sandbox: Sandbox) {
        match &mut self.sandbox {
            Some(known) if known.id == sandbox.id => {
                let ips = std::mem::take(&mut known.ips);
                *known = sandbox;
                if known.ips.is_empty() {
                    known.ips = ips;
                }
            }
            Some(known) if known.attempt > sandbox.attempt => {
                self.old_sandboxes.insert(sandbox.id);
            }
            _ => {
                let before = self.sandbox.replace(sandbox);
                self.old_sandboxes.extend(before.map(|s| s.id));
            }
        }
    }

    /// Records an observed container status.
    pub fn on_container(&mut self, found: cri::Container, now: Timestamp) {
        let name = found.name.clone();
        self.round = self.round.max(restarts::round(&found));
        let instances = self.containers.entry(name.clone()).or_default();
        let ended = match instances.iter_mut().find(|c| c.id == found.id) {
            Some(known) => merge(known, found),
            None => {
                let ended = found.state == ContainerState::Exited;
                instances.push(found);
                instances.sort_by_key(|c| (c.attempt, c.created_at));
                ended
            }
        };
        if ended {
            self.count_exit(&name, now);
        }
        self.set_stop_deadlines(now);
    }

    /// A synthetic exited status for a container that the runtime no longer knows, so that its real exit status is
    /// unknown.
    pub fn lost(&self, id: &str, now: Timestamp) -> Option<cri::Container> {
        let known = self.containers.values().flatten().find(|c| c.id == id)?;
        Some(cri::Container {
            state: ContainerState::Exited,
            exit_code: 137,
            finished_at: i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX),
            reason: "ContainerStatusUnknown".to_owned(),
            message: "The container could not be located when the pod was terminated".to_owned(),
            ..known.clone()
        })
    }

    /// Records that the runtime no longer knows a sandbox.
    pub fn on_sandbox_gone(&mut self, id: &str) {
        if let Some(sandbox) = self.sandbox.as_mut().filter(|sandbox| sandbox.id == id) {
            sandbox.ready = false;
        }
    }

    fn count_exit(&mut self, name: &str, now: Timestamp) {
        let Some(current) = self.current(name).filter(|c| c.state == ContainerState::Exited) else {
            return;
        };
        let ended = time(current.finished_at).unwrap_or(now);
        // A container that never started has a run time of zero.
        let started = time(current.started_at).unwrap_or(ended);
        let ran = ended.duration_since(started).as_secs();
        // Stopping the sidecars of a finished pod must not restart the pod.
        let restarts_all = restarts::restarts_all(&self.pod, current)
            && !self.is_superseded(current)
            && self.ending.is_none()
            && !super::status::is_terminal(self);
        let is_outdated = find(&self.pod, name).is_some_and(|(spec, _)| is_outdated(current, spec));
        // Exits that the previous agent process counted are reflected in the attempt number.
        let exits = current.attempt.saturating_sub(self.control(name).map_or(0, |c| c.from));
        let previous = self.backoff.get(name).copied().unwrap_or(BackOff::nth(exits.min(7), ended));
        let limits = if self.is_kept() { Limits::DOCKER } else { Limits::KUBERNETES };
        let next = if is_outdated || self.is_restart_requested(current) {
            BackOff::nth(0, ended)
        } else {
            BackOff::after(Some(previous), ended, ran, limits)
        };
        if restarts_all {
            self.round += 1;
            self.round_due = Some(next.due);
        }
        self.backoff.insert(name.to_owned(), next);
        self.images.remove(name);
        self.probes.remove(name);
    }

    /// After a kubelet restart, the stored `started` and `ready` of a running container stay valid until a probe
    /// changes them.
    fn recall_probes(&mut self) {
        let pod = self.pod.clone();
        for known in pod.status.iter().flat_map(container_statuses) {
            let Some(current) = self.current(&known.name) else { continue };
            let full_id = format!("containerd://{}", current.id);
            if current.state == ContainerState::Running && known.container_id == Some(full_id) {
                let id = current.id.clone();
                let started = known.started == Some(true);
                let probed = Probed { id, started, ready: known.ready, ..Probed::default() };
                self.probes.insert(known.name.clone(), probed);
            }
        }
    }

    /// Records a probe's result. Returns true if the container's probe state changed.
    pub fn on_probe(&mut self, name: &str, id: &str, kind: Kind, success: bool) -> bool {
        if self.current(name).is_none_or(|c| c.id != id || c.state != ContainerState::Running) {
            return false;
        }
        let pod = self.pod.clone();
        let Some(probe) = find(&pod, name).and_then(|(c, _)| kind.of(c)) else { return false };
        let probed = self.probes.entry(name.to_owned()).or_default();
        if probed.id != id {
            *probed = Probed { id: id.to_owned(), ..Probed::default() };
        }
        let outcome = probed.counts.entry(kind).or_default().add(success, probe);
        let before = (probed.started, probed.ready, probed.unhealthy);
        match (kind, outcome) {
            (Kind::Startup, Some(true)) => probed.started = true,
            (Kind::Readiness, Some(ready)) => probed.ready = ready,
            (Kind::Startup | Kind::Liveness, Some(false)) => probed.unhealthy = Some(kind),
            (_, None) | (Kind::Liveness, Some(true)) => {}
        }
        before != (probed.started, probed.ready, probed.unhealthy)
    }

    /// Whether a running container counts as started: its startup probe has succeeded.
    pub fn is_started(&self, spec: &Container, instance: &cri::Container) -> bool {
        instance.state == ContainerState::Running
            && (spec.startup_probe.is_none() || self.probed(instance).is_some_and(|p| p.started))
    }

    /// Whether a running container may be sent traffic.
    pub fn is_ready(&self, spec: &Container, instance: &cri::Container) -> bool {
        self.is_started(spec, instance)
            && (spec.readiness_probe.is_none() || self.probed(instance).is_some_and(|p| p.ready))
    }

    fn probed(&self, instance: &cri::Container) -> Option<&Probed> {
        self.probes.get(&instance.name).filter(|probed| probed.id == instance.id)
    }

    /// Records that an image is unavailable.
    pub fn on_image_error(&mut self, name: &str, error: &ImageError, now: Timestamp) {
        let before = match self.images.get(name) {
            Some(ImageState::Failed { failures, .. }) => *failures,
            _ => 0,
        };
        let failures = before.saturating_add(1);
        let failed = ImageState::Failed {
            image: error.image.clone(),
            reason: error.reason.to_owned(),
            message: error.message.clone(),
            failures,
            due: after(now, delay(failures.saturating_add(1))),
        };
        self.images.insert(name.to_owned(), failed);
    }

    /// Whether an image is unavailable, and no attempt to get one is under way.
    pub fn awaits_image(&self) -> bool {
        let has_failure =
            self.images.values().any(|image| matches!(image, ImageState::Failed { .. }));
        has_failure && !self.busy("pull/")
    }

    /// Ends the back-off of the images that may have arrived on the node.
    pub fn on_image_arrival(&mut self, may_have_arrived: impl Fn(&str) -> bool, now: Timestamp) {
        for state in self.images.values_mut() {
            if let ImageState::Failed { image, due, .. } = state
                && may_have_arrived(image)
            {
                *due = now;
            }
        }
    }

    /// Records that a container could not be created or started.
    pub fn on_start_error(&mut self, name: &str, reason: &str, message: &str, now: Timestamp) {
        let error = next_error(self.start_errors.get(name), reason, message, now);
        self.start_errors.insert(name.to_owned(), error);
    }

    /// Records that the sandbox could not be created.
    pub fn on_sandbox_error(&mut self, message: &str, now: Timestamp) {
        let error = next_error(self.sandbox_error.as_ref(), "FailedCreatePodSandBox", message, now);
        self.sandbox_error = Some(error);
    }
}

/// The pod's resource version; 0 if it is missing or not numeric.
fn revision(pod: &Pod) -> u64 {
    let version = pod.metadata.resource_version.as_deref();
    version.and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Retries soon at first: a missing object is often created a moment later.
fn next_error(
    before: Option<&StartError>,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> StartError {
    let failures = before.map_or(0, |e| e.failures).saturating_add(1);
    StartError {
        reason: reason.to_owned(),
        message: message.to_owned(),
        failures,
        due: after(now, i64::from((1u32 << failures.min(6)) / 2).min(20)),
    }
}

/// Merges a newer status into the known one. Returns true if the container has exited since.
fn merge(known: &mut cri::Container, found: cri::Container) -> bool {
    if known.state == ContainerState::Exited {
        return false;
    }
    let ended = found.state == ContainerState::Exited;
    let sandbox = std::mem::take(&mut known.sandbox);
    *known = found;
    if known.sandbox.is_empty() {
        known.sandbox = sandbox;
    }
    ended
}

/// Whether an instance was created from a definition that differs from `spec`, for example in its image.
pub fn is_outdated(instance: &cri::Container, spec: &Container) -> bool {
    let hash = instance.annotations.get(super::spec::labels::HASH);
    hash.is_some_and(|hash| *hash != super::spec::start::hash(spec))
}

/// Whether a process of the container may be alive.
pub fn may_run(container: &cri::Container) -> bool {
    matches!(container.state, ContainerState::Running | ContainerState::Unknown)
}

/// Converts a CRI timestamp in nanoseconds; `None` for 0.
pub fn time(nanoseconds: i64) -> Option<Timestamp> {
    (nanoseconds > 0).then(|| Timestamp::from_nanosecond(i128::from(nanoseconds)).ok()).flatten()
}

/// `seconds` after `at`.
pub fn after(at: Timestamp, seconds: i64) -> Timestamp {
    at.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}
