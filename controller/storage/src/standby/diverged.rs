//! Exports and discards the data that former primaries have set aside.

use super::promote::replicated;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, LocalClaim, standby_status};
use crate::node::Node;
use anyhow::{Context, Result};
use jiff::Timestamp;
use rkube_runtime::EventType;
use rkube_wire::volumes::standby::{Diverged, Status};
use rkube_wire::volumes::tasks::Task;
use std::collections::BTreeSet;

/// The oldest first. A user can write the claim's status, but the tasks concern only the claim's own volume.
fn list(local: LocalClaim) -> Vec<Diverged> {
    standby_status(local.claim).map_or_else(Vec::new, |status| status.diverged)
}

/// Exports the data of that time, or else the newest. Times are compared in whole seconds, as they are shown.
pub async fn export(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    time: Option<Timestamp>,
) -> Result<Vec<String>> {
    let local = replicated(inventory, name)?;
    let is_selected =
        |diverged: &Diverged| time.is_none_or(|time| time.as_second() == diverged.time.as_second());
    let selected = list(local).into_iter().rfind(is_selected).with_context(|| {
        format!("claim {name} has no such diverged data; `rkubectl why pvc/{name}` lists it once the former primary is back")
    })?;
    let task = Task::ExportDiverged { volume: local.volume_name(), time: selected.time };
    Node::connect(cluster, &selected.node).await?.run::<()>(task).await?;
    cluster.event(local.claim, EventType::Normal, "Exported", "exported diverged data");
    Ok(Vec::new())
}

pub async fn discard(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Vec<String>> {
    let local = replicated(inventory, name)?;
    let nodes = BTreeSet::from_iter(list(local).into_iter().map(|diverged| diverged.node));
    let mut lines = Vec::from_iter(accept_loss(cluster, local).await?);
    if nodes.is_empty() && lines.is_empty() {
        return Ok(vec![format!("persistentvolumeclaim/{name} has no diverged data")]);
    }
    for node in nodes {
        let task = Task::DiscardDiverged { volume: local.volume_name() };
        Node::connect(cluster, &node).await?.run::<()>(task).await?;
        let done = format!("diverged data on node {node} deleted");
        cluster.event(local.claim, EventType::Normal, "Discarded", &done);
        lines.push(format!("persistentvolumeclaim/{name}: {done}"));
    }
    Ok(lines)
}

/// Settles a failover whose former primary has not returned. Returns the line for the user.
async fn accept_loss(cluster: &Cluster, local: LocalClaim<'_>) -> Result<Option<String>> {
    let failover = standby_status(local.claim).and_then(|status| status.failover);
    let Some(failover) = failover else { return Ok(None) };
    if !failover.is_unsettled {
        return Ok(None);
    }
    let settle = |status: &mut Status| {
        if let Some(recorded) = &mut status.failover
            && recorded.time == failover.time
        {
            recorded.is_unsettled = false;
        }
    };
    super::status::update(cluster, local.claim, settle).await?;
    let name = local.name();
    let from = &failover.from;
    Ok(Some(format!(
        "persistentvolumeclaim/{name}: accepted the loss of the last writes on node {from}"
    )))
}
