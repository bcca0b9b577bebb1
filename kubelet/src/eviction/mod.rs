//! Node-pressure eviction. When memory, disk or PIDs run low, builds are cancelled first, then images and dead
//! containers are removed, then pods are evicted one at a time. Pods that exceed their ephemeral storage limits are evicted
//! regardless of node pressure.
//!
//! The decisions are in pure modules: `thresholds` parses the settings, `evaluator` finds the met thresholds, `condition`
//! decides how long a pressure is reported, `rank` selects the pod to evict, `disk` checks storage limits, and `admission`
//! filters new pods.
//!
//! A signal that cannot be measured is omitted from the observations, and so meets no threshold.

pub mod admission;
pub mod builds;
mod condition;
mod deleted_volumes;
mod disk;
mod evaluator;
pub mod preemption;
mod rank;
mod reclaim;
pub mod signal;
pub mod thresholds;

use crate::context::Context;
use crate::node::machine::{pids, storage};
use crate::node::memory::Memory;
use crate::pod::evicted::Eviction;
use crate::pod::spec::containers::specs;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use crate::pod::spec::resources::{pod_requests, requests};
use crate::pod::status::already_terminal;
use crate::pod::worker::{PodEvent, WorkerMessage};
use crate::usage::measure;
use disk::StorageUsage;
use evaluator::{Evaluation, Evaluator, Observation, Observations, describe, is_met};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rank::{Candidate, ContainerUsage};
use rkube_cri::ContainerState;
use rkube_runtime::EventType;
use signal::Signal;
use std::collections::BTreeMap;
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
/// How long to wait after that for the kernel and the runtime to free what the builds have used.
const BUILD_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between checks is at least this multiple of a check's duration.
const MIN_IDLE_FACTOR: u32 = 20;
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
}

/// Runs the eviction manager until dropped. Evictions are sent to `orders`.
pub async fn run(context: Arc<Context>, orders: mpsc::Sender<WorkerMessage>) {
    // The thresholds were validated at startup.
    let thresholds = thresholds::thresholds(&context.config).unwrap_or_default();
    let evaluator = Evaluator::default();
    let mut manager =
        Manager { context, orders, thresholds, evaluator, images: None, reported: None };
    loop {
        let evaluation = manager.evaluate().await;
        // A soft threshold cancels builds only after its grace period.
        if let Some(threshold) = &evaluation.starved
            && manager.preempt_builds(threshold).await
        {
            continue;
        }
        let began = Instant::now();
        let evicted = manager.act(&evaluation).await;
        let took = began.elapsed();
        if let Some(uid) = &evicted {
            manager.wait_until_stopped(uid).await;
        }
        // Before the first pod list there is no pod to evict.
        let is_known = manager.context.known.is_complete();
        let has_no_candidate = evaluation.starved.is_some() && evicted.is_none() && is_known;
        let delay = if evaluation.pressures.is_empty() || has_no_candidate {
            NORMAL_INTERVAL
        } else {
            PRESSURE_INTERVAL
        };
        tokio::select! {
            () = tokio::time::sleep(delay.max(took * MIN_IDLE_FACTOR)) => {}
            () = manager.wait_for_shortage_during_builds() => {}
        }
    }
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
        let released = async {
            while is_met(threshold, &self.observe(), true) {
                tokio::time::sleep(BUILD_INTERVAL).await;
            }
        };
        tokio::time::timeout(BUILD_RELEASE_TIMEOUT, released).await.is_ok()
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

    /// Reclaims resources or evicts pods. Returns the UID of a pod evicted for node pressure.
    async fn act(&mut self, evaluation: &Evaluation) -> Option<String> {
        let short = evaluation.starved.as_ref().map(|threshold| threshold.signal);
        let is_new_signal = std::mem::replace(&mut self.reported, short) != short;
        if !self.context.known.is_complete() {
            return None;
        }
        let pods = self.context.known.all();
        let active: Vec<Arc<Pod>> = pods
            .iter()
            .filter(|pod| !already_terminal(pod) && pod.metadata.deletion_timestamp.is_none())
            .filter(|pod| !self.context.dra.is_releasing(&pod.uid().unwrap_or_default()))
            .cloned()
            .collect();
        if self.evict_over_storage_limit(&active).await {
            return None;
        }
        let threshold = evaluation.starved.as_ref()?;
        let config = &self.context.config;
        let resource = threshold.signal.resource();
        if is_new_signal {
            let text = format!("Attempting to reclaim {resource}");
            let recorder = &self.context.recorder;
            recorder.node(&config.node_name, EventType::Warning, "EvictionThresholdMet", text);
        }
        if threshold.signal.is_disk_signal() {
            if reclaim::deleted_logs(&self.context).await && self.is_relieved() {
                return None;
            }
            reclaim::reclaim(&self.context, &pods).await;
            if self.is_relieved() {
                return None;
            }
        }
        let candidates = self.candidates(threshold.signal, &active).await?;
        let first = rank::first(candidates, threshold.signal)?;
        let seen = self.observe().remove(&threshold.signal)?;
        let grace_seconds = match threshold.grace {
            None => IMMEDIATE_GRACE_SECONDS,
            Some(_) => config.eviction_max_pod_grace_period.max(IMMEDIATE_GRACE_SECONDS),
        };
        let message = rank::message(threshold, seen, &first);
        let eviction = Eviction { reason: "Evicted", message, grace_seconds, is_disruption: true };
        self.orders.send((first.uid.clone(), PodEvent::Evicted(eviction))).await.ok()?;
        crate::metrics::count_eviction(threshold.signal.to_string());
        Some(first.uid)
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
            };
            let order = (pod.uid().unwrap_or_default(), PodEvent::Evicted(eviction));
            ended |= self.orders.send(order).await.is_ok();
        }
        ended
    }

    /// The ephemeral storage usage of pods; `None` if it is unknown for any of them.
    async fn storage_usage(&self, pods: Vec<Arc<Pod>>) -> Option<Vec<(Arc<Pod>, StorageUsage)>> {
        if pods.is_empty() {
            return Some(Vec::new());
        }
        let stats = self.context.runtime.stats().await.ok()?;
        let mut layers: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
        for one in stats {
            let label = |key: &str| one.labels.get(key).cloned().unwrap_or_default();
            let of_pod = layers.entry(label(POD_UID)).or_default();
            of_pod.insert(label(CONTAINER_NAME), one.writable_bytes);
        }
        let config = self.context.config.clone();
        let look = move || {
            let look = |pod: Arc<Pod>| {
                let layers = layers.remove(&pod.uid().unwrap_or_default()).unwrap_or_default();
                let written = StorageUsage::measure(&config, &pod, &layers).ok()?;
                Some((pod, written))
            };
            pods.into_iter().map(look).collect::<Option<Vec<_>>>()
        };
        tokio::task::spawn_blocking(look).await.ok()?
    }

    /// All pods with their usage of the starved resource.
    async fn candidates(&self, signal: Signal, active: &[Arc<Pod>]) -> Option<Vec<Candidate>> {
        let candidate = |pod: &Pod, used, requested, containers| Candidate {
            uid: pod.uid().unwrap_or_default(),
            priority: pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0),
            used,
            requested,
            containers,
        };
        let bytes = |amount: Option<i64>| amount.and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        match signal {
            Signal::Memory => {
                let measured = measure(&self.context).await.ok()?;
                let of_pod = |used: &crate::usage::Pod| {
                    let pod = active.iter().find(|pod| pod.uid().as_ref() == Some(&used.uid))?;
                    let part = |one: &crate::usage::Container| {
                        let spec = specs(pod).find(|(spec, _)| spec.name == one.name);
                        let requested = bytes(spec.and_then(|(spec, _)| requests(spec).memory));
                        ContainerUsage {
                            name: one.name.clone(),
                            used: one.usage.working_set,
                            requested,
                        }
                    };
                    let parts = used.containers.iter().map(part).collect();
                    let requested = bytes(pod_requests(pod).memory);
                    Some(candidate(pod, used.usage.working_set, requested, parts))
                };
                Some(measured.pods.iter().filter_map(of_pod).collect())
            }
            Signal::Pids => {
                let count = |pod: &Arc<Pod>| {
                    let cgroup = self.context.config.cgroup_of(&pod.uid().unwrap_or_default());
                    let used = self.context.cgroups.processes(&cgroup).ok()?.len() as u64;
                    Some(candidate(pod, used, 0, Vec::new()))
                };
                active.iter().map(count).collect()
            }
            Signal::NodeFsInodes | Signal::ImageFsInodes => {
                let written = self.storage_usage(active.to_vec()).await?;
                let of = |(pod, written): &(Arc<Pod>, StorageUsage)| {
                    candidate(pod, written.total().inodes, 0, Vec::new())
                };
                Some(written.iter().map(of).collect())
            }
            Signal::NodeFs | Signal::ImageFs => {
                let written = self.storage_usage(active.to_vec()).await?;
                let of = |(pod, written): &(Arc<Pod>, StorageUsage)| {
                    let parts = specs(pod).map(|(spec, _)| ContainerUsage {
                        name: spec.name.clone(),
                        used: written.containers.get(&spec.name).map_or(0, |taken| taken.bytes),
                        requested: disk::request(spec),
                    });
                    let parts: Vec<ContainerUsage> = parts.collect();
                    let requested = parts.iter().map(|part| part.requested).sum();
                    candidate(pod, written.total().bytes, requested, parts)
                };
                Some(written.iter().map(of).collect())
            }
        }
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
        }
    }
}
