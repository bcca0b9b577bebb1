//! Records the state of standby copies on their claims, where users without access to volumes and nodes find it.

use super::decide::{Observed, View, assess};
use crate::cluster::Cluster;
use crate::inventory::{Inventory, identity, standby_status};
use anyhow::Result;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use rkube_report::volumes::standby::{DIVERGED_TTL, Diverged, STATUS, State, Status};
use rkube_runtime::EventType;
use serde_json::json;

fn changed(claim: &PersistentVolumeClaim, change: &impl Fn(&mut Status)) -> Status {
    let new = || Status { uid: identity(claim).2.into(), ..Status::default() };
    let mut status = standby_status(claim).unwrap_or_else(new);
    change(&mut status);
    status
}

pub async fn update(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    change: impl Fn(&mut Status),
) -> Result<()> {
    if standby_status(claim) == Some(changed(claim, &change)) {
        return Ok(());
    }
    cluster
        .annotate(identity(claim), STATUS, |claim| json!(changed(claim, &change)).to_string())
        .await
}

/// What a node reported earlier stays while it exists and does not respond.
fn apply(status: &mut Status, all: &Inventory, view: &View, volume: &Observed) {
    let Observed { record, reports, .. } = volume;
    let exists = record.standby.as_ref().is_some_and(|node| all.nodes.contains_key(node));
    if volume.standby().is_some() || status.node != record.standby || !exists {
        status.copied_at = volume.standby().and_then(|standby| Some(standby.copy.as_ref()?.time));
    }
    (status.primary, status.node) = (record.primary.clone(), record.standby.clone());
    (status.state, status.message) = assess(view, volume);
    let expired = Timestamp::now() - DIVERGED_TTL;
    status.diverged.retain(|old| {
        !reports.contains_key(&old.node) && all.nodes.contains_key(&old.node) && old.time > expired
    });
    for (node, report) in reports {
        let own = report.diverged.iter().map(|time| Diverged { time: *time, node: node.clone() });
        status.diverged.extend(own);
    }
    status.diverged.sort();
}

pub async fn record(
    cluster: &Cluster,
    all: &Inventory,
    claim: &PersistentVolumeClaim,
    view: &View,
    volume: &Observed,
) -> Result<()> {
    let change = |status: &mut Status| apply(status, all, view, volume);
    let (old, new) = (standby_status(claim).unwrap_or_default(), changed(claim, &change));
    let warn = |reason, message: &str| cluster.event(claim, EventType::Warning, reason, message);
    match new.state {
        _ if new.state == old.state => {}
        State::Starting => {}
        State::Protected => {
            let message =
                format!("Node {} has a standby copy", new.node.as_deref().unwrap_or_default());
            cluster.event(claim, EventType::Normal, "Protected", &message);
        }
        State::Unprotected => warn("Unprotected", &new.message),
        State::Stranded => warn("PromotionRequired", &new.message),
    }
    for Diverged { node, .. } in new.diverged.iter().filter(|one| !old.diverged.contains(one)) {
        warn(
            "Diverged",
            &format!(
                "Node {node} keeps its former data, with writes that were not copied, for 7 days"
            ),
        );
    }
    update(cluster, claim, change).await
}
