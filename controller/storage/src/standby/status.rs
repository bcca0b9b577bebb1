//! Records the state of standby copies on their claims, where users without access to volumes and nodes find it.

use super::group::Group;
use crate::cluster::{ClaimId, Cluster, unless_outdated};
use crate::inventory::{Inventory, LocalClaim, standby_status};
use crate::operation::is_switching;
use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rkube_runtime::EventType;
use rkube_standby::decide::{Observed, View, assess};
use rkube_wire::volumes::standby::{Diverged, Report, STATUS, State, Status};
use serde_json::json;

/// The status that a claim has, or with which it starts.
fn current(claim: &PersistentVolumeClaim) -> Status {
    standby_status(claim)
        .unwrap_or_else(|| Status { uid: ClaimId::of(claim).uid.into(), ..Status::default() })
}

fn changed(claim: &PersistentVolumeClaim, change: &impl Fn(&mut Status)) -> Status {
    let mut status = current(claim);
    change(&mut status);
    status
}

pub async fn update(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    change: impl Fn(&mut Status),
) -> Result<()> {
    let is_up_to_date = standby_status(claim) == Some(changed(claim, &change));
    if is_up_to_date {
        return Ok(());
    }
    cluster
        .annotate(ClaimId::of(claim), STATUS, |latest| json!(changed(latest, &change)).to_string())
        .await
}

/// A claim's status with the copies and the diverged data that its nodes report now. In a restored cluster, the recorded
/// ones may be those of machines that no longer exist.
pub async fn refreshed(cluster: &Cluster, inventory: &Inventory, local: LocalClaim<'_>) -> Status {
    let mut status = current(local.claim);
    // A switch has exclusive control of the roles, which a request for reports would assign.
    if !is_switching(local.volume)
        && let Some(volume) = Group::observe_volume(cluster, inventory, local).await
    {
        apply_reports(&mut status, inventory, &volume);
    }
    status
}

/// What a node reported earlier stays while that node exists and does not respond.
fn apply_reports(status: &mut Status, inventory: &Inventory, volume: &Observed) {
    let Observed { roles, reports, .. } = volume;
    let is_unreachable = |node: &str| inventory.has_node(node) && !reports.contains_key(node);
    let has_same_standby = status.node == roles.standby;
    let keeps_time = has_same_standby && roles.standby.as_deref().is_some_and(is_unreachable);
    if !keeps_time {
        let copy = volume.standby().and_then(|standby| standby.copy.as_ref());
        status.copied_at = copy.map(|copy| copy.time);
    }
    status.primary = roles.primary.clone();
    status.node = roles.standby.clone();

    status.diverged.retain(|old| is_unreachable(&old.node));
    for (node, report) in reports {
        for time in &report.diverged {
            status.diverged.push(Diverged { time: *time, node: node.clone() });
        }
    }
    status.diverged.sort();

    if let Some(failover) = &mut status.failover {
        let is_informed = |report: &Report| match &report.roles {
            Some(known) => known.primary != failover.from,
            // A node that has lost the volume cannot show whether writes were lost.
            None => !report.diverged.is_empty(),
        };
        if reports.get(&failover.from).is_some_and(is_informed) {
            failover.is_unsettled = false;
        }
    }
}

/// Updates a claim's status, and records an event for each change that a user should know of.
pub async fn record(
    cluster: &Cluster,
    inventory: &Inventory,
    claim: &PersistentVolumeClaim,
    view: &View,
    volume: &Observed,
) -> Result<()> {
    let change = |status: &mut Status| {
        apply_reports(status, inventory, volume);
        (status.state, status.message) = assess(view, volume);
    };
    let old = current(claim);
    let new = changed(claim, &change);
    let warn = |reason, message: &str| cluster.event(claim, EventType::Warning, reason, message);
    if new.state != old.state {
        match new.state {
            State::Starting => {}
            State::Protected => {
                let message =
                    format!("Node {} has a standby copy", new.node.as_deref().unwrap_or_default());
                cluster.event(claim, EventType::Normal, "Protected", &message);
            }
            State::Unprotected => warn("Unprotected", &new.message),
            State::Stranded => warn("PromotionRequired", &new.message),
        }
    }
    for diverged in &new.diverged {
        if old.diverged.contains(diverged) {
            continue;
        }
        let node = &diverged.node;
        let message = format!(
            "Node {node} keeps its former data, with writes that were not copied, until you discard it"
        );
        warn("Diverged", &message);
    }
    update(cluster, claim, change).await
}

/// Updates the claims whose volume has no roles. If the class has standby copies, a conversion was interrupted, or the volume
/// is older than that feature. Otherwise a status remains from before a conversion.
pub async fn record_plain_volumes(cluster: &Cluster, inventory: &Inventory) -> Result<()> {
    const MESSAGE: &str = "its volume has no standby copies yet; `rkubectl volume set-class` with its class converts it";
    for local in inventory.locals().filter(|local| local.roles().is_none()) {
        if inventory.policy(local.claim).is_some() {
            let change = |status: &mut Status| {
                status.state = State::Unprotected;
                status.message = MESSAGE.into();
                status.primary = local.node().into();
            };
            update(cluster, local.claim, change).await?;
        } else if local.claim.annotations().contains_key(STATUS) {
            let version = local.claim.resource_version();
            let removal =
                json!({"metadata": {"resourceVersion": version, "annotations": {STATUS: null}}});
            let claims = cluster.claims(&inventory.namespace);
            let params = PatchParams::default();
            unless_outdated(claims.patch(local.name(), &params, &Patch::Merge(removal)).await)?;
        }
    }
    Ok(())
}
