//! Which nodes can take volumes, together with the pods that use them.
//!
//! These checks spare the user a move after which the pods cannot start. Requests and anti-affinity only rank the nodes.

use crate::cluster::Cluster;
use crate::demand::Demand;
use crate::inventory::{Inventory, NotLocal, claims_of};
use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use rkube_api::affinity::selects_node;
use rkube_api::claims::{self, LOCAL_FREE};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::extensions::standby::NODE_LABEL;
use rkube_api::object::typed::annotation;
use rkube_api::toleration::tolerates;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// How many nodes an error describes.
const MAX_OBSTACLES: usize = 3;

/// How well a node suits a claim. Earlier fields have precedence.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    has_tied_volume: bool,
    can_run_pods: bool,
    has_volume_of_group: bool,
    unwanted_neighbors: Reverse<usize>,
    /// A StatefulSet may not have created the pods of its other claims yet.
    claims_of_other_replicas: Reverse<usize>,
    free_bytes: u64,
}

/// What a node can still allocate to volumes. A node that does not report it has nothing.
pub fn free_bytes(node: &Node) -> u64 {
    annotation(&node.metadata, LOCAL_FREE).parse().unwrap_or(0)
}

/// A message with the obstacles of the first nodes.
pub fn explain(summary: &str, obstacles: &[String]) -> String {
    let mut parts = vec![summary];
    parts.extend(obstacles.iter().take(MAX_OBSTACLES).map(String::as_str));
    parts.join("; ")
}

/// Why the pods that use some claims could not follow them to the node with this name.
pub fn obstacle(inventory: &Inventory, claims: &BTreeSet<String>, name: &str) -> Option<String> {
    let Some(node) = inventory.nodes.get(name) else {
        return Some(format!("node {name} does not exist"));
    };
    if !inventory.is_ready(name) || inventory.is_cordoned(name) {
        return Some(format!("node {name} is cordoned or not ready"));
    }
    let mut existing = claims.iter().filter_map(|claim| inventory.find_claim(claim));
    let needs_btrfs = existing.any(|claim| inventory.is_replicated(claim));
    if needs_btrfs && let Some(obstacle) = obstacle_to_standby(node) {
        return Some(obstacle);
    }
    inventory.users(claims).into_iter().find_map(|pod| {
        let reason = obstacle_of_pod(inventory, pod, node)?;
        Some(format!("pod {} cannot run on node {name} because of {reason}", pod.name_any()))
    })
}

/// Why a node cannot store volumes of a class with standby copies.
pub fn obstacle_to_standby(node: &Node) -> Option<String> {
    let has_btrfs = node.labels().contains_key(NODE_LABEL);
    if has_btrfs {
        return None;
    }
    Some(format!("node {} has no btrfs; run `rkube doctor` there", node.name_any()))
}

fn obstacle_of_pod(inventory: &Inventory, pod: &Pod, node: &Node) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if !selects_node(spec, &node.name_any(), node.labels()) {
        return Some("its node selector or affinity".into());
    }
    for taint in node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()) {
        let is_tolerated =
            spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint));
        if !is_tolerated && taint.effect != "PreferNoSchedule" {
            return Some(format!("the taint {}", taint.key));
        }
    }
    let mut claims = claims_of(pod).filter_map(|name| inventory.find_claim(&name));
    let fixed = claims.find(|claim| is_fixed_elsewhere(inventory, claim, node))?;
    Some(format!("claim {}, which cannot move", fixed.name_any()))
}

/// Whether a claim's volume neither follows its pod nor is accessible from a node.
fn is_fixed_elsewhere(inventory: &Inventory, claim: &PersistentVolumeClaim, node: &Node) -> bool {
    let follows_pod = matches!(inventory.classify(claim), Ok(_) | Err(NotLocal::Ephemeral));
    let is_accessible = inventory
        .volume_of(claim)
        .is_none_or(|volume| claims::reaches(volume, &node.name_any(), node.labels()));
    !follows_pod && !is_accessible
}

/// The name of a StatefulSet's claim without the number of its replica.
fn without_ordinal(claim: &str) -> Option<&str> {
    let (stem, ordinal) = claim.rsplit_once('-')?;
    ordinal.parse::<u32>().is_ok().then_some(stem)
}

/// The node with the best [`Rank`] that can take a claim.
pub async fn choose_node<'a>(
    cluster: &Cluster,
    inventory: &'a Inventory,
    claim: &PersistentVolumeClaim,
    except: Option<&str>,
) -> Result<&'a str> {
    let tied = inventory.tied(&claim.name_any());
    let group = claim.labels().get(VOLUME_GROUP);
    let demand = Demand::read(cluster, inventory, &tied).await?;
    let stems = BTreeSet::from_iter(tied.iter().filter_map(|name| without_ordinal(name)));
    let is_of_replica =
        |claim: &str| without_ordinal(claim).is_some_and(|stem| stems.contains(stem));
    let rank = |name: &str, node: &Node| {
        let volumes_there = || inventory.locals().filter(|local| local.node() == name);
        Rank {
            has_tied_volume: volumes_there().any(|local| tied.contains(local.name())),
            can_run_pods: demand.fits(node) && !demand.has_forbidden_neighbor(node),
            has_volume_of_group: group.is_some()
                && volumes_there().any(|local| local.claim.labels().get(VOLUME_GROUP) == group),
            unwanted_neighbors: Reverse(demand.unwanted_neighbors(node)),
            claims_of_other_replicas: Reverse(
                volumes_there().filter(|local| is_of_replica(local.name())).count(),
            ),
            free_bytes: free_bytes(node),
        }
    };
    let mut candidates = Vec::from_iter(&inventory.nodes);
    candidates.retain(|(name, _)| Some(name.as_str()) != except);
    candidates.sort_by_cached_key(|(name, node)| Reverse(rank(name, node)));
    let mut obstacles = Vec::new();
    for (name, _) in candidates {
        match obstacle(inventory, &tied, name) {
            Some(obstacle) => obstacles.push(obstacle),
            None => return Ok(name),
        }
    }
    bail!(explain("no node can take the volume", &obstacles))
}
