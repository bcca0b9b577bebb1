//! Waits until a new primary has turned its copies into volumes, which it does after it has learned its role.

use super::group::Group;
use crate::cluster::{Cluster, describe};
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::is_switching;
use crate::switch::WAIT_TIMEOUT;
use anyhow::{Result, bail, ensure};
use rkube_wire::volumes::tasks::Task;
use std::time::{Duration, Instant};

pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Until then, the next command would find the data of the claim's group unreadable. The switch has succeeded, so a
/// failure is only a warning.
///
/// The group is that of the inventory from `before` the switch, which has deleted the pods that tie it together.
pub async fn wait(cluster: &Cluster, before: &Inventory, claim: &str) -> Result<()> {
    for local in Group::of(before, before.local(claim)?).locals() {
        let name = local.name();
        if let Err(error) = poll(cluster, &before.namespace, name).await {
            let cause = describe(&error);
            let warning =
                format!("failed to confirm that the new node has opened claim {name}: {cause}");
            return cluster.warn(warning).await;
        }
    }
    Ok(())
}

async fn poll(cluster: &Cluster, namespace: &str, claim: &str) -> Result<()> {
    let start = Instant::now();
    while !is_open(cluster, &Inventory::read(cluster, namespace).await?, claim).await? {
        ensure!(start.elapsed() < WAIT_TIMEOUT, "timed out; see `rkubectl why pvc/{claim}`");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn is_open(cluster: &Cluster, inventory: &Inventory, claim: &str) -> Result<bool> {
    let local = inventory.local(claim)?;
    ensure!(!is_switching(local.volume), "another operation has started");
    if let Some(failure) = failure(cluster, inventory, local).await {
        bail!(failure);
    }
    let mut node = Node::connect(cluster, local.node()).await?;
    let used_bytes: Option<u64> = node.run(Task::Measure { volume: local.volume_name() }).await?;
    Ok(used_bytes.is_some())
}

/// Sends the roles of a volume that is not switching. Returns the cause if its primary has failed to open the data.
pub async fn failure(
    cluster: &Cluster,
    inventory: &Inventory,
    local: LocalClaim<'_>,
) -> Option<String> {
    let observed = Group::observe_volume(cluster, inventory, local).await?;
    let report = observed.primary()?;
    if !report.lost {
        return None;
    }
    Some(report.error.clone().unwrap_or_else(|| "the data is missing".into()))
}
