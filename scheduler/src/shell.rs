//! Feeds the snapshot and the queue from watches and carries decisions out.
//!
//! One task owns snapshot and queue; bindings and conditions are written by tasks of their own, a
//! bounded number at once, whose outcomes come back to it. A pod stays assumed from the decision
//! until the watch or a live read shows where it is bound, or its binding was refused; so long it
//! is taken in the queue, or backs off there before the same binding is sent again ([`binding`]). What
//! is unclear counts as a request, so an API server that answers nobody is not asked ever more.

mod claiming;
mod reserving;

use crate::binding::{self, Attempt, Found, Verdict, verdict};
use crate::budget::Budget;
use crate::devices::{self, writer::Writer};
use crate::metrics::Metrics;
use crate::plan::{Decision, Planner, Tuning};
use crate::plugin::Plugins;
use crate::pod::PodInfo;
use crate::profile::{DEFAULT_SCHEDULER, Profile};
use crate::queue::{Backoff, Queue};
use crate::reason::ClusterEvents;
use crate::refusal::Refusal;
use crate::resize;
use crate::snapshot::Snapshot;
use crate::volumes::feed::{self, Feed};
use claiming::{Claiming, Noted};
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::Patch;
use rkube_runtime::{
    Caches, Client, ClientError, Delta, EventType, Pod, Recorder, Subscription, evict, is_terminal,
};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// How the scheduler works.
#[derive(Clone, Debug)]
pub struct SchedulerConfig {
    /// It schedules the pods whose `schedulerName` one of these has.
    pub profiles: Vec<Arc<Profile>>,
    /// How hard it searches.
    pub tuning: Tuning,
    /// How long pods wait that were tried in vain.
    pub backoff: Backoff,
    /// Requests at once. At 50 ms for a durable write 256 are good for 5,000 pods a second.
    pub requests_in_flight: usize,
    /// Pods a cycle: small enough that changes are looked at every few milliseconds.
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

/// Runs a scheduler with caches of its own until `shutdown`. To share caches, or to run it in a
/// leader scope, use [`Scheduler`].
pub async fn run(client: kube::Client, config: SchedulerConfig, shutdown: CancellationToken) {
    let caches = Caches::new(client.clone());
    let client = Client::new(client, caches.clone(), "kube-scheduler");
    let recorder =
        Recorder::new(client.clone(), DEFAULT_SCHEDULER, "", rkube_runtime::Metrics::default());
    Scheduler { caches, client, recorder, metrics: Metrics::default(), config }.run(shutdown).await;
}

/// A scheduler and what it works with.
#[derive(Clone)]
pub struct Scheduler {
    /// It reads pods, nodes, namespaces, disruption budgets, and what volumes and devices are made of.
    pub caches: Caches,
    /// It writes bindings, conditions and allocations, and tells claims and volumes of each other.
    pub client: Client,
    /// It says on each pod what happened, in the name of the pod's profile.
    pub recorder: Recorder,
    /// It counts.
    pub metrics: Metrics,
    /// How it works.
    pub config: SchedulerConfig,
}

impl Scheduler {
    /// Runs until `shutdown`. Dropping the future ends all requests under way, as a lost
    /// leadership demands; whoever comes next starts from the watches.
    ///
    /// Boxed, since a crate that awaits it would compile all of it anew.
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
                pods.wait_synced(),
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
        let mut shell = Shell {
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
            queue: Queue::new(self.config.backoff),
            requests: JoinSet::new(),
            notices: Vec::new(),
            claiming: HashMap::new(),
            volumes_moved: false,
            scheduler: self,
        };
        while !shutdown.is_cancelled() {
            shell.look();
            if shell.schedule() {
                tokio::task::yield_now().await;
            } else {
                shell.wait(&shutdown).await;
            }
        }
    }
}

struct Shell {
    scheduler: Scheduler,
    pods: Subscription<Pod>,
    nodes: Subscription<Node>,
    namespaces: Subscription<Namespace>,
    budgets: Subscription<PodDisruptionBudget>,
    volumes: Feed,
    devices: devices::feed::Feed,
    claim_writer: Arc<Writer>,
    /// A task for each pod whose resource claims are being written.
    reserving: JoinSet<Outcome>,
    snapshot: Snapshot,
    planner: Planner,
    queue: Queue,
    requests: JoinSet<Outcome>,
    /// Conditions of gated pods that are to be written: at most one for each pod that there is.
    notices: Vec<Arc<PodInfo>>,
    /// Pods that wait on their nodes for volumes, by uid.
    claiming: HashMap<Arc<str>, Claiming>,
    /// Something has happened since that may matter to them.
    volumes_moved: bool,
}

/// How a request ended.
enum Outcome {
    Bound(Attempt, Result<(), ClientError>),
    Asked(Attempt, Result<Found, ClientError>),
    Told(Arc<PodInfo>, Result<(), ClientError>),
    Evicted(Vec<(Arc<PodInfo>, Result<(), ClientError>)>),
    Noted(Noted),
    Reserved(Arc<PodInfo>, Result<(), String>),
    Released(Arc<PodInfo>),
}

/// What woke the shell.
enum Wake {
    Pod(Box<Delta<Pod>>),
    Node(Box<Delta<Node>>),
    Namespace(Box<Delta<Namespace>>),
    Volumes(feed::Change),
    Devices(devices::feed::Change),
    Outcome(Outcome),
    Time,
}

impl Shell {
    /// Takes in everything that has happened.
    fn look(&mut self) {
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
        events = events.or(self.look_at_volumes()).or(self.look_at_devices());
        while let Some(delta) = self.pods.try_next() {
            events = events.or(self.pod(&delta, now));
        }
        while let Some(ended) = self.requests.try_join_next() {
            events = events.or(self.outcome(ended_well(ended), now));
        }
        while !self.is_busy()
            && let Some(ended) = self.reserving.try_join_next()
        {
            events = events.or(self.outcome(ended_well(ended), now));
        }
        events = events.or(self.follow_claims(now));
        self.helped(events, now);
        self.queue.advance(now);
        self.scheduler.metrics.pending(self.queue.pending());
    }

    fn helped(&mut self, events: ClusterEvents, now: Instant) {
        if events != ClusterEvents::default() {
            self.queue.event(events, now);
        }
    }

    /// Decides about a batch, as far as requests may be sent. False if there was nothing to do.
    fn schedule(&mut self) -> bool {
        let free = self.scheduler.config.requests_in_flight.saturating_sub(self.requests.len());
        let notices = self.notices.len().min(free);
        for pod in self.notices.split_off(self.notices.len() - notices) {
            let gates = "Scheduling is blocked due to non-empty scheduling gates";
            self.tell(pod, "SchedulingGated", gates.into(), None);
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
                Decision::Refuse { pod, refusal, evict } => {
                    if !evict.is_empty() {
                        self.evict(&pod, evict, &refusal);
                    }
                    self.refuse(pod, &refusal);
                }
            }
        }
        true
    }

    /// Sends the bindings again that nobody has answered; gives the pods that are to be decided.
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
                self.helped(events, Instant::now());
                undecided.push(pod);
            }
        }
        undecided
    }

    /// Waits until something happens, and takes it in.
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
            Some(ended) = self.reserving.join_next(), if may_send => Wake::Outcome(ended_well(ended)),
            Some(ended) = self.requests.join_next() => Wake::Outcome(ended_well(ended)),
            () = timer => Wake::Time,
        };
        let now = Instant::now();
        let events = match wake {
            Wake::Pod(delta) => self.pod(&delta, now),
            Wake::Node(delta) => self.node(&delta),
            Wake::Namespace(delta) => self.namespace(&delta),
            Wake::Volumes(change) => {
                change.apply(self.snapshot.volumes_mut());
                self.volumes_moved = true;
                ClusterEvents::VOLUMES_CHANGED
            }
            Wake::Devices(change) => {
                change.apply(self.snapshot.devices_mut());
                ClusterEvents::DEVICES_CHANGED
            }
            Wake::Outcome(outcome) => self.outcome(outcome, now),
            Wake::Time => ClusterEvents::default(),
        };
        self.helped(events, now);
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
                let more_room = self.snapshot.set_volume_room(node);
                match (changed, more_room) {
                    (true, _) => ClusterEvents::ALL,
                    (false, true) => ClusterEvents::VOLUMES_CHANGED,
                    (false, false) => ClusterEvents::default(),
                }
            }
            None => {
                self.snapshot.remove_node(&delta.key.name);
                self.volumes_moved = true;
                // Its pods no longer count for spread constraints.
                ClusterEvents::POD_REMOVED
            }
        }
    }

    fn pod(&mut self, delta: &Delta<Pod>, now: Instant) -> ClusterEvents {
        let uid = |pod: &Arc<Pod>| pod.metadata.uid.clone().unwrap_or_default();
        let (old, new) = (delta.old.as_ref().map(uid), delta.new.as_ref().map(uid));
        let mut events = ClusterEvents::default();
        if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
            events = self.gone(&old);
        }
        match &delta.new {
            Some(pod) => events.or(self.present(pod, delta.old.as_deref(), now)),
            None => events,
        }
    }

    fn gone(&mut self, uid: &str) -> ClusterEvents {
        self.queue.remove(uid);
        self.claiming.remove(uid);
        match self.snapshot.remove_pod(uid) {
            true => ClusterEvents::ROOM_FREED.or(ClusterEvents::POD_REMOVED),
            false => ClusterEvents::default(),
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
        let info = Arc::new(PodInfo::under(profile, pod));
        if info.terminating {
            // Nobody binds it any more, so what is assumed of it goes too.
            return self.gone(&info.uid);
        }
        let told = info.refused.as_ref().is_some_and(|(reason, _)| reason == "SchedulingGated");
        if !info.scheduling_gates.is_empty()
            && !told
            && !self.notices.iter().any(|p| p.uid == info.uid)
        {
            self.notices.push(info.clone());
        }
        if let Some(node) =
            info.nominated.as_ref().filter(|_| self.queue.added(&info.uid).is_none())
        {
            // From an earlier scheduler: what this one decides is newer than the watch.
            self.snapshot.nominate(&info, node);
        }
        self.queue.put(info, now);
        ClusterEvents::default()
    }

    /// None if the pod is another scheduler's.
    fn profile_of(&self, pod: &Pod) -> Option<&Arc<Profile>> {
        let name = pod.spec.as_ref().and_then(|s| s.scheduler_name.as_deref());
        let name = name.unwrap_or(DEFAULT_SCHEDULER);
        self.scheduler.config.profiles.iter().find(|profile| *profile.name == *name)
    }

    fn outcome(&mut self, outcome: Outcome, now: Instant) -> ClusterEvents {
        match outcome {
            Outcome::Told(pod, Err(error)) if !error.is_not_found() && !error.is_conflict() => {
                tracing::warn!(pod = %pod.key, %error, "failed to update the PodScheduled condition");
                ClusterEvents::default()
            }
            Outcome::Told(..) => ClusterEvents::default(),
            Outcome::Bound(attempt, Ok(())) => {
                self.scheduled(&attempt, now);
                ClusterEvents::default()
            }
            Outcome::Bound(attempt, Err(error)) => self.not_bound(attempt, &error, now),
            Outcome::Asked(attempt, read) => self.asked(attempt, read, now),
            Outcome::Evicted(victims) => self.evicted(victims),
            Outcome::Noted(noted) => self.noted(noted, now),
            Outcome::Reserved(pod, done) => self.reserved(pod, done, now),
            Outcome::Released(pod) => self.released(&pod, now),
        }
    }

    /// What was not evicted still is in the way: the pod that needed its room is tried again.
    fn evicted(&mut self, victims: Vec<(Arc<PodInfo>, Result<(), ClientError>)>) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        for (victim, done) in victims {
            if let Err(error) = done {
                tracing::warn!(pod = %victim.key, %error, "failed to evict preemption victim");
                self.snapshot.set_terminating(&victim.uid, false);
                events = ClusterEvents::ROOM_FREED;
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
        let (pod, verdict) = (&attempt.pod, verdict(error));
        if verdict == Verdict::Contested || error.is_not_found() {
            tracing::debug!(pod = %pod.key, %error, "binding conflicted with a concurrent change");
        } else {
            tracing::warn!(pod = %pod.key, ?verdict, %error, "failed to bind pod");
        }
        if verdict == Verdict::Refused {
            return self.failed(&attempt, now);
        }
        attempt.lost |= verdict == Verdict::Unknown;
        self.ask(attempt);
        ClusterEvents::default()
    }

    /// Reads the pod, unless the watch has told meanwhile what became of it.
    fn ask(&mut self, attempt: Attempt) {
        if self.snapshot.assumed_on(&attempt.pod.uid).is_none() {
            return;
        }
        let client = self.scheduler.client.clone();
        self.requests.spawn(async move {
            let read = binding::ask(&client, &attempt).await;
            Outcome::Asked(attempt, read)
        });
    }

    fn asked(
        &mut self,
        mut attempt: Attempt,
        read: Result<Found, ClientError>,
        now: Instant,
    ) -> ClusterEvents {
        // What the watch has shown is as new as the read, and may be newer.
        if self.snapshot.assumed_on(&attempt.pod.uid).is_none() {
            return ClusterEvents::default();
        }
        match read {
            Err(error) => {
                tracing::warn!(pod = %attempt.pod.key, %error, "failed to check whether the pod is bound, will retry");
                attempt.unread = attempt.unread.saturating_add(1);
                self.ask(attempt);
                ClusterEvents::default()
            }
            Ok(Found::Gone) => self.gone(&attempt.pod.uid),
            Ok(Found::Bound(pod, node)) => self.found_bound(&attempt, pod, &node, now),
            Ok(Found::Unbound) if attempt.lost => {
                // A copy may be under way: the room stays taken until the next one is answered.
                self.count_error(&attempt.pod);
                self.queue.failed(&attempt.pod.uid, now);
                ClusterEvents::default()
            }
            Ok(Found::Unbound) => self.failed(&attempt, now),
        }
    }

    /// In the queue the pod stays taken: an older change of it, from before it was bound, may be
    /// the next that the watch shows.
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
        ClusterEvents::ROOM_FREED.or(ClusterEvents::POD_ADDED).or(ClusterEvents::POD_REMOVED)
    }

    /// The API server decided against the binding: its room is free, the pod is tried again.
    fn failed(&mut self, attempt: &Attempt, now: Instant) -> ClusterEvents {
        self.count_error(&attempt.pod);
        self.queue.failed(&attempt.pod.uid, now);
        self.forget(&attempt.pod.uid)
    }

    fn forget(&mut self, uid: &str) -> ClusterEvents {
        match self.snapshot.forget(uid) {
            true => ClusterEvents::ROOM_FREED.or(ClusterEvents::POD_REMOVED),
            false => ClusterEvents::default(),
        }
    }

    fn count_error(&self, pod: &PodInfo) {
        self.scheduler.metrics.attempt(&pod.profile.name, "error");
    }

    /// Records an event of a pod in the name of the profile by which another, or the same, was decided.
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

    /// Ends the pods that are in the way of one of higher priority.
    fn evict(&mut self, pod: &PodInfo, victims: Vec<Arc<PodInfo>>, refusal: &Refusal) {
        let Scheduler { client, metrics, .. } = &self.scheduler;
        metrics.preempted(victims.len());
        let node = refusal.nominated.as_deref().unwrap_or_default();
        let told = format!("Preempted by pod {} on node {node}", pod.uid);
        let why = format!("{}: preempting to accommodate a higher priority pod", pod.profile.name);
        let client = client.clone();
        for victim in &victims {
            self.record(pod, victim, EventType::Normal, "Preempted", &told);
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

    fn refuse(&mut self, pod: Arc<PodInfo>, refusal: &Refusal) {
        let releases = refusal.nominated.is_none() && self.release(&pod);
        if !releases {
            self.queue.refused(&pod.uid, refusal.helped_by(), Instant::now());
        }
        self.scheduler.metrics.attempt(&pod.profile.name, "unschedulable");
        let message = refusal.message();
        let known = pod.refused.as_ref();
        let told =
            known.is_some_and(|(reason, text)| reason == "Unschedulable" && *text == message);
        if told && pod.nominated == refusal.nominated {
            return;
        }
        self.record(&pod, &pod, EventType::Warning, "FailedScheduling", &message);
        self.tell(pod, "Unschedulable", message, refusal.nominated.as_deref());
    }

    fn tell(
        &mut self,
        pod: Arc<PodInfo>,
        reason: &'static str,
        message: String,
        nominated: Option<&str>,
    ) {
        let patch = condition(&pod, reason, &message, Timestamp::now());
        self.write_status(pod, patch, nominated);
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
            let told = client.patch_status::<Pod>(&pod.key, Patch::Strategic(patch)).await;
            Outcome::Told(pod, told.map(drop))
        });
    }
}

/// A request that panicked takes the scheduler with it, whose supervisor starts it anew from the
/// watches: nothing that it had taken can stay behind untried.
fn ended_well(ended: Result<Outcome, JoinError>) -> Outcome {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(cancelled)) => std::panic::resume_unwind(Box::new(cancelled.to_string())),
    }
}

/// What a change of a bound pod may mean to those that wait; None if scheduling looks at nothing of it.
fn bound_pod_events(old: Option<&Pod>, new: &Pod) -> Option<ClusterEvents> {
    let was_there = |old: &&Pod| old.metadata.uid == new.metadata.uid && old.node() == new.node();
    let Some(old) = old.filter(was_there) else { return Some(ClusterEvents::POD_ADDED) };
    let terminating = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
    let changes = [
        (terminating(old) != terminating(new), ClusterEvents::POD_ADDED),
        (old.metadata.labels != new.metadata.labels, ClusterEvents::POD_REMOVED),
        // A resize frees room only when the status says that it is done.
        (resize::counted(old) != resize::counted(new), ClusterEvents::ROOM_FREED),
    ];
    let events = changes.into_iter().filter_map(|(changed, events)| changed.then_some(events));
    Some(events.reduce(ClusterEvents::or)?.or(ClusterEvents::POD_ADDED))
}

/// Says that the pod has no node and why. The time of the transition stays where the condition was
/// False already.
fn condition(pod: &PodInfo, reason: &str, message: &str, now: Timestamp) -> serde_json::Value {
    let mut condition =
        json!({"type": "PodScheduled", "status": "False", "reason": reason, "message": message});
    if pod.refused.is_none() {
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
