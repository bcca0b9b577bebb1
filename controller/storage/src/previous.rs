//! Lists the data that restores, imports and moves have replaced. Nodes keep it for a day.

use crate::cluster::{Cluster, describe};
use crate::inventory::{Inventory, LocalClaim};
use crate::node;
use anyhow::{Context, Result};
use jiff::Timestamp;
use rkube_wire::volumes::tasks::Task;
use rkube_wire::volumes::{Backup, Counterpart};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The previous data of claims that belong together, on one node.
pub struct PreviousSet {
    pub node: String,
    /// When the data of the claim for which it was listed was replaced.
    pub time: Timestamp,
    /// That time for each of the other claims.
    pub companions: BTreeMap<String, Timestamp>,
    /// The claims whose pods would have to follow to the node, and which have no previous data there.
    pub lacks: Vec<String>,
}

/// Identifies the data that a node has set aside at a time. It looks like the ID of a backup, and need only be stable between
/// a list and a restore.
pub fn id_of(node: &str, time: Timestamp) -> String {
    let mut hasher = DefaultHasher::new();
    (node, time).hash(&mut hasher);
    format!("{:08x}", hasher.finish() >> 32)
}

impl PreviousSet {
    pub fn id(&self) -> String {
        id_of(&self.node, self.time)
    }
}

/// The sets on one node in which a claim has a part, the newest last. `None` if the node cannot list them.
pub async fn on_node(
    cluster: &Cluster,
    inventory: &Inventory,
    requested: LocalClaim<'_>,
    node: &str,
) -> Result<Option<Vec<PreviousSet>>> {
    let task =
        Task::ListPrevious { volumes: inventory.locals().map(LocalClaim::volume_name).collect() };
    let Some(times) = node::query::<Vec<Vec<Timestamp>>>(cluster, node, task).await? else {
        return Ok(None);
    };
    let mut times = BTreeMap::from_iter(inventory.locals().map(LocalClaim::name).zip(times));
    let requested_times =
        times.remove(requested.name()).context("the node did not report every volume")?;
    let changes_node = node != requested.node();
    let mut sets = Vec::new();
    for time in requested_times {
        let mut set =
            PreviousSet { node: node.into(), time, companions: BTreeMap::new(), lacks: Vec::new() };
        // Volumes that were replaced together have the same time.
        for (claim, times_of_claim) in &times {
            if times_of_claim.contains(&time) {
                set.companions.insert(claim.to_string(), time);
            }
        }
        // Those that were moved away together were retired one by one, and must return together.
        for member in inventory.set_of(requested) {
            if !changes_node || member.name() == requested.name() {
                continue;
            }
            let candidates = times.get(member.name()).into_iter().flatten();
            match candidates.min_by_key(|candidate| candidate.duration_since(time).abs()) {
                Some(nearest) => _ = set.companions.insert(member.name().into(), *nearest),
                None => set.lacks.push(member.name().into()),
            }
        }
        sets.push(set);
    }
    Ok(Some(sets))
}

/// The sets on all nodes that are ready, the newest last. The user gets a warning for a node that does not respond.
pub async fn sets(
    cluster: &Cluster,
    inventory: &Inventory,
    requested: LocalClaim<'_>,
) -> Result<Vec<PreviousSet>> {
    let results =
        node::on_ready_nodes(inventory, |node| on_node(cluster, inventory, requested, node)).await;
    let mut sets = Vec::new();
    for (node, result) in results {
        match result {
            Ok(found) => sets.extend(found.into_iter().flatten()),
            Err(error) => {
                let cause = describe(&error);
                let warning = format!("failed to list the previous data on node {node}: {cause}");
                cluster.warn(warning).await?;
            }
        }
    }
    sets.sort_by_key(|set| set.time);
    Ok(sets)
}

/// A claim without a built-in volume has no previous data.
pub async fn list(cluster: &Cluster, inventory: &Inventory, claim: &str) -> Result<Vec<Backup>> {
    let Ok(requested) = inventory.local(claim) else { return Ok(Vec::new()) };
    let to_backup = |set: PreviousSet| Backup {
        id: set.id(),
        time: set.time,
        claim_uid: requested.claim.metadata.uid.clone().unwrap_or_default(),
        with: set
            .companions
            .into_keys()
            .map(|claim| Counterpart { claim, template: None })
            .collect(),
        lacks: set.lacks,
        previous_on: Some(set.node),
        ..Backup::default()
    };
    Ok(sets(cluster, inventory, requested).await?.into_iter().map(to_backup).collect())
}
