//! Reads and sets a Job's conditions.

use crate::common::seconds;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};

/// The condition, if its status is `True`.
pub(super) fn holding<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|c| c.type_ == kind && c.status == "True")
}

/// The Job's terminal condition, if it has finished.
pub(crate) fn finished(job: &Job) -> Option<&JobCondition> {
    let status = job.status.as_ref()?;
    holding(status, "Complete").or_else(|| holding(status, "Failed"))
}

/// Sets a condition and returns whether it changed. A missing condition is not added as `False`.
pub(super) fn set(
    status: &mut JobStatus,
    (kind, holds): (&str, bool),
    (reason, message): (&str, &str),
    now: Timestamp,
) -> bool {
    let value = if holds { "True" } else { "False" };
    let conditions = status.conditions.iter().flatten();
    let known = conditions.clone().position(|c| c.type_ == kind);
    let same = |c: &JobCondition| {
        c.status == value
            && c.reason.as_deref() == Some(reason)
            && c.message.as_deref().unwrap_or_default() == message
    };
    let is_changed = conditions.clone().find(|c| c.type_ == kind).map_or(holds, |c| !same(c));
    if is_changed {
        let new = JobCondition {
            type_: kind.into(),
            status: value.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_probe_time: Some(seconds(now)),
            last_transition_time: Some(seconds(now)),
        };
        let conditions = status.conditions.get_or_insert_default();
        match known {
            Some(at) => conditions[at] = new,
            None => conditions.push(new),
        }
    }
    is_changed
}
