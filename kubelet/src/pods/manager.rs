//! Manages all pods of this node: one worker each, and the dispatch of events to them.
//!
//! The API server's list defines which pods exist; the runtime reports what runs. Every listed pod gets a worker, which
//! adopts its running containers. Containers without a pod get a worker that terminates them, but only after a complete
//! list of the same cluster that is not older than what this node has seen: a lost or restored API server must not
//! cause running containers to be stopped.

use crate::context::{Context, ShutdownState};
use crate::eviction;
use crate::host::rooted::if_exists;
use crate::pod::rules::admission::{self, NodeCapacity, Rejection};
use crate::pod::spec::labels::{CLUSTER, GRACE, POD_NAME, POD_NAMESPACE, POD_UID};
use crate::pod::spec::resources::Amount;
use crate::pod::status::already_terminal;
use crate::pod::worker::{self, Handle, PodEvent, WorkerExit, WorkerInit, WorkerMessage};
use crate::pods::objects::Key;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt;
use kube::api::{Api, ObjectMeta};
use rkube_cri::{Container, CriError, Event, Sandbox};
use rkube_process::file;
use rkube_runtime::decode::Skipped;
use rkube_runtime::list_watch::{self, ListWatch};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The capacity of the channel that buffers runtime events while earlier ones are dispatched.
const EVENT_CHANNEL_CAPACITY: usize = 64;
/// The capacity of the channel for worker exits; an exiting worker can afford to wait.
const EXIT_CHANNEL_CAPACITY: usize = 64;
/// How often all containers are relisted, in case an event was lost.
const RELIST_INTERVAL: Duration = Duration::from_secs(20);
/// How often the last seen revision is persisted.
const PERSIST_INTERVAL: Duration = Duration::from_secs(30);
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of concurrent status calls during a full listing.
const MAX_CONCURRENT_INSPECTS: usize = 8;

/// The latest revision of its cluster that this node has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Seen {
    cluster_id: String,
    revision: u64,
}

impl Seen {
    fn read(path: &Path) -> std::io::Result<Self> {
        let text = if_exists(fs::read(path))?.unwrap_or_default();
        Ok(serde_json::from_slice(&text).unwrap_or_default())
    }

    /// Retries until the file is read, because an outdated list would otherwise be trusted.
    async fn load(path: &Path) -> Self {
        loop {
            match Self::read(path) {
                Ok(seen) => return seen,
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "failed to read the last seen revision, will retry");
                }
            }
            tokio::time::sleep(READ_RETRY_DELAY).await;
        }
    }

    /// Whether a list of `cluster_id` at `revision` may be trusted to be complete and current.
    fn allows(&self, cluster_id: &str, revision: &str) -> bool {
        match revision.parse::<u64>() {
            Ok(revision) => self.cluster_id != cluster_id || revision >= self.revision,
            Err(_) => false,
        }
    }

    fn write(&self, path: &Path) -> std::io::Result<()> {
        file::write(path, &serde_json::to_vec(self)?, file::PUBLIC)
    }
}

/// The runtime's sandboxes and containers, by pod UID.
type Leftovers = BTreeMap<String, (Vec<Sandbox>, Vec<Container>)>;

/// Runs all workers until `shutdown`; containers keep running. Forwards object changes, evictions and shutdown requests
/// to the workers.
pub async fn run(
    context: Arc<Context>,
    (mut changed, mut orders): (mpsc::Receiver<Key>, mpsc::Receiver<WorkerMessage>),
    shutdown: CancellationToken,
) {
    let (ended, mut ends) = mpsc::channel(EXIT_CHANNEL_CAPACITY);
    let mut changes = ListWatch::new(Api::all(context.client.clone()))
        .fields(&format!("spec.nodeName={}", context.config.node_name));
    let tasks = context.tasks.clone();
    let (events_sender, mut events) = mpsc::channel(EVENT_CHANNEL_CAPACITY);
    let listener_context = context.clone();
    let _listening = tasks
        .spawn("runtime-events", move || listen(listener_context.clone(), events_sender.clone()));
    let seen_file = context.config.data_dir.join("seen.json");
    let Some(seen) = shutdown.run_until_cancelled(Seen::load(&seen_file)).await else { return };
    let leftovers = list_runtime(&context).await;
    let mut pods = Pods::new(context, ended, leftovers, seen);
    let mut relist = tokio::time::interval(RELIST_INTERVAL);
    let mut persist_ticks = tokio::time::interval(PERSIST_INTERVAL);
    relist.tick().await;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            change = changes.next() => pods.on_change(change).await,
            Some(event) = events.recv() => pods.on_event(event).await,
            Some(end) = ends.recv() => pods.on_ended(end),
            Some(key) = changed.recv() => pods.on_object(&key).await,
            Some((uid, pod_event)) = orders.recv() => {
                if let Some(worker) = pods.workers.get(&uid) {
                    worker.send(pod_event).await;
                }
            }
            _ = relist.tick() => pods.relist().await,
            _ = persist_ticks.tick() => pods.persist_revision(),
        }
    }
    pods.persist_revision();
}

/// A runtime event, or a reconnect to the runtime.
enum RuntimeMessage {
    Event(Event),
    Connected,
}

async fn listen(context: Arc<Context>, to: mpsc::Sender<RuntimeMessage>) {
    loop {
        match context.runtime.events().await {
            Ok(mut events) => {
                if to.send(RuntimeMessage::Connected).await.is_err() {
                    return;
                }
                while let Some(event) = events.next().await {
                    if let Event::Exited { id } = &event {
                        context.tails.on_exit(id);
                    }
                    if to.send(RuntimeMessage::Event(event)).await.is_err() {
                        return;
                    }
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to subscribe to container runtime events")
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Lists the runtime's sandboxes and containers by pod UID, retrying until it responds.
async fn list_runtime(context: &Context) -> Leftovers {
    loop {
        match try_list_runtime(context).await {
            Ok(found) => return found,
            Err(error) => tracing::warn!(%error, "failed to list containers, will retry"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Lists the sandboxes except those of running builds.
async fn list_pod_sandboxes(context: &Context) -> rkube_cri::Result<Vec<Sandbox>> {
    let mut sandboxes = context.runtime.list_sandboxes().await?;
    let builds = context.builds.uids();
    sandboxes.retain(|sandbox| !builds.contains(&sandbox.uid));
    Ok(sandboxes)
}

async fn try_list_runtime(context: &Context) -> rkube_cri::Result<Leftovers> {
    let sandboxes = list_pod_sandboxes(context).await?;
    let containers = context.runtime.list_containers().await?;
    let mut found = Leftovers::new();
    let looks = sandboxes.into_iter().map(|listed| async move {
        if listed.ready {
            status_or_listed(context.runtime.sandbox_status(&listed.id).await, listed)
        } else {
            Ok(Some(listed))
        }
    });
    let looks = futures::stream::iter(looks).buffer_unordered(MAX_CONCURRENT_INSPECTS);
    for sandbox in looks.try_collect::<Vec<_>>().await?.into_iter().flatten() {
        if !sandbox.uid.is_empty() {
            found.entry(sandbox.uid.clone()).or_default().0.push(sandbox);
        }
    }
    let looks = containers.into_iter().map(|listed| async move {
        let sandbox = listed.sandbox.clone();
        let full = status_or_listed(context.runtime.container_status(&listed.id).await, listed)?;
        Ok::<_, CriError>(full.map(|full| Container { sandbox, ..full }))
    });
    let looks = futures::stream::iter(looks).buffer_unordered(MAX_CONCURRENT_INSPECTS);
    for container in looks.try_collect::<Vec<_>>().await?.into_iter().flatten() {
        if let Some(uid) = container.labels.get(POD_UID).cloned() {
            found.entry(uid).or_default().1.push(container);
        }
    }
    for (sandboxes, containers) in found.values_mut() {
        sandboxes.sort_by_key(|sandbox| sandbox.attempt);
        containers.sort_by_key(|container| (container.attempt, container.created_at));
    }
    Ok(found)
}

/// Interprets the status call for a listed item: `None` if it has gone since. An unavailable runtime is an error, so
/// that the listing is retried; for other errors the listed data is used.
fn status_or_listed<T>(full: rkube_cri::Result<T>, listed: T) -> rkube_cri::Result<Option<T>> {
    match full {
        Ok(full) => Ok(Some(full)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) if error.is_unanswered() => Err(error),
        Err(error) => {
            tracing::warn!(%error, "failed to get the status of a sandbox or container");
            Ok(Some(listed))
        }
    }
}

struct Pods {
    context: Arc<Context>,
    workers: HashMap<String, Handle>,
    ended: mpsc::Sender<WorkerExit>,
    /// Pods whose workers panicked; their mailboxes are closed.
    panicked: Vec<String>,
    /// Pods that the node rejected; they use none of its resources.
    rejected: BTreeSet<String>,
    leftovers: Leftovers,
    seen: Seen,
    persisted: Seen,
}

impl Pods {
    fn new(
        context: Arc<Context>,
        ended: mpsc::Sender<WorkerExit>,
        leftovers: Leftovers,
        seen: Seen,
    ) -> Self {
        let persisted = seen.clone();
        let workers = HashMap::new();
        let panicked = Vec::new();
        let rejected = BTreeSet::new();
        Self { context, workers, ended, panicked, rejected, leftovers, seen, persisted }
    }

    async fn on_change(&mut self, change: list_watch::Event<Pod>) {
        match change {
            list_watch::Event::Listed { items, skipped, revision } => {
                self.on_list(items, skipped, &revision).await;
            }
            list_watch::Event::Undecodable(pod) => {
                _ = self.context.known.undecodable.write().insert(pod.uid)
            }
            list_watch::Event::Applied(pod) => {
                self.observe_revision(pod.resource_version().as_deref().unwrap_or_default());
                self.on_pod(Arc::new(pod)).await;
            }
            list_watch::Event::Deleted(pod) => {
                let uid = pod.uid().unwrap_or_default();
                self.context.known.pods.write().remove(&uid);
                self.context.known.undecodable.write().remove(&uid);
                if let Some(worker) = self.workers.get(&uid) {
                    // A pod that could not be decoded has no spec.
                    worker.send(PodEvent::Gone(pod.spec.is_some().then(|| Arc::new(pod)))).await;
                }
            }
            list_watch::Event::Failed(error) => {
                tracing::warn!(%error, "failed to list or watch pods")
            }
        }
    }

    async fn on_list(&mut self, items: Vec<Pod>, skipped: Skipped, revision: &str) {
        let is_current = self.seen.allows(&self.context.config.cluster_id, revision);
        let mut uids: BTreeSet<String> = skipped.0.into_iter().map(|pod| pod.uid).collect();
        self.context.known.undecodable.write().extend(uids.clone());
        uids.extend(items.iter().filter_map(ResourceExt::uid));
        // As in a watch, a deletion must be known before the replacement is admitted and started.
        if is_current {
            self.context.known.pods.write().retain(|uid, _| uids.contains(uid));
            self.context.known.undecodable.write().retain(|uid| uids.contains(uid));
        }
        let (existing, new): (Vec<Pod>, Vec<Pod>) = items
            .into_iter()
            .partition(|pod| self.context.known.has(&pod.uid().unwrap_or_default()));
        for pod in existing.into_iter().chain(new) {
            self.on_pod(Arc::new(pod)).await;
        }
        if !is_current {
            tracing::warn!(
                revision,
                seen = self.seen.revision,
                "pod list is older than the last seen revision; not removing pods that it omits"
            );
            return;
        }
        self.observe_revision(revision);
        self.persist_revision();
        for (_, worker) in self.workers.iter().filter(|(uid, _)| !uids.contains(*uid)) {
            worker.send(PodEvent::Gone(None)).await;
        }
        self.adopt_orphans();
        self.context.known.is_complete.store(true, Ordering::Release);
    }

    async fn on_pod(&mut self, pod: Arc<Pod>) {
        let uid = pod.uid().unwrap_or_default();
        self.context.known.pods.write().insert(uid.clone(), pod.clone());
        match self.workers.get(&uid) {
            Some(worker) => worker.send(PodEvent::Pod(pod)).await,
            None => {
                let (sandboxes, containers) = self.leftovers.remove(&uid).unwrap_or_default();
                let is_new = sandboxes.is_empty() && !was_accepted(&pod);
                let rejection = if is_new { self.admit(&uid, &pod).err() } else { None };
                if rejection.is_some() {
                    self.rejected.insert(uid.clone());
                }
                let init = WorkerInit { pod, is_orphan: false, rejection, sandboxes, containers };
                self.spawn(uid, init);
            }
        }
    }

    /// Checks whether the node admits a new pod beside its existing ones.
    fn admit(&self, uid: &str, pod: &Pod) -> Result<(), Rejection> {
        if *self.context.shutdown.borrow() != ShutdownState::Running {
            let message = "Pod was rejected as the node is shutting down.".to_owned();
            return Err(Rejection { reason: "NodeShutdown".to_owned(), message });
        }
        admission::check_support(pod, &self.context.config.allowed_unsafe_sysctls)?;
        let known = self.context.known.pods.read();
        let counts = |(other, pod): &(&String, &Arc<Pod>)| {
            *other != uid
                && !self.rejected.contains(*other)
                && !already_terminal(pod)
                && rkube_api::extensions::kept::Rest::of_status(pod.status.as_ref()).is_none()
        };
        let others: Vec<Arc<Pod>> =
            known.iter().filter(counts).map(|(_, pod)| pod.clone()).collect();
        let place = &self.context.place;
        let capacity =
            Amount { cpu_milli: Some(place.node_cpu_milli), memory: Some(place.node_memory) };
        let node = NodeCapacity { capacity, pods: self.context.config.max_pods as usize };
        admission::admit(pod, &others, node)?;
        eviction::admission::admit(pod, &self.context.pressures.borrow())
    }

    fn spawn(&mut self, uid: String, init: WorkerInit) {
        let worker = worker::spawn(self.context.clone(), init, self.ended.clone());
        self.workers.insert(uid, worker);
    }

    /// Terminates sandboxes and containers that have no pod, if they belong to this cluster.
    fn adopt_orphans(&mut self) {
        let cluster = self.context.config.cluster_id.clone();
        let ours = |(sandboxes, _): &(Vec<Sandbox>, Vec<Container>)| {
            let mut ids = sandboxes.iter().map(|sandbox| sandbox.labels.get(CLUSTER));
            ids.any(|id| id.is_some_and(|id| *id == cluster))
        };
        let (orphans, others): (Leftovers, Leftovers) = std::mem::take(&mut self.leftovers)
            .into_iter()
            .partition(|(uid, found)| ours(found) && !self.context.known.has(uid));
        self.leftovers = others;
        for (uid, (sandboxes, containers)) in orphans {
            tracing::info!(uid, "stopping containers of an orphaned pod");
            let pod = Arc::new(placeholder_pod(&uid, &sandboxes, &containers));
            let init = WorkerInit { pod, is_orphan: true, rejection: None, sandboxes, containers };
            self.spawn(uid, init);
        }
    }

    async fn on_event(&mut self, message: RuntimeMessage) {
        match message {
            RuntimeMessage::Connected => self.relist().await,
            RuntimeMessage::Event(Event::Exited { id }) => {
                let owner = self.context.owners.lock().on_ended(&id);
                if let Some(worker) = owner.and_then(|uid| self.workers.get(&uid)) {
                    worker.send(PodEvent::Exited(id)).await;
                }
            }
            RuntimeMessage::Event(Event::OutOfMemory { id }) => {
                self.context.on_oom_kill(&id);
                tracing::warn!(container = id, "a process in the container was OOM-killed");
            }
        }
    }

    async fn on_object(&self, key: &Key) {
        for uid in self.context.objects.users(key) {
            if let Some(worker) = self.workers.get(&uid) {
                worker.send(PodEvent::VolumesChanged).await;
            }
        }
    }

    fn on_ended(&mut self, end: WorkerExit) {
        match end {
            WorkerExit::Done(uid) => {
                self.workers.remove(&uid);
                self.rejected.remove(&uid);
            }
            WorkerExit::Panicked(uid) => self.panicked.push(uid),
        }
    }

    /// Replaces panicked workers with new ones, which adopt the running containers.
    async fn restart_panicked(&mut self) {
        if self.panicked.is_empty() {
            return;
        }
        let Ok(mut found) = try_list_runtime(&self.context).await else { return };
        for uid in std::mem::take(&mut self.panicked) {
            let (sandboxes, containers) = found.remove(&uid).unwrap_or_default();
            let pod = self.context.known.pods.read().get(&uid).cloned();
            let is_orphan = pod.is_none();
            let pod =
                pod.unwrap_or_else(|| Arc::new(placeholder_pod(&uid, &sandboxes, &containers)));
            self.spawn(uid, WorkerInit { pod, is_orphan, rejection: None, sandboxes, containers });
        }
    }

    async fn relist(&mut self) {
        self.restart_panicked().await;
        let lists = async {
            let sandboxes = list_pod_sandboxes(&self.context).await?;
            Ok::<_, CriError>((sandboxes, self.context.runtime.list_containers().await?))
        };
        let (sandboxes, containers) = match lists.await {
            Ok(lists) => lists,
            Err(error) => {
                return tracing::warn!(%error, "failed to relist sandboxes and containers");
            }
        };
        for (uid, worker) in &self.workers {
            let own = sandboxes.iter().filter(|s| s.uid == *uid).cloned().collect();
            let of_pod = |c: &&Container| c.labels.get(POD_UID) == Some(uid);
            worker
                .send(PodEvent::Relisted(own, containers.iter().filter(of_pod).cloned().collect()))
                .await;
        }
        if self.context.known.is_complete() {
            // Keep the leftovers of undecodable pods, which adopt them once they can be decoded.
            self.leftovers.retain(|uid, _| self.context.known.has(uid));
            self.leftovers.extend(self.ownerless(sandboxes, containers));
            self.adopt_orphans();
        }
    }

    /// Sandboxes and containers that have neither a pod nor a worker. For example, a runtime that crashed while
    /// creating a sandbox lists it after its restart.
    fn ownerless(&self, sandboxes: Vec<Sandbox>, containers: Vec<Container>) -> Leftovers {
        let is_ownerless = |uid: &str| {
            !uid.is_empty() && !self.workers.contains_key(uid) && !self.context.known.has(uid)
        };
        let mut found = Leftovers::new();
        for sandbox in sandboxes.into_iter().filter(|sandbox| is_ownerless(&sandbox.uid)) {
            found.entry(sandbox.uid.clone()).or_default().0.push(sandbox);
        }
        for container in containers {
            if let Some(uid) = container.labels.get(POD_UID).filter(|uid| is_ownerless(uid)) {
                found.entry(uid.clone()).or_default().1.push(container);
            }
        }
        found
    }

    fn observe_revision(&mut self, revision: &str) {
        let cluster = &self.context.config.cluster_id;
        let Ok(revision) = revision.parse::<u64>() else { return };
        if self.seen.cluster_id != *cluster {
            self.seen = Seen { cluster_id: cluster.clone(), revision };
        }
        self.seen.revision = self.seen.revision.max(revision);
    }

    fn persist_revision(&mut self) {
        if self.persisted == self.seen {
            return;
        }
        match self.seen.write(&self.context.config.data_dir.join("seen.json")) {
            Ok(()) => self.persisted = self.seen.clone(),
            Err(error) => tracing::warn!(%error, "failed to persist the last seen revision"),
        }
    }
}

/// Whether this node has admitted the pod before, or the pod no longer needs admission.
fn was_accepted(pod: &Pod) -> bool {
    let started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
    started || already_terminal(pod) || pod.metadata.deletion_timestamp.is_some()
}

/// Builds a placeholder for an orphaned pod from its sandboxes and containers.
fn placeholder_pod(uid: &str, sandboxes: &[Sandbox], containers: &[Container]) -> Pod {
    let labels = sandboxes.iter().map(|s| &s.labels).chain(containers.iter().map(|c| &c.labels));
    let label = |key: &str| labels.clone().find_map(|map| map.get(key)).cloned();
    let grace = containers.iter().find_map(|c| c.annotations.get(GRACE)?.parse().ok());
    Pod {
        metadata: ObjectMeta {
            name: label(POD_NAME),
            namespace: label(POD_NAMESPACE),
            uid: Some(uid.to_owned()),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec { termination_grace_period_seconds: grace, ..PodSpec::default() }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_lists_from_the_same_cluster_are_trusted() {
        let seen = Seen { cluster_id: "a".into(), revision: 100 };
        assert!(seen.allows("a", "100"));
        assert!(!seen.allows("a", "99"));
        assert!(!seen.allows("a", ""));
        assert!(seen.allows("b", "1"), "another cluster has its own revisions");
    }

    #[test]
    fn last_seen_revision_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seen.json");
        let seen = Seen { cluster_id: "a".into(), revision: 7 };
        seen.write(&path).unwrap();
        assert_eq!(Seen::read(&path).unwrap(), seen);
        assert_eq!(Seen::read(&dir.path().join("none")).unwrap(), Seen::default());
        assert!(Seen::read(dir.path()).is_err());
    }
}
