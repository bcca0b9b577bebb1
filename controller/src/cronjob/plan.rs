//! Plans the actions for a CronJob.

use super::status::{SCHEDULED, StatusUpdate, is_plausible, job_name, updated_status};
use crate::{
    common::{after, controlled_by, name, spec_seconds, typed_diff},
    job::finished,
};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobSpec, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_api::cron::{Schedule, time_zone};
use rkube_runtime::{Plan, Reconcile};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// Added to each requeue, because a timer may fire slightly early by the wall clock.
const REQUEUE_MARGIN: SignedDuration = SignedDuration::from_millis(100);
/// The wall clock can be stepped and timers stop while a machine sleeps, so requeue at least this often.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(600);
/// The age that a CronJob is assumed to have if a wrong clock has dated its creation.
const RECENT: SignedDuration = SignedDuration::from_mins(1);
/// More missed starts than this cause a warning event.
const MAX_MISSED_STARTS: usize = 100;

/// A CronJob and its Jobs.
#[derive(Clone, Debug)]
pub struct View {
    pub cron: Arc<CronJob>,
    /// The Jobs that the CronJob controls.
    pub jobs: Vec<Arc<Job>>,
    /// When the schedule was seen to change; the new schedule's earlier times are not due.
    pub changed: Option<Timestamp>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Write the status, with a resource version precondition.
    Record {
        /// A merge patch for the status.
        status: Value,
        /// Jobs that are dropped from `active`; a live read must confirm that they are gone.
        missing: Vec<ObjectReference>,
    },
    /// Verify with a live read that the CronJob is unchanged.
    Confirm,
    RecordEvent {
        warning: bool,
        reason: &'static str,
        message: String,
    },
    /// Delete a Job and its pods.
    Delete(Arc<Job>),
    Create(Box<Job>),
}

pub(super) fn event(warning: bool, reason: &'static str, message: impl Into<String>) -> Action {
    Action::RecordEvent { warning, reason, message: message.into() }
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        let cron = view.cron.as_ref();
        let mut jobs = view.jobs.clone();
        jobs.sort_by_key(|job| (started(job, now), name(&job.metadata).to_owned()));
        let mut account = updated_status(cron, &jobs, now);
        let start = match cron.metadata.deletion_timestamp {
            Some(_) => None,
            None => start(&mut plan, view, &account, now),
        };
        let replaced = match (&start, cron.spec.concurrency_policy.as_deref()) {
            (Some(_), Some("Replace")) => account.status.active.take().unwrap_or_default(),
            _ => Vec::new(),
        };
        let replaced = jobs.iter().filter(|job| replaced.iter().any(|r| r.uid == job.metadata.uid));
        let warnings = std::mem::take(&mut plan.actions);
        let recorded = record(&mut plan, cron, account);
        plan.actions.extend(warnings);
        if start.is_some() && !recorded {
            plan.push(Action::Confirm);
        }
        plan.actions.extend(replaced.cloned().map(Action::Delete));
        plan.actions.extend(start.map(|job| Action::Create(Box::new(job))));
        plan.actions.extend(outdated(&cron.spec, &jobs).map(Action::Delete));
        plan
    }
}

/// The Job's start time. Jobs that have not started sort last, and those of a wrong clock first.
fn started(job: &Job, now: Timestamp) -> Timestamp {
    match job.status.as_ref().and_then(|status| status.start_time.as_ref()) {
        None => Timestamp::MAX,
        Some(start) if is_plausible(start.0, now) => start.0,
        Some(_) => Timestamp::MIN,
    }
}

fn record(plan: &mut Plan<Action>, cron: &CronJob, account: StatusUpdate) -> bool {
    let patch = typed_diff(cron.status.as_ref(), &account.status);
    let recorded = patch.is_some();
    plan.actions.extend(patch.map(|status| Action::Record { status, missing: account.missing }));
    plan.actions.extend(account.events);
    recorded
}

/// Returns the Job that is due, if any, and schedules the next sync.
fn start(
    plan: &mut Plan<Action>,
    view: &View,
    account: &StatusUpdate,
    now: Timestamp,
) -> Option<Job> {
    let cron = view.cron.as_ref();
    let spec = &view.cron.spec;
    // `schedule` warns about an invalid schedule, which a suspended CronJob also needs.
    let (schedule, zone) = schedule(plan, spec)?;
    if spec.suspend == Some(true) {
        return None;
    }
    let created = cron.metadata.creation_timestamp.as_ref().map_or(now, |at| at.0);
    let created = if is_plausible(created, now) { created } else { after(now, -RECENT) };
    let changed = view.changed.filter(|changed| is_plausible(*changed, now));
    let since = account.status.last_schedule_time.as_ref().map_or(created, |at| at.0);
    let since = since.max(changed.unwrap_or(since));
    let last = schedule.last(since, now);
    plan.recheck(MAX_RECHECK_DELAY);
    if let Some(next) = schedule.next(last.unwrap_or(since)) {
        plan.recheck_at(after(next, REQUEUE_MARGIN), now);
    }
    let earliest = spec.starting_deadline_seconds.map(|seconds| after(now, -spec_seconds(seconds)));
    let due = last.filter(|at| earliest.is_none_or(|earliest| *at > earliest))?;
    let missed = std::iter::successors(schedule.next(earliest.unwrap_or(since).max(since)), |at| {
        schedule.next(*at)
    });
    if missed.take_while(|at| *at <= now).take(MAX_MISSED_STARTS + 1).count() > MAX_MISSED_STARTS {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds \
            or check clock skew";
        plan.push(event(true, "TooManyMissedTimes", message));
    }
    if spec.concurrency_policy.as_deref() == Some("Forbid") && account.status.active.is_some() {
        let message = "Not starting job because prior execution is running and concurrency policy \
            is Forbid";
        plan.push(event(false, "JobAlreadyActive", message));
        return None;
    }
    Some(job(cron, due, &zone))
}

/// Parses the schedule and its time zone; errors are recorded as events.
fn schedule(plan: &mut Plan<Action>, spec: &CronJobSpec) -> Option<(Schedule, TimeZone)> {
    let text = &spec.schedule;
    let named = spec.time_zone.as_deref().unwrap_or("");
    let Some(zone) = time_zone(named) else {
        let message = format!("invalid timeZone: {named:?}: unknown time zone {named}");
        plan.push(event(true, "UnknownTimeZone", message));
        return None;
    };
    if text.contains("TZ") {
        let message = format!(
            "CRON_TZ or TZ used in schedule {text:?} is not officially supported, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
        );
        plan.push(event(true, "UnsupportedSchedule", message));
    }
    match Schedule::parse(text, zone.clone()) {
        Ok(schedule) => Some((schedule, zone)),
        Err(error) => {
            let message = format!("unparsable schedule: {text:?} : {error}");
            plan.push(event(true, "UnparsableSchedule", message));
            None
        }
    }
}

/// Builds the Job for the scheduled time `at`.
fn job(cron: &CronJob, at: Timestamp, zone: &TimeZone) -> Job {
    let template = &cron.spec.job_template;
    let of_template = template.metadata.clone().unwrap_or_default();
    let offset = zone.to_offset(at);
    let scheduled =
        if offset.is_zero() { at.to_string() } else { at.display_with_offset(offset).to_string() };
    let mut annotations = of_template.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED.into(), scheduled);
    let metadata = ObjectMeta {
        name: Some(job_name(cron, at)),
        namespace: cron.metadata.namespace.clone(),
        labels: of_template.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![controlled_by(&cron.metadata, "batch/v1", "CronJob")]),
        ..Default::default()
    };
    Job { metadata, spec: template.spec.clone(), status: None }
}

/// The finished Jobs beyond the history limits, oldest first.
fn outdated<'a>(spec: &CronJobSpec, jobs: &'a [Arc<Job>]) -> impl Iterator<Item = Arc<Job>> + 'a {
    let ended = |condition: &'static str, limit: Option<i32>| {
        let ended = jobs.iter().filter(move |job| {
            job.metadata.deletion_timestamp.is_none()
                && finished(job).is_some_and(|end| end.type_ == condition)
        });
        let kept = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(0));
        let surplus = ended.clone().count().saturating_sub(kept);
        ended.take(surplus).cloned()
    };
    ended("Complete", spec.successful_jobs_history_limit)
        .chain(ended("Failed", spec.failed_jobs_history_limit))
}
