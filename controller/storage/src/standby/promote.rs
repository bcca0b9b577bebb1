//! Continues with a standby copy after the primary has failed.

use super::group::{Group, Replicated, current_roles};
use super::status;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::{Outcome, holder, settle};
use crate::switch::Switch;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rkube_api::registry::human_duration;
use rkube_runtime::EventType;
use rkube_standby::decide::Observed;
use rkube_standby::replica::PROMOTION_TIMEOUT;
use rkube_wire::volumes::Promotion;
use rkube_wire::volumes::standby::{Failover, Report};
use rkube_wire::volumes::tasks::Task;
use std::collections::BTreeMap;
use std::time::Duration;

/// The kind of operation.
const PROMOTION: &str = "promotion";

/// A claim whose volume has standby copies.
pub fn replicated<'a>(inventory: &'a Inventory, name: &str) -> Result<LocalClaim<'a>> {
    let local = inventory.local(name)?;
    ensure!(local.roles().is_some(), "the class of claim {name} has no standby copies");
    Ok(local)
}

/// The time of the oldest of the copies on a node. `None` if the node lacks a copy of any volume.
fn copied_at(volumes: &[Observed], node: &str) -> Option<Timestamp> {
    let mut oldest = Timestamp::MAX;
    for volume in volumes {
        oldest = oldest.min(volume.copy_on(node)?.time);
    }
    Some(oldest)
}

/// Finds the node with the newest copies.
pub async fn plan(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Promotion> {
    let local = replicated(inventory, name)?;
    let from = local.node().to_owned();
    let group = Group::of(inventory, local);
    let volumes = group.observe(cluster, inventory).await;
    let has_failed =
        volumes.iter().any(|volume| volume.primary().is_none_or(|primary| primary.lost));
    ensure!(
        has_failed,
        "node {from} has the current data and responds; `rkubectl volume move {name}` switches without loss"
    );
    let mut candidates = Vec::new();
    for node in volumes.iter().flat_map(|volume| volume.reports.keys()) {
        if let Some(time) = copied_at(&volumes, node) {
            candidates.push((time, node.clone()));
        }
    }
    // Tuples are ordered by their first element, so the node's name only breaks a tie.
    let newest = candidates.into_iter().max();
    let (copied_at, to) = newest.context(
        "no node that responds has a copy; start the nodes, or restore a backup with `rkubectl volume restore`",
    )?;
    let claims = group.locals().map(|local| local.name().to_owned()).collect();
    Ok(Promotion { from, to, copied_at, claims })
}

/// Executes the plan that the user has confirmed.
pub async fn by_user(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    confirmed: Promotion,
) -> Result<Vec<String>> {
    let current = plan(cluster, inventory, name).await?;
    let has_same_nodes = current.from == confirmed.from && current.to == confirmed.to;
    let has_same_claims = current.claims == confirmed.claims;
    let loses_no_more = current.copied_at >= confirmed.copied_at;
    ensure!(
        has_same_nodes && has_same_claims && loses_no_more,
        "the copies have changed; try again"
    );
    let group = Group::of(inventory, replicated(inventory, name)?);
    promote(cluster, inventory, &group, &current.to, Duration::ZERO).await
}

/// Fails if the roles have changed, or if the primary has been silent for less than `min_silence`.
pub async fn promote(
    cluster: &Cluster,
    inventory: &Inventory,
    group: &Group<'_>,
    to: &str,
    min_silence: Duration,
) -> Result<Vec<String>> {
    // A backup on the failed node would hold the volumes until its connection times out.
    for id in group.locals().filter_map(|local| holder(local.volume)) {
        settle(cluster, id, group.names().into_iter().collect()).await?;
    }
    let switch = Switch::new(cluster, inventory, PROMOTION, group.locals().collect());
    switch.check_claims(inventory)?;
    let mut target = Node::connect(cluster, to).await?;
    let work = async {
        // From here on, the roles are fixed.
        switch.hold().await?;
        let mut paths = BTreeMap::new();
        let mut copied_at = Timestamp::MAX;
        for volume in &group.volumes {
            let roles = current_roles(cluster, &volume.name()).await?;
            ensure!(roles == volume.roles, "the roles have changed; try again");
            let report = seal(cluster, &mut target, volume, min_silence).await?;
            let copy = report.copy.context("the copy no longer exists")?;
            copied_at = copied_at.min(copy.time);
            paths.insert(volume.name(), report.path);
        }
        switch.abandon_pods(to).await?;
        switch.decide(to, paths, Outcome::Replaced).await?;
        record_failover(cluster, group, to, copied_at).await
    };
    switch.run(to, work).await
}

/// Seals a standby. If the roles are armed, returns only once the primary must have stopped its pods.
async fn seal(
    cluster: &Cluster,
    standby: &mut Node<'_>,
    volume: &Replicated<'_>,
    min_silence: Duration,
) -> Result<Report> {
    loop {
        let task = Task::Seal { volume: volume.name(), epoch: volume.roles.epoch, min_silence };
        let report: Report = standby.run(task).await?;
        ensure!(report.sealed, "the primary responds again");
        let remaining = PROMOTION_TIMEOUT.saturating_sub(report.silence);
        // A primary that is not armed never stops its pods, so waiting for it would gain nothing.
        if remaining.is_zero() || !volume.roles.armed {
            return Ok(report);
        }
        cluster.progress("waiting until the primary has stopped its pods").await?;
        tokio::time::sleep(remaining).await;
    }
}

/// Returns a line for each claim.
async fn record_failover(
    cluster: &Cluster,
    group: &Group<'_>,
    to: &str,
    copied_at: Timestamp,
) -> Result<Vec<String>> {
    let time = Timestamp::now();
    let age = human_duration(time.duration_since(copied_at).as_secs().max(0));
    let mut lines = Vec::new();
    for Replicated { local, roles } in &group.volumes {
        let from = &roles.primary;
        let message = format!(
            "continues on node {to}, because node {from} failed; writes after {copied_at:.0} ({age} ago) are lost"
        );
        cluster.event(
            local.claim,
            EventType::Warning,
            "FailedOver",
            &format!("The volume {message}"),
        );
        tracing::warn!(claim = local.name(), from, to, %copied_at, "promoted standby copy");
        let failover = Failover { time, from: from.clone(), copied_at, is_unsettled: true };
        status::update(cluster, local.claim, |status| status.failover = Some(failover.clone()))
            .await?;
        lines.push(format!("persistentvolumeclaim/{} {message}", local.name()));
    }
    Ok(lines)
}

/// Points volumes to their primary, after their roles were taken over from a node.
pub async fn follow(cluster: &Cluster, inventory: &Inventory, group: &Group<'_>) -> Result<()> {
    for volume in group.volumes.iter().filter(|volume| !volume.is_on_primary()) {
        let primary = &volume.roles.primary;
        let observed = Group { volumes: vec![volume.clone()] }.observe(cluster, inventory).await;
        let observed = &observed[0];
        let report = observed.primary().or(observed.standby()).context("no node responds")?;
        let paths = BTreeMap::from([(volume.name(), report.path.clone())]);
        let switch = Switch::new(cluster, inventory, PROMOTION, vec![volume.local]);
        let work = async {
            switch.hold().await?;
            switch.abandon_pods(primary).await?;
            switch.decide(primary, paths, Outcome::Moved).await
        };
        switch.run(primary, work).await?;
    }
    Ok(())
}
