//! Computes a CronJob's status from its existing Jobs.

use super::plan::{Action, event};
use crate::{
    common::{after, name, uid},
    job::finished,
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use rkube_api::object::typed::find_annotation;
use std::sync::Arc;

/// The annotation with a Job's scheduled time, including the time zone offset.
pub(super) const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// How far the clocks of members may differ, or a clock be set back, without repeating a run.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_hours(1);

/// Whether a time can be in the past. Any other was recorded by a wrong clock, and must not stop the schedule.
pub(super) fn is_plausible(time: Timestamp, now: Timestamp) -> bool {
    time <= after(now, CLOCK_TOLERANCE)
}

/// The updated status, with the events that go with it.
pub(super) struct StatusUpdate {
    pub status: CronJobStatus,
    /// Jobs dropped from `active` because they are not in the cache.
    pub missing: Vec<ObjectReference>,
    pub events: Vec<Action>,
}

/// The name of the Job for the scheduled time `at`.
pub(super) fn job_name(cron: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", name(&cron.metadata), at.as_second().div_euclid(60))
}

/// The time for which the controller created this Job; `None` if another client created it.
fn scheduled(cron: &CronJob, job: &Job) -> Option<Timestamp> {
    let at: Timestamp = find_annotation(&job.metadata, SCHEDULED)?.parse().ok()?;
    (job_name(cron, at) == name(&job.metadata)).then_some(at)
}

/// Computes the status from the CronJob's Jobs.
pub(super) fn updated_status(cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> StatusUpdate {
    let mut status = cron.status.clone().unwrap_or_default();
    status.last_schedule_time.take_if(|time| !is_plausible(time.0, now));
    status.last_successful_time.take_if(|time| !is_plausible(time.0, now));
    let mut account = StatusUpdate { status, missing: Vec::new(), events: Vec::new() };
    for job in jobs {
        account.note(cron, job, now);
    }
    let there = |of: &ObjectReference| jobs.iter().any(|job| job.metadata.uid == of.uid);
    let active = account.status.active.take().unwrap_or_default();
    let (active, missing): (Vec<_>, Vec<_>) = active.into_iter().partition(there);
    for job in &missing {
        let name = job.name.as_deref().unwrap_or("");
        account.events.push(event(false, "MissingJob", format!("Active job went missing: {name}")));
    }
    account.missing = missing;
    account.status.active = (!active.is_empty()).then_some(active);
    account
}

impl StatusUpdate {
    fn note(&mut self, cron: &CronJob, job: &Job, now: Timestamp) {
        let job_name = name(&job.metadata);
        let scheduled = scheduled(cron, job);
        later(&mut self.status.last_schedule_time, scheduled, now);
        let active = self.status.active.get_or_insert_default();
        let listed = active.iter().position(|of| of.uid == job.metadata.uid);
        match (finished(job), listed) {
            (Some(end), Some(at)) => {
                active.remove(at);
                let message = format!("Saw completed job: {job_name}, condition: {}", end.type_);
                self.events.push(event(false, "SawCompletedJob", message));
            }
            (None, None) if job.metadata.deletion_timestamp.is_some() => {}
            (None, None) if scheduled.is_some() => active.push(reference(job)),
            (None, None) => {
                let message =
                    format!("Saw a job that the controller did not create or forgot: {job_name}");
                self.events.push(event(true, "UnexpectedJob", message));
            }
            _ => {}
        }
        if finished(job).is_some_and(|end| end.type_ == "Complete") {
            let completed = job.status.as_ref().and_then(|status| status.completion_time.as_ref());
            later(&mut self.status.last_successful_time, completed.map(|at| at.0), now);
        }
    }
}

fn later(time: &mut Option<Time>, other: Option<Timestamp>, now: Timestamp) {
    let other = other.filter(|other| is_plausible(*other, now));
    if let Some(other) = other.filter(|other| time.as_ref().is_none_or(|time| time.0 < *other)) {
        *time = Some(Time(other));
    }
}

fn reference(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some("batch/v1".into()),
        kind: Some("Job".into()),
        name: job.metadata.name.clone(),
        namespace: job.metadata.namespace.clone(),
        uid: Some(uid(&job.metadata).into()),
        resource_version: job.metadata.resource_version.clone(),
        ..Default::default()
    }
}
