//! The pod worker: one task per pod that applies events to the pod's [`State`], plans, and starts the planned actions.
//!
//! The worker never waits for an action: outcomes come back as events. It exits when its pod is gone from the API
//! server and from the node.

mod probing;

use super::evicted::Eviction;
use super::execution::actions::{Job, Outcome, ReportError};
use super::plan::{Action, plan};
use super::probes::{Failure, Kind, Success};
use super::rules::admission::Rejection;
use super::rules::backoff::BackOff;
use super::rules::resize;
use super::spec::resources::{Amount, pod_requests};
use super::state::{Ending, ImageState, State, after, may_run};
use super::status::{self, Node};
use super::volumes;
use crate::context::Context;
use crate::eviction::signal::Pressure;
use crate::pod::spec::containers::{find, find_any, specs};
use anyhow::Result;
use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_cri::{self as cri, ContainerState, Sandbox};
use rkube_runtime::EventType;
use rkube_wire::diagnostics::STOPPED_BY_NODE_REASON;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// The capacity of a worker's mailbox. A worker consumes events faster than they arrive, so it only has to buffer
/// during one planning step.
const MAILBOX_CAPACITY: usize = 64;
/// The delay before a failed API call is retried.
const RETRY_DELAY_SECONDS: i64 = 1;

/// An event for a pod's worker.
#[derive(Debug)]
pub enum PodEvent {
    /// The Pod object was updated.
    Pod(Arc<Pod>),
    /// The Pod object was removed from the API.
    Gone(Option<Arc<Pod>>),
    /// A process of the pod has exited: the ID of its container or sandbox.
    Exited(String),
    /// All of this pod's sandboxes and containers, from a relist.
    Relisted(Vec<Sandbox>, Vec<cri::Container>),
    /// An object that backs a volume has changed.
    VolumesChanged,
    /// A user requested a restart of the container with this ID.
    Restart(String),
    /// A user requested access to a container's files.
    Visit(oneshot::Sender<Job>),
    /// The pod is evicted.
    Evicted(Eviction),
    /// The node is shutting down.
    Shutdown {
        /// [`Ending::Shutdown`] or [`Ending::Halt`].
        ending: Ending,
        /// The grace period of its containers.
        grace_seconds: i64,
        /// Dropped once nothing of the pod runs and its volumes are released.
        ended: oneshot::Sender<()>,
        /// Dropped once that is also reported to the API server.
        reported: oneshot::Sender<()>,
    },
    /// A probe's result.
    Probe {
        container: String,
        /// The container ID.
        id: String,
        /// The type of the probe.
        kind: Kind,
        result: Result<Success, Failure>,
    },
}

/// An event for the worker of the pod with this UID.
pub type WorkerMessage = (String, PodEvent);

/// A handle to a worker. Dropping it aborts the worker.
pub struct Handle {
    events: mpsc::Sender<PodEvent>,
    _task: AbortOnDropHandle<()>,
}

impl Handle {
    /// Sends an event to the worker; it is dropped if the worker has exited.
    pub async fn send(&self, event: PodEvent) {
        let _ = self.events.send(event).await;
    }
}

/// The initial state of a new worker.
pub struct WorkerInit {
    pub pod: Arc<Pod>,
    /// The object is already gone; only cleanup remains.
    pub is_orphan: bool,
    /// Why the node rejected the pod, if it did.
    pub rejection: Option<Rejection>,
    /// The pod's existing sandboxes.
    pub sandboxes: Vec<Sandbox>,
    /// The pod's existing containers.
    pub containers: Vec<cri::Container>,
}

/// How a pod's worker exited, with the pod's UID.
pub enum WorkerExit {
    /// The worker finished normally.
    Done(String),
    /// The worker panicked.
    Panicked(String),
}

/// Starts a worker; `ended` is notified when it exits.
pub fn spawn(context: Arc<Context>, init: WorkerInit, ended: mpsc::Sender<WorkerExit>) -> Handle {
    let (sender, mailbox) = mpsc::channel(MAILBOX_CAPACITY);
    let node = Node { ips: context.place.host_ips.clone() };
    let now = Timestamp::now();
    let mut state = State::adopt(init.pod, init.sandboxes, init.containers, now);
    if init.is_orphan {
        state.on_gone(now);
    }
    if let Some(Rejection { reason, message }) = &init.rejection {
        context.recorder.pod(&state.pod, None, EventType::Warning, reason, message);
        state.ending = Some(Ending::Rejected);
        state.rejection = init.rejection;
    }
    let containers = state.containers.values().flatten().map(|container| &container.id);
    let ids = containers.chain(state.sandbox.as_ref().map(|sandbox| &sandbox.id));
    let past: Vec<_> = ids.filter(|id| context.own(id, &state.uid())).cloned().collect();
    let mut worker = Worker {
        allocation_changes: context.allocations.watch(),
        pressures: context.pressures.subscribe(),
        image_arrivals: context.images.sharing.arrivals.subscribe(),
        pending_since: state.sandbox.is_none().then(std::time::Instant::now),
        context,
        node,
        state,
        mailbox,
        own_events: sender.clone(),
        running: JoinSet::new(),
        keys: HashMap::new(),
        terminating: CancellationToken::new(),
        files: Arc::default(),
        probes: BTreeMap::new(),
        early_exits: BTreeSet::new(),
        ended: None,
        reported: None,
    };
    for id in past {
        worker.inspect(id);
    }
    let uid = worker.state.uid();
    let span = tracing::debug_span!("pod", uid);
    let work = async move {
        let end = match AssertUnwindSafe(worker.run()).catch_unwind().await {
            Ok(uid) => WorkerExit::Done(uid),
            Err(panic) => {
                let panic_message = rkube_process::tasks::message(&*panic);
                tracing::error!(
                    uid,
                    panic_message,
                    "pod worker panicked; it will be restarted at the next relist"
                );
                WorkerExit::Panicked(uid)
            }
        };
        let _ = ended.send(end).await;
    };
    let task = tokio::spawn(work.instrument(span));
    Handle { events: sender, _task: AbortOnDropHandle::new(task) }
}

struct Probing {
    id: String,
    task: AbortHandle,
}

impl Drop for Probing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Worker {
    context: Arc<Context>,
    node: Node,
    state: State,
    mailbox: mpsc::Receiver<PodEvent>,
    own_events: mpsc::Sender<PodEvent>,
    running: JoinSet<Outcome>,
    keys: HashMap<Id, (String, AbortHandle)>,
    /// See [`Job::terminating`].
    terminating: CancellationToken,
    /// See [`Job::files`].
    files: Arc<RwLock<()>>,
    probes: BTreeMap<(String, Kind), Probing>,
    /// When a new pod was first seen, until it is reported as Running.
    pending_since: Option<std::time::Instant>,
    /// IDs of processes that exited before their start action returned.
    early_exits: BTreeSet<String>,
    /// Signals when another pod releases resources.
    allocation_changes: watch::Receiver<()>,
    pressures: watch::Receiver<BTreeMap<Pressure, String>>,
    image_arrivals: watch::Receiver<()>,
    /// The senders of [`PodEvent::Shutdown`].
    ended: Option<oneshot::Sender<()>>,
    reported: Option<oneshot::Sender<()>>,
}

impl Worker {
    async fn run(mut self) -> String {
        self.restore_network().await;
        for instance in self.state.running() {
            let log = self.job().kept_log(&instance.name, instance.attempt);
            crate::logs::tails::hold(&self.context, self.state.uid(), &instance.id, log).await;
        }
        loop {
            let recheck = self.step();
            if self.state.finished() {
                self.context.allocations.free(&self.state.uid());
                return self.state.uid();
            }
            self.wait(recheck).await;
            while let Ok(event) = self.mailbox.try_recv() {
                self.handle_event(event);
            }
        }
    }

    async fn wait(&mut self, recheck: Option<Duration>) {
        let recheck = recheck.unwrap_or(Duration::from_secs(3600));
        let pending = self.state.resize_pending.is_some();
        let is_held = self.state.kept.hold.is_some();
        tokio::select! {
            Some(event) = self.mailbox.recv() => self.handle_event(event),
            Some(done) = self.running.join_next_with_id() => match done {
                Ok((id, outcome)) => {
                    self.release(id);
                    self.handle_outcome(outcome);
                }
                // Aborted or panicked: the next plan schedules it again if needed.
                Err(error) => self.release(error.id()),
            },
            Ok(()) = self.allocation_changes.changed(), if pending => {}
            Ok(()) = self.pressures.changed(), if is_held => {}
            Ok(()) = self.image_arrivals.changed(), if self.state.awaits_image() => {
                let namespace = self.state.pod.namespace();
                let is_shared = |image: &str| self.context.images.sharing.is_listed(namespace.as_deref(), image);
                self.state.on_image_arrival(is_shared, Timestamp::now());
            }
            () = tokio::time::sleep(recheck) => {}
        }
    }

    fn release(&mut self, id: Id) {
        if let Some((key, _)) = self.keys.remove(&id) {
            self.state.in_flight.remove(&key);
        }
    }

    async fn restore_network(&self) {
        if let Some(sandbox) =
            self.state.sandbox.as_ref().filter(|s| s.ready && self.state.ending.is_none())
        {
            self.job().restore_network(sandbox).await;
        }
    }

    /// Plans and starts the planned actions.
    fn step(&mut self) -> Option<Duration> {
        let now = Timestamp::now();
        self.check_deadline(now);
        self.check_addresses();
        self.check_hold();
        self.allocate();
        if self.state.ending.is_some() {
            self.terminating.cancel();
        }
        let plan = plan(&self.state, &self.node, now);
        for action in plan.actions {
            match action {
                Action::Cancel(key) => self.cancel(&key),
                action => {
                    let key = action.key();
                    let job = self.job().run(action);
                    self.launch(key, job);
                }
            }
        }
        if !self.state.busy("start/") && !self.state.busy("sandbox/run") {
            self.early_exits.clear();
        }
        self.sync_probes();
        if self.state.is_at_rest() {
            self.ended = None;
            if self.state.in_flight.is_empty() && plan.recheck_after.is_none() {
                self.reported = None;
            }
        }
        plan.recheck_after
    }

    /// Records the pod's allocation, and allocates a pending resize if it fits on the node.
    fn allocate(&mut self) {
        let state = &mut self.state;
        let allocations = &self.context.allocations;
        let uid = state.uid();
        if state.ending.is_some() && state.running().next().is_none()
            || status::is_terminal(state)
            || state.is_resting()
        {
            return allocations.free(&uid);
        }
        allocations.record(&uid, pod_requests(&state.pod));
        if state.desired == state.allocated {
            state.resize_pending = None;
            return allocations.withdraw(&uid);
        }
        let place = &self.context.place;
        let capacity =
            Amount { cpu_milli: Some(place.node_cpu_milli), memory: Some(place.node_memory) };
        match allocations.resize(&resize::with(&state.pod, &state.desired), capacity) {
            Ok(()) => state.allocate(),
            Err(pending) => state.resize_pending = Some(pending),
        }
    }

    /// Treats a sandbox as dead if no traffic reaches its addresses, so that it is replaced.
    fn check_addresses(&mut self) {
        let has_own_network =
            self.state.pod.spec.as_ref().is_some_and(|s| s.host_network != Some(true));
        let Some(sandbox) = self.state.sandbox.as_mut().filter(|s| s.ready && has_own_network)
        else {
            return;
        };
        let mut ips = sandbox.ips.iter().filter_map(|ip| ip.parse().ok());
        if let Some(ip) = ips.find(|ip| self.context.network.is_foreign(*ip)) {
            sandbox.ready = false;
            let message = format!("The pod's address {ip} is outside its node's new pod CIDR");
            let recorder = &self.context.recorder;
            recorder.pod(&self.state.pod, None, EventType::Warning, "SandboxChanged", message);
        }
    }

    /// Lifts a hold whose pressure has ended, but only after it has taken effect.
    fn check_hold(&mut self) {
        let Some(pressure) = self.state.kept.hold.as_ref().and_then(|hold| hold.pressure) else {
            return;
        };
        let has_ended = !self.pressures.borrow_and_update().contains_key(&pressure);
        if has_ended && self.state.running().next().is_none() {
            self.state.kept.hold = None;
        }
    }

    fn check_deadline(&mut self, now: Timestamp) {
        let due = status::active_deadline(&self.state).is_some_and(|deadline| deadline <= now);
        if due && self.state.ending.is_none() && !status::is_terminal(&self.state) {
            let message = "Pod was active on the node longer than the specified deadline";
            self.context.recorder.pod(
                &self.state.pod,
                None,
                EventType::Normal,
                "DeadlineExceeded",
                message,
            );
            self.state.ending = Some(Ending::Deadline);
        }
    }

    fn job(&self) -> Job {
        Job {
            context: self.context.clone(),
            pod: self.state.pod.clone(),
            sandbox: self.state.sandbox.clone(),
            round: self.state.round,
            holders: self.state.holders().cloned().collect(),
            terminating: self.terminating.clone(),
            files: self.files.clone(),
            known: self.state.known_status().cloned(),
        }
    }

    fn launch(&mut self, key: String, job: impl Future<Output = Outcome> + Send + 'static) {
        if self.state.in_flight.insert(key.clone()) {
            let handle = self.running.spawn(job);
            self.keys.insert(handle.id(), (key, handle));
        }
    }

    fn cancel(&mut self, key: &str) {
        for (_, handle) in self.keys.values().filter(|(k, _)| k == key) {
            handle.abort();
        }
    }

    // --- events ---

    fn handle_event(&mut self, event: PodEvent) {
        let now = Timestamp::now();
        match event {
            PodEvent::Pod(pod) => self.on_pod(pod, now),
            PodEvent::Gone(pod) => {
                if let Some(pod) = pod {
                    self.state.pod = pod;
                }
                self.state.on_gone(now);
            }
            PodEvent::Exited(id) => self.inspect(id),
            PodEvent::Relisted(sandboxes, containers) => self.on_relisted(sandboxes, containers),
            PodEvent::VolumesChanged => self.state.on_volumes_changed(now),
            PodEvent::Restart(id) => self.state.on_restart_request(&id),
            PodEvent::Visit(reply) => drop(reply.send(self.job())),
            PodEvent::Evicted(eviction) => self.on_evicted(eviction, now),
            PodEvent::Shutdown { ending, grace_seconds, ended, reported } => {
                self.state.on_shutdown(ending, grace_seconds, now);
                self.ended = Some(ended);
                self.reported = Some(reported);
            }
            PodEvent::Probe { container, id, kind, result } => {
                self.on_probe(&container, &id, kind, result)
            }
        }
    }

    fn on_pod(&mut self, pod: Arc<Pod>, now: Timestamp) {
        let before = self.state.pod.clone();
        let spec_changed = before.spec != pod.spec;
        // Labels and annotations may be projected into a downward API volume.
        let meta_changed =
            before.labels() != pod.labels() || before.annotations() != pod.annotations();
        self.state.on_pod(pod, now);
        if spec_changed {
            for (container, _) in specs(&self.state.pod.clone()) {
                let old = find(&before, &container.name).and_then(|(c, _)| c.image.clone());
                if old != container.image {
                    self.state.images.remove(&container.name);
                    self.state.start_errors.remove(&container.name);
                    self.state.backoff.insert(container.name.clone(), BackOff::nth(0, now));
                }
            }
        }
        if meta_changed {
            self.state.on_volumes_changed(now);
        }
    }

    fn on_evicted(&mut self, eviction: Eviction, now: Timestamp) {
        if self.state.ending.is_none() && !status::is_terminal(&self.state) {
            let recorder = &self.context.recorder;
            let reason = if self.state.is_kept() { STOPPED_BY_NODE_REASON } else { "Evicted" };
            recorder.pod(&self.state.pod, None, EventType::Warning, reason, &eviction.message);
            self.state.on_evicted(eviction, now);
        }
    }

    /// Polls until the runtime's status reflects its exit event.
    fn inspect(&mut self, id: String) {
        let job = self.job();
        let key = format!("inspect/{id}");
        if self.state.sandbox.as_ref().is_some_and(|s| s.id == id) {
            return self.launch(key, async move {
                let found = job.wait_for_sandbox_exit(&id).await;
                Outcome::SandboxInspected { id, found }
            });
        }
        let mut containers = self.state.containers.values().flatten();
        let Some(known) = containers.find(|c| c.id == id) else {
            self.early_exits.insert(id);
            return;
        };
        if known.state == ContainerState::Exited {
            return;
        }
        let spec = job.spec_of(&known.name);
        self.launch(key, async move {
            let found = job.wait_for_exit(&id, &spec).await;
            Outcome::Inspected { id, found }
        });
    }

    /// Reconciles with a relist, in case an event was lost or a create call was interrupted.
    fn on_relisted(&mut self, sandboxes: Vec<Sandbox>, containers: Vec<cri::Container>) {
        let known = || self.state.containers.values().flatten();
        let is_changed = |seen: &cri::Container| match known().find(|c| c.id == seen.id) {
            Some(known) => known.state != ContainerState::Exited && known.state != seen.state,
            None => {
                let is_starting = self.state.busy(&format!("start/{}", seen.name));
                seen.state != ContainerState::Exited && !is_starting
            }
        };
        let is_gone = |c: &&cri::Container| {
            c.state != ContainerState::Exited && !containers.iter().any(|seen| seen.id == c.id)
        };
        let gone: Vec<_> = known().filter(is_gone).cloned().collect();
        let changed: Vec<_> = containers.iter().filter(|seen| is_changed(seen)).cloned().collect();
        for listed in gone.into_iter().chain(changed) {
            self.refresh_container(listed);
        }
        self.on_relisted_sandboxes(&sandboxes);
    }

    fn on_relisted_sandboxes(&mut self, seen: &[Sandbox]) {
        let state = &mut self.state;
        if !state.busy("sandbox/run") {
            let current = state.sandbox.as_ref().map(|sandbox| &sandbox.id);
            let others = seen.iter().map(|sandbox| &sandbox.id).filter(|id| Some(*id) != current);
            state.old_sandboxes.extend(others.cloned());
        }
        let Some(known) = state.sandbox.as_ref().filter(|sandbox| sandbox.ready) else { return };
        let id = known.id.clone();
        if !seen.iter().any(|seen| seen.id == id && seen.ready) {
            let job = self.job();
            self.launch(format!("look/{id}"), async move {
                let found = job.inspect_sandbox(&id).await;
                Outcome::SandboxInspected { id, found }
            });
        }
    }

    /// Queries the status of a container whose listed state differs from the known one.
    fn refresh_container(&mut self, listed: cri::Container) {
        let job = self.job();
        let has_ended = self.context.own(&listed.id, &self.state.uid());
        self.launch(format!("look/{}", listed.id), async move {
            let spec = job.spec_of(&listed.name);
            let found = if has_ended {
                job.wait_for_exit(&listed.id, &spec).await
            } else {
                job.inspect(&listed.id, &spec).await
            };
            let found = found.map(|full| cri::Container { sandbox: listed.sandbox, ..full });
            Outcome::Inspected { id: listed.id, found }
        });
    }

    fn on_probe(
        &mut self,
        container: &str,
        id: &str,
        kind: Kind,
        result: Result<Success, Failure>,
    ) {
        if let Ok(_) | Err(Failure::Failed(_) | Failure::Refused(_)) = &result {
            self.state.on_probe(container, id, kind, result.is_ok());
        }
        if !matches!(result, Err(Failure::Unanswered(_))) {
            self.state.on_health(container, id, kind, result.is_ok(), Timestamp::now());
        }
        let (reason, what, text) = match &result {
            Ok(Success { warning: None }) => return,
            Ok(Success { warning: Some(text) }) => ("ProbeWarning", "warning", text.as_str()),
            Err(Failure::Failed(text) | Failure::Refused(text)) => {
                ("Unhealthy", "failed", text.as_str())
            }
            Err(other) => ("Unhealthy", "errored and resulted in unknown state", other.text()),
        };
        let pod = &self.state.pod;
        let message = format!("{} probe {what}: {text}", kind.name());
        if result.is_err() {
            self.context.diagnostics.record_probe_failure(pod, container, kind, &message);
        }
        self.context.recorder.pod(pod, Some(container), EventType::Warning, reason, message);
    }

    // --- outcomes ---

    fn handle_outcome(&mut self, outcome: Outcome) {
        let now = Timestamp::now();
        match outcome {
            Outcome::Prepared(result) => {
                if result.is_ok() {
                    let life = volumes::token_seconds(&self.state.pod);
                    let of_tokens = life.map(|seconds| seconds * 4 / 5);
                    let of_drivers = self.context.csi.refresh_seconds(&self.state.uid());
                    let next = of_tokens.into_iter().chain(of_drivers).min();
                    self.state.refresh_due = next.map(|seconds| after(now, seconds));
                }
                self.state.on_volumes_prepared(result.map_err(|error| format!("{error:#}")), now);
            }
            Outcome::Pulled { container, result } => self.on_pulled(&container, result, now),
            Outcome::SandboxRun(result) => self.on_sandbox_run(result, now),
            Outcome::Started { container, result } => self.on_started(&container, result, now),
            Outcome::Resized { done, result } => {
                self.state.on_resized(
                    done,
                    result.err().map(|error| format!("{error:#}")).as_deref(),
                    now,
                );
            }
            Outcome::Inspected { id, found } => {
                if let Some(container) = found.or_else(|| self.state.lost(&id, now)) {
                    self.on_found(container, now);
                }
            }
            Outcome::Removed(id) => {
                self.state.applied.remove(&id);
                for instances in self.state.containers.values_mut() {
                    instances.retain(|container| container.id != id);
                }
            }
            Outcome::SandboxStopped { id, result } => self.on_sandbox_stopped(id, result),
            Outcome::SandboxRemoved { id, result } => self.on_sandbox_removed(&id, result),
            Outcome::Reported { status, result } => match result {
                Ok(pod) => {
                    let is_running = status.phase.as_deref() == Some("Running");
                    if let Some(since) = self.pending_since.take_if(|_| is_running) {
                        crate::metrics::observe_pod_start(since.elapsed());
                    }
                    self.state.on_reported(*status, Some(&pod), now);
                }
                // The watch delivers the deletion.
                Err(ReportError::Gone) => self.state.on_reported(*status, None, now),
                Err(ReportError::Failed(error)) => {
                    tracing::warn!(%error, pod = self.state.pod.name_any(), "failed to update pod status, will retry");
                    self.state.report_due = Some(after(now, RETRY_DELAY_SECONDS));
                }
            },
            Outcome::Finalized(Ok(())) => self.state.finalized = true,
            Outcome::Finalized(Err(error)) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    pod = self.state.pod.name_any(),
                    "failed to delete pod from the API server"
                );
                self.state.finalize_due = Some(after(now, RETRY_DELAY_SECONDS));
            }
            // A kept container may have been started meanwhile.
            Outcome::Released(result) => {
                let state = &mut self.state;
                let is_running = state.is_kept() && state.ending.is_none() && !state.is_resting();
                state.released = result.is_ok() && (!is_running || status::is_terminal(state));
            }
            Outcome::Cleaned(result) => {
                if let Err(error) = result {
                    // Housekeeping finds the leftovers and retries.
                    tracing::warn!(
                        error = format!("{error:#}"),
                        uid = self.state.uid(),
                        "failed to clean up pod"
                    );
                }
                self.state.cleaned = true;
            }
            Outcome::SandboxInspected { found: Some(sandbox), .. } => {
                self.state.on_sandbox(sandbox)
            }
            Outcome::SandboxInspected { id, found: None } => self.state.on_sandbox_gone(&id),
            Outcome::Nothing => {}
        }
    }

    fn on_pulled(
        &mut self,
        container: &str,
        result: Result<String, crate::images::pull::ImageError>,
        now: Timestamp,
    ) {
        match result {
            Ok(reference) => {
                self.state.images.insert(container.to_owned(), ImageState::Present(reference));
            }
            Err(error) => {
                self.state.on_image_error(container, &error, now);
                let pod = self.state.pod.clone();
                let image = find_any(&pod, container).and_then(|(c, _)| c.image.clone());
                if error.reason == "ErrImagePull" {
                    let message =
                        format!("Back-off pulling image \"{}\"", image.unwrap_or_default());
                    self.context.recorder.pod(
                        &pod,
                        Some(container),
                        EventType::Normal,
                        "BackOff",
                        message,
                    );
                }
            }
        }
    }

    fn on_sandbox_run(&mut self, result: Result<Sandbox>, now: Timestamp) {
        match result {
            Ok(sandbox) => {
                self.state.sandbox_error = None;
                let id = sandbox.id.clone();
                self.state.on_sandbox(sandbox);
                if self.early_exits.remove(&id) {
                    self.inspect(id);
                }
            }
            Err(error) => self.state.on_sandbox_error(&format!("{error:#}"), now),
        }
    }

    fn on_started(
        &mut self,
        name: &str,
        result: Result<cri::Container, super::execution::actions::StartFailure>,
        now: Timestamp,
    ) {
        match result {
            Ok(container) => {
                self.state.start_errors.remove(name);
                self.state.images.remove(name);
                let id = container.id.clone();
                self.state.on_container(container, now);
                if self.early_exits.remove(&id) {
                    self.inspect(id);
                }
            }
            Err(failure) => match failure.container {
                Some(container) if container.state == ContainerState::Exited => {
                    self.state.on_container(*container, now);
                    self.record_back_off_event(name);
                }
                _ => self.state.on_start_error(name, failure.reason, &failure.message, now),
            },
        }
    }

    fn on_found(&mut self, container: cri::Container, now: Timestamp) {
        let name = container.name.clone();
        let id = container.id.clone();
        let ended = container.state == ContainerState::Exited;
        self.state.on_container(container, now);
        if ended {
            self.cancel(&format!("inspect/{id}"));
        }
        if ended && self.state.ending.is_none() && self.state.kept.hold.is_none() {
            self.record_back_off_event(&name);
        }
    }

    fn record_back_off_event(&self, name: &str) {
        let waits = self.state.backoff.get(name).is_some_and(|b| b.delay_seconds > 0);
        let restarts = find(&self.state.pod, name)
            .zip(self.state.current(name))
            .is_some_and(|((_, role), c)| self.state.restarts_after(role, c));
        if waits && restarts {
            let pod = &self.state.pod;
            let message = format!(
                "Back-off restarting failed container {name} in pod {}_{}({})",
                pod.name_any(),
                pod.namespace().unwrap_or_default(),
                self.state.uid()
            );
            self.context.recorder.pod(pod, Some(name), EventType::Warning, "BackOff", message);
        }
    }

    fn on_sandbox_stopped(&mut self, id: String, result: Result<()>) {
        // A stop that has failed may have taken effect in part.
        if let Some(sandbox) = self.state.sandbox.as_mut().filter(|s| s.id == id) {
            sandbox.ready = false;
        }
        if result.is_err() {
            return;
        }
        // Nothing runs in a stopped sandbox, so query the exits that the runtime has not reported yet.
        let inside: Vec<_> = self
            .state
            .containers
            .values()
            .flatten()
            .filter(|c| c.sandbox == id && may_run(c))
            .map(|c| c.id.clone())
            .collect();
        for container in inside {
            self.inspect(container);
        }
        self.state.stopped.insert(id);
    }

    fn on_sandbox_removed(&mut self, id: &str, result: Result<()>) {
        if let Err(error) = result {
            tracing::warn!(error = format!("{error:#}"), "failed to remove pod sandbox");
            return;
        }
        self.state.old_sandboxes.remove(id);
        if self.state.sandbox.as_ref().is_some_and(|s| s.id == id) {
            self.state.sandbox = None;
        }
    }
}
