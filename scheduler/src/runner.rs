//! The scheduler's main loop: feeds the snapshot and the queue from watches and executes decisions.
//!
//! One task owns the snapshot and the queue. A bounded number of separate tasks write bindings and conditions and
//! report their outcomes back. A pod stays assumed from the decision until the watch or a live read shows where it is
//! bound, or its binding is rejected. Until then it is taken in the queue, or backs off there before the same binding
//! is resent ([`binding`]). A binding with an unknown outcome counts as a request in flight, so the load on an
//! unresponsive API server does not keep growing.

mod claiming;
mod reserving;

use crate::binding::{self, Attempt, LiveState, WriteFailure, classify_write_failure};
use crate::budget::Budget;
use crate::devices::{self, writer::Writer};
use crate::fit_error::FitError;
use crate::metrics::Metrics;
use crate::plan::{Decision, Planner, Tuning};
use crate::plugin::Plugins;
use crate::pod::PodInfo;
use crate::profile::{DEFAULT_SCHEDULER, Profile};
use crate::queue::{Backoff, Queue};
use crate::reason::ClusterEvents;
use crate::resize;
use crate::snapshot::Snapshot;
use crate::vacancies::Vacancies;
use crate::verdict::{Unschedulable, Verdicts};
use crate::volumes::feed::{self, Feed};
use claiming::{Claiming, WriteResult};
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::Patch;
use rkube_api::extensions::kept::Rest;
use rkube_runtime::{
    Caches, Client, ClientError, Delta, EventType, Pod, Recorder, Subscription, evict, is_terminal,
};
use rkube_wire::diagnostics::Verdict;
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// The scheduler's configuration.
#[derive(Clone, Debug)]
pub struct SchedulerConfig {
    /// Only pods whose `schedulerName` matches one of these profiles are scheduled.
    pub profiles: Vec<Arc<Profile>>,
    /// Tuning of the node search.
    pub tuning: Tuning,
    /// The backoff after failed scheduling attempts.
    pub backoff: Backoff,
    /// The maximum number of concurrent requests. At 50 ms per durable write, 256 allow 5,000 pods per second.
    pub requests_in_flight: usize,
    /// Pods per cycle. Small enough that watch events are processed every few milliseconds.
    pub batch: usize,
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        SchedulerConfig {
            profiles: vec![Profile::shared_default()],
            tuning: Tuning::default(),
            backoff: Backoff::default(),
            requests_in_flight: 256,
            batch: 64,
        }
    }
}

/// Runs a scheduler with dedicated caches until `shutdown`. To share caches, or to run it in a leader scope, use
/// [`Scheduler`].
pub async fn run(client: kube::Client, config: SchedulerConfig, shutdown: CancellationToken) {
    let caches = Caches::new(client.clone());
    let client = Client::new(client, caches.clone(), "kube-scheduler");
    let recorder =
        Recorder::new(client.clone(), DEFAULT_SCHEDULER, "", rkube_runtime::Metrics::default());
    Scheduler { caches, client, recorder, metrics: Metrics::default(), config }.run(shutdown).await;
}

/// A scheduler with its dependencies.
#[derive(Clone)]
pub struct Scheduler {
    /// For pods, nodes, namespaces, disruption budgets, and storage and device objects.
    pub caches: Caches,
    /// Writes bindings, conditions and device allocations, and pre-binds PVCs and PVs.
    pub client: Client,
    /// Records events on pods, with the pod's profile as the source.
    pub recorder: Recorder,
    pub metrics: Metrics,
    pub config: SchedulerConfig,
}

impl Scheduler {
    /// Runs until `shutdown`. Dropping the future cancels all requests in flight, which is required on loss of
    /// leadership; the next leader rebuilds its state from the watches.
    ///
    /// The future is boxed so that crates that await it do not compile it again.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.schedule_all(shutdown))
    }

    async fn schedule_all(self, shutdown: CancellationToken) {
        let pods = self.caches.store::<Pod>();
        let nodes = self.caches.store::<Node>();
        let namespaces = self.caches.store::<Namespace>();
        let budgets = self.caches.store::<PodDisruptionBudget>();
        let synced = async {
            tokio::join!(
                nodes.wait_synced(),
                namespaces.wait_synced(),
                budgets.wait_synced(),
                Feed::open(&self.caches),
                devices::feed::Feed::open(&self.caches)
            )
        };
        let (.., volumes, devices) = tokio::select! {
            () = shutdown.cancelled() => return,
            synced = synced => synced,
        };
        let mut runner = Runner {
            pods: Subscription::new(&pods),
            nodes: Subscription::new(&nodes),
            namespaces: Subscription::new(&namespaces),
            budgets: Subscription::new(&budgets),
            volumes,
            devices,
            claim_writer: Writer::new(self.client.clone(), &self.caches).into(),
            reserving: JoinSet::new(),
            snapshot: Snapshot::default(),
            planner: Planner::new(self.config.tuning),
            vacancies: Vacancies::default(),
            verdicts: Verdicts::new(Instant::now()),
            queue: Queue::new(self.config.backoff),
            requests: JoinSet::new(),
            notices: Vec::new(),
            claiming: HashMap::new(),
            volumes_changed: false,
            scheduler: self,
        };
        while !shutdown.is_cancelled() {
            let knows_all_pods = pods.is_synced();
            runner.process_pending();
            if !knows_all_pods {
                // The snapshot is built while the first list of pods is still being stored.
                tokio::select! {
                    () = pods.wait_synced() => {}
                    () = runner.wait(&shutdown) => {}
                }
            } else if runner.schedule() {
                tokio::task::yield_now().await;
            } else {
                runner.wait(&shutdown).await;
            }
        }
    }
}

struct Runner {
    scheduler: Scheduler,
    pods: Subscription<Pod>,
    nodes: Subscription<Node>,
    namespaces: Subscription<Namespace>,
    budgets: Subscription<PodDisruptionBudget>,
    volumes: Feed,
    devices: devices::feed::Feed,
    claim_writer: Arc<Writer>,
    /// One task for each pod whose ResourceClaims are being written.
    reserving: JoinSet<Outcome>,
    snapshot: Snapshot,
    planner: Planner,
    vacancies: Vacancies,
    verdicts: Verdicts,
    queue: Queue,
    requests: JoinSet<Outcome>,
    /// Gated pods whose condition still has to be written. At most one entry per pod.
    notices: Vec<Arc<PodInfo>>,
    /// Assumed pods that wait for their volumes, by UID.
    claiming: HashMap<Arc<str>, Claiming>,
    /// Set when something has changed that may affect the pods in `claiming`.
    volumes_changed: bool,
}

/// The result of a request task.
enum Outcome {
    Bound(Attempt, Result<(), ClientError>),
    LiveRead(Attempt, Result<LiveState, ClientError>),
    StatusWritten(Arc<PodInfo>, Result<(), ClientError>),
    Evicted(Vec<(Arc<PodInfo>, Result<(), ClientError>)>),
    VolumeWritten(WriteResult),
    Reserved(Arc<PodInfo>, Result<(), String>),
    Released(Arc<PodInfo>),
}

/// What woke the main loop.
enum Wake {
    Pod(Box<Delta<Pod>>),
    Node(Box<Delta<Node>>),
    Namespace(Box<Delta<Namespace>>),
    Volumes(feed::Change),
    Devices(devices::feed::Change),
    Outcome(Outcome),
    Time,
}

impl Runner {
    /// Processes all pending watch events and request outcomes.
    fn process_pending(&mut self) {
        let now = Instant::now();
        let mut events = ClusterEvents::default();
        while let Some(delta) = self.namespaces.try_next() {
            events = events.or(self.namespace(&delta));
        }
        while let Some(delta) = self.budgets.try_next() {
            let budget = delta.new.as_deref().map(Budget::of);
            self.snapshot.set_budget(delta.key, budget);
        }
        while let Some(delta) = self.nodes.try_next() {
            events = events.or(self.node(&delta));
        }
        events = events.or(self.sync_volumes()).or(self.sync_devices());
        while let Some(delta) = self.pods.try_next() {
            events = events.or(self.pod(&delta, now));
        }
        while let Some(ended) = self.requests.try_join_next() {
            events = events.or(self.outcome(propagate_panic(ended), now));
        }
        while !self.is_busy()
            && let Some(ended) = self.reserving.try_join_next()
        {
            events = events.or(self.outcome(propagate_panic(ended), now));
        }
        events = events.or(self.follow_claims(now));
        self.notify_queue(events, now);
        self.queue.advance(now);
        self.scheduler.metrics.pending(self.queue.pending());
    }

    fn notify_queue(&mut self, events: ClusterEvents, now: Instant) {
        if events != ClusterEvents::default() {
            self.queue.event(events, now);
        }
    }

    /// Schedules one batch, within the limit on requests in flight. Returns false if there was nothing to do.
    fn schedule(&mut self) -> bool {
        let free = self.scheduler.config.requests_in_flight.saturating_sub(self.requests.len());
        let notices = self.notices.len().min(free);
        for pod in self.notices.split_off(self.notices.len() - notices) {
            let gates = "Scheduling is blocked due to non-empty scheduling gates";
            self.report_unscheduled(pod, "SchedulingGated", gates);
        }
        let batch = self.queue.take((free - notices).min(self.scheduler.config.batch));
        if batch.is_empty() {
            return notices > 0;
        }
        let batch = self.bind_again(batch);
        let start = Instant::now();
        let decisions = self.planner.cycle(&mut self.snapshot, &batch);
        let seconds = start.elapsed().as_secs_f64() / batch.len().max(1) as f64;
        for decision in decisions {
            self.scheduler.metrics.decided(seconds);
            match decision {
                Decision::Bind { pod, .. } if !pod.resource_claims.is_empty() => self.reserve(pod),
                Decision::Bind { pod, node } => self.settle(pod, node, start),
                Decision::Unschedulable { pod, fit_error, evict } => {
                    if !evict.is_empty() {
                        self.evict(&pod, evict, &fit_error);
                    }
                    self.on_unschedulable(pod, &fit_error);
                }
            }
        }
        true
    }

    /// Resends the bindings whose outcome is unknown. Returns the pods that need a scheduling decision.
    fn bind_again(&mut self, batch: Vec<Arc<PodInfo>>) -> Vec<Arc<PodInfo>> {
        let mut undecided = Vec::with_capacity(batch.len());
        for pod in batch {
            let Some(node) = self.snapshot.assumed_on(&pod.uid).cloned() else {
                undecided.push(pod);
                continue;
            };
            let state = self.snapshot.node(&node);
            if state.is_some_and(|n| n.known && Plugins::node_allows(&pod, n, &self.snapshot)) {
                self.bind(Attempt::new(pod, node, true));
            } else {
                let events = self.forget(&pod.uid);
                self.notify_queue(events, Instant::now());
                undecided.push(pod);
            }
        }
        undecided
    }

    /// Waits for the next event and processes it.
    async fn wait(&mut self, shutdown: &CancellationToken) {
        let next = self.queue.next_wake().into_iter().chain(self.next_deadline()).min();
        let timer = async {
            match next {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        let may_send = !self.is_busy();
        let wake = tokio::select! {
            () = shutdown.cancelled() => return,
            delta = self.pods.next() => Wake::Pod(Box::new(delta)),
            delta = self.nodes.next() => Wake::Node(Box::new(delta)),
            delta = self.namespaces.next() => Wake::Namespace(Box::new(delta)),
            change = self.volumes.next() => Wake::Volumes(change),
            change = self.devices.next() => Wake::Devices(change),
            Some(ended) = self.reserving.join_next(), if may_send => Wake::Outcome(propagate_panic(ended)),
            Some(ended) = self.requests.join_next() => Wake::Outcome(propagate_panic(ended)),
            () = timer => Wake::Time,
        };
        let now = Instant::now();
        let events = match wake {
            Wake::Pod(delta) => self.pod(&delta, now),
            Wake::Node(delta) => self.node(&delta),
            Wake::Namespace(delta) => self.namespace(&delta),
            Wake::Volumes(change) => {
                change.apply(self.snapshot.volumes_mut());
                self.volumes_changed = true;
                ClusterEvents::VOLUMES_CHANGED
            }
            Wake::Devices(change) => {
                change.apply(self.snapshot.devices_mut());
                ClusterEvents::DEVICES_CHANGED
            }
            Wake::Outcome(outcome) => self.outcome(outcome, now),
            Wake::Time => ClusterEvents::default(),
        };
        self.notify_queue(events, now);
    }

    fn namespace(&mut self, delta: &Delta<Namespace>) -> ClusterEvents {
        // Namespace selectors of affinity terms may select more pods now, or fewer.
        let labels = |n: &Arc<Namespace>| n.metadata.labels.clone().unwrap_or_default();
        self.snapshot.set_namespace(&delta.key.name, delta.new.as_ref().map(labels));
        ClusterEvents::POD_ADDED.or(ClusterEvents::POD_REMOVED)
    }

    fn node(&mut self, delta: &Delta<Node>) -> ClusterEvents {
        match &delta.new {
            Some(node) => {
                let changed = self.snapshot.set_node(node);
                self.snapshot.set_images(node);
                let capacity_grew = self.snapshot.set_volume_capacity(node);
                match (changed, capacity_grew) {
                    (true, _) => ClusterEvents::ALL,
                    (false, true) => ClusterEvents::VOLUMES_CHANGED,
                    (false, false) => ClusterEvents::default(),
                }
            }
            None => {
                self.snapshot.remove_node(&delta.key.name);
                self.volumes_changed = true;
                // Its pods no longer count for spread constraints.
                ClusterEvents::POD_REMOVED
            }
        }
    }

    fn pod(&mut self, delta: &Delta<Pod>, now: Instant) -> ClusterEvents {
        let uid = |pod: &Arc<Pod>| pod.metadata.uid.clone().unwrap_or_default();
        let old = delta.old.as_ref().map(uid);
        let new = delta.new.as_ref().map(uid);
        let mut events = ClusterEvents::default();
        if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
            events = self.gone(&old);
            delta.old.iter().for_each(|deleted| self.vacancies.add(deleted));
        }
        match &delta.new {
            Some(pod) => events.or(self.present(pod, delta.old.as_deref(), now)),
            None => events,
        }
    }

    fn gone(&mut self, uid: &str) -> ClusterEvents {
        self.queue.remove(uid);
        self.claiming.remove(uid);
        if self.snapshot.remove_pod(uid) {
            ClusterEvents::CAPACITY_FREED.or(ClusterEvents::POD_REMOVED)
        } else {
            ClusterEvents::default()
        }
    }

    fn present(&mut self, pod: &Arc<Pod>, old: Option<&Pod>, now: Instant) -> ClusterEvents {
        if is_terminal(pod) {
            return self.gone(pod.metadata.uid.as_deref().unwrap_or_default());
        }
        if let Some(node) = pod.node() {
            let Some(events) = bound_pod_events(old, pod) else { return ClusterEvents::default() };
            let info = Arc::new(PodInfo::of(pod));
            self.queue.remove(&info.uid);
            self.claiming.remove(&info.uid);
            self.snapshot.place(info, node);
            return events;
        }
        let Some(profile) = self.profile_of(pod) else { return ClusterEvents::default() };
        let mut info = PodInfo::under(profile, pod);
        info.preferred_nodes.extend(self.vacancies.preference(pod));
        let info = Arc::new(info);
        if info.terminating {
            // A terminating pod is never bound, so drop its assumed state too.
            return self.gone(&info.uid);
        }
        let reported =
            info.unscheduled.as_ref().is_some_and(|(reason, _)| reason == "SchedulingGated");
        if !info.scheduling_gates.is_empty()
            && !reported
            && !self.notices.iter().any(|p| p.uid == info.uid)
        {
            self.notices.push(info.clone());
        }
        if let Some(node) = info.nominated.as_ref()
            && self.queue.added(&info.uid).is_none()
        {
            // Restore the nomination of a previous leader. For pods already queued, this scheduler's state is newer
            // than the watch.
            self.snapshot.nominate(&info, node);
        }
        self.queue.put(info, now);
        ClusterEvents::default()
    }

    /// The pod's profile, or `None` if the pod belongs to another scheduler.
    fn profile_of(&self, pod: &Pod) -> Option<&Arc<Profile>> {
        let name = pod.spec.as_ref().and_then(|s| s.scheduler_name.as_deref());
        let name = name.unwrap_or(DEFAULT_SCHEDULER);
        self.scheduler.config.profiles.iter().find(|profile| *profile.name == *name)
    }

    fn outcome(&mut self, outcome: Outcome, now: Instant) -> ClusterEvents {
        match outcome {
            Outcome::StatusWritten(pod, Err(error))
                if !error.is_not_found() && !error.is_conflict() =>
            {
                tracing::warn!(pod = %pod.key, %error, "failed to update the PodScheduled condition");
                ClusterEvents::default()
            }
            Outcome::StatusWritten(..) => ClusterEvents::default(),
            Outcome::Bound(attempt, Ok(())) => {
                self.scheduled(&attempt, now);
                ClusterEvents::default()
            }
            Outcome::Bound(attempt, Err(error)) => self.not_bound(attempt, &error, now),
            Outcome::LiveRead(attempt, read) => self.on_live_read(attempt, read, now),
            Outcome::Evicted(victims) => self.evicted(victims),
            Outcome::VolumeWritten(noted) => self.on_volume_written(noted, now),
            Outcome::Reserved(pod, done) => self.reserved(pod, done, now),
            Outcome::Released(pod) => self.released(&pod, now),
        }
    }

    /// Handles eviction results. A victim that was not evicted still blocks the preemptor, so the preemptor is retried.
    fn evicted(&mut self, victims: Vec<(Arc<PodInfo>, Result<(), ClientError>)>) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        for (victim, done) in victims {
            if let Err(error) = done {
                tracing::warn!(pod = %victim.key, %error, "failed to evict preemption victim");
                self.snapshot.set_terminating(&victim.uid, false);
                events = ClusterEvents::CAPACITY_FREED;
            }
        }
        events
    }

    fn scheduled(&self, attempt: &Attempt, now: Instant) {
        let metrics = &self.scheduler.metrics;
        metrics.attempt(&attempt.pod.profile.name, "scheduled");
        if let Some(added) = self.queue.added(&attempt.pod.uid) {
            metrics.bound((now - added).as_secs_f64());
        }
        let message = format!("Successfully assigned {} to {}", attempt.pod.key, attempt.node);
        self.record(&attempt.pod, &attempt.pod, EventType::Normal, "Scheduled", &message);
    }

    fn not_bound(
        &mut self,
        mut attempt: Attempt,
        error: &ClientError,
        now: Instant,
    ) -> ClusterEvents {
        let pod = &attempt.pod;
        let verdict = classify_write_failure(error);
        if verdict == WriteFailure::Contested || error.is_not_found() {
            tracing::debug!(pod = %pod.key, %error, "binding conflicted with a concurrent change");
        } else {
            tracing::warn!(pod = %pod.key, ?verdict, %error, "failed to bind pod");
        }
        if verdict == WriteFailure::Rejected {
            return self.failed(&attempt, now);
        }
        attempt.lost |= verdict == WriteFailure::Unknown;
        self.start_live_read(attempt);
        ClusterEvents::default()
    }

    /// Starts a live read of the pod, unless the watch has already shown the outcome of the binding.
    fn start_live_read(&mut self, attempt: Attempt) {
        if self.snapshot.assumed_on(&attempt.pod.uid).is_none() {
            return;
        }
        let client = self.scheduler.client.clone();
        self.requests.spawn(async move {
            let read = binding::read_live(&client, &attempt).await;
            Outcome::LiveRead(attempt, read)
        });
    }

    fn on_live_read(
        &mut self,
        mut attempt: Attempt,
        read: Result<LiveState, ClientError>,
        now: Instant,
    ) -> ClusterEvents {
        // The watch has resolved the binding, and its state is at least as new as the read.
        if self.snapshot.assumed_on(&attempt.pod.uid).is_none() {
            return ClusterEvents::default();
        }
        match read {
            Err(error) => {
                tracing::warn!(pod = %attempt.pod.key, %error, "failed to check whether the pod is bound, will retry");
                attempt.failed_reads = attempt.failed_reads.saturating_add(1);
                self.start_live_read(attempt);
                ClusterEvents::default()
            }
            Ok(LiveState::Gone) => self.gone(&attempt.pod.uid),
            Ok(LiveState::Bound(pod, node)) => self.found_bound(&attempt, pod, &node, now),
            Ok(LiveState::Unbound) if attempt.lost => {
                // An earlier request may still be in flight, so the pod stays assumed until a resent binding gets a
                // response.
                self.count_error(&attempt.pod);
                self.queue.failed(&attempt.pod.uid, now);
                ClusterEvents::default()
            }
            Ok(LiveState::Unbound) => self.failed(&attempt, now),
        }
    }

    /// Records a binding that a live read found. The pod stays taken in the queue, because the watch may still deliver
    /// an update from before the binding.
    fn found_bound(
        &mut self,
        attempt: &Attempt,
        pod: Arc<PodInfo>,
        node: &str,
        now: Instant,
    ) -> ClusterEvents {
        self.snapshot.place(pod, node);
        if node == &*attempt.node {
            self.scheduled(attempt, now);
            return ClusterEvents::POD_ADDED;
        }
        let pod = &attempt.pod.key;
        tracing::debug!(%pod, node, wanted = %attempt.node, "pod was bound to a different node by another client");
        self.count_error(&attempt.pod);
        ClusterEvents::CAPACITY_FREED.or(ClusterEvents::POD_ADDED).or(ClusterEvents::POD_REMOVED)
    }

    /// Handles a rejected binding: frees the pod's resources and requeues it.
    fn failed(&mut self, attempt: &Attempt, now: Instant) -> ClusterEvents {
        self.count_error(&attempt.pod);
        self.queue.failed(&attempt.pod.uid, now);
        self.forget(&attempt.pod.uid)
    }

    fn forget(&mut self, uid: &str) -> ClusterEvents {
        if self.snapshot.forget(uid) {
            ClusterEvents::CAPACITY_FREED.or(ClusterEvents::POD_REMOVED)
        } else {
            ClusterEvents::default()
        }
    }

    fn count_error(&self, pod: &PodInfo) {
        self.scheduler.metrics.attempt(&pod.profile.name, "error");
    }

    /// Records an event on the pod `of`, with the profile of the pod `by` as its source.
    fn record(&self, by: &PodInfo, of: &PodInfo, kind: EventType, reason: &str, message: &str) {
        let recorder = self.scheduler.recorder.named(&by.profile.name);
        recorder.event_about(reference(of), kind, reason, message);
    }

    fn bind(&mut self, attempt: Attempt) {
        let client = self.scheduler.client.clone();
        let span = tracing::debug_span!("bind", pod = %attempt.pod.key, node = %attempt.node);
        let work = async move {
            let bound = binding::bind(&client, &attempt.pod, &attempt.node).await;
            Outcome::Bound(attempt, bound)
        };
        self.requests.spawn(work.instrument(span));
    }

    /// Evicts the victims of a preemption.
    fn evict(&mut self, pod: &PodInfo, victims: Vec<Arc<PodInfo>>, fit_error: &FitError) {
        let Scheduler { client, metrics, .. } = &self.scheduler;
        metrics.preempted(victims.len());
        let node = fit_error.nominated.as_deref().unwrap_or_default();
        let message = format!("Preempted by pod {} on node {node}", pod.uid);
        let why = format!("{}: preempting to accommodate a higher priority pod", pod.profile.name);
        let client = client.clone();
        for victim in &victims {
            self.record(pod, victim, EventType::Normal, "Preempted", &message);
        }
        self.requests.spawn(async move {
            let reason = ("PreemptionByScheduler", why.as_str());
            let evict_one = |victim: Arc<PodInfo>| async {
                let object = (&victim.key, &*victim.uid);
                let done = evict(&client, object, reason, Timestamp::now()).await;
                (victim, done)
            };
            Outcome::Evicted(join_all(victims.into_iter().map(evict_one)).await)
        });
    }

    fn on_unschedulable(&mut self, pod: Arc<PodInfo>, fit_error: &FitError) {
        let releases = fit_error.nominated.is_none() && self.release(&pod);
        if !releases {
            self.queue.mark_unschedulable(&pod.uid, fit_error.helped_by(), Instant::now());
        }
        self.scheduler.metrics.attempt(&pod.profile.name, "unschedulable");
        let message = fit_error.message();
        let known = pod.unscheduled.as_ref();
        let reported =
            known.is_some_and(|(reason, text)| reason == "Unschedulable" && *text == message);
        let attempt = Unschedulable { pod: &pod, error: fit_error, message: &message };
        let now = Instant::now();
        let verdict = if reported && pod.nominated == fit_error.nominated {
            let Some(changed) = self.verdicts.refresh(attempt, &self.snapshot, now) else { return };
            Some(changed)
        } else {
            self.record(&pod, &pod, EventType::Warning, "FailedScheduling", &message);
            self.verdicts.annotation(attempt, &self.snapshot, now)
        };
        let mut patch = condition(&pod, "Unschedulable", &message, Timestamp::now());
        if verdict.is_some() || pod.verdict.is_some() {
            patch["metadata"]["annotations"] = json!({Verdict::ANNOTATION: verdict});
        }
        self.write_status(pod, patch, fit_error.nominated.as_deref());
    }

    fn report_unscheduled(&mut self, pod: Arc<PodInfo>, reason: &'static str, message: &str) {
        let patch = condition(&pod, reason, message, Timestamp::now());
        self.write_status(pod, patch, None);
    }

    fn write_status(
        &mut self,
        pod: Arc<PodInfo>,
        mut patch: serde_json::Value,
        nominated: Option<&str>,
    ) {
        let client = self.scheduler.client.clone();
        if pod.nominated.as_deref() != nominated {
            patch["status"]["nominatedNodeName"] = nominated.into();
        }
        self.requests.spawn(async move {
            let send = |patch| client.patch_status::<Pod>(&pod.key, Patch::Strategic(patch));
            let mut patched = send(patch.clone()).await;
            // A policy or the size limit of annotations may reject the verdict, which must not hide the condition.
            if let Err(error) = &patched
                && classify_write_failure(error) == WriteFailure::Rejected
                && !error.is_not_found()
                && patch["metadata"].as_object_mut().and_then(|m| m.remove("annotations")).is_some()
            {
                patched = send(patch).await;
            }
            Outcome::StatusWritten(pod, patched.map(drop))
        });
    }
}

/// Propagates the panic of a request task. The supervisor then restarts the scheduler from the watches, so no taken pod
/// is left stuck.
fn propagate_panic(ended: Result<Outcome, JoinError>) -> Outcome {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(cancelled)) => std::panic::resume_unwind(Box::new(cancelled.to_string())),
    }
}

/// The cluster events caused by a change of a bound pod. `None` if the change does not affect scheduling.
fn bound_pod_events(old: Option<&Pod>, new: &Pod) -> Option<ClusterEvents> {
    let was_there = |old: &&Pod| old.metadata.uid == new.metadata.uid && old.node() == new.node();
    let Some(old) = old.filter(was_there) else { return Some(ClusterEvents::POD_ADDED) };
    let terminating = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
    let is_at_rest = |pod: &Pod| Rest::of_status(pod.status.as_ref()).is_some();
    let changes = [
        (is_at_rest(old) != is_at_rest(new), ClusterEvents::CAPACITY_FREED),
        (terminating(old) != terminating(new), ClusterEvents::POD_ADDED),
        (old.metadata.labels != new.metadata.labels, ClusterEvents::POD_REMOVED),
        // A resize frees resources only once the status reports it as done.
        (resize::counted(old) != resize::counted(new), ClusterEvents::CAPACITY_FREED),
    ];
    let events = changes.into_iter().filter_map(|(changed, events)| changed.then_some(events));
    Some(events.reduce(ClusterEvents::or)?.or(ClusterEvents::POD_ADDED))
}

/// Builds the status patch that sets `PodScheduled` to False. `lastTransitionTime` is kept if the condition was already
/// False.
fn condition(pod: &PodInfo, reason: &str, message: &str, now: Timestamp) -> serde_json::Value {
    let mut condition =
        json!({"type": "PodScheduled", "status": "False", "reason": reason, "message": message});
    if pod.unscheduled.is_none() {
        condition["lastTransitionTime"] = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
    }
    let mut status = json!({"conditions": [condition]});
    if let Some(generation) = pod.generation {
        status["observedGeneration"] = generation.into();
        status["conditions"][0]["observedGeneration"] = generation.into();
    }
    json!({"metadata": {"uid": &*pod.uid}, "status": status})
}

fn reference(pod: &PodInfo) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Pod".into()),
        name: Some(pod.key.name.clone()),
        namespace: Some(pod.key.namespace.clone()),
        uid: Some(pod.uid.to_string()),
        ..ObjectReference::default()
    }
}

#[cfg(test)]
mod tests;
