//! Whether the backups of a claim succeed.

use crate::cluster::Cluster;
use crate::object::duration_text;
use crate::{Diagnosis, Finding, Remedy};
use jiff::SignedDuration;
use rkube_api::object::{name, namespace};
use rkube_wire::volumes::Status;
use serde_json::Value;

/// The backups of one node run one after another, so each may be this late.
pub const MAX_DELAY: SignedDuration = SignedDuration::from_hours(2);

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
    let finding = match &status.failure {
        Some(failure) => Finding::warning(
            "BackupFailed",
            claim,
            format!("its backup failed: {}", failure.message),
        )
        .quoting_causes_in(&failure.message)
        .since(Some(failure.time))
        .evidence(format!("the next attempt is at {due:.0}"))
        .remedy(retry("correct what the message names, and try again")),
        None if cluster.now().duration_since(due) > MAX_DELAY => Finding::warning(
            "BackupOverdue",
            claim,
            format!("its backup was due at {due:.0}, and has not completed"),
        )
        .since(Some(due))
        .remedy(retry("start a backup, which shows what delays it")),
        None => return diagnosis.details.push(format!("{last}; the next is due at {due:.0}")),
    };
    diagnosis.findings.push(finding.evidence(last));
}
