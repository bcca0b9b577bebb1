//! Node-pressure eviction. When memory, disk or PIDs run low, builds are cancelled first, then images and dead
//! containers are removed, then pods are evicted one at a time. Pods that exceed their ephemeral storage limits are evicted
//! regardless of node pressure. Kept containers are [stopped in place](crate::pod::rules::kept::Hold) instead, which frees no
//! disk space, so a full disk stops them only while they keep filling it (`exhaustion`).
//!
//! The decisions are in pure modules: `thresholds` parses the settings, `evaluator` finds the met thresholds, `condition`
//! decides how long a pressure is reported, `rank` selects the pod to evict, `disk` checks storage limits, and `admission`
//! filters new pods.
//!
//! A signal that cannot be measured is omitted from the observations, and so meets no threshold.

pub mod admission;
pub mod builds;
mod candidates;
mod condition;
mod deleted_volumes;
mod disk;
mod evaluator;
mod exhaustion;
pub mod preemption;
mod rank;
mod reclaim;
pub mod signal;
pub mod thresholds;

use crate::context::Context;
use crate::node::machine::{pids, storage};
use crate::node::memory::Memory;
use crate::pod::evicted::Eviction;
use crate::pod::execution::layer::empty_private_tmpfs;
use crate::pod::spec::labels::POD_UID;
use crate::pod::status::already_terminal;
use crate::pod::worker::{PodEvent, WorkerMessage};
use crate::space::MIN_IDLE_FACTOR;
use evaluator::{Evaluation, Evaluator, Observation, Observations, describe, is_met};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rank::Candidate;
use rkube_api::extensions::kept;
use rkube_cri::ContainerState;
use rkube_runtime::EventType;
use rkube_wire::space::Consumer;
use signal::Signal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use thresholds::Threshold;
use tokio::sync::mpsc;

/// The check interval while the node is not under pressure.
const NORMAL_INTERVAL: Duration = Duration::from_secs(10);
/// The check interval under pressure.
const PRESSURE_INTERVAL: Duration = Duration::from_secs(1);
/// The check interval while a build runs.
const BUILD_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for cancelled builds to stop.
const BUILD_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the kernel and the runtime may take to free what a build or a removed container has used.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for an evicted pod to stop and free its resources.
const POD_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The grace period of an immediate eviction.
const IMMEDIATE_GRACE_SECONDS: i64 = 1;

struct Manager {
    context: Arc<Context>,
    orders: mpsc::Sender<WorkerMessage>,
    thresholds: Vec<Threshold>,
    evaluator: Evaluator,
    /// The mount point of the image filesystem, once the runtime has reported it.
    images: Option<PathBuf>,
    /// The signal that was last reported as starved.
    reported: Option<Signal>,
    /// Whether an event has reported that no eviction can end that shortage.
    has_reported_futility: bool,
    /// What occupied the disk when a portion of the reserve was last released.
    at_last_release: Option<Vec<Consumer>>,
}

/// What the manager has done about a shortage.
enum Action {
    /// The runtime has removed something, and frees its space only after a while.
    Reclaimed,
    /// The pod with this UID must stop.
    Evicted(String),
}

/// Runs the eviction manager until dropped. Evictions are sent to `orders`.
pub async fn run(context: Arc<Context>, orders: mpsc::Sender<WorkerMessage>) {
    // The thresholds were validated at startup.
    let thresholds = thresholds::thresholds(&context.config).unwrap_or_default();
    let evaluator = Evaluator::default();
    let mut manager = Manager {
        context,
        orders,
        thresholds,
        evaluator,
        images: None,
        reported: None,
        has_reported_futility: false,
        at_last_release: None,
    };
    loop {
        let evaluation = manager.evaluate().await;
        // A soft threshold cancels builds only after its grace period.
        if let Some(threshold) = &evaluation.starved
            && manager.preempt_builds(threshold).await
        {
            continue;
        }
        let began = Instant::now();
        let action = manager.act(&evaluation).await;
        let took = began.elapsed();
        match (&action, &evaluation.starved) {
            (Some(Action::Evicted(uid)), _) => manager.wait_until_stopped(uid).await,
            (Some(Action::Reclaimed), Some(threshold)) => {
                manager.wait_for_relief(threshold).await;
            }
            _ => manager.maintain_reserve(&evaluation).await,
        }
        // Before the first pod list there is no pod to evict.
        let is_known = manager.context.known.is_complete();
        let has_no_candidate = evaluation.starved.is_some() && action.is_none() && is_known;
        let uses_reserve = manager.at_last_release.is_some();
        let delay = if evaluation.pressures.is_empty() || (has_no_candidate && !uses_reserve) {
            NORMAL_INTERVAL
        } else {
            PRESSURE_INTERVAL
        };
        tokio::select! {
            () = tokio::time::sleep(delay.max(took * MIN_IDLE_FACTOR)) => {}
            () = manager.wait_for_shortage_during_builds() => {}
            () = manager.wait_for_exhaustion(&evaluation) => {}
        }
    }
}

fn has_kept_containers(pod: &Pod) -> bool {
    !kept::controls(&pod.metadata).is_empty()
}

fn has_running_container(pod: &Pod) -> bool {
    let mut statuses =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    statuses.any(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()))
}

fn observe_memory() -> Option<Observation> {
    let memory = Memory::read()
        .inspect_err(|error| tracing::warn!(%error, "failed to measure the node's memory"))
        .ok()?;
    Some(Observation { available: memory.available, capacity: memory.total })
}

fn observe_pids() -> Option<Observation> {
    let (capacity, available) = pids()
        .inspect_err(|error| tracing::warn!(%error, "failed to count the node's PIDs"))
        .ok()?;
    Some(Observation { available, capacity })
}

fn observe_bytes(dir: &Path) -> Option<Observation> {
    let (capacity, available) = storage(dir)?;
    Some(Observation { available, capacity })
}

fn observe_inodes(dir: &Path) -> Option<Observation> {
    let stat = nix::sys::statvfs::statvfs(dir).ok()?;
    let available = stat.files_available();
    let capacity = stat.files();
    // Some filesystems allocate inodes dynamically and report none.
    (capacity > 0).then_some(Observation { available, capacity })
}

impl Manager {
    fn met_hard_threshold(&self, seen: &Observations) -> Option<&Threshold> {
        let mut hard = self.thresholds.iter().filter(|threshold| threshold.grace.is_none());
        hard.find(|threshold| is_met(threshold, seen, false))
    }

    async fn wait_for_shortage_during_builds(&self) {
        loop {
            self.context.builds.running.wait_for_any().await;
            if self.met_hard_threshold(&self.observe()).is_some() {
                return;
            }
            tokio::time::sleep(BUILD_INTERVAL).await;
        }
    }

    /// Cancels the running builds, and waits for their resources. Returns whether that has ended the shortage.
    async fn preempt_builds(&self, threshold: &Threshold) -> bool {
        let Context { builds, config, recorder, .. } = &*self.context;
        if builds.running.count() == 0 {
            return false;
        }
        let figures = describe(threshold, &self.observe());
        let shortage = format!("ran low on {} ({figures})", threshold.signal.noun());
        let text = format!("Cancelled the running builds, because the node {shortage}");
        recorder.node(&config.node_name, EventType::Warning, "BuildsCancelled", text);
        let stopped = builds.running.preempt(format!("node {} {shortage}", config.node_name));
        if tokio::time::timeout(BUILD_STOP_TIMEOUT, stopped).await.is_err() {
            tracing::warn!("timed out waiting for cancelled builds to stop; a pod may be evicted");
        }
        if threshold.signal.is_disk_signal() {
            reclaim::build_cache(&self.context).await;
        }
        self.wait_for_relief(threshold).await
    }

    /// Waits for the effect of a removal, and returns whether it has ended the shortage.
    async fn wait_for_relief(&self, threshold: &Threshold) -> bool {
        let released = async {
            while is_met(threshold, &self.observe(), true) {
                tokio::time::sleep(BUILD_INTERVAL).await;
            }
        };
        tokio::time::timeout(RELEASE_TIMEOUT, released).await.is_ok()
    }

    /// Observes the node and publishes its pressure conditions.
    async fn evaluate(&mut self) -> Evaluation {
        if self.images.is_none() {
            let image_fs = self.context.runtime.image_fs().await.ok().flatten();
            self.images = image_fs.map(|fs| fs.mountpoint.into());
        }
        self.erase_deleted_volumes().await;
        let mut seen = self.observe();
        // A shortage that ends with the builds causes no pressure condition.
        if let Some(threshold) = self.met_hard_threshold(&seen) {
            self.preempt_builds(threshold).await;
            seen = self.observe();
        }
        let transition = self.context.config.eviction_transition_seconds.map(Duration::from_secs);
        let evaluation =
            self.evaluator.evaluate(&self.thresholds, &seen, Instant::now(), transition);
        self.context.pressures.send_if_modified(|published| {
            let is_new = *published != evaluation.pressures;
            published.clone_from(&evaluation.pressures);
            is_new
        });
        evaluation
    }

    fn observe(&self) -> Observations {
        let data_dir = &self.context.config.data_dir;
        let images = self.images.as_deref();
        let signals = [
            (Signal::Memory, observe_memory()),
            (Signal::Pids, observe_pids()),
            (Signal::NodeFs, observe_bytes(data_dir)),
            (Signal::NodeFsInodes, observe_inodes(data_dir)),
            (Signal::ImageFs, images.and_then(observe_bytes)),
            (Signal::ImageFsInodes, images.and_then(observe_inodes)),
        ];
        signals.into_iter().filter_map(|(signal, seen)| Some((signal, seen?))).collect()
    }

    /// Reclaims resources or evicts pods.
    async fn act(&mut self, evaluation: &Evaluation) -> Option<Action> {
        let short = evaluation.starved.as_ref().map(|threshold| threshold.signal);
        let is_new_signal = std::mem::replace(&mut self.reported, short) != short;
        if !self.context.known.is_complete() {
            return None;
        }
        let pods = self.context.known.all();
        let active = self.active_pods();
        if self.evict_over_storage_limit(&active).await {
            return None;
        }
        let threshold = evaluation.starved.as_ref()?;
        let context = self.context.clone();
        let config = &context.config;
        let resource = threshold.signal.resource();
        if is_new_signal {
            self.has_reported_futility = false;
            let text = format!("Attempting to reclaim {resource}");
            let recorder = &self.context.recorder;
            recorder.node(&config.node_name, EventType::Warning, "EvictionThresholdMet", text);
        }
        if threshold.signal.is_disk_signal() {
            if reclaim::deleted_logs(&self.context).await && self.is_relieved() {
                return None;
            }
            if reclaim::reclaim(&self.context, &pods).await {
                return Some(Action::Reclaimed);
            }
            if self.is_relieved() {
                return None;
            }
        }
        let (first, seen) = self.choose(threshold, active).await?;
        let grace_seconds = match threshold.grace {
            None => IMMEDIATE_GRACE_SECONDS,
            Some(_) => config.eviction_max_pod_grace_period.max(IMMEDIATE_GRACE_SECONDS),
        };
        let message = rank::message(threshold, seen, &first);
        self.evict(&first.uid, threshold.signal, message, grace_seconds).await;
        Some(Action::Evicted(first.uid))
    }

    /// The pods that an eviction can stop.
    fn active_pods(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.context.known.all();
        pods.retain(|pod| !already_terminal(pod) && pod.metadata.deletion_timestamp.is_none());
        pods.retain(|pod| !self.context.dra.is_releasing(&pod.uid().unwrap_or_default()));
        pods.retain(|pod| !has_kept_containers(pod) || has_running_container(pod));
        pods
    }

    /// The pod to evict, and the state of the starved resource after the pods were measured.
    async fn choose(
        &mut self,
        threshold: &Threshold,
        mut active: Vec<Arc<Pod>>,
    ) -> Option<(Candidate, Observation)> {
        let signal = threshold.signal;
        if signal.is_disk_signal() {
            active.retain(|pod| !has_kept_containers(pod));
        }
        let mut candidates = self.candidates(signal, &active).await?;
        let seen = self.observe().remove(&signal)?;
        if signal.is_disk_signal() {
            candidates = rank::worth_evicting(candidates, threshold, seen);
            if candidates.is_empty() && !std::mem::replace(&mut self.has_reported_futility, true) {
                let text = format!("No eviction would free enough {}", signal.noun());
                let Context { recorder, config, .. } = &*self.context;
                recorder.node(&config.node_name, EventType::Warning, "NothingToEvict", text);
            }
        }
        Some((rank::first(candidates, signal)?, seen))
    }

    async fn evict(&self, uid: &str, signal: Signal, message: String, grace_seconds: i64) {
        let pressure = Some(signal.pressure());
        let eviction =
            Eviction { reason: "Evicted", message, grace_seconds, is_disruption: true, pressure };
        if self.orders.send((uid.to_owned(), PodEvent::Evicted(eviction))).await.is_ok() {
            crate::metrics::count_eviction(signal.to_string());
        }
    }

    /// Whether reclaiming has freed enough, so that no pod needs to be evicted.
    fn is_relieved(&self) -> bool {
        let seen = self.observe();
        !self.thresholds.iter().any(|threshold| is_met(threshold, &seen, true))
    }

    /// Evicts pods that exceed their ephemeral storage limits.
    async fn evict_over_storage_limit(&self, active: &[Arc<Pod>]) -> bool {
        let limited: Vec<Arc<Pod>> =
            active.iter().filter(|pod| disk::is_limited(pod)).cloned().collect();
        let mut ended = false;
        for (pod, written) in self.storage_usage(limited).await.unwrap_or_default() {
            let Some(message) = disk::excess(&pod, &written) else { continue };
            let eviction = Eviction {
                reason: "Evicted",
                message,
                grace_seconds: IMMEDIATE_GRACE_SECONDS,
                is_disruption: false,
                pressure: None,
            };
            let order = (pod.uid().unwrap_or_default(), PodEvent::Evicted(eviction));
            ended |= self.orders.send(order).await.is_ok();
        }
        ended
    }

    /// Waits until no container of a pod runs; until then its resources are not freed.
    async fn wait_until_stopped(&self, uid: &str) {
        let is_over = async {
            loop {
                tokio::time::sleep(PRESSURE_INTERVAL).await;
                let Ok(all) = self.context.runtime.list_containers().await else { continue };
                let mut own =
                    all.iter().filter(|c| c.labels.get(POD_UID).is_some_and(|u| u == uid));
                if own.all(|container| container.state != ContainerState::Running) {
                    return;
                }
            }
        };
        if tokio::time::timeout(POD_STOP_TIMEOUT, is_over).await.is_err() {
            tracing::warn!(
                uid,
                "timed out waiting for an evicted pod to stop; another pod may be evicted"
            );
            return;
        }
        let Some(pod) = self.context.known.get(uid).filter(|pod| has_kept_containers(pod)) else {
            return;
        };
        let context = self.context.clone();
        let empty = move || empty_private_tmpfs(&context.config, &pod);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(empty).await {
            tracing::warn!(%error, uid, "failed to empty the tmpfs of a stopped container");
        }
    }
}
