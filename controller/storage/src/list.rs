//! Lists persistent data, with its use and its backups.

use crate::activity;
use crate::backup::{INHERITED, REJECTED, status_at};
use crate::cluster::{ClaimId, Cluster};
use crate::inventory::{Inventory, LocalClaim, backup_status, mode, node_of, standby_status};
use crate::node::Node;
use crate::operation::is_switching;
use crate::settings;
use crate::standby::opening;
use anyhow::Result;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use rkube_api::claims::{LOCAL_NODE, awaits_restore, capacity, is_unlimited};
use rkube_api::object::typed::annotation;
use rkube_wire::volumes::settings::{Settings, Suspension};
use rkube_wire::volumes::tasks::Task;
use rkube_wire::volumes::{Mode, Row, unclaimed_data};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const MAX_MEASUREMENTS: usize = 4;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node gets to turn a promoted copy into the volume.
const OPENING_TIME: Duration = Duration::from_secs(5);

pub async fn rows(cluster: &Cluster, inventory: &Inventory) -> Result<Vec<Row>> {
    let settings = settings::read(cluster).await?;
    let why_disabled = why_disabled(cluster, settings.as_ref());
    let destination = settings.as_ref().map(Settings::destination);
    let mut measurements = Vec::new();
    for claim in &inventory.claims {
        let row = of_claim(inventory, claim, destination.as_deref(), why_disabled);
        measurements.push(measured(cluster, inventory, claim, row));
    }
    let mut rows: Vec<Row> =
        futures::stream::iter(measurements).buffered(MAX_MEASUREMENTS).collect().await;
    let mut unclaimed = BTreeMap::new();
    for row in inventory.pods.iter().flat_map(of_pod) {
        unclaimed.insert((row.namespace.clone(), row.name.clone(), row.node.clone()), row);
    }
    rows.extend(unclaimed.into_values());
    Ok(rows)
}

fn why_disabled<'a>(cluster: &Cluster, settings: Option<&'a Settings>) -> Option<&'a str> {
    let Some(settings) = settings.filter(|settings| settings.is_enabled()) else {
        return Some("backups of volumes are not enabled");
    };
    match &settings.suspension {
        _ if settings.is_inherited_by(&cluster.id()) => Some(INHERITED),
        Some(Suspension::Unconfirmed(cause)) => Some(cause),
        Some(Suspension::Rejected) => Some(REJECTED),
        None => None,
    }
}

/// Only backups at the present `destination` count, because no others can be restored.
fn of_claim(
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    destination: Option<&str>,
    why_disabled: Option<&str>,
) -> Row {
    let status = match destination {
        Some(destination) => status_at(claim, destination),
        None => backup_status(claim),
    };
    let local = inventory.classify(claim);
    let not_covered = match (local, why_disabled) {
        (Err(kind), _) => Some(kind.to_string()),
        (Ok(_), Some(reason)) => Some(reason.into()),
        (Ok(_), None) if awaits_restore(claim) => Some("it waits for a restore".into()),
        (Ok(_), None) if mode(claim) == Mode::None => Some("rkube.dev/backup is none".into()),
        (Ok(_), None) => None,
    };
    let has_limit = !inventory.class(claim).is_ok_and(is_unlimited);
    let size = if has_limit { inventory.volume_of(claim).and_then(capacity) } else { None };
    let node = local.ok().map(LocalClaim::node);
    Row {
        namespace: ClaimId::of(claim).namespace.into(),
        name: claim.name_any(),
        node: node.map(String::from),
        size: size.map(|size| size.to_string()),
        used_bytes: None,
        unreadable: false,
        lost: node.is_some_and(|node| !inventory.has_node(node)),
        node_not_ready: node
            .is_some_and(|node| inventory.has_node(node) && !inventory.is_ready(node)),
        last_backup: status.last_time(),
        problem: status.defect().map(String::from),
        last_verified: status.verification.verified,
        failure: status.failure.map(|failure| failure.message),
        not_covered,
        standby: standby_status(claim),
        activities: activity::of_claim(claim, inventory.volume_of(claim), Timestamp::now()),
    }
}

/// Adds what the claim's node reports. If that fails, the row shows the use as unknown.
async fn measured(
    cluster: &Cluster,
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    mut row: Row,
) -> Row {
    let Ok(local) = inventory.classify(claim) else { return row };
    if inventory.is_ready(local.node()) {
        let measurement = measure(cluster, inventory, local, &mut row);
        let _ = tokio::time::timeout(MEASURE_TIMEOUT, measurement).await;
    }
    row
}

/// During a switch, the data leaves one node before another has opened it. It is then neither lost nor unreadable.
async fn measure(
    cluster: &Cluster,
    inventory: &Inventory,
    local: LocalClaim<'_>,
    row: &mut Row,
) -> Result<()> {
    let mut node = Node::connect(cluster, local.node()).await?;
    let start = Instant::now();
    loop {
        let exists: bool = node.run(Task::Find { volume: local.volume_name() }).await?;
        row.used_bytes = node.run(Task::Measure { volume: local.volume_name() }).await?;
        if row.used_bytes.is_some() || is_in_transit(cluster, local).await? {
            return Ok(());
        }
        let may_be_promoted = exists && local.roles().is_some() && start.elapsed() < OPENING_TIME;
        if !may_be_promoted || opening::failure(cluster, inventory, local).await.is_some() {
            row.lost = !exists;
            row.unreadable = exists;
            return Ok(());
        }
        tokio::time::sleep(opening::POLL_INTERVAL).await;
    }
}

/// Whether a volume is switching, or has switched to another node since the inventory was read.
async fn is_in_transit(cluster: &Cluster, local: LocalClaim<'_>) -> Result<bool> {
    let latest = cluster.volumes().get(&local.volume_name()).await?;
    let has_moved = annotation(&latest.metadata, LOCAL_NODE) != local.node();
    Ok(has_moved || is_switching(&latest))
}

fn of_pod(pod: &Pod) -> Vec<Row> {
    let row = |name: String| {
        let is_host_path = name.starts_with('/');
        let node = if is_host_path { node_of(pod) } else { None };
        let reason = if is_host_path { "a hostPath" } else { "an NFS volume" };
        Row {
            namespace: pod.namespace().unwrap_or_default(),
            name,
            node: node.map(String::from),
            not_covered: Some(reason.into()),
            ..Row::default()
        }
    };
    unclaimed_data(&serde_json::json!(pod)).map(row).collect()
}
