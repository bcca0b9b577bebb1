//! Decides whether a Job has succeeded or failed.

use super::{
    conditions::holding,
    pods::restarts,
    policy::{self, Failure, evaluate},
    progress::{End, Progress},
};
use crate::common::{after, spec_seconds};
use jiff::Timestamp;

/// Whether a Job succeeded or failed, and why.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Outcome {
    pub success: bool,
    pub reason: String,
    pub message: String,
}

impl Outcome {
    fn of(success: bool, reason: &str, message: impl Into<String>) -> Option<Self> {
        Some(Outcome { success, reason: reason.into(), message: message.into() })
    }

    /// The interim condition, set before the Job's pods have terminated.
    pub fn interim_condition(&self) -> &'static str {
        if self.success { "SuccessCriteriaMet" } else { "FailureTarget" }
    }

    /// The terminal condition.
    pub fn terminal_condition(&self) -> &'static str {
        if self.success { "Complete" } else { "Failed" }
    }
}

/// The first outcome that applies: an existing interim condition, then failures, then successes.
pub(super) fn outcome(progress: &Progress<'_>, now: Timestamp) -> Option<Outcome> {
    by_interim_condition(progress)
        .or_else(|| by_failure_policy(progress))
        .or_else(|| by_limits(progress, now))
        .or_else(|| by_failed_indexes(progress))
        .or_else(|| by_success_policy(progress))
        .or_else(|| by_completions(progress))
}

/// When `activeDeadlineSeconds` expires. `None` while the Job is suspended or being resumed.
pub(super) fn deadline(progress: &Progress<'_>) -> Option<Timestamp> {
    let seconds = progress.spec.active_deadline_seconds?;
    let start = progress.status.start_time.as_ref()?.0;
    let rests = progress.is_suspended() || holding(&progress.status, "Suspended").is_some();
    (!rests).then(|| after(start, spec_seconds(seconds)))
}

fn by_interim_condition(progress: &Progress<'_>) -> Option<Outcome> {
    let of = |kind, success| {
        let condition = holding(&progress.status, kind)?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Outcome::of(success, &text(&condition.reason), text(&condition.message))
    };
    of("SuccessCriteriaMet", true).or_else(|| of("FailureTarget", false))
}

fn by_failure_policy(progress: &Progress<'_>) -> Option<Outcome> {
    let policy = progress.spec.pod_failure_policy.as_ref()?;
    let mut failed = progress.pods.iter().filter(|p| progress.end_of(p) == Some(End::Failed));
    failed.find_map(|pod| match evaluate(Some(policy), pod) {
        Failure::EndsJob(why) => Outcome::of(false, "PodFailurePolicy", why),
        _ => None,
    })
}

fn by_limits(progress: &Progress<'_>, now: Timestamp) -> Option<Outcome> {
    let limit = progress.spec.backoff_limit.unwrap_or(6);
    if progress.failed > limit || restarted_too_often(progress, limit) {
        let message = "Job has reached the specified backoff limit";
        return Outcome::of(false, "BackoffLimitExceeded", message);
    }
    if deadline(progress).is_some_and(|at| at <= now) {
        let message = "Job was active longer than specified deadline";
        return Outcome::of(false, "DeadlineExceeded", message);
    }
    None
}

/// With `restartPolicy: OnFailure`, container restarts count towards the backoff limit.
fn restarted_too_often(progress: &Progress<'_>, limit: i32) -> bool {
    let template = progress.spec.template.spec.as_ref();
    let policy = template.and_then(|spec| spec.restart_policy.as_deref());
    let restarts: i32 = progress.pods.iter().map(|pod| restarts(pod)).sum();
    policy == Some("OnFailure") && restarts >= limit.max(1)
}

fn by_failed_indexes(progress: &Progress<'_>) -> Option<Outcome> {
    let lost = progress.lost.len();
    let most = progress.spec.max_failed_indexes.and_then(|n| usize::try_from(n).ok());
    if lost > most.unwrap_or(usize::MAX) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Outcome::of(false, "MaxFailedIndexesExceeded", message);
    }
    let all = lost + progress.done.len() >= progress.completions() as usize;
    if lost > 0 && all {
        return Outcome::of(false, "FailedIndexes", "Job has failed indexes");
    }
    None
}

fn by_success_policy(progress: &Progress<'_>) -> Option<Outcome> {
    if !progress.is_indexed() {
        return None;
    }
    let policy = progress.spec.success_policy.as_ref()?;
    let rule = policy::success(policy, &progress.done, progress.completions())?;
    Outcome::of(true, "SuccessPolicy", format!("Matched rules at index {rule}"))
}

/// If `completions` is unset, one success is enough, once all other pods have finished.
fn by_completions(progress: &Progress<'_>) -> Option<Outcome> {
    let wanted = progress.spec.completions.unwrap_or(1);
    let reached = progress.succeeded >= wanted && progress.active.is_empty();
    let message = "Reached expected number of succeeded pods";
    reached.then(|| Outcome::of(true, "CompletionsReached", message)).flatten()
}
