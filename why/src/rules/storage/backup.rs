//! Whether the backups of a claim succeed.

use crate::cluster::Cluster;
use crate::object::duration_text;
use crate::rules::purpose::is_known_rehearsal;
use crate::{Diagnosis, Finding, Remedy};
use jiff::{SignedDuration, Timestamp};
use rkube_api::object::{name, namespace};
use rkube_wire::volumes::Status;
use serde_json::Value;

/// The backups of one node run one after another, so each may be this late.
pub const MAX_DELAY: SignedDuration = SignedDuration::from_hours(2);
/// Backups that have been missing for longer are an error.
const MAX_MILD_DELAY: SignedDuration = SignedDuration::from_hours(24);
/// With the growing delays between them, these attempts take about [`MAX_MILD_DELAY`], unless the schedule is more frequent.
const MAX_MILD_FAILURES: u32 = 9;

/// Whether a backup that was due at this time is so late that its finding is an error.
pub fn is_long_overdue(cluster: &Cluster<'_>, due: Timestamp) -> bool {
    cluster.now().duration_since(due) > MAX_MILD_DELAY
}

/// A status has only the time of the latest failure. Neither the count nor the age of the last backup suffices alone:
/// users can repeat an attempt at once, and a weekly backup is old at its first failure.
fn has_failed_for_long(cluster: &Cluster<'_>, claim: &Value, status: &Status) -> bool {
    let failures = status.failure.as_ref().map_or(0, |failure| failure.count);
    let time_without_backup = match status.last_time() {
        Some(last) => cluster.now().duration_since(last),
        None => cluster.age(&claim["metadata"]["creationTimestamp"]),
    };
    failures > MAX_MILD_FAILURES && time_without_backup > MAX_MILD_DELAY
}

pub fn examine(cluster: &Cluster<'_>, claim: &Value, diagnosis: &mut Diagnosis) {
    let status = Status::of(claim);
    let last = match status.last_time() {
        Some(time) => {
            format!("its last backup is {} old", duration_text(cluster.now().duration_since(time)))
        }
        None if status.loss.is_some() => "it has no backup".into(),
        None => "it has no backup yet".into(),
    };
    let retry =
        |action| Remedy::new(action).run(namespace(claim), "volume backup {}", &[name(claim)]);
    if let Some(problem) = status.problem() {
        let finding = Finding::warning(
            "BackupProblem",
            claim,
            format!("its last backup succeeded, but {problem}"),
        )
        .quoting_causes_in(problem);
        let remedy = retry(
            "correct what the message names, and create a backup; damaged backups expire by themselves",
        );
        diagnosis.findings.push(finding.since(status.last_time()).remedy(remedy));
    }
    if let Some(failure) = &status.listing_failure {
        let remedy = Remedy::new(
            "correct what the message names, such as the credentials, and list the backups",
        )
        .run(namespace(claim), "volume backups {}", &[name(claim)]);
        let finding = Finding::warning("BackupsUnreachable", claim, failure.as_str());
        diagnosis.findings.push(finding.quoting_causes_in(failure).remedy(remedy));
    }
    if let Some(loss) = &status.loss {
        let remedy = Remedy::new(
            "find out what deletes files in the backup location, such as a lifecycle rule of the bucket, and stop it. \
             Then create a backup, and accept the loss",
        )
        .run(namespace(claim), "volume backup {}", &[name(claim)])
        .run(namespace(claim), "volume accept-loss {}", &[name(claim)]);
        let finding = Finding::warning("BackupsLost", claim, loss.message.as_str());
        diagnosis
            .findings
            .push(finding.since(Some(loss.time)).evidence(last.clone()).remedy(remedy));
    }
    let verification = &status.verification;
    if let Some(failure) = verification.failure() {
        let remedy = Remedy::new("correct what the message names, create a backup, and test it. If restic names a damaged pack, first move that \
             file out of the repository; earlier backups then lack its data, unless the volume still has it")
            .run(namespace(claim), "volume backup {}", &[name(claim)])
            .run(namespace(claim), "volume verify {}", &[name(claim)]);
        let finding = Finding::warning("BackupUnverified", claim, failure);
        diagnosis.findings.push(finding.quoting_causes_in(failure).remedy(remedy));
    } else if let Some(time) = verification.verified {
        diagnosis.details.push(format!(
            "its backups were verified {} ago",
            duration_text(cluster.now().duration_since(time))
        ));
    }
    let Some(due) = status.due else { return };
    if is_known_rehearsal(cluster) {
        return diagnosis.details.push(format!("{last}; a rehearsal creates none"));
    }
    let finding = match &status.failure {
        Some(failure) => {
            Finding::error("BackupFailed", claim, format!("its backup failed: {}", failure.message))
                .warning_if(!has_failed_for_long(cluster, claim, &status))
                .quoting_causes_in(&failure.message)
                .since(Some(failure.time))
                .evidence(format!("the next attempt is at {due:.0}"))
                .remedy(retry("correct what the message names, and try again"))
        }
        None if cluster.now().duration_since(due) > MAX_DELAY => Finding::error(
            "BackupOverdue",
            claim,
            format!("its backup was due at {due:.0}, and has not completed"),
        )
        .warning_if(!is_long_overdue(cluster, due))
        .since(Some(due))
        .remedy(retry("start a backup, which shows what delays it")),
        None => return diagnosis.details.push(format!("{last}; the next is due at {due:.0}")),
    };
    diagnosis.findings.push(finding.evidence(last));
}
