//! Accounts for a Job's finished pods in its status: `uncountedTerminatedPods` and the counters.

use super::{
    outcome::Outcome,
    pods::is_tracked,
    progress::{End, Progress},
};
use crate::common::{is_ready, uid};
use k8s_openapi::api::batch::v1::{JobStatus, UncountedTerminatedPods};
use rkube_runtime::Pod;
use std::{collections::HashSet, sync::Arc};

/// The maximum number of finalizers removed in one sync, which bounds the lists in the status.
const MAX_UNCOUNTED_PODS: usize = 500;

pub(super) struct Account {
    /// The updated status, except for conditions.
    pub status: JobStatus,
    /// The pods that are newly added to `uncountedTerminatedPods`.
    pub listed: Vec<Arc<Pod>>,
    /// The pods whose finalizer can be removed once the status is written.
    pub settled: Vec<Arc<Pod>>,
}

/// Updates the status from the Job's pods.
pub(super) fn account(progress: &Progress<'_>, outcome: Option<&Outcome>) -> Account {
    let mut account =
        Account { status: progress.status.clone(), listed: Vec::new(), settled: Vec::new() };
    let (mut succeeded, mut failed) = account.settle_counts(progress);
    let failing = outcome.is_some_and(|v| !v.success);
    let tracked = progress.pods.iter().filter(|pod| is_tracked(pod));
    for pod in tracked.filter(|pod| can_untrack(progress, outcome, pod)).take(MAX_UNCOUNTED_PODS) {
        account.settled.push(pod.clone());
        if progress.is_listed(pod) || !progress.is_valid(pod) {
            continue;
        }
        // When a Job fails, its running pods count as failed.
        let end = progress.end_of(pod).or(failing.then_some(End::Failed));
        let list = match end {
            Some(End::Succeeded) if !progress.is_indexed() => &mut succeeded,
            Some(End::Failed) if progress.counts(pod) => &mut failed,
            _ => continue,
        };
        list.push(uid(&pod.metadata).to_owned());
        account.listed.push(pod.clone());
    }
    let some = |list: Vec<String>| (!list.is_empty()).then_some(list);
    let lists = UncountedTerminatedPods { succeeded: some(succeeded), failed: some(failed) };
    account.status.uncounted_terminated_pods = Some(lists);
    account.count_pods(progress);
    account
}

/// Whether a pod's finalizer can be removed.
fn can_untrack(progress: &Progress<'_>, outcome: Option<&Outcome>, pod: &Pod) -> bool {
    let held = || progress.held.values().any(|held| held.metadata.uid == pod.metadata.uid);
    let over = outcome.is_some() || progress.job.metadata.deletion_timestamp.is_some();
    over || match progress.end_of(pod) {
        Some(End::Succeeded) => true,
        Some(End::Failed) => !held(),
        None => false,
    }
}

impl Account {
    /// Moves uids into the counters once their pods have no finalizer. Returns the remaining succeeded and failed uids.
    fn settle_counts(&mut self, progress: &Progress<'_>) -> (Vec<String>, Vec<String>) {
        let held = progress.pods.iter().filter(|pod| is_tracked(pod));
        let held: HashSet<&str> = held.map(|pod| uid(&pod.metadata)).collect();
        let settle = |list: Option<Vec<String>>, count: &mut Option<i32>| {
            let list = list.unwrap_or_default().into_iter();
            let (left, done): (Vec<_>, Vec<_>) = list.partition(|uid| held.contains(uid.as_str()));
            let more = i32::try_from(done.len()).unwrap_or(i32::MAX);
            *count = non_zero(count.unwrap_or(0).saturating_add(more));
            left
        };
        let lists = self.status.uncounted_terminated_pods.take().unwrap_or_default();
        let succeeded = settle(lists.succeeded, &mut self.status.succeeded);
        let failed = settle(lists.failed, &mut self.status.failed);
        (succeeded, failed)
    }

    fn count_pods(&mut self, progress: &Progress<'_>) {
        let number = |n: usize| i32::try_from(n).unwrap_or(i32::MAX);
        let ready = progress.active.iter().filter(|pod| is_ready(pod)).count();
        let status = &mut self.status;
        status.active = non_zero(number(progress.active.len()));
        status.ready = Some(number(ready));
        status.terminating = Some(number(progress.terminating()));
        if progress.is_indexed() {
            status.succeeded = non_zero(progress.succeeded);
            status.completed_indexes =
                Some(progress.done.to_string()).filter(|text| !text.is_empty());
            let per_index = progress.spec.backoff_limit_per_index.is_some();
            status.failed_indexes = per_index.then(|| progress.lost.to_string());
        }
    }
}

/// `None` for zero, because the status omits zero counts.
fn non_zero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}
