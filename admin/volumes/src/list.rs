//! Lists persistent data, with its use and its backups.

use crate::backup::INHERITED;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, mode, node_of, standby_status, status};
use crate::node::Node;
use anyhow::Result;
use futures::StreamExt;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use rkube_admin::backup::volumes::Settings;
use rkube_api::claims::{capacity, is_unlimited, volume_name};
use rkube_report::volumes::tasks::Task;
use rkube_report::volumes::{Mode, Row, unclaimed_data};
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_MEASUREMENTS: usize = 4;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn rows(cluster: &Cluster, all: &Inventory) -> Result<Vec<Row>> {
    let settings = Settings::read(&cluster.client, cluster.id).await?;
    let why_disabled = match settings.filter(|settings| settings.schedule.is_some()) {
        None => Some("--backup-volumes is not set"),
        Some(settings) if settings.is_inherited_by(cluster.id) => Some(INHERITED),
        Some(_) => None,
    };
    let claims =
        Vec::from_iter(all.claims.iter().map(|claim| of_claim(cluster, all, claim, why_disabled)));
    let claims: Vec<Row> = futures::stream::iter(claims).buffered(MAX_MEASUREMENTS).collect().await;
    let others = all
        .pods
        .iter()
        .flat_map(of_pod)
        .map(|row| ((row.namespace.clone(), row.name.clone(), row.node.clone()), row));
    Ok(claims.into_iter().chain(BTreeMap::from_iter(others).into_values()).collect())
}

async fn of_claim(
    cluster: &Cluster,
    all: &Inventory,
    claim: &PersistentVolumeClaim,
    why_disabled: Option<&'static str>,
) -> Row {
    let (status, local) = (status(claim), all.classify(claim));
    let size = all
        .volumes
        .get(volume_name(claim))
        .and_then(|volume| capacity(volume))
        .map(|size| size.to_string());
    let not_covered = match local {
        Err(what) => Some(what),
        Ok(_) if why_disabled.is_some() => why_disabled,
        Ok(_) => (mode(claim) == Mode::None).then_some("rkube.dev/backup is none"),
    };
    let mut row = Row {
        namespace: claim.namespace().unwrap_or_default(),
        name: claim.name_any(),
        size: size.filter(|_| !all.class(claim).is_ok_and(is_unlimited)),
        last_backup: status.last_time(),
        failure: status.failure.map(|failure| failure.message),
        not_covered: not_covered.map(String::from),
        standby: standby_status(claim),
        ..Row::default()
    };
    let Ok(local) = local else { return row };
    (row.node, row.lost) = (Some(local.node().into()), !all.nodes.contains_key(local.node()));
    if all.is_ready(local.node()) {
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
