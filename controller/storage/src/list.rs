//! Lists persistent data, with its use and its backups.

use crate::backup::INHERITED;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, backup_status, mode, node_of, standby_status};
use crate::node::Node;
use crate::settings;
use anyhow::Result;
use futures::StreamExt;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use rkube_api::claims::{capacity, is_unlimited, volume_name};
use rkube_report::volumes::tasks::Task;
use rkube_report::volumes::{Mode, Row, unclaimed_data};
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_MEASUREMENTS: usize = 4;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn rows(cluster: &Cluster, inventory: &Inventory) -> Result<Vec<Row>> {
    let settings = settings::read(cluster).await?;
    let why_disabled = match settings.filter(|settings| settings.schedule.is_some()) {
        None => Some("--backup-volumes is not set"),
        Some(settings) if settings.is_inherited_by(&cluster.id()) => Some(INHERITED),
        Some(_) => None,
    };
    let claims = Vec::from_iter(
        inventory.claims.iter().map(|claim| of_claim(cluster, inventory, claim, why_disabled)),
    );
    let claims: Vec<Row> = futures::stream::iter(claims).buffered(MAX_MEASUREMENTS).collect().await;
    let others = inventory
        .pods
        .iter()
        .flat_map(of_pod)
        .map(|row| ((row.namespace.clone(), row.name.clone(), row.node.clone()), row));
    Ok(claims.into_iter().chain(BTreeMap::from_iter(others).into_values()).collect())
}

async fn of_claim(
    cluster: &Cluster,
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    why_disabled: Option<&'static str>,
) -> Row {
    let (status, local) = (backup_status(claim), inventory.classify(claim));
    let size = inventory
        .volumes
        .get(volume_name(claim))
        .and_then(|volume| capacity(volume))
        .map(|size| size.to_string());
    let not_covered = match local {
        Err(kind) => Some(kind.to_string()),
        Ok(_) if why_disabled.is_some() => why_disabled.map(String::from),
        Ok(_) => (mode(claim) == Mode::None).then(|| "rkube.dev/backup is none".into()),
    };
    let mut row = Row {
        namespace: claim.namespace().unwrap_or_default(),
        name: claim.name_any(),
        size: size.filter(|_| !inventory.class(claim).is_ok_and(is_unlimited)),
        last_backup: status.last_time(),
        failure: status.failure.map(|failure| failure.message),
        not_covered,
        standby: standby_status(claim),
        ..Row::default()
    };
    let Ok(local) = local else { return row };
    (row.node, row.lost) = (Some(local.node().into()), !inventory.nodes.contains_key(local.node()));
    if inventory.is_ready(local.node()) {
        let measure = async {
            let mut node = Node::connect(cluster, local.node()).await?;
            row.lost = !node.run::<bool>(Task::Find { volume: local.volume.name_any() }).await?;
            row.used_bytes = node.run(Task::Measure { volume: local.volume.name_any() }).await?;
            anyhow::Ok(())
        };
        // The row then shows the use as unknown.
        let _ = tokio::time::timeout(MEASURE_TIMEOUT, measure).await;
    }
    row
}

fn of_pod(pod: &Pod) -> Vec<Row> {
    let row = |name: String| {
        let (node, what) = match name.starts_with('/') {
            true => (node_of(pod), "a hostPath; for Compose, set RKUBE_COMPOSE_BINDS=upload"),
            false => (None, "an NFS volume"),
        };
        let (namespace, node) = (pod.namespace().unwrap_or_default(), node.map(String::from));
        Row { namespace, name, node, not_covered: Some(what.into()), ..Row::default() }
    };
    unclaimed_data(&serde_json::json!(pod.spec)).map(row).collect()
}
