//! What to do about a job.

use super::{
    account::{Account, account},
    backoff, conditions,
    pods::{index_of, is_tracked},
    progress::Progress,
    template,
    verdict::{Verdict, deadline, verdict},
};
use crate::{
    claim::claim,
    common::{is_active, is_terminating, seconds, typed_diff},
    replicaset::victims,
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// So many pods are created or deleted at most in one go; the rest follows when these are there.
const BURST: usize = 500;

/// A job and the pods that might be its own.
#[derive(Clone, Debug)]
pub struct View {
    /// The job.
    pub job: Arc<Job>,
    /// The pods of its namespace that it owns or that nobody controls.
    pub pods: Vec<Arc<Pod>>,
    /// Names of pods that a new one could collide with, whoever's they are.
    pub taken: HashSet<String>,
    /// Its namespace is being deleted, which waits for all pods before it turns to the job.
    pub is_namespace_going: bool,
}

/// What can be done.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Make a pod its own.
    Adopt(Arc<Pod>),
    /// Let a pod go.
    Release(Arc<Pod>),
    /// Write the status over the version that was seen.
    Record {
        /// To be merged into it.
        status: Value,
        /// The pods whose ends it lists from now on.
        listed: Vec<Arc<Pod>>,
    },
    /// Make sure that the job is still as it was seen.
    Confirm,
    /// Record an event.
    Tell {
        /// Whether it is a warning.
        warning: bool,
        /// In one word.
        reason: String,
        /// For people.
        message: String,
    },
    /// Take the finalizer off pods whose ends the status accounts for.
    Untrack(Vec<Arc<Pod>>),
    /// End running pods; what becomes of them no longer matters.
    Delete(Vec<Arc<Pod>>),
    /// Create pods.
    Create(Vec<Pod>),
}

/// The rule.
#[derive(Debug)]
pub struct Rule;

impl Reconcile for Rule {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let job = view.job.as_ref();
        let Some(spec) = job.spec.as_ref().filter(|_| is_ours(job)) else { return Plan::none() };
        if conditions::finished(job).is_some() {
            return Plan::none();
        }
        let claimed = claim(&job.metadata, &selector(job), &view.pods);
        let mut plan = Plan::of(claimed.release.into_iter().map(Action::Release).collect());
        if !claimed.adopt.is_empty() {
            // They bring the next look, at which they count.
            plan.actions.extend(claimed.adopt.into_iter().map(Action::Adopt));
            return plan;
        }
        let mut progress = Progress::of(job, spec, claimed.owned);
        if view.is_namespace_going {
            // No successor will come to take over from them.
            progress.held.retain(|_, pod| pod.metadata.deletion_timestamp.is_none());
        }
        let verdict = verdict(&progress, now);
        let mut account = account(&progress, verdict.as_ref());
        if account.status.start_time.is_none() && !progress.is_suspended() {
            account.status.start_time = Some(seconds(now));
        }
        match verdict {
            Some(verdict) => end(&mut plan, &progress, account, &verdict, now),
            None => go_on(&mut plan, view, &progress, account, now),
        }
        plan
    }
}

/// Whether the job is left to this controller.
pub(super) fn is_ours(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_none_or(|name| name == "kubernetes.io/job-controller")
}

/// What selects the job's pods. One that does not parse selects nothing; the API server lets none pass.
pub(super) fn selector(job: &Job) -> LabelSelector {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.and_then(|s| LabelSelector::from_typed(s).ok()).unwrap_or_else(LabelSelector::nothing)
}

fn tell(warning: bool, reason: &str, message: &str) -> Action {
    Action::Tell { warning, reason: reason.into(), message: message.into() }
}

/// Ends the job: first it says so, then its pods go, then it has ended.
fn end(
    plan: &mut Plan<Action>,
    progress: &Progress<'_>,
    mut account: Account,
    verdict: &Verdict,
    now: Timestamp,
) {
    let why = (verdict.reason.as_str(), verdict.message.as_str());
    let announced = !conditions::set(&mut account.status, (verdict.announced(), true), why, now);
    let left = |pod: &Arc<Pod>| is_active(pod) || is_terminating(pod) || is_tracked(pod);
    let last = announced && !progress.pods.iter().any(left);
    let mut news = Vec::new();
    if last {
        conditions::set(&mut account.status, (verdict.enacted(), true), why, now);
        news = farewell(progress, verdict);
        if verdict.success {
            account.status.completion_time = Some(seconds(now));
        }
    }
    record(plan, progress, &account);
    plan.actions.extend(news);
    let (mut active, ended): (Vec<_>, Vec<_>) =
        account.settled.into_iter().partition(|pod| is_active(pod));
    active.extend(progress.active.iter().filter(|pod| !is_tracked(pod)).cloned());
    push_pods(plan, Action::Untrack, ended);
    push_pods(plan, Action::Delete, active);
}

fn farewell(progress: &Progress<'_>, verdict: &Verdict) -> Vec<Action> {
    if !verdict.success {
        return vec![tell(true, &verdict.reason, &verdict.message)];
    }
    let too_many = progress.spec.completions.is_some_and(|n| progress.succeeded > n);
    let message = "Too many succeeded pods running after completion count reached";
    let warning = too_many.then(|| tell(true, "TooManySucceededPods", message));
    warning.into_iter().chain([tell(false, "Completed", "Job completed")]).collect()
}

/// Sees that as many pods run as should.
fn go_on(
    plan: &mut Plan<Action>,
    view: &View,
    progress: &Progress<'_>,
    mut account: Account,
    now: Timestamp,
) {
    let stays = progress.job.metadata.deletion_timestamp.is_none();
    let news = if stays { rest_or_resume(progress, &mut account.status, now) } else { None };
    let recorded = record(plan, progress, &account);
    plan.actions.extend(news);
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

/// Says that the job rests or goes on. The time for which it was active counts from then.
fn rest_or_resume(
    progress: &Progress<'_>,
    status: &mut JobStatus,
    now: Timestamp,
) -> Option<Action> {
    if progress.is_suspended() {
        let why = ("JobSuspended", "Job suspended");
        return conditions::set(status, ("Suspended", true), why, now).then(|| {
            status.start_time = None;
            tell(false, "Suspended", why.1)
        });
    }
    let why = ("JobResumed", "Job resumed");
    conditions::set(status, ("Suspended", false), why, now).then(|| {
        status.start_time = Some(seconds(now));
        tell(false, "Resumed", why.1)
    })
}

/// Writes the status if it says anything new, and says whether it does.
fn record(plan: &mut Plan<Action>, progress: &Progress<'_>, account: &Account) -> bool {
    let news = typed_diff(progress.job.status.as_ref(), &account.status);
    let Some(status) = news else { return false };
    plan.push(Action::Record { status, listed: account.listed.clone() });
    true
}

fn push_pods(plan: &mut Plan<Action>, action: fn(Vec<Arc<Pod>>) -> Action, pods: Vec<Arc<Pod>>) {
    if !pods.is_empty() {
        plan.push(action(pods));
    }
}

/// The pods to create or to delete. Where both are due, what is too much goes first.
fn scale(
    plan: &mut Plan<Action>,
    view: &View,
    progress: &Progress<'_>,
    now: Timestamp,
) -> Option<Action> {
    let wanted = wanted(progress);
    let mut surplus = surplus(progress, wanted);
    if !surplus.is_empty() {
        surplus.truncate(BURST);
        return Some(Action::Delete(surplus));
    }
    let going = if progress.waits_for_ends() { progress.terminating() } else { 0 };
    let count = wanted.saturating_sub(progress.active.len() + going).min(BURST);
    if count == 0 {
        return None;
    }
    let per_index = progress.spec.backoff_limit_per_index.is_some();
    let due = if per_index { Timestamp::MIN } else { backoff::of_job(progress) };
    if due > now {
        plan.recheck_at(due, now);
        return None;
    }
    let pods = match progress.is_indexed() {
        true => template::indexed(progress, &view.taken, &due_indexes(plan, progress, count, now)),
        false => template::alike(progress, &view.taken, count),
    };
    (!pods.is_empty()).then_some(Action::Create(pods))
}

/// How many pods should run.
fn wanted(progress: &Progress<'_>) -> usize {
    let number = |n: i32| usize::try_from(n).unwrap_or(0);
    let side_by_side = number(progress.spec.parallelism.unwrap_or(1));
    match progress.spec.completions {
        _ if progress.is_suspended() => 0,
        Some(all) => number(all.saturating_sub(progress.succeeded)).min(side_by_side),
        // One success is enough; the pods that still run may end as they like.
        None if progress.succeeded > 0 => progress.active.len(),
        None => side_by_side,
    }
}

/// The running pods that are too many: second ones of an index, those without a sound one, and then
/// whatever costs least.
fn surplus(progress: &Progress<'_>, wanted: usize) -> Vec<Arc<Pod>> {
    let ranked = |pods: &[Arc<Pod>], count| victims(pods, &HashMap::new(), count);
    let (mut surplus, mut left) = (Vec::new(), Vec::new());
    if progress.is_indexed() {
        let mut by_index: BTreeMap<u32, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in &progress.active {
            match index_of(pod).filter(|_| progress.is_valid(pod)) {
                Some(index) => by_index.entry(index).or_default().push(pod.clone()),
                None => surplus.push(pod.clone()),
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

/// Of the first indexes that lack a pod, so many, those that need not wait after a failure.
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
