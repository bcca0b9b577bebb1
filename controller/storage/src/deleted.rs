//! Lists, restores and erases the data of deleted claims, which nodes keep for a day.
//!
//! # Guarantees
//!
//! - Only an administrator can list, restore or erase data whose namespace has another UID than the present one of that name.
//! - A node that cannot be queried is reported as unknown, and never as empty.
//! - A claim without a volume gets a PersistentVolume without data, and is then restored like a lost one. So no pod sees it
//!   empty, it needs no space, and an interrupted restore can be repeated.
//!
//! # Assumptions
//!
//! - A PersistentVolume disappears only after its node has set the data aside.

use crate::cluster::{ClaimId, Cluster, Update, describe, update, wait_while};
use crate::inventory::{Inventory, NotLocal, claims_of};
use crate::node::{self, Node};
use crate::previous::id_of;
use crate::selection::{Content, Selection};
use anyhow::{Context, Result, ensure};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::{Api, ListParams, PostParams};
use rkube_api::claims::{self, BOUND_BY_CONTROLLER, LOCAL_NODE, SELECTED_NODE};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::extensions::provisioning::built_in_volume;
use rkube_api::object::typed::annotation;
use rkube_api::quantity::Quantity;
use rkube_api::release::{self, Release};
use rkube_wire::volumes::deleted::{Deleted, DeletedData, Listing};
use rkube_wire::volumes::tasks::Task;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a listing waits for the volumes of claims that have just been deleted.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(20);
/// Volumes count as deleted together if their times differ by no more than this.
const MAX_DELETION_SPREAD: SignedDuration = SignedDuration::from_mins(5);

/// `None` if the node is simulated.
async fn deleted_on(
    cluster: &Cluster,
    inventory: &Inventory,
    node: &str,
) -> Result<Option<Vec<DeletedData>>> {
    let object = inventory.nodes.get(node).map(AsRef::as_ref);
    release::require(Release::V0_4, "listing deleted volumes", object)?;
    node::query(cluster, node, Task::ListDeleted {}).await
}

/// The deleted volumes that the user may restore.
pub async fn list(cluster: &Cluster, inventory: &Inventory) -> Result<Listing> {
    let mut listing = Listing::default();
    for node in inventory.nodes.keys().filter(|node| !inventory.is_ready(node)) {
        listing.unknown.insert(node.clone(), "it is not ready".into());
    }
    for node in await_reclaims(cluster, inventory).await? {
        listing.unknown.insert(node, "it has yet to release the volume of a deleted claim".into());
    }
    let namespaces =
        Api::<Namespace>::all(cluster.client.clone()).list(&ListParams::default()).await?;
    let namespace_uids = BTreeSet::from_iter(namespaces.iter().filter_map(ResourceExt::uid));
    let query = |node| deleted_on(cluster, inventory, node);
    for (node, result) in node::on_ready_nodes(inventory, query).await {
        let found = result.unwrap_or_else(|error| {
            listing.unknown.insert(node.into(), describe(&error));
            None
        });
        for data in found.into_iter().flatten() {
            let namespace_uid = data.claim.owner.namespace_uid.as_ref();
            let is_of_deleted_namespace =
                !namespace_uid.is_some_and(|uid| namespace_uids.contains(uid));
            let is_permitted = !is_of_deleted_namespace || cluster.is_administrator();
            if is_permitted && inventory.covers(&data.claim.namespace) {
                let id = id_of(node, data.time);
                let with = BTreeMap::new();
                listing.volumes.push(Deleted {
                    id,
                    node: node.into(),
                    data,
                    is_of_deleted_namespace,
                    with,
                });
            }
        }
    }
    listing.volumes.sort_by_key(|deleted| deleted.data.time);
    let sets = Vec::from_iter(
        listing.volumes.iter().map(|deleted| companions(inventory, deleted, &listing)),
    );
    for (deleted, with) in listing.volumes.iter_mut().zip(sets) {
        deleted.with = with;
    }
    Ok(listing)
}

/// Waits until the volumes of deleted claims are gone. Returns the ready nodes that still have one.
async fn await_reclaims(cluster: &Cluster, inventory: &Inventory) -> Result<BTreeSet<String>> {
    let deadline = Instant::now() + RECLAIM_TIMEOUT;
    let mut late_nodes = BTreeSet::new();
    for (name, volume) in &inventory.volumes {
        let node = annotation(&volume.metadata, LOCAL_NODE);
        if !inventory.is_ready(node) || !is_being_reclaimed(cluster, inventory, volume).await? {
            continue;
        }
        let limit = deadline.saturating_duration_since(Instant::now());
        let remains = |latest: &PersistentVolume| latest.uid() == volume.uid();
        if wait_while(cluster.volumes(), name, limit, remains).await.is_err() {
            late_nodes.insert(node.to_owned());
        }
    }
    Ok(late_nodes)
}

async fn is_being_reclaimed(
    cluster: &Cluster,
    inventory: &Inventory,
    volume: &PersistentVolume,
) -> Result<bool> {
    let Some(id) = ClaimId::bound_to(volume) else { return Ok(false) };
    let policy =
        volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let is_reclaimable = claims::is_built_in(volume) && policy == Some("Delete");
    let is_its_claim = |claim: &PersistentVolumeClaim| ClaimId::of(claim).uid == id.uid;
    if !is_reclaimable
        || !inventory.covers(id.namespace)
        || inventory.claims.iter().any(is_its_claim)
    {
        return Ok(false);
    }
    // The claim may be newer than the inventory.
    let latest = cluster.claims(id.namespace).get_opt(id.name).await?;
    Ok(!latest.as_ref().is_some_and(is_its_claim))
}

/// The claims that were deleted together with one, and that its pods use or its Compose project lacks.
fn companions(
    inventory: &Inventory,
    requested: &Deleted,
    listing: &Listing,
) -> BTreeMap<String, String> {
    let claim = &requested.data.claim;
    // An inventory of all namespaces cannot tell the claims of one name apart.
    if inventory.namespace.is_empty() {
        return BTreeMap::new();
    }
    let pods = inventory.users(&inventory.tied(&claim.name));
    let used_together = BTreeSet::from_iter(pods.into_iter().flat_map(claims_of));
    let group = claim.owner.labels.get(VOLUME_GROUP);
    let distance = |other: &Deleted| other.data.time.duration_since(requested.data.time).abs();
    let mut candidates = Vec::from_iter(&listing.volumes);
    candidates.sort_by_key(|other| distance(other));
    let mut companions = BTreeMap::new();
    for other in candidates {
        let other_claim = &other.data.claim;
        let was_deleted_together = other.node == requested.node
            && other_claim.owner.namespace_uid == claim.owner.namespace_uid
            && distance(other) <= MAX_DELETION_SPREAD;
        let is_of_group = group.is_some() && other_claim.owner.labels.get(VOLUME_GROUP) == group;
        let is_missing = inventory.built_in(&other_claim.name).is_err();
        let is_needed = used_together.contains(&other_claim.name) || (is_of_group && is_missing);
        if other_claim.name != claim.name && was_deleted_together && is_needed {
            companions.entry(other_claim.name.clone()).or_insert(other.id.clone());
        }
    }
    companions
}

fn find<'a>(listing: &'a Listing, id: &str) -> Result<&'a Deleted> {
    listing.volumes.iter().find(|deleted| deleted.id == id).with_context(|| {
        let gaps = String::from_iter(listing.gaps().map(|gap| format!("; {gap}")));
        format!("found no deleted volume {id}{gaps}")
    })
}

/// `with` has the other claims that the user has agreed to replace, with the IDs of their data.
pub async fn select(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    id: &str,
    with: &BTreeMap<String, String>,
) -> Result<Selection> {
    let listing = list(cluster, inventory).await?;
    let node = &find(&listing, id)?.node;
    let mut contents = BTreeMap::new();
    let others = with.iter().map(|(claim, id)| (claim.as_str(), id.as_str()));
    for (claim, id) in others.chain([(name, id)]) {
        let deleted = find(&listing, id)?;
        ensure!(deleted.data.claim.name == claim, "{id} is not a deleted volume of claim {claim}");
        ensure!(
            deleted.node == *node,
            "the deleted volumes are on different nodes; restore each with --only"
        );
        check_fit(inventory, inventory.claim(claim)?, &deleted.data)?;
        contents.insert(claim.to_owned(), Content::Deleted(Box::new(deleted.data.clone())));
    }
    for other in inventory.tied(name).iter().filter(|other| !contents.contains_key(*other)) {
        ensure!(
            inventory.local(other)?.node() == node,
            "the data is on node {node}, and claim {other} of the same pods is not; first run `rkubectl volume move \
             {other} --to {node}`"
        );
    }
    Ok(Selection { contents, node: Some(node.clone()) })
}

/// The data keeps its kind of volume and its size, for which the claim must account.
fn check_fit(
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    data: &DeletedData,
) -> Result<()> {
    let name = claim.name_any();
    let deleted = &data.claim;
    ensure!(
        claim.metadata.deletion_timestamp.is_none(),
        "claim {name} is being deleted; wait until it is gone"
    );
    let class = inventory.class(claim)?;
    let has_same_class = class.name_any() == inventory.class_named(&deleted.class)?.name_any();
    ensure!(
        has_same_class && claims::is_block(claim) == deleted.is_block,
        "claim {name} has another class or volume mode than the deleted one; delete it, and repeat the restore with --from"
    );
    let has_other_volume = !["", &*data.volume].contains(&claims::volume_name(claim));
    ensure!(
        !(deleted.is_block && has_other_volume),
        "claim {name} already has a block volume; delete it, and repeat the restore with --from"
    );
    let is_large_enough = claims::requested(claim) >= Quantity::parse(&deleted.size).ok();
    let has_no_limit = claims::is_unlimited(class) && !deleted.is_block;
    ensure!(
        is_large_enough || has_no_limit,
        "the deleted volume has a size of {}; raise the request of claim {name} to that, and try again",
        deleted.size
    );
    Ok(())
}

/// Binds a claim that has no volume to a new PersistentVolume on `node`, which lacks its data until the restore.
/// Returns false if the claim has a volume, or is about to get one from the provisioner.
pub async fn bind(
    cluster: &Cluster,
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    node: &str,
    data: &DeletedData,
) -> Result<bool> {
    if !matches!(inventory.classify(claim), Err(NotLocal::Unbound)) {
        return Ok(false);
    }
    let ClaimId { namespace, name, uid } = ClaimId::of(claim);
    let reserve = |latest: &PersistentVolumeClaim| {
        ensure!(ClaimId::of(latest).uid == uid, "claim {name} was replaced meanwhile; try again");
        let gets_other_volume = match claims::volume_name(latest) {
            "" => latest.annotations().contains_key(SELECTED_NODE),
            named => named != data.volume,
        };
        if gets_other_volume {
            return Ok(None);
        }
        let annotations = json!({BOUND_BY_CONTROLLER: "yes", SELECTED_NODE: node});
        Ok(Some(
            json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": data.volume}}),
        ))
    };
    if update(&cluster.claims(namespace), name, reserve).await? != Update::Applied {
        return Ok(false);
    }
    let node = inventory.nodes.get(node).with_context(|| format!("node {node} does not exist"))?;
    let volume = built_in_volume(&data.volume, claim, inventory.class(claim)?, node, &data.path)?;
    cluster.volumes().create(&PostParams::default(), &volume).await?;
    Ok(true)
}

/// Erases deleted volumes, and the previous data that restores and moves of them have left on the ready nodes.
pub async fn purge(
    cluster: &Cluster,
    inventory: &Inventory,
    ids: &[String],
) -> Result<Vec<String>> {
    let listing = list(cluster, inventory).await?;
    let doomed = ids.iter().map(|id| find(&listing, id)).collect::<Result<Vec<_>>>()?;
    let volumes = Vec::from_iter(doomed.iter().map(|deleted| deleted.data.volume.clone()));
    let task = || Task::Purge { volumes: volumes.clone() };
    let holders = BTreeSet::from_iter(doomed.iter().map(|deleted| deleted.node.as_str()));
    // The holders come last, so that the command can be repeated after a failure.
    for node in inventory.nodes.keys().filter(|node| !holders.contains(node.as_str())) {
        if !listing.unknown.contains_key(node) {
            node::query::<()>(cluster, node, task()).await?;
        }
    }
    for node in holders {
        Node::connect(cluster, node).await?.run::<()>(task()).await?;
    }
    let line = |Deleted { node, data, .. }: &Deleted| {
        format!("the data of {}/{} on node {node} is erased", data.claim.namespace, data.claim.name)
    };
    Ok(doomed.into_iter().map(line).collect())
}
