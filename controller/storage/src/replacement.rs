//! The size and the kind of the volume that a restore, an import or a move fills.

use crate::cluster::Cluster;
use crate::inventory::{Inventory, LocalClaim};
use crate::node;
use anyhow::{Context, Result};
use rkube_api::claims;
use rkube_api::quantity::Quantity;
use rkube_wire::volumes::tasks::{Inspection, SMALL_BLOCKS_BELOW_BYTES, Task};

/// The larger of a volume's capacity and its claim's request.
pub fn size(local: LocalClaim) -> Result<Quantity> {
    let capacity = claims::capacity(local.volume).context("the volume has no capacity")?;
    Ok(claims::requested(local.claim).map_or(capacity, |requested| requested.max(capacity)))
}

/// `None` if the claim's class has no limit.
pub fn limit(inventory: &Inventory, local: LocalClaim, size: Quantity) -> Result<Option<u64>> {
    let is_unlimited = claims::is_unlimited(inventory.class(local.claim)?);
    Ok(if is_unlimited { None } else { Some(size.value().unsigned_abs()) })
}

/// Examines a volume on its node. `None` if its data cannot be opened.
pub async fn inspect(cluster: &Cluster, local: LocalClaim<'_>) -> Result<Option<Inspection>> {
    let response =
        node::query(cluster, local.node(), Task::Inspect { volume: local.volume_name() }).await?;
    // The volume of a simulated node counts as an ordinary one.
    Ok(response.unwrap_or(Some(Inspection::default())))
}

/// For a volume that is about to be copied. If its data cannot be opened, the copy reports why.
pub async fn has_small_blocks(cluster: &Cluster, local: LocalClaim<'_>) -> Result<bool> {
    Ok(inspect(cluster, local).await?.is_some_and(|inspection| inspection.has_small_blocks))
}

/// The task that creates an empty replacement. `had_small_blocks` describes the volume whose files it gets.
pub fn prepare(local: LocalClaim, limit: Option<u64>, had_small_blocks: bool) -> Task {
    if let Some(bytes) = limit
        && local.roles().is_some()
    {
        return Task::PrepareReplicated { volume: local.volume_name(), bytes };
    }
    prepare_plain(local, limit, had_small_blocks)
}

/// Like [`prepare`], for a replacement that will have no standby copy.
pub fn prepare_plain(local: LocalClaim, limit: Option<u64>, had_small_blocks: bool) -> Task {
    let volume = local.volume_name();
    let would_get_large_blocks = limit.is_some_and(|bytes| bytes >= SMALL_BLOCKS_BELOW_BYTES);
    let small_blocks = had_small_blocks && would_get_large_blocks;
    Task::Prepare { volume, bytes: limit, small_blocks }
}
