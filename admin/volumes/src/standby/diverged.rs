//! Exports and discards the data that former primaries have set aside.

use super::promote::replicated;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, standby_status};
use crate::node::Node;
use anyhow::{Context, Result};
use jiff::Timestamp;
use kube::ResourceExt;
use rkube_report::volumes::standby::Diverged;
use rkube_report::volumes::tasks::Task;
use rkube_runtime::EventType;
use std::collections::BTreeSet;

/// The oldest first. A user can write the claim's status, but the tasks concern only the claim's own volume.
fn list(all: &Inventory, name: &str) -> Result<(String, Vec<Diverged>)> {
    let local = replicated(all, name)?;
    Ok((local.volume.name_any(), standby_status(local.claim).unwrap_or_default().diverged))
}

/// `time` is compared in whole seconds, as it is shown.
pub async fn export(
    cluster: &Cluster,
    all: &Inventory,
    name: &str,
    time: Option<Timestamp>,
) -> Result<Vec<String>> {
    let (volume, diverged) = list(all, name)?;
    let is_meant =
        |one: &Diverged| time.is_none_or(|time| time.as_second() == one.time.as_second());
    let Diverged { time, node } = diverged.into_iter().rfind(is_meant).with_context(|| {
        format!("claim {name} has no such diverged data; `rkubectl why pvc/{name}` lists it once the former primary is back")
    })?;
    Node::connect(cluster, &node).await?.run::<()>(Task::ExportDiverged { volume, time }).await?;
    cluster.event(all.claim(name)?, EventType::Normal, "Exported", "exported diverged data");
    Ok(Vec::new())
}

pub async fn discard(cluster: &Cluster, all: &Inventory, name: &str) -> Result<Vec<String>> {
    let (volume, diverged) = list(all, name)?;
    let mut lines = Vec::new();
    for node in BTreeSet::from_iter(diverged.into_iter().map(|one| one.node)) {
        let task = Task::DiscardDiverged { volume: volume.clone() };
        Node::connect(cluster, &node).await?.run::<()>(task).await?;
        let done = format!("diverged data on node {node} deleted");
        cluster.event(all.claim(name)?, EventType::Normal, "Discarded", &done);
        lines.push(format!("persistentvolumeclaim/{name}: {done}"));
    }
    if lines.is_empty() {
        lines.push(format!("persistentvolumeclaim/{name} has no diverged data"));
    }
    Ok(lines)
}
