//! Restores, imports and moves: each fills replacements on one node, stops the pods, and switches the volumes.

use crate::cluster::{ClaimId, Cluster, wait_while};
use crate::inventory::{Inventory, LocalClaim, standby_status};
use crate::node::Node;
use crate::operation::{Outcome, PREVIOUS_NODE};
use crate::standby::group::Group;
use crate::switch::{Budgets, Switch, WAIT_TIMEOUT};
use crate::{backup, janitor, placement, settings};
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use rkube_api::claims::{self, LOCAL_PROVISIONER, SELECTED_NODE};
use rkube_api::standby::Roles;
use rkube_report::volumes::Source;
use rkube_report::volumes::tasks::Task;
use rkube_streaming::link::{Frame, Receiver};
use std::collections::BTreeMap;
use std::time::Duration;

/// The kind of operation.
pub const MOVE: &str = "move";
/// A copy that took longer is updated once more before the pods stop.
const MAX_SHORT_COPY: Duration = Duration::from_secs(5);

/// Replaces the data of one claim.
pub async fn replace(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    source: Source,
    user: &mut Receiver,
) -> Result<Vec<String>> {
    let backup = match &source {
        Source::Backup { claim, id } => {
            let backups =
                backup::list(cluster, inventory, claim, cluster.is_administrator()).await?;
            let found = backups.into_iter().find(|backup| backup.id == *id);
            let found = found.with_context(|| format!("claim {claim} has no backup {id}"))?;
            if let Some(caveat) = found.caveat() {
                cluster.report(Frame::Warning(format!("backup {id} {caveat}"))).await?;
            }
            Some((&**claim, found))
        }
        Source::BackupIfLost => Some((name, backup::newest(cluster, inventory, name).await?)),
        Source::Previous | Source::Archive => None,
    };
    provision(cluster, inventory, inventory.claim(name)?).await?;
    let inventory = &Inventory::read(cluster, &inventory.namespace).await?;
    let local = inventory.local(name)?;
    let (volume, bytes) = (|| local.volume.name_any(), size(inventory, local)?);
    let node = match local.volume.annotations().get(PREVIOUS_NODE) {
        Some(previous) if matches!(source, Source::Previous) => previous,
        _ if inventory.nodes.contains_key(local.node()) => local.node(),
        _ => placement::choose_node(inventory, local.claim, None)?,
    };
    let standby = standby_status(local.claim).unwrap_or_default();
    ensure!(
        standby.copied_at.is_none() || !matches!(source, Source::BackupIfLost),
        "the claim has a standby copy, which may be newer than its backup; run `rkubectl volume promote {name}`, or \
         choose the backup with `rkubectl volume restore {name}`"
    );
    ensure!(
        standby.diverged.iter().all(|diverged| diverged.node != node),
        "the claim's diverged data on node {node} would be replaced too; save it with `rkubectl volume export {name} \
         --diverged`, and run `rkubectl volume discard-diverged {name}`"
    );
    let switch = Switch::new(cluster, inventory, "restore", vec![local]);
    let mut target = switch.connect(node).await?;
    let work = async {
        let has_data = match node == local.node() {
            true => target.run(Task::Find { volume: volume() }).await?,
            false => inventory.nodes.contains_key(local.node()),
        };
        ensure!(!has_data || !matches!(source, Source::BackupIfLost), "the claim has its data");
        if has_data {
            switch.pods(inventory)?;
        }
        let done = if let Source::Previous = source {
            janitor::retire(&switch.operation, &mut target, &[local.volume]).await?;
            target.run::<()>(Task::Recall { volume: volume(), bytes }).await?;
            "restored from its previous data".into()
        } else if let Some((claim, backup)) = backup {
            let repository = settings::require(cluster).await?.repository(
                &inventory.namespace,
                claim,
                &backup.claim_uid,
            );
            target.run::<()>(prepare(inventory, local)?).await?;
            target
                .run::<()>(Task::Restore { volume: volume(), repository, id: backup.id.clone() })
                .await?;
            format!("restored from backup {} of {:.0}", backup.id, backup.time)
        } else {
            target.run::<()>(prepare(inventory, local)?).await?;
            target.feed(Task::Import { volume: volume() }, user).await?;
            "imported".into()
        };
        switch.hold().await?;
        // Pods that wait for lost data start by themselves.
        if has_data {
            switch.stop_pods(Budgets::Ignore).await?;
        }
        let outcome = if has_data { Outcome::Replaced } else { Outcome::Recovered };
        switch.commit(&mut target, BTreeMap::new(), outcome, &done).await
    };
    switch.run(node, work).await
}

/// Moves a claim together with the other volumes of its pods.
pub async fn relocate(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    to: Option<String>,
) -> Result<Vec<String>> {
    let (own, tied) = (inventory.local(name)?, inventory.tied(name));
    let mut replicated = Group::of(inventory, own);
    let standby = replicated.standby().map(String::from);
    let to = to.or(standby.filter(|node| placement::obstacle(inventory, &tied, node).is_none()));
    let to = to
        .as_deref()
        .map_or_else(|| placement::choose_node(inventory, own.claim, Some(own.node())), Ok)?;
    if to == own.node() {
        return Ok(vec![format!("persistentvolumeclaim/{name} is already on node {to}")]);
    }
    if let Some(obstacle) = placement::obstacle(inventory, &tied, to) {
        bail!(obstacle);
    }
    let switch = Switch::new(cluster, inventory, MOVE, inventory.group(own));
    switch.pods(inventory)?;
    let (mut source, mut target) = (switch.connect(own.node()).await?, switch.connect(to).await?);
    let plain = Vec::from_iter(switch.group.iter().filter(|own| Roles::of(own.volume).is_none()));
    let (files, snapshots) =
        (Vec::from_iter(plain.iter().map(|local| local.volume.name_any())), replicated.names());
    let work = async {
        for local in &plain {
            target.run::<()>(prepare(inventory, **local)?).await?;
        }
        replicated.make_standby(cluster, inventory, to).await?;
        let start = tokio::time::Instant::now();
        copy(&mut source, &mut target, (&files, &snapshots), false).await?;
        if start.elapsed() > MAX_SHORT_COPY {
            copy(&mut source, &mut target, (&files, &snapshots), false).await?;
        }
        switch.hold().await?;
        switch.stop_pods(Budgets::Obey).await?;
        copy(&mut source, &mut target, (&files, &snapshots), true).await?;
        let paths = replicated.confirm(cluster, inventory, to).await?;
        switch.commit(&mut target, paths, Outcome::Moved, &format!("moved to node {to}")).await
    };
    switch.run(to, work).await
}

/// Updates the target: its replacements of the first volumes, and its standby copies of the second.
async fn copy(
    source: &mut Node<'_>,
    target: &mut Node<'_>,
    (files, snapshots): (&[String], &[String]),
    last: bool,
) -> Result<()> {
    for volume in files {
        target.copy_from(source, volume, last).await?;
    }
    if !snapshots.is_empty() {
        source.run::<()>(Task::Replicate { volumes: snapshots.to_vec(), last }).await?;
    }
    Ok(())
}

/// The task that creates an empty replacement.
fn prepare(inventory: &Inventory, local: LocalClaim) -> Result<Task> {
    let volume = local.volume.name_any();
    Ok(match (size(inventory, local)?, Roles::of(local.volume)) {
        (Some(bytes), Some(_)) => Task::PrepareReplicated { volume, bytes },
        (bytes, _) => Task::Prepare { volume, bytes },
    })
}

/// The size of a replacement; `None` if it is unlimited.
fn size(inventory: &Inventory, LocalClaim { claim, volume }: LocalClaim) -> Result<Option<u64>> {
    let bytes = claims::capacity(volume)
        .max(claims::requested(claim))
        .context("the volume has no capacity")?;
    Ok((!claims::is_unlimited(inventory.class(claim)?)).then(|| bytes.value().unsigned_abs()))
}

/// Gives a volume to a claim that waits for its first pod.
async fn provision(
    cluster: &Cluster,
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
) -> Result<()> {
    if !claims::volume_name(claim).is_empty()
        || inventory.class(claim)?.provisioner != LOCAL_PROVISIONER
    {
        return Ok(());
    }
    let (node, name) = (placement::choose_node(inventory, claim, None)?, claim.name_any());
    cluster.report(Frame::Progress("creating the volume".into())).await?;
    let selected = |claim: &PersistentVolumeClaim| {
        claim.annotations().get(SELECTED_NODE).map_or(node, String::as_str).to_owned()
    };
    cluster.annotate(ClaimId::of(claim), SELECTED_NODE, selected).await?;
    let bound = wait_while(cluster.claims(&inventory.namespace), &name, WAIT_TIMEOUT, |claim| {
        claims::volume_name(claim).is_empty()
    });
    bound.await.with_context(|| format!("the claim got no volume; see `rkubectl why pvc/{name}`"))
}
