//! A Job's progress: what its status has counted, plus what its pods add.

use super::{
    indexes::Indexes,
    pods::{ended_at, failures_before, index_of, is_displaced, is_disrupted, is_kept, is_tracked},
    policy::{Failure, evaluate},
};
use crate::common::{is_active, is_terminating, name, phase, uid};
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};
use rkube_api::extensions::kept::Rest;
use rkube_runtime::Pod;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The outcome of a finished pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum End {
    Succeeded,
    Failed,
}

pub(super) struct Progress<'a> {
    pub job: &'a Job,
    pub spec: &'a JobSpec,
    pub status: JobStatus,
    /// Its pods, sorted by index and name.
    pub pods: Vec<Arc<Pod>>,
    /// The pods that are neither terminal nor terminating.
    pub active: Vec<Arc<Pod>>,
    /// The number of succeeded pods, or of succeeded indexes for an Indexed Job.
    pub succeeded: i32,
    /// The number of failed pods, excluding ignored failures.
    pub failed: i32,
    /// The indexes that succeeded.
    pub done: Indexes,
    /// The indexes that failed permanently.
    pub lost: Indexes,
    /// By index, the failed pod that is kept until a replacement has inherited its failure count.
    pub held: HashMap<u32, Arc<Pod>>,
    listed: HashSet<String>,
}

impl<'a> Progress<'a> {
    pub fn of(job: &'a Job, spec: &'a JobSpec, mut pods: Vec<Arc<Pod>>) -> Self {
        pods.sort_by_cached_key(|pod| (index_of(pod), name(&pod.metadata).to_owned()));
        let mut progress = Progress {
            job,
            spec,
            status: job.status.clone().unwrap_or_default(),
            active: pods.iter().filter(|pod| is_active(pod)).cloned().collect(),
            pods,
            succeeded: 0,
            failed: 0,
            done: Indexes::default(),
            lost: Indexes::default(),
            held: HashMap::new(),
            listed: HashSet::new(),
        };
        progress.count();
        if progress.is_indexed() {
            progress.count_indexes();
        }
        progress
    }

    /// Whether the Job's `completionMode` is `Indexed`.
    pub fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The number of completion indexes.
    pub fn completions(&self) -> u32 {
        self.spec.completions.and_then(|n| u32::try_from(n).ok()).unwrap_or(0)
    }

    /// Whether `spec.suspend` is set.
    pub fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Whether a terminating pod is replaced only once it is terminal.
    pub fn waits_for_ends(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed")
            || self.spec.pod_failure_policy.is_some()
    }

    /// How many of its pods are terminating.
    pub fn terminating(&self) -> usize {
        self.pods.iter().filter(|pod| is_terminating(pod)).count()
    }

    /// Whether the pod is listed in `uncountedTerminatedPods`.
    pub fn is_listed(&self, pod: &Pod) -> bool {
        self.listed.contains(uid(&pod.metadata))
    }

    /// Whether the pod can count at all: a pod of an Indexed Job needs a valid index.
    pub fn is_valid(&self, pod: &Pod) -> bool {
        !self.is_indexed() || index_of(pod).is_some_and(|index| index < self.completions())
    }

    /// The pod's outcome, if it has finished.
    pub fn end_of(&self, pod: &Pod) -> Option<End> {
        let is_abandoned = pod.metadata.deletion_timestamp.is_some() && !self.waits_for_ends();
        let end = match phase(pod) {
            "Succeeded" => End::Succeeded,
            "Failed" => End::Failed,
            _ => is_abandoned.then_some(End::Failed)?,
        };
        Some(end_of_kept(pod).unwrap_or(end))
    }

    /// Whether the pod's failure is counted, that is, not ignored by the pod failure policy. That of a kept container
    /// happened before whatever ended its pod.
    pub fn counts(&self, pod: &Pod) -> bool {
        if is_displaced(pod) {
            return false;
        }
        Rest::of_status(pod.status.as_ref()) == Some(Rest::Failed)
            || evaluate(self.spec.pod_failure_policy.as_ref(), pod) != Failure::Ignored
    }

    /// The valid pods with this outcome that are not accounted for yet.
    pub fn fresh(&self, end: End) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(move |pod| {
            is_tracked(pod)
                && !self.is_listed(pod)
                && self.is_valid(pod)
                && self.end_of(pod) == Some(end)
        })
    }

    fn count(&mut self) {
        let uncounted = self.status.uncounted_terminated_pods.clone().unwrap_or_default();
        let UncountedTerminatedPods { succeeded, failed } = uncounted;
        let succeeded = succeeded.unwrap_or_default();
        let failed = failed.unwrap_or_default();
        let listed = [succeeded.len(), failed.len()];
        self.listed = succeeded.into_iter().chain(failed).collect();
        let failures = self.fresh(End::Failed).filter(|pod| self.counts(pod)).count();
        let [succeeded, failed] =
            [self.fresh(End::Succeeded).count() + listed[0], failures + listed[1]]
                .map(|n| i32::try_from(n).unwrap_or(i32::MAX));
        self.succeeded = self.status.succeeded.unwrap_or(0).saturating_add(succeeded);
        self.failed = self.status.failed.unwrap_or(0).saturating_add(failed);
    }

    fn count_indexes(&mut self) {
        let read = |text: &Option<String>| {
            Indexes::parse(text.as_deref().unwrap_or(""), self.completions())
        };
        let mut done = read(&self.status.completed_indexes);
        let mut lost = read(&self.status.failed_indexes);
        self.fresh(End::Succeeded).filter_map(|pod| index_of(pod)).for_each(|i| done.insert(i));
        if let Some(limit) = self.spec.backoff_limit_per_index {
            let over = self.fresh(End::Failed).filter(|pod| self.ends_index(pod, limit));
            over.filter_map(|pod| index_of(pod)).for_each(|i| lost.insert(i));
        }
        self.succeeded = i32::try_from(done.len()).unwrap_or(i32::MAX);
        self.done = done;
        self.lost = lost;
        if self.spec.backoff_limit_per_index.is_some() {
            self.held = self.find_held();
        }
    }

    fn ends_index(&self, pod: &Pod, limit: i32) -> bool {
        match evaluate(self.spec.pod_failure_policy.as_ref(), pod) {
            Failure::EndsIndex => true,
            Failure::Ignored => false,
            Failure::Counts | Failure::EndsJob(_) => failures_before(pod).0 >= limit,
        }
    }

    /// The last failed pod of each index that will be retried.
    fn find_held(&self) -> HashMap<u32, Arc<Pod>> {
        let active: HashSet<u32> = self.active.iter().filter_map(|pod| index_of(pod)).collect();
        let rank = |pod: &Pod| {
            let (counted, ignored) = failures_before(pod);
            (counted.saturating_add(ignored), ended_at(pod))
        };
        let mut held: HashMap<u32, Arc<Pod>> = HashMap::new();
        let failed = self.pods.iter().filter(|pod| {
            is_tracked(pod) && self.is_valid(pod) && self.end_of(pod) == Some(End::Failed)
        });
        for pod in failed {
            let Some(index) = index_of(pod) else { continue };
            let over = self.done.contains(index) || self.lost.contains(index);
            let later = held.get(&index).is_none_or(|last| rank(last) <= rank(pod));
            if !over && !active.contains(&index) && later {
                held.insert(index, pod.clone());
            }
        }
        held
    }
}

/// The outcome of a pod with kept containers, where their state before its end decides: work that was complete is not
/// repeated, and a server that exits with 0 when it is evicted is replaced.
fn end_of_kept(pod: &Pod) -> Option<End> {
    match Rest::of_status(pod.status.as_ref()) {
        Some(Rest::Completed) => Some(End::Succeeded),
        _ => (is_kept(pod) && is_disrupted(pod)).then_some(End::Failed),
    }
}
