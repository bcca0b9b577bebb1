//! Checks that backups can be restored, and records the outcome on their claims.
//!
//! The checks run as operations on the claim's volume, so that no backup deletes data that they are reading.

use crate::backup::{shortened, update_status};
use crate::catalog::Catalog;
use crate::cluster::{ClaimId, Cluster, describe};
use crate::inventory::{Inventory, LocalClaim};
use crate::member::ConnectError;
use crate::node::{self, Node};
use crate::operation::Operation;
use crate::settings;
use anyhow::{Context, Error, Result, bail, ensure};
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use rkube_runtime::EventType;
use rkube_streaming::link::Lost;
use rkube_wire::volumes::settings::Settings;
use rkube_wire::volumes::tasks::{Snapshot, Task, Verdict};
use rkube_wire::volumes::{Backup, Status, Verification};

const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_hours(6);
const MAX_LOCATION_CHECKS: usize = 8;

/// The time between two parts of a repository. `None` if the scheduled reading is disabled.
pub fn part_interval(settings: &Settings) -> Option<SignedDuration> {
    let seconds = settings.verify_interval_seconds? / u64::from(Verification::PARTS);
    Some(SignedDuration::from_secs(seconds.try_into().ok()?))
}

async fn run(
    cluster: &Cluster,
    local: LocalClaim<'_>,
    node: &mut Node<'_>,
    task: Task,
) -> Result<Verdict> {
    Operation::new(cluster, "verification", [local.volume]).run(node.run(task)).await
}

/// Restores the backup with this ID, or else the one that a restore would select, into scratch space.
pub async fn test_restore(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    id: Option<String>,
) -> Result<Vec<String>> {
    let local = inventory.local(name)?;
    let catalog = Catalog::open(cluster, inventory).await?;
    let sets = catalog.sets(name, false).await?;
    let backups = Vec::from_iter(sets.iter().map(|set| &set.requested.backup));
    let (newest, warning) = Backup::newest(&backups);
    let backup = match &id {
        Some(id) => backups
            .iter()
            .find(|backup| backup.id == *id)
            .with_context(|| format!("claim {name} has no backup {id}"))?,
        None => match newest {
            Some(newest) => newest,
            None => {
                // A status that still has a backup is wrong, for example because a counterpart is missing.
                let record = |status: &mut Status| {
                    if status.last.is_some() {
                        status.verification.restore_failure =
                            Some("it has no complete backup".into());
                    }
                };
                update_status(cluster, &catalog.settings, local.claim, record).await?;
                bail!("claim {name} has no complete backup");
            }
        },
    };
    if id.is_none()
        && let Some(warning) = warning
    {
        cluster.warn(warning).await?;
    }
    let task = Task::Verify {
        repository: catalog.repository(name, &backup.claim_uid),
        id: backup.id.clone(),
    };
    let verdict = run(cluster, local, &mut catalog.connect(name).await?, task).await?;

    let described = format!("backup {} of {:.0}", backup.id, backup.time);
    let outcome = match verdict {
        Verdict::Passed(content) => Ok(format!("{described} restores {content}")),
        Verdict::Failed(cause) => Err(format!("{described} could not be restored: {cause}")),
    };
    let failure = outcome.as_ref().err();
    // Only the backup on which a recovery would depend can end a failure.
    let is_newest = newest.is_some_and(|newest| newest.id == backup.id);
    let is_own_failure = failure.is_some() && backup.other_cluster.is_none();
    if is_newest || is_own_failure {
        let record = |status: &mut Status| {
            status.verification.restore_failure = failure.map(|failure| shortened(failure));
            if failure.is_none() {
                status.verification.verified = Some(Timestamp::now());
            }
        };
        update_status(cluster, &catalog.settings, local.claim, record).await?;
    }
    let success = outcome.map_err(Error::msg)?;
    Ok(vec![format!("persistentvolumeclaim/{name} verified: {success}")])
}

/// Reads the next part of a claim's repository, and schedules the one after it. `parts_read` is that of its status.
pub async fn read_next_part(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    parts_read: u32,
) -> Result<()> {
    let local = inventory.local(name)?;
    let catalog = Catalog::open(cluster, inventory).await?;
    let interval =
        part_interval(&catalog.settings).context("the verification of backups is disabled")?;
    let part = parts_read % Verification::PARTS + 1;
    let read = async {
        let repository = catalog.repository(name, ClaimId::of(local.claim).uid);
        let task = Task::ReadData { repository, part, parts: Verification::PARTS };
        // Without a connection to a node, nothing is known about the backups.
        let Ok(mut node) = catalog.connect(name).await else { return Err(Lost.into()) };
        run(cluster, local, &mut node, task).await
    };
    let retry_delay = interval.min(MAX_RETRY_DELAY);
    let cause = match read.await {
        Ok(Verdict::Passed(_)) => None,
        Ok(Verdict::Failed(cause)) => Some(cause),
        Err(error) if error.is::<Lost>() => {
            tracing::warn!(claim = name, "failed to reach a node for a verification, will retry");
            let due = Timestamp::now().checked_add(retry_delay)?;
            let postpone = |status: &mut Status| status.verification.due = Some(due);
            return update_status(cluster, &catalog.settings, local.claim, postpone).await;
        }
        Err(error) => Some(describe(&error)),
    };
    let failure = cause.map(|cause| {
        shortened(&format!(
            "reading part {part} of {} of its backups failed: {cause}",
            Verification::PARTS
        ))
    });
    if let Some(failure) = &failure {
        cluster.event(local.claim, EventType::Warning, "VerificationFailed", failure);
    }
    let now = Timestamp::now();
    let delay = if failure.is_some() { retry_delay } else { interval };
    let due = now.checked_add(delay)?;
    let record = |status: &mut Status| {
        let verification = &mut status.verification;
        verification.due = Some(due);
        verification.read_failure = failure.clone();
        if failure.is_some() {
            return;
        }
        verification.parts_read = part % Verification::PARTS;
        let has_read_all_parts = part == Verification::PARTS;
        if has_read_all_parts {
            verification.verified = Some(now);
        }
    };
    update_status(cluster, &catalog.settings, local.claim, record).await
}

/// Lets each node look for a repository that does not exist, which needs restic, the location and the credentials.
pub async fn check_location(cluster: &Cluster, inventory: &Inventory) -> Result<Vec<String>> {
    let settings = settings::require(cluster).await?;
    let mut checks = Vec::new();
    for node in inventory.nodes.keys() {
        let task = Task::Snapshots(settings.repository("location_check", "none", "none"));
        checks.push(async move {
            ensure!(inventory.is_ready(node), "node {node} is not ready");
            let response = node::query::<Vec<Snapshot>>(cluster, node, task).await?;
            response.with_context(|| ConnectError::Simulated(node.clone()))
        });
    }
    let results: Vec<_> =
        futures::stream::iter(checks).buffered(MAX_LOCATION_CHECKS).collect().await;
    let failures =
        Vec::from_iter(results.iter().filter_map(|result| result.as_ref().err()).map(describe));
    ensure!(
        failures.is_empty(),
        "the volumes of these nodes cannot be backed up: {}",
        failures.join("; ")
    );
    Ok(vec![format!("all {} nodes can use the backup location", results.len())])
}
