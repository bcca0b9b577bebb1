//! Restores and imports: fills replacements on one node, stops the pods, and switches all volumes at once.
//!
//! # Guarantees
//!
//! - No pod is stopped before all replacements are filled. A failure until then leaves the present data in use.
//! - All claims of the selection get their new data or none does, and replaced data is kept; see [`crate::switch`].
//! - [`Source::BackupIfLost`] replaces nothing unless the data of every claim in the set is lost. A volume that exists and
//!   cannot be opened is not lost, and neither is one whose node does not respond.
//! - A claim keeps its [`AWAITS_RESTORE`], which prevents the start of pods, until its data has been replaced.
//! - A restore is rejected if the target node is known to have diverged data of a claim, which would be replaced too.
//! - If any volume was lost or damaged, the outcome is [`Outcome::Recovered`]. A standby then sets its copy aside, because
//!   that copy may be newer than the backup.
//!
//! # Assumptions
//!
//! - A user deletes a Node only if its data is lost. Should that machine return, its data is not retired.
//! - [`crate::selection`] decides which backups the user may read, and which claims the user has agreed to replace.

use crate::backup::shortened;
use crate::catalog::Part;
use crate::cluster::{ClaimId, Cluster, describe, update, wait_while};
use crate::inventory::{Inventory, LocalClaim, backup_status, mode, node_of};
use crate::node::Node;
use crate::operation::Outcome;
use crate::selection::{Content, Selection, select};
use crate::standby::status;
use crate::switch::{Budgets, Switch, WAIT_TIMEOUT};
use crate::{deleted, janitor, placement, replacement};
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use rkube_api::claims::{self, AWAITS_RESTORE, LOCAL_PROVISIONER, SELECTED_NODE};
use rkube_api::quantity::Quantity;
use rkube_runtime::EventType;
use rkube_streaming::link::{Lost, Receiver};
use rkube_wire::volumes::tasks::{Snapshot, Task};
use rkube_wire::volumes::{Mode, Restored, STATUS, Source, Status};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// What has become of a volume's present data.
#[derive(Clone, Copy, PartialEq)]
enum Condition {
    /// Its node was deleted, or does not have the volume.
    Lost,
    /// Its node has the volume, and cannot open it.
    Damaged,
    /// It may be in use.
    Present { has_small_blocks: bool },
}

/// One claim's part of a restore.
struct Item<'a> {
    local: LocalClaim<'a>,
    content: &'a Content,
    /// Whether its volume was created for this restore.
    is_new: bool,
}

/// Replaces the data of a claim, and that of the other claims in its set.
pub async fn replace(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    source: Source,
    from_user: &mut Receiver,
) -> Result<Vec<String>> {
    let only_if_lost = matches!(source, Source::BackupIfLost);
    if only_if_lost && !is_lost(cluster, inventory, inventory.local(name)?).await? {
        // A client restores the lost claims one by one, and an earlier one may have been in the same set.
        return skip(cluster, inventory.local(name)?).await;
    }
    let selection = select(cluster, inventory, name, &source).await?;
    let provisioned = provision(cluster, inventory, &selection).await?;

    let inventory = &Inventory::read(cluster, &inventory.namespace).await?;
    let mut items = Vec::new();
    for (claim, content) in &selection.contents {
        let local = match content {
            Content::Deleted(_) => inventory.built_in(claim)?,
            _ => inventory.local(claim)?,
        };
        items.push(Item { local, content, is_new: provisioned.contains(claim) });
    }
    let requested = inventory.built_in(name)?;
    let origin = find_origin(cluster, inventory, requested, &mut items).await?;
    let node = match &selection.node {
        Some(node) => node,
        None if inventory.has_node(origin) => origin,
        None => placement::choose_node(cluster, inventory, requested.claim, None).await?,
    };
    for item in &items {
        item.check_no_diverged_data(cluster, inventory, node).await?;
    }
    if !matches!(source, Source::Archive) {
        warn_of_other_claims(cluster, inventory, requested, &selection).await?;
    }

    let switch =
        Switch::new(cluster, inventory, "restore", items.iter().map(|item| item.local).collect());
    let restore = Restore { cluster, inventory, switch: &switch, items: &items, only_if_lost };
    let mut target = switch.connect(node).await?;
    let lines = switch.run(node, restore.execute(&mut target, from_user)).await?;
    for item in &items {
        item.release_pods(cluster).await?;
    }
    for item in &items {
        item.record(cluster).await?;
        item.raise_request(cluster).await?;
    }
    Ok(lines)
}

async fn is_lost(cluster: &Cluster, inventory: &Inventory, local: LocalClaim<'_>) -> Result<bool> {
    if !inventory.has_node(local.node()) {
        return Ok(true);
    }
    let mut node = Node::connect(cluster, local.node()).await?;
    let exists: bool = node.run(Task::Find { volume: local.volume_name() }).await?;
    Ok(!exists)
}

/// Says why a claim that is not lost stays as it is.
async fn skip(cluster: &Cluster, local: LocalClaim<'_>) -> Result<Vec<String>> {
    let name = local.name();
    let is_readable = replacement::inspect(cluster, local).await?.is_some();
    if is_readable {
        return Ok(vec![format!("persistentvolumeclaim/{name} has its data")]);
    }
    let warning = format!(
        "skipped claim {name}: its node has the volume, and cannot open it; without --lost, the command replaces it"
    );
    cluster.warn(warning).await?;
    Ok(Vec::new())
}

/// The node that has all data of the items that is not lost. Sorts the items of that node first.
///
/// A set is divided if its standby volumes were promoted without its other ones, or if a restored cluster has taken over
/// their roles from a node.
async fn find_origin<'a>(
    cluster: &Cluster,
    inventory: &Inventory,
    requested: LocalClaim<'a>,
    items: &mut [Item<'a>],
) -> Result<&'a str> {
    if items.iter().all(|item| item.local.node() == requested.node()) {
        return Ok(requested.node());
    }
    let mut present = Vec::new();
    for item in items.iter() {
        if !is_lost(cluster, inventory, item.local).await? {
            present.push(item.local);
        }
    }
    let anchor = present.first().copied().unwrap_or(requested);
    if let Some(elsewhere) = present.iter().find(|local| local.node() != anchor.node()) {
        bail!(
            "claims {} and {} belong together, but are on different nodes; move one of them, or restore each with --only",
            anchor.name(),
            elsewhere.name()
        );
    }
    items.sort_by_key(|item| item.local.node() != anchor.node());
    Ok(anchor.node())
}

async fn warn_of_other_claims(
    cluster: &Cluster,
    inventory: &Inventory,
    requested: LocalClaim<'_>,
    selection: &Selection,
) -> Result<()> {
    for member in inventory.set_of(requested) {
        let is_restored = selection.contents.contains_key(member.name());
        let is_backed_up = mode(member.claim) != Mode::None;
        if is_backed_up && !is_restored {
            let warning = format!(
                "claim {} belongs to the same pods and is not part of this restore, so its data is from another moment",
                member.name()
            );
            cluster.warn(warning).await?;
        }
    }
    Ok(())
}

/// Gives volumes to the claims that wait for their first pod, on the node of the others. Returns these claims.
async fn provision(
    cluster: &Cluster,
    inventory: &Inventory,
    selection: &Selection,
) -> Result<BTreeSet<String>> {
    let bound = selection.contents.keys().find_map(|name| inventory.local(name).ok());
    let mut common_node = bound.map(LocalClaim::node).filter(|node| inventory.has_node(node));
    let mut provisioned = BTreeSet::new();
    for (name, content) in &selection.contents {
        let claim = inventory.claim(name)?;
        if let (Content::Deleted(data), Some(node)) = (content, &selection.node)
            && deleted::bind(cluster, inventory, claim, node, data).await?
        {
            provisioned.insert(name.clone());
            continue;
        }
        let is_waiting = claims::volume_name(claim).is_empty();
        if !is_waiting || inventory.class(claim)?.provisioner != LOCAL_PROVISIONER {
            continue;
        }
        let node = match common_node {
            Some(node) => node,
            None => {
                *common_node.insert(placement::choose_node(cluster, inventory, claim, None).await?)
            }
        };
        cluster.progress("creating the volume").await?;
        // The scheduler may have selected a node meanwhile.
        let selected = |latest: &PersistentVolumeClaim| {
            latest.annotations().get(SELECTED_NODE).map_or(node, String::as_str).to_owned()
        };
        cluster.annotate(ClaimId::of(claim), SELECTED_NODE, selected).await?;
        let is_unbound = |latest: &PersistentVolumeClaim| claims::volume_name(latest).is_empty();
        wait_while(cluster.claims(&inventory.namespace), name, WAIT_TIMEOUT, is_unbound)
            .await
            .with_context(|| format!("the claim got no volume; see `rkubectl why pvc/{name}`"))?;
        provisioned.insert(name.clone());
    }
    Ok(provisioned)
}

impl Item<'_> {
    async fn check_no_diverged_data(
        &self,
        cluster: &Cluster,
        inventory: &Inventory,
        target: &str,
    ) -> Result<()> {
        let name = self.local.name();
        let diverged = status::refreshed(cluster, inventory, self.local).await.diverged;
        ensure!(
            diverged.iter().all(|diverged| diverged.node != target),
            "the diverged data of claim {name} on node {target} would be replaced too; save it with `rkubectl volume \
             export {name} --diverged`, and run `rkubectl volume discard-diverged {name}`"
        );
        Ok(())
    }

    /// The size that this very claim had at its backup, if that is larger. A claim shrinks only when it changes its
    /// class, so the cluster was then restored from objects that are older than the backup.
    fn forgotten_size(&self) -> Option<Quantity> {
        let Content::Backup { part, .. } = self.content else { return None };
        let is_same_claim = part.backup.claim_uid == ClaimId::of(self.local.claim).uid;
        let template = part.backup.template.as_ref()?;
        let has_same_class = claims::class_of_claim(self.local.claim) == Some(&template.class);
        let size_at_backup = Quantity::parse(&template.size).ok()?;
        let has_shrunk =
            claims::requested(self.local.claim).is_some_and(|request| request < size_at_backup);
        (is_same_claim && has_same_class && has_shrunk).then_some(size_at_backup)
    }

    async fn release_pods(&self, cluster: &Cluster) -> Result<()> {
        if !claims::awaits_restore(self.local.claim) {
            return Ok(());
        }
        let name = self.local.name();
        let claim = ClaimId::of(self.local.claim);
        let result = cluster.annotate(claim, AWAITS_RESTORE, |_| Value::Null).await;
        result.with_context(|| {
            format!("claim {name} is restored, but releasing its pods failed; repeat the command")
        })
    }

    /// Notes in the claim's status which backup it has got. The restore has succeeded, so a failure is only a warning.
    async fn record(&self, cluster: &Cluster) -> Result<()> {
        let Content::Backup { part, .. } = self.content else { return Ok(()) };
        let restored = Restored {
            time: Timestamp::now(),
            backup_id: part.backup.id.clone(),
            backup_time: part.backup.time,
        };
        let annotation = |latest: &PersistentVolumeClaim| {
            let mut status = Status { restored: Some(restored.clone()), ..backup_status(latest) };
            if status.last.as_ref().is_some_and(|last| last.id == part.backup.id) {
                status.verification.restore_failure = None;
            }
            json!(status).to_string()
        };
        let result = cluster.annotate(ClaimId::of(self.local.claim), STATUS, annotation).await;
        let Err(error) = result else { return Ok(()) };
        let name = self.local.name();
        let cause = describe(&error);
        cluster.warn(format!("failed to record the restore of claim {name}: {cause}")).await
    }

    /// The restore has succeeded, so a failure is only a warning.
    async fn raise_request(&self, cluster: &Cluster) -> Result<()> {
        let Some(size) = self.forgotten_size() else { return Ok(()) };
        let ClaimId { namespace, name, .. } = ClaimId::of(self.local.claim);
        let patch = json!({"spec": {"resources": {"requests": {"storage": size.to_string()}}}});
        let raise = async {
            update(&cluster.claims(namespace), name, |_| Ok(Some(patch.clone()))).await?;
            // The next operation would fail if the capacity changed under it.
            let is_smaller = |volume: &PersistentVolume| claims::capacity(volume) < Some(size);
            let expanded =
                wait_while(cluster.volumes(), &self.local.volume_name(), WAIT_TIMEOUT, is_smaller)
                    .await;
            expanded.context("the volume was not expanded in time")
        };
        let outcome = match raise.await {
            Ok(()) => "so its request was raised".into(),
            Err(error) => format!("but raising its request failed: {}", describe(&error)),
        };
        cluster.warn(format!("claim {name} had {size} at the time of its backup, {outcome}")).await
    }

    fn describe(&self) -> String {
        match self.content {
            Content::Backup { part, .. } => {
                format!("restored from backup {} of {:.0}", part.backup.id, part.backup.time)
            }
            Content::Previous(_) => "restored from its previous data".into(),
            Content::Deleted(data) => {
                format!("restored from the volume that was deleted at {:.0}", data.time)
            }
            Content::Archive => "imported".into(),
        }
    }
}

/// The steps that need exclusive use of the volumes.
struct Restore<'a> {
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    switch: &'a Switch<'a>,
    items: &'a [Item<'a>],
    only_if_lost: bool,
}

impl Restore<'_> {
    async fn execute(
        &self,
        target: &mut Node<'_>,
        from_user: &mut Receiver,
    ) -> Result<Vec<String>> {
        let mut conditions = Vec::new();
        for Item { local, .. } in self.items {
            let condition = self.condition(*local, target).await?;
            if self.only_if_lost && condition != Condition::Lost {
                bail!(
                    "claim {0} is part of the same backup, and still has data; `rkubectl volume restore {0}` replaces \
                     all of them, and --only restores one claim alone",
                    local.name()
                );
            }
            conditions.push(condition);
        }
        // Pods that wait for lost data start by themselves. Those under which it was deleted still run.
        let has_data = conditions.iter().any(|condition| *condition != Condition::Lost);
        let stops_pods = has_data || self.has_running_pods(&target.name);
        if stops_pods {
            // This fails before the download, if the pods cannot be stopped.
            self.switch.pods(self.inventory)?;
        }
        let restores_previous_data =
            self.items.iter().any(|item| matches!(item.content, Content::Previous(_)));
        if restores_previous_data {
            // The copy that a move has left on the target counts as previous data only once it is retired.
            let volumes = Vec::from_iter(self.items.iter().map(|item| item.local.volume));
            janitor::retire(&self.switch.operation, target, &volumes).await?;
        }
        for (item, condition) in self.items.iter().zip(&conditions) {
            self.fill(item, *condition, target, from_user).await?;
        }

        self.switch.hold().await?;
        let stopped_pods =
            if stops_pods { self.switch.stop_pods(Budgets::Ignore).await? } else { 0 };
        // If data is missing, a standby copy may be the newest that exists, and must be set aside.
        let had_all_data =
            conditions.iter().all(|condition| matches!(condition, Condition::Present { .. }));
        let outcome = if had_all_data { Outcome::Replaced } else { Outcome::Recovered };
        let remarks = self.switch.commit(target, BTreeMap::new(), outcome).await?;

        let mut lines = Vec::new();
        for (item, remark) in self.items.iter().zip(&remarks) {
            let done = item.describe();
            self.cluster.event(item.local.claim, EventType::Normal, "Restored", &done);
            let was_empty = item.is_new && stopped_pods == 0;
            let remark = if was_empty { "" } else { remark };
            lines.push(format!("persistentvolumeclaim/{} {done}{remark}", item.local.name()));
        }
        Ok(lines)
    }

    fn has_running_pods(&self, node: &str) -> bool {
        let claims = self.items.iter().map(|item| item.local.name().to_owned()).collect();
        self.inventory.users(&claims).into_iter().any(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            node_of(pod) == Some(node) && phase == Some("Running")
        })
    }

    async fn condition(&self, local: LocalClaim<'_>, target: &mut Node<'_>) -> Result<Condition> {
        // `find_origin` has confirmed that no other node has data.
        let is_lost_elsewhere = local.node() != self.switch.origin();
        if is_lost_elsewhere || !self.inventory.has_node(local.node()) {
            return Ok(Condition::Lost);
        }
        if local.node() != target.name {
            // Previous data on another node can be restored while the volume's own node is down.
            return Ok(Condition::Present { has_small_blocks: false });
        }
        let exists: bool = target.run(Task::Find { volume: local.volume_name() }).await?;
        if !exists {
            return Ok(Condition::Lost);
        }
        Ok(match replacement::inspect(self.cluster, local).await? {
            Some(inspection) => {
                Condition::Present { has_small_blocks: inspection.has_small_blocks }
            }
            None => Condition::Damaged,
        })
    }

    /// Notes on the claim that owns a backup that it could not be restored.
    async fn record_failure(&self, part: &Part, error: &anyhow::Error) -> Result<()> {
        let backup = &part.backup;
        // A broken connection proves nothing about the backup.
        if error.is::<Lost>() || backup.other_cluster.is_some() {
            return Ok(());
        }
        let failure = format!(
            "backup {} of {:.0} could not be restored: {}",
            backup.id,
            backup.time,
            describe(error)
        );
        let annotation = |latest: &PersistentVolumeClaim| {
            let mut status = backup_status(latest);
            status.verification.restore_failure = Some(shortened(&failure));
            json!(status).to_string()
        };
        let owner = ClaimId {
            namespace: &self.inventory.namespace,
            name: &part.claim,
            uid: &backup.claim_uid,
        };
        let Err(error) = self.cluster.annotate(owner, STATUS, annotation).await else {
            return Ok(());
        };
        self.cluster
            .warn(format!("failed to record the failed restore: {}", describe(&error)))
            .await
    }

    async fn fill(
        &self,
        item: &Item<'_>,
        condition: Condition,
        target: &mut Node<'_>,
        from_user: &mut Receiver,
    ) -> Result<()> {
        let local = item.local;
        let volume = local.volume_name();
        let present_size = replacement::size(local)?;
        let size = item.forgotten_size().map_or(present_size, |size| size.max(present_size));
        let limit = replacement::limit(self.inventory, local, size)?;
        let has_small_blocks = condition == Condition::Present { has_small_blocks: true };
        match item.content {
            Content::Previous(time) => {
                target.run(Task::Recall { volume, bytes: limit, time: *time }).await
            }
            Content::Backup { part, repository } => {
                // The snapshots of earlier versions have no such tag.
                let had_small_blocks =
                    part.snapshot.has_tag(Snapshot::SMALL_BLOCKS) || has_small_blocks;
                target.run::<()>(replacement::prepare(local, limit, had_small_blocks)).await?;
                let repository = repository.clone();
                let id = part.backup.id.clone();
                let result = target.run(Task::Restore { volume, repository, id }).await;
                if let Err(error) = &result {
                    self.record_failure(part, error).await?;
                }
                result
            }
            Content::Deleted(data) => {
                let deleted = data.volume.clone();
                target
                    .run(Task::RecallDeleted { volume, bytes: limit, deleted, time: data.time })
                    .await
            }
            Content::Archive => {
                target.run::<()>(replacement::prepare(local, limit, has_small_blocks)).await?;
                target.feed(Task::Import { volume }, from_user).await
            }
        }
    }
}
