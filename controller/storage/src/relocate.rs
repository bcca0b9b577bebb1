//! Moves volumes to another node.

use crate::cluster::Cluster;
use crate::copier::Copier;
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::Outcome;
use crate::standby::group::Group;
use crate::switch::Switch;
use crate::{placement, replacement};
use anyhow::{Result, bail};
use rkube_runtime::EventType;

/// The kind of operation.
pub const MOVE: &str = "move";

/// Moves a claim together with the other volumes of its pods: to the node `to`, or else to their standby, or else to any.
pub async fn relocate(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    to: Option<String>,
) -> Result<Vec<String>> {
    let requested = inventory.local(name)?;
    let tied = inventory.tied(name);
    let mut replicated = Group::of(inventory, requested);
    let suitable_standby =
        replicated.standby().filter(|node| placement::obstacle(inventory, &tied, node).is_none());
    let to = match to.as_deref().or(suitable_standby) {
        Some(node) => node,
        None => {
            placement::choose_node(cluster, inventory, requested.claim, Some(requested.node()))
                .await?
        }
    };
    // The name may be borrowed from the roles, which the move changes.
    let to = &to.to_owned();
    if to == requested.node() {
        return Ok(vec![format!("persistentvolumeclaim/{name} is already on node {to}")]);
    }
    if let Some(obstacle) = placement::obstacle(inventory, &tied, to) {
        bail!(obstacle);
    }
    let group = inventory.group(requested);
    let switch = Switch::new(cluster, inventory, MOVE, group.clone());
    // This fails before the copy, if the pods cannot be stopped.
    switch.pods(inventory)?;
    let plain = Vec::from_iter(group.iter().filter(|local| local.roles().is_none()));
    let mut copier = Copier {
        source: switch.connect(requested.node()).await?,
        target: switch.connect(to).await?,
        plain: plain.iter().map(|local| local.volume_name()).collect(),
        replicated: replicated.names(),
    };
    let work = async {
        for local in &plain {
            prepare(cluster, inventory, **local, &mut copier.target).await?;
        }
        replicated.make_standby(cluster, inventory, to).await?;
        copier.run(&switch).await?;
        let paths = replicated.confirm(cluster, inventory, to).await?;
        let remarks = switch.commit(&mut copier.target, paths, Outcome::Moved).await?;

        let done = format!("moved to node {to}");
        let mut lines = Vec::new();
        for (local, remark) in group.iter().zip(remarks) {
            cluster.event(local.claim, EventType::Normal, "Moved", &done);
            lines.push(format!("persistentvolumeclaim/{} {done}{remark}", local.name()));
        }
        Ok(lines)
    };
    switch.run(to, work).await
}

async fn prepare(
    cluster: &Cluster,
    inventory: &Inventory,
    local: LocalClaim<'_>,
    target: &mut Node<'_>,
) -> Result<()> {
    let limit = replacement::limit(inventory, local, replacement::size(local)?)?;
    let has_small_blocks = replacement::has_small_blocks(cluster, local).await?;
    target.run(replacement::prepare(local, limit, has_small_blocks)).await
}
