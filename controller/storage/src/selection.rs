//! Determines which claims a restore concerns, and what each of them gets. Changes nothing.

use crate::catalog::{Catalog, Part, Set};
use crate::cluster::{Cluster, describe};
use crate::inventory::Inventory;
use crate::operation::PREVIOUS_NODE;
use crate::standby::status;
use crate::{deleted, previous};
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use kube::ResourceExt;
use rkube_wire::volumes::deleted::DeletedData;
use rkube_wire::volumes::tasks::Repository;
use rkube_wire::volumes::{Backup, Source};
use std::collections::BTreeMap;

const CHANGED: &str = "the claims that belong to it have changed; try again";

/// What replaces the data of one claim.
pub enum Content {
    Backup {
        part: Box<Part>,
        repository: Repository,
    },
    /// The previous data of that time, or else the newest.
    Previous(Option<Timestamp>),
    Deleted(Box<DeletedData>),
    Archive,
}

#[derive(Default)]
pub struct Selection {
    /// By claim.
    pub contents: BTreeMap<String, Content>,
    /// The node that has the previous or deleted data.
    pub node: Option<String>,
}

impl Selection {
    fn of_backups(catalog: &Catalog, parts: impl IntoIterator<Item = (String, Part)>) -> Self {
        let mut selection = Selection::default();
        for (claim, part) in parts {
            let repository = catalog.repository(&part.claim, &part.backup.claim_uid);
            selection.contents.insert(claim, Content::Backup { part: Box::new(part), repository });
        }
        selection
    }

    fn of_set(catalog: &Catalog, set: Set) -> Self {
        let parts = std::iter::once(set.requested).chain(set.counterparts);
        Self::of_backups(catalog, parts.map(|part| (part.claim.clone(), part)))
    }

    fn of_previous(
        node: &str,
        times: impl IntoIterator<Item = (String, Option<Timestamp>)>,
    ) -> Self {
        let contents = times.into_iter().map(|(claim, time)| (claim, Content::Previous(time)));
        Selection { contents: contents.collect(), node: Some(node.into()) }
    }
}

pub async fn select(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    source: &Source,
) -> Result<Selection> {
    match source {
        Source::Archive => {
            Ok(Selection { contents: [(name.into(), Content::Archive)].into(), node: None })
        }
        Source::Backup { claim, id } => one_backup(cluster, inventory, name, claim, id).await,
        Source::BackupSet { id, with } => backup_set(cluster, inventory, name, id, with).await,
        Source::BackupIfLost => newest_set(cluster, inventory, name).await,
        Source::Previous => newest_previous(cluster, inventory, name).await,
        Source::PreviousSet { id, with } => previous_set(cluster, inventory, name, id, with).await,
        Source::Deleted { id, with } => deleted::select(cluster, inventory, name, id, with).await,
    }
}

async fn warn_of_caveat(cluster: &Cluster, backup: &Backup) -> Result<()> {
    match backup.caveat() {
        Some(caveat) => cluster.warn(format!("backup {} {caveat}", backup.id)).await,
        None => Ok(()),
    }
}

/// A backup of the claim `origin`, for the claim `name` alone.
async fn one_backup(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    origin: &str,
    id: &str,
) -> Result<Selection> {
    let catalog = Catalog::open(cluster, inventory).await?;
    let parts = catalog.parts(origin, cluster.is_administrator()).await?;
    let part = parts.into_iter().find(|part| part.backup.id == id);
    let part = part.with_context(|| format!("claim {origin} has no backup {id}"))?;
    warn_of_caveat(cluster, &part.backup).await?;
    Ok(Selection::of_backups(&catalog, [(name.into(), part)]))
}

/// `confirmed` has the other claims that the user has agreed to replace.
async fn backup_set(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    id: &str,
    confirmed: &[String],
) -> Result<Selection> {
    let catalog = Catalog::open(cluster, inventory).await?;
    let sets = catalog.sets(name, cluster.is_administrator()).await?;
    let set = sets.into_iter().find(|set| set.requested.backup.id == id);
    let set = set.with_context(|| format!("claim {name} has no backup {id}"))?;
    ensure!(set.requested.backup.companions() == confirmed, CHANGED);
    warn_of_caveat(cluster, &set.requested.backup).await?;
    Ok(Selection::of_set(&catalog, set))
}

/// The newest moment of which all claims of a set have a complete backup, unless anything newer may exist.
async fn newest_set(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Selection> {
    let catalog = Catalog::open(cluster, inventory).await?;
    let with_namesakes = false;
    let sets = catalog.sets(name, with_namesakes).await?;
    let backups = Vec::from_iter(sets.iter().map(|set| &set.requested.backup));
    let (newest, warning) = Backup::newest(&backups);
    if let Some(warning) = warning {
        cluster.warn(format!("{}/{name}: {warning}", inventory.namespace)).await?;
    }
    check_no_standby_copy(cluster, inventory, name, newest.map(|backup| backup.time)).await?;
    let Some(newest) = newest.cloned() else {
        check_no_later_claim(cluster, inventory, &catalog, name, Timestamp::MIN).await?;
        ensure!(!sets.is_empty(), "the claim has no backup");
        bail!(
            "the claim has no complete backup of this cluster; see `rkubectl volume backups {name}`"
        );
    };
    check_no_later_claim(cluster, inventory, &catalog, name, newest.time).await?;
    for companion in newest.companions() {
        check_no_standby_copy(cluster, inventory, &companion, Some(newest.time)).await?;
        check_no_later_claim(cluster, inventory, &catalog, &companion, newest.time).await?;
    }
    let set = sets.into_iter().find(|set| set.requested.backup.id == newest.id).context(CHANGED)?;
    Ok(Selection::of_set(&catalog, set))
}

/// The user chooses between a copy and a backup, because their times may be from different clocks.
async fn check_no_standby_copy(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    backup_time: Option<Timestamp>,
) -> Result<()> {
    let Ok(local) = inventory.classify(inventory.claim(name)?) else { return Ok(()) };
    let Some(copied_at) = status::refreshed(cluster, inventory, local).await.copied_at else {
        return Ok(());
    };
    let copy = format!("claim {name} has a standby copy from {copied_at:.0}");
    let promote = format!("`rkubectl volume promote {name}`");
    match backup_time {
        Some(backup_time) => bail!(
            "{copy}, and a backup from {backup_time:.0}; continue with the copy by {promote}, or with the backup by \
             `rkubectl volume restore {name}`"
        ),
        None => bail!("{copy}, and no complete backup; continue with the copy by {promote}"),
    }
}

/// A cluster that was restored from older objects may have a claim that had been deleted and created again since.
async fn check_no_later_claim(
    cluster: &Cluster,
    inventory: &Inventory,
    catalog: &Catalog<'_>,
    name: &str,
    backup_time: Timestamp,
) -> Result<()> {
    let created = inventory.claim(name)?.metadata.creation_timestamp.as_ref();
    let since = created.map_or(backup_time, |created| created.0.max(backup_time));
    let namesakes = match catalog.of_namesakes(name).await {
        Ok(namesakes) => namesakes,
        Err(error) => {
            let cause = describe(&error);
            let warning = format!("failed to look for a later claim named {name}: {cause}");
            return cluster.warn(warning).await;
        }
    };
    let backups = namesakes.into_iter().map(|part| part.backup);
    let later = backups.filter(|backup| backup.time > since && backup.caveat().is_none());
    let Some(Backup { id, time, .. }) = later.max_by_key(|backup| backup.time) else {
        return Ok(());
    };
    let namespace = &inventory.namespace;
    ensure!(
        cluster.is_administrator(),
        "a later claim named {name} has newer backups, which an administrator can restore"
    );
    bail!(
        "a later claim named {name} has a newer backup, of {time:.0}; restore it with `rkubectl volume restore -n \
         {namespace} {name} --from {id}`, or omit --from to get the older data of this claim"
    )
}

/// Undoes the last restore, import or move.
async fn newest_previous(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
) -> Result<Selection> {
    let requested = inventory.local(name)?;
    let previous_node = requested.volume.annotations().get(PREVIOUS_NODE);
    let node = previous_node.map_or(requested.node(), String::as_str);
    let changes_node = node != requested.node();
    if changes_node {
        // The node may not have retired its copies yet, so they cannot be listed.
        let mut times = Vec::new();
        for member in inventory.set_of(requested) {
            let previous_node = member.volume.annotations().get(PREVIOUS_NODE);
            let has_same_origin = previous_node.is_some_and(|previous| previous == node);
            ensure!(
                has_same_origin,
                "claim {} belongs to the same pods, and has no previous data on node {node}; see `rkubectl volume \
                 backups {name}`",
                member.name()
            );
            times.push((member.name().to_owned(), None));
        }
        return Ok(Selection::of_previous(node, times));
    }
    let mut times = vec![(name.to_owned(), None)];
    if inventory.is_ready(node)
        && let Some(mut sets) = previous::on_node(cluster, inventory, requested, node).await?
        && let Some(newest) = sets.pop()
    {
        times.extend(newest.companions.into_iter().map(|(claim, time)| (claim, Some(time))));
    }
    Ok(Selection::of_previous(node, times))
}

/// `confirmed` has the other claims that the user has agreed to replace, which may be fewer than those of the set.
async fn previous_set(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    id: &str,
    confirmed: &[String],
) -> Result<Selection> {
    let sets = previous::sets(cluster, inventory, inventory.local(name)?).await?;
    let set = sets.into_iter().find(|set| set.id() == id);
    let set = set.with_context(|| format!("claim {name} has no previous data {id}"))?;
    let mut times = vec![(name.to_owned(), Some(set.time))];
    for claim in confirmed {
        let time = set.companions.get(claim).context(CHANGED)?;
        times.push((claim.clone(), Some(*time)));
    }
    Ok(Selection::of_previous(&set.node, times))
}
