//! Creates and lists backups, and exports volumes.

use crate::cluster::{ClaimId, Cluster, describe};
use crate::generation::foreign_writer;
use crate::inventory::{Inventory, LocalClaim, backup_status, mode};
use crate::node::Node;
use crate::operation::Operation;
use crate::settings;
use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use rkube_report::volumes::settings::Settings;
use rkube_report::volumes::tasks::{Saved, Snapshot, Subject, Target, Task};
use rkube_report::volumes::{Backup, COMMAND, Failure, Mode, STATUS, Status};
use rkube_runtime::EventType;
use rkube_streaming::link::Frame;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const MAX_MESSAGE_CHARS: usize = 1000;
/// Why a restored cluster creates no backups, which would go into the repositories of its ancestor.
pub const INHERITED: &str = "no member has had --backup-volumes since the cluster was restored";

fn subject(LocalClaim { claim, volume }: LocalClaim) -> Subject {
    let ClaimId { namespace, name, .. } = ClaimId::of(claim);
    let live = mode(claim) == Mode::Live;
    Subject { volume: volume.name_any(), namespace: namespace.into(), claim: name.into(), live }
}

/// A claim's status, without what refers to another destination.
pub fn status_at(claim: &PersistentVolumeClaim, destination: &str) -> Status {
    match backup_status(claim) {
        status if status.destination == destination => status,
        Status { uid, .. } => Status { uid, destination: destination.into(), ..Status::default() },
    }
}

/// Backs up a claim together with the other volumes of its pods, and records the outcome on each.
pub async fn create(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Vec<String>> {
    let settings = settings::require(cluster).await?;
    let own = inventory.local(name)?;
    let mut group = inventory.group(own);
    group.retain(|other| other.claim == own.claim || mode(other.claim) != Mode::None);
    let operation = Operation::new(cluster, "backup", group.iter().map(|local| local.volume));
    let work = async {
        let saved =
            tokio::time::timeout(BACKUP_TIMEOUT, save(cluster, &settings, own, &group)).await;
        saved.context("the backup took more than a day")?
    };
    let result = operation.run(work).await.map_err(|error| describe(&error));
    ensure!(result.is_ok() || !cluster.is_cancelled(), "the backup was cancelled");
    let mut lines = Vec::new();
    for (index, LocalClaim { claim, .. }) in group.iter().enumerate() {
        let recorded = |claim: &PersistentVolumeClaim| {
            let mut status = status_at(claim, &settings.destination());
            let count = status.failure.take().map_or(1, |failure| failure.count.saturating_add(1));
            match &result {
                Ok(saved) => status.last = Some(saved[index].clone()),
                Err(message) => {
                    let message = message.chars().take(MAX_MESSAGE_CHARS).collect();
                    status.failure = Some(Failure { time: Timestamp::now(), count, message });
                }
            }
            json!(status).to_string()
        };
        cluster.annotate(ClaimId::of(claim), STATUS, recorded).await?;
        match &result {
            Ok(saved) => lines.push(format!(
                "persistentvolumeclaim/{} backed up as {}",
                claim.name_any(),
                saved[index].id
            )),
            Err(message) => cluster.event(claim, EventType::Warning, "BackupFailed", message),
        }
    }
    result.map(|_| lines).map_err(|message| anyhow!(message))
}

async fn save(
    cluster: &Cluster,
    settings: &Settings,
    own: LocalClaim<'_>,
    group: &[LocalClaim<'_>],
) -> Result<Vec<Saved>> {
    ensure!(!settings.is_inherited_by(&cluster.id()), INHERITED);
    let targets = Vec::from_iter(group.iter().map(|local| {
        let ClaimId { namespace, name, uid } = ClaimId::of(local.claim);
        Target {
            subject: subject(*local),
            command: local.claim.annotations().get(COMMAND).cloned(),
            repository: settings.repository(namespace, name, uid),
            last: backup_status(local.claim).last,
        }
    }));
    let mut node = Node::connect(cluster, own.node()).await?;
    let start = Timestamp::now();
    let mut saved: Vec<Saved> = node
        .run(Task::Backup { targets, scheduled: !cluster.has_user(), keep: settings.keep })
        .await?;
    ensure!(saved.len() == group.len(), "node {} did not report every volume", node.name);
    // With a wrong clock on the node, the backup would be due again at once.
    saved.iter_mut().for_each(|saved| saved.time = saved.time.max(start).min(Timestamp::now()));
    for warning in &node.warnings {
        cluster.event(own.claim, EventType::Warning, "BackupWarning", warning);
    }
    Ok(saved)
}

/// The backups of a claim, the newest last. Those of deleted claims of that name may belong to another tenant.
pub async fn list(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    with_deleted: bool,
) -> Result<Vec<Backup>> {
    let settings = settings::require(cluster).await?;
    let current = inventory.claim(name).map(|claim| ClaimId::of(claim).uid);
    let mut uids = BTreeSet::from_iter(current.iter().map(|uid| uid.to_string()));
    if with_deleted {
        uids.extend(settings::list(cluster, &settings, &[&inventory.namespace, name]).await?);
    }
    let current = if uids.is_empty() { current? } else { current.unwrap_or_default() };
    let mut nodes = inventory
        .local(name)
        .map(LocalClaim::node)
        .into_iter()
        .chain(inventory.nodes.keys().map(String::as_str));
    let node = nodes.find(|node| inventory.is_ready(node)).context("no node is ready")?;
    let (mut node, mut backups) = (Node::connect(cluster, node).await?, Vec::new());
    for uid in uids {
        let snapshots: Vec<Snapshot> = node
            .run(Task::Snapshots(settings.repository(&inventory.namespace, name, &uid)))
            .await?;
        backups.extend(snapshots.iter().map(|snapshot| Backup {
            id: snapshot.id.chars().take(8).collect(),
            time: snapshot.time,
            scheduled: snapshot.is_scheduled(),
            claim_uid: uid.clone(),
            claim_deleted: uid != current,
            incomplete: !snapshot.is_complete(),
            other_cluster: foreign_writer(snapshot, &snapshots, &settings.lineage).cloned(),
        }));
    }
    backups.sort_by_key(|backup| backup.time);
    Ok(backups)
}

/// The backup that replaces a claim's lost data.
pub async fn newest(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Backup> {
    let backups = list(cluster, inventory, name, false).await?;
    ensure!(!backups.is_empty(), "the claim has no backup");
    let (newest, warning) = Backup::newest(&backups);
    if let Some(warning) = warning {
        cluster
            .report(Frame::Warning(format!("{}/{name}: {warning}", inventory.namespace)))
            .await?;
    }
    newest.cloned().context("the claim has no complete backup of this cluster")
}

pub async fn export(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Vec<String>> {
    let local = inventory.local(name)?;
    let mut node = Node::connect(cluster, local.node()).await?;
    Operation::new(cluster, "export", [local.volume])
        .run(node.run::<()>(Task::Export(subject(local))))
        .await?;
    cluster.event(local.claim, EventType::Normal, "Exported", "exported");
    Ok(Vec::new())
}
