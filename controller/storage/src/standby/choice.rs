//! Whether a failover would help a group's pods, and which node should have the copies.

use super::group::Group;
use crate::inventory::{Inventory, NotLocal};
use crate::placement::{self, free_bytes};
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Volume;
use kube::ResourceExt;
use rkube_api::extensions::standby::image_size;
use rkube_standby::decide::Observed;
use rkube_wire::volumes::size_text;
use std::collections::BTreeSet;

/// Why a failover would not help these claims' pods on any node.
pub fn why_pinned(inventory: &Inventory, claims: &BTreeSet<String>) -> Option<String> {
    for local in claims.iter().filter_map(|name| inventory.local(name).ok()) {
        let name = local.name();
        if local.roles().is_none() {
            return Some(format!("its pods also use claim {name}, which has no standby copy"));
        }
        if local.claim.metadata.deletion_timestamp.is_some() {
            return Some(format!("claim {name} is being deleted"));
        }
    }
    None
}

/// A volume through which these claims' pods can write to storage that other nodes also reach. The leader's caches lack
/// the containers' mounts, so only the volume's own `readOnly` counts.
pub fn shared_volume(inventory: &Inventory, claims: &BTreeSet<String>) -> Option<String> {
    inventory.users(claims).into_iter().find_map(|pod| {
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let shared = volumes.find(|volume| is_shared_and_writable(inventory, volume))?;
        Some(format!("volume {} of pod {}", shared.name, pod.name_any()))
    })
}

fn is_shared_and_writable(inventory: &Inventory, volume: &Volume) -> bool {
    if let Some(source) = &volume.persistent_volume_claim {
        let kind = inventory.find_claim(&source.claim_name).map(|claim| inventory.classify(claim));
        let is_on_one_node = matches!(kind, Some(Ok(_) | Err(NotLocal::Ephemeral)));
        return !is_on_one_node && source.read_only != Some(true);
    }
    // Nodes support no other inline volumes with remote storage.
    let is_writable_nfs = volume.nfs.as_ref().is_some_and(|nfs| nfs.read_only != Some(true));
    let is_writable_csi = volume.csi.as_ref().is_some_and(|csi| csi.read_only != Some(true));
    is_writable_nfs || is_writable_csi
}

/// Earlier fields have precedence.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Candidate<'a> {
    has_earlier_copy: bool,
    free_bytes: u64,
    name: &'a String,
}

/// A node with an earlier copy, or else the one with the most free space.
pub fn new_standby(
    inventory: &Inventory,
    group: &Group,
    claims: &BTreeSet<String>,
    volumes: &[Observed],
) -> Result<String> {
    let roles = &group.first().roles;
    let needed_bytes =
        group.volumes.iter().map(|volume| image_size(volume.bytes())).fold(0, u64::saturating_add);
    let mut candidates = Vec::new();
    let mut obstacles = Vec::new();
    for (name, node) in &inventory.nodes {
        if *name == roles.primary || Some(name) == roles.standby.as_ref() {
            continue;
        }
        let free_bytes = free_bytes(node);
        let has_earlier_copy = roles.former.contains(name) && volumes[0].reports.contains_key(name);
        if let Some(obstacle) = placement::obstacle(inventory, claims, name) {
            obstacles.push(obstacle);
        } else if free_bytes < needed_bytes && !has_earlier_copy {
            let missing = size_text(needed_bytes - free_bytes);
            obstacles.push(format!("node {name} lacks {missing} for the copy"));
        } else {
            candidates.push(Candidate { has_earlier_copy, free_bytes, name });
        }
    }
    let best = candidates.into_iter().max();
    let best =
        best.with_context(|| placement::explain("no other node can take a copy", &obstacles))?;
    Ok(best.name.clone())
}
