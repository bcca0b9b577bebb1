//! Plans the actions for a Job.

use super::{
    account::{Account, account},
    backoff, conditions,
    outcome::{Outcome, deadline, outcome},
    pods::{index_of, is_tracked},
    progress::Progress,
    template,
};
use crate::{
    claim::claim,
    common::{is_active, is_terminating, seconds, typed_diff},
    pods::burst,
    replicaset::victims,
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use rkube_api::extensions::kept::{JOB_EXITED, Rest};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// The maximum number of pods created or deleted in one sync.
const BURST_REPLICAS: usize = 500;

/// A Job and the pods that it might own.
#[derive(Clone, Debug)]
pub struct View {
    pub job: Arc<Job>,
    /// The pods of its namespace that it owns or that have no controller.
    pub pods: Vec<Arc<Pod>>,
    /// Pod names that a new pod could collide with, whatever their owner.
    pub taken: HashSet<String>,
    /// Its namespace is being deleted, which waits for all pods to be gone before it deletes the Job.
    pub is_namespace_terminating: bool,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Adopt a pod.
    Adopt(Arc<Pod>),
    /// Release a pod.
    Release(Arc<Pod>),
    /// Write the status, with a resource version precondition.
    Record {
        /// A merge patch for the status.
        status: Value,
        /// The pods that it adds to `uncountedTerminatedPods`.
        listed: Vec<Arc<Pod>>,
    },
    /// Verify with a live read that the Job is unchanged.
    Confirm,
    RecordEvent {
        warning: bool,
        reason: String,
        message: String,
    },
    /// Remove the finalizer from pods that the status accounts for.
    Untrack(Vec<Arc<Pod>>),
    /// Delete running pods without counting their outcome.
    Delete(Vec<Arc<Pod>>),
    Create(Vec<Pod>),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let job = view.job.as_ref();
        let Some(spec) = job.spec.as_ref() else { return Plan::none() };
        if !is_ours(job) || conditions::finished(job).is_some() {
            return Plan::none();
        }
        let claimed = claim(&job.metadata, &selector(job), &view.pods);
        let mut plan = Plan::of(claimed.release.into_iter().map(Action::Release).collect());
        if !claimed.adopt.is_empty() {
            // The adoptions trigger the next sync, in which the pods count.
            plan.actions.extend(claimed.adopt.into_iter().map(Action::Adopt));
            return plan;
        }
        let mut progress = Progress::of(job, spec, claimed.owned);
        if view.is_namespace_terminating {
            // No replacement pod will be created to inherit their failure counts.
            progress.held.retain(|_, pod| pod.metadata.deletion_timestamp.is_none());
        }
        let outcome = outcome(&progress, now);
        let mut account = account(&progress, outcome.as_ref());
        if account.status.start_time.is_none() && !progress.is_suspended() {
            account.status.start_time = Some(seconds(now));
        }
        // A completed container stays so while its pod's deletion waits for an unreachable node.
        let rest_of = |pod: &Arc<Pod>| Rest::of_status(pod.status.as_ref());
        let leaving = progress.pods.iter().filter(|pod| is_terminating(pod)).map(rest_of);
        let completed = leaving.filter(|rest| *rest == Some(Rest::Completed));
        let rest = Rest::of_all(progress.active.iter().map(rest_of).chain(completed));
        let reason = (rest.map_or("Running", Rest::as_str), "");
        conditions::set(&mut account.status, (JOB_EXITED, rest.is_some()), reason, now);
        match outcome {
            Some(outcome) => end(&mut plan, &progress, account, &outcome, now),
            None => manage_pods(&mut plan, view, &progress, account, now),
        }
        plan
    }
}

/// Whether this controller manages the Job (`managedBy`).
pub(super) fn is_ours(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_none_or(|name| name == "kubernetes.io/job-controller")
}

/// The Job's selector. An invalid one selects nothing; the API server rejects those anyway.
pub(super) fn selector(job: &Job) -> LabelSelector {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.and_then(|s| LabelSelector::from_typed(s).ok()).unwrap_or_else(LabelSelector::nothing)
}

fn event(warning: bool, reason: &str, message: &str) -> Action {
    Action::RecordEvent { warning, reason: reason.into(), message: message.into() }
}

/// Finishes the Job: sets the interim condition, deletes its pods, then sets the terminal condition.
fn end(
    plan: &mut Plan<Action>,
    progress: &Progress<'_>,
    mut account: Account,
    outcome: &Outcome,
    now: Timestamp,
) {
    let why = (outcome.reason.as_str(), outcome.message.as_str());
    let announced =
        !conditions::set(&mut account.status, (outcome.interim_condition(), true), why, now);
    let left = |pod: &Arc<Pod>| is_active(pod) || is_terminating(pod) || is_tracked(pod);
    let last = announced && !progress.pods.iter().any(left);
    let mut events = Vec::new();
    if last {
        conditions::set(&mut account.status, (outcome.terminal_condition(), true), why, now);
        events = final_events(progress, outcome);
        if outcome.success {
            account.status.completion_time = Some(seconds(now));
        }
    }
    record(plan, progress, &account);
    plan.actions.extend(events);
    let (mut active, ended): (Vec<_>, Vec<_>) =
        account.settled.into_iter().partition(|pod| is_active(pod));
    active.extend(progress.active.iter().filter(|pod| !is_tracked(pod)).cloned());
    push_pods(plan, Action::Untrack, ended);
    push_pods(plan, Action::Delete, active);
}

fn final_events(progress: &Progress<'_>, outcome: &Outcome) -> Vec<Action> {
    if !outcome.success {
        return vec![event(true, &outcome.reason, &outcome.message)];
    }
    let too_many = progress.spec.completions.is_some_and(|n| progress.succeeded > n);
    let message = "Too many succeeded pods running after completion count reached";
    let warning = too_many.then(|| event(true, "TooManySucceededPods", message));
    warning.into_iter().chain([event(false, "Completed", "Job completed")]).collect()
}

/// Keeps the desired number of pods running.
fn manage_pods(
    plan: &mut Plan<Action>,
    view: &View,
    progress: &Progress<'_>,
    mut account: Account,
    now: Timestamp,
) {
    let stays = progress.job.metadata.deletion_timestamp.is_none();
    let suspension_event =
        if stays { suspend_or_resume(progress, &mut account.status, now) } else { None };
    let recorded = record(plan, progress, &account);
    plan.actions.extend(suspension_event);
    push_pods(plan, Action::Untrack, account.settled);
    if let Some(at) = deadline(progress) {
        plan.recheck_at(at, now);
    }
    let scale = if stays { scale(plan, view, progress, now) } else { None };
    if let Some(action) = scale {
        if !recorded {
            plan.push(Action::Confirm);
        }
        plan.push(action);
    }
}

/// Updates the `Suspended` condition. Resuming restarts `startTime`.
fn suspend_or_resume(
    progress: &Progress<'_>,
    status: &mut JobStatus,
    now: Timestamp,
) -> Option<Action> {
    if progress.is_suspended() {
        let why = ("JobSuspended", "Job suspended");
        return conditions::set(status, ("Suspended", true), why, now).then(|| {
            status.start_time = None;
            event(false, "Suspended", why.1)
        });
    }
    let why = ("JobResumed", "Job resumed");
    conditions::set(status, ("Suspended", false), why, now).then(|| {
        status.start_time = Some(seconds(now));
        event(false, "Resumed", why.1)
    })
}

/// Plans a status write if anything changed, and returns whether it did.
fn record(plan: &mut Plan<Action>, progress: &Progress<'_>, account: &Account) -> bool {
    let patch = typed_diff(progress.job.status.as_ref(), &account.status);
    let Some(status) = patch else { return false };
    plan.push(Action::Record { status, listed: account.listed.clone() });
    true
}

fn push_pods(plan: &mut Plan<Action>, action: fn(Vec<Arc<Pod>>) -> Action, pods: Vec<Arc<Pod>>) {
    if !pods.is_empty() {
        plan.push(action(pods));
    }
}

/// The pods to create or to delete. If both are due, deletions come first.
fn scale(
    plan: &mut Plan<Action>,
    view: &View,
    progress: &Progress<'_>,
    now: Timestamp,
) -> Option<Action> {
    let wanted = wanted(progress);
    let mut surplus = surplus(progress, wanted);
    if !surplus.is_empty() {
        surplus.truncate(BURST_REPLICAS);
        return Some(Action::Delete(surplus));
    }
    let terminating = if progress.waits_for_ends() { progress.terminating() } else { 0 };
    let count = wanted.saturating_sub(progress.active.len() + terminating).min(BURST_REPLICAS);
    let count = burst(count, &progress.spec.template);
    if count == 0 {
        return None;
    }
    let per_index = progress.spec.backoff_limit_per_index.is_some();
    let due = if per_index { Timestamp::MIN } else { backoff::of_job(progress) };
    if due > now {
        plan.recheck_at(due, now);
        return None;
    }
    let pods = if progress.is_indexed() {
        template::indexed(progress, &view.taken, &due_indexes(plan, progress, count, now))
    } else {
        template::non_indexed(progress, &view.taken, count)
    };
    (!pods.is_empty()).then_some(Action::Create(pods))
}

/// The desired number of active pods.
fn wanted(progress: &Progress<'_>) -> usize {
    let number = |n: i32| usize::try_from(n).unwrap_or(0);
    let side_by_side = number(progress.spec.parallelism.unwrap_or(1));
    match progress.spec.completions {
        _ if progress.is_suspended() => 0,
        Some(all) => number(all.saturating_sub(progress.succeeded)).min(side_by_side),
        // One success is enough; the remaining pods run to completion.
        None if progress.succeeded > 0 => progress.active.len(),
        None => side_by_side,
    }
}

/// The surplus active pods: duplicates of an index, pods without a valid index, and then the cheapest to delete.
fn surplus(progress: &Progress<'_>, wanted: usize) -> Vec<Arc<Pod>> {
    let ranked = |pods: &[Arc<Pod>], count| victims(pods, &HashMap::new(), count);
    let mut surplus = Vec::new();
    let mut left = Vec::new();
    if progress.is_indexed() {
        let mut by_index: BTreeMap<u32, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in &progress.active {
            match index_of(pod) {
                Some(index) if progress.is_valid(pod) => {
                    by_index.entry(index).or_default().push(pod.clone())
                }
                _ => surplus.push(pod.clone()),
            }
        }
        for pods in by_index.into_values() {
            let mut pods = ranked(&pods, pods.len());
            left.extend(pods.pop());
            surplus.extend(pods);
        }
    } else {
        left = progress.active.clone();
    }
    let more = progress.active.len().saturating_sub(wanted).saturating_sub(surplus.len());
    surplus.extend(ranked(&left, more));
    surplus
}

/// Takes the first `count` indexes without a pod, and returns those that are not in backoff.
fn due_indexes(
    plan: &mut Plan<Action>,
    progress: &Progress<'_>,
    count: usize,
    now: Timestamp,
) -> Vec<u32> {
    let waits = progress.waits_for_ends();
    let busy = progress.pods.iter().filter(|pod| is_active(pod) || waits && is_terminating(pod));
    let busy: HashSet<u32> = busy.filter_map(|pod| index_of(pod)).collect();
    let over = |i: &u32| progress.done.contains(*i) || progress.lost.contains(*i);
    let pending = (0..progress.completions()).filter(|i| !busy.contains(i) && !over(i));
    let mut due = Vec::new();
    for index in pending.take(count) {
        match progress.held.get(&index).map(|pod| backoff::of_index(pod)).filter(|at| *at > now) {
            Some(at) => plan.recheck_at(at, now),
            None => due.push(index),
        }
    }
    due
}
