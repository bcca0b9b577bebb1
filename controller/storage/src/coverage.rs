//! Compares a claim's status with each listing of its repository, so that `covered` rests on an observation.
//!
//! # Guarantees
//!
//! - The leader lists each repository once in [`LISTING_INTERVAL`]. Backups and users' commands list it too.
//! - A listing that fails, or that lacks snapshots, is recorded in the claim's status at once.
//! - A [`Loss`] stays in the status until a user accepts it, whatever later backups do.
//! - Snapshots that the cluster has deleted are no loss, even if the status is older than their deletion.
//!
//! # Assumptions
//!
//! - A node deletes a snapshot only if as many newer ones of its cluster and kind remain as the settings keep.

use crate::backup::{shortened, status_at, update_status};
use crate::catalog::Catalog;
use crate::cluster::{Cluster, describe};
use crate::inventory::Inventory;
use crate::node::Node;
use crate::settings;
use anyhow::{Result, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use rkube_runtime::EventType;
use rkube_streaming::link::Lost;
use rkube_wire::volumes::settings::Settings;
use rkube_wire::volumes::tasks::{BackupReport, Repository, Saved, Snapshot, Task};
use rkube_wire::volumes::{Census, Loss, Status};

const LISTING_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
const LISTING_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(10);

/// When the leader lists a claim's repository next. `None` if the claim has no backups to look for.
pub fn listing_due(status: &Status, now: Timestamp) -> Option<Timestamp> {
    let has_failed = status.listing_failure.is_some();
    if status.last.is_none() && !has_failed {
        return None;
    }
    let delay = if has_failed { LISTING_RETRY_DELAY } else { LISTING_INTERVAL };
    // A time that is further in the future was recorded by a clock that was ahead.
    let is_plausible = |time: &Timestamp| time.duration_since(now) < delay;
    match status.listed.or(status.last_time()).filter(is_plausible) {
        Some(listed) => listed.checked_add(delay).ok(),
        None => Some(now),
    }
}

fn contains(snapshots: &[Snapshot], saved: &Saved) -> bool {
    snapshots.iter().any(|snapshot| snapshot.id.starts_with(&saved.id))
}

fn count(snapshots: &[Snapshot], host: &str, keep: usize) -> Census {
    let of_kind = |is_scheduled: bool| {
        let own = snapshots.iter().filter(|snapshot| snapshot.is_by(host));
        own.filter(|snapshot| snapshot.is_scheduled() == is_scheduled).count().min(keep)
    };
    Census { host: host.into(), keep, scheduled: of_kind(true), manual: of_kind(false) }
}

/// Describes the backups that a status promises and a later listing lacks.
fn find_loss(status: &Status, snapshots: &[Snapshot], keep: usize) -> Option<String> {
    let keep = status.census.as_ref().map_or(keep, |census| census.keep.min(keep));
    if let Some(last) = status.last.as_ref().filter(|last| !contains(snapshots, last)) {
        let Saved { id, time, .. } = last;
        if snapshots.is_empty() {
            return Some(format!(
                "all its backups up to {time:.0} have disappeared from the backup location"
            ));
        }
        let was_displaced =
            snapshots.iter().filter(|snapshot| snapshot.time > *time).count() >= keep;
        if !was_displaced {
            return Some(format!(
                "its backup {id} of {time:.0} has disappeared from the backup location"
            ));
        }
    }
    let expected = status.census.as_ref()?;
    let found = count(snapshots, &expected.host, keep);
    let missing = expected.scheduled.min(keep).saturating_sub(found.scheduled)
        + expected.manual.min(keep).saturating_sub(found.manual);
    (missing > 0)
        .then(|| format!("{missing} of its earlier backups disappeared from the backup location"))
}

/// Makes a status describe the snapshots that remain after a loss.
fn note_loss(status: &mut Status, loss: Loss, remaining: &[Snapshot], settings: &Settings) {
    let host = &settings.lineage[0];
    if status.last.as_ref().is_some_and(|last| !contains(remaining, last)) {
        let newest =
            remaining.iter().rfind(|snapshot| snapshot.is_by(host) && snapshot.is_complete());
        status.last = newest.map(|snapshot| Saved {
            id: snapshot.short_id(),
            time: snapshot.time,
            fingerprint: None,
            problem: None,
        });
        status.verification.verified = None;
        status.verification.parts_read = 0;
    }
    status.census = Some(count(remaining, host, settings.keep));
    status.loss = Some(loss);
}

/// What a backup has revealed about its repository.
pub struct Findings {
    /// What the repository had lost before the backup.
    pub loss: Option<Loss>,
    earlier: Vec<Snapshot>,
    census: Census,
}

impl Findings {
    /// `before` is the status from before the backup. `None` if the node has not reported the earlier snapshots.
    pub fn of(
        report: &BackupReport,
        before: &Status,
        is_scheduled: bool,
        settings: &Settings,
    ) -> Option<Self> {
        let earlier = report.earlier.clone()?;
        // With the backup's own time, the loss makes no further backup due.
        let loss = find_loss(before, &earlier, settings.keep)
            .map(|message| Loss { time: report.saved.time, message });
        let mut census = count(&earlier, &settings.lineage[0], settings.keep);
        if !contains(&earlier, &report.saved) {
            let of_kind = if is_scheduled { &mut census.scheduled } else { &mut census.manual };
            *of_kind = settings.keep.min(*of_kind + 1);
        }
        Some(Findings { loss, earlier, census })
    }

    /// Precedes the record of the backup itself.
    pub fn apply(&self, status: &mut Status, settings: &Settings) {
        if let Some(loss) = &self.loss {
            note_loss(status, loss.clone(), &self.earlier, settings);
        }
        status.census = Some(self.census.clone());
    }
}

pub fn report_loss(cluster: &Cluster, claim: &PersistentVolumeClaim, loss: &Loss) {
    cluster.event(claim, EventType::Warning, "BackupsLost", &loss.message);
}

/// Lists the repository of a claim that exists, and records what differs from the claim's status.
pub async fn observe(
    cluster: &Cluster,
    settings: &Settings,
    claim: &PersistentVolumeClaim,
    node: &mut Node<'_>,
    repository: &Repository,
) -> Result<Vec<Snapshot>> {
    let before = status_at(claim, &settings.destination());
    let mut result = node.run::<Vec<Snapshot>>(Task::Snapshots(repository.clone())).await;
    let loss_in =
        |result: &Result<Vec<Snapshot>>| find_loss(&before, result.as_ref().ok()?, settings.keep);
    if loss_in(&result).is_some() {
        // A listing beside a backup may lack both the new snapshot and the one that it displaces.
        result = node.run(Task::Snapshots(repository.clone())).await;
    }
    let failure = match &result {
        Ok(_) => None,
        // A broken connection proves nothing about the repository.
        Err(error) if error.is::<Lost>() || before.last.is_none() => return result,
        Err(error) => Some(describe_failure(error)),
    };
    let loss = loss_in(&result).map(|message| Loss { time: Timestamp::now(), message });
    if loss.is_none() && failure == before.listing_failure {
        return result;
    }
    if let Some(loss) = &loss {
        report_loss(cluster, claim, loss);
    }
    let record = |status: &mut Status| {
        status.listing_failure = failure.clone();
        let is_already_noted = status.last != before.last || status.census != before.census;
        if let (Some(loss), Ok(remaining)) = (&loss, &result)
            && !is_already_noted
        {
            note_loss(status, loss.clone(), remaining, settings);
        }
    };
    // A recovery may depend on the listing, and does not need the record.
    if let Err(error) = update_status(cluster, settings, claim, record).await {
        cluster
            .warn(format!("failed to record the state of the backups: {}", describe(&error)))
            .await?;
    }
    result
}

fn describe_failure(error: &anyhow::Error) -> String {
    shortened(&format!("its backups cannot be listed: {}", describe(error)))
}

/// The leader's listing, for which any failure counts.
pub async fn list_on_schedule(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<()> {
    let claim = inventory.claim(name)?;
    let catalog = Catalog::open(cluster, inventory).await?;
    let failure = catalog.parts(name, false).await.err().map(|error| describe_failure(&error));
    if let Some(failure) = &failure {
        cluster.event(claim, EventType::Warning, "BackupsUnreachable", failure);
    }
    let record = |status: &mut Status| {
        status.listed = Some(Timestamp::now());
        status.listing_failure = failure.clone();
    };
    update_status(cluster, &catalog.settings, claim, record).await
}

pub async fn accept_loss(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
) -> Result<Vec<String>> {
    let claim = inventory.claim(name)?;
    let settings = settings::require(cluster).await?;
    let status = status_at(claim, &settings.destination());
    let Some(accepted) = status.loss else {
        return Ok(vec![format!("persistentvolumeclaim/{name} has lost no backups")]);
    };
    ensure!(
        status.last.is_some() || status.due.is_none(),
        "claim {name} has no backup; first run `rkubectl volume backup {name}`"
    );
    let accept = |status: &mut Status| _ = status.loss.take_if(|loss| *loss == accepted);
    update_status(cluster, &settings, claim, accept).await?;
    cluster.event(claim, EventType::Normal, "BackupLossAccepted", &accepted.message);
    Ok(vec![format!("persistentvolumeclaim/{name}: accepted that {}", accepted.message)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `s3` is a scheduled snapshot of the third second, `m3` a manual one, and `x3` one of another cluster.
    fn snapshots(ids: &str) -> Vec<Snapshot> {
        let snapshot = |id: &str| Snapshot {
            id: id.into(),
            time: Timestamp::from_second(id[1..].parse().unwrap()).unwrap(),
            tags: Vec::from_iter(id.starts_with('s').then(|| Snapshot::SCHEDULED.into())),
            hostname: Some(if id.starts_with('x') { "other" } else { "this" }.into()),
        };
        ids.split_whitespace().map(snapshot).collect()
    }

    #[test]
    fn only_snapshots_that_no_newer_ones_have_displaced_are_lost() {
        let recorded = snapshots("m1 s2 s3");
        let last =
            Saved { id: "s3".into(), time: recorded[2].time, fingerprint: None, problem: None };
        let status = Status {
            last: Some(last),
            census: Some(count(&recorded, "this", 2)),
            ..Status::default()
        };
        for (listed, keep, expected) in [
            ("m1 s2 s3", 2, None),
            ("m1 s3 s4", 2, None),
            ("m1 s4 s5", 2, None),
            ("m1 s4 s5", 9, None),
            ("m1 s4", 1, None),
            ("", 2, Some("all its backups")),
            ("m1 s2", 2, Some("its backup s3")),
            ("m1 s2 s4", 2, Some("its backup s3")),
            ("m1 s3", 2, Some("1 of")),
            ("s2 s3 x4", 2, Some("1 of")),
            ("x4 x5", 2, Some("3 of")),
        ] {
            let loss = find_loss(&status, &snapshots(listed), keep);
            assert_eq!(loss.is_some(), expected.is_some(), "{listed}: {loss:?}");
            assert!(loss.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{listed}");
        }
    }
}
