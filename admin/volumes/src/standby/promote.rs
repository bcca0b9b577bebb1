//! Continues with a standby copy after the primary has failed.

use super::observe::Group;
use super::status;
use crate::cluster::Cluster;
use crate::inventory::{Inventory, Local};
use crate::node::Node;
use crate::operation::{Outcome, settle};
use crate::switch::Switch;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kube::ResourceExt;
use rkube_api::claims::OPERATION;
use rkube_api::registry::human_duration;
use rkube_api::standby::Record;
use rkube_report::volumes::Promotion;
use rkube_report::volumes::replica::PROMOTION_TIMEOUT;
use rkube_report::volumes::standby::{Failover, Report};
use rkube_report::volumes::tasks::Task;
use rkube_runtime::EventType;
use rkube_streaming::link::Frame;
use std::collections::BTreeMap;
use std::time::Duration;

/// A claim whose volume has standby copies.
pub fn replicated<'a>(all: &'a Inventory, name: &str) -> Result<Local<'a>> {
    let own = all.local(name)?;
    ensure!(Record::of(own.volume).is_some(), "the class of claim {name} has no standby copies");
    Ok(own)
}

/// Finds the node with the newest copies.
pub async fn plan(cluster: &Cluster, all: &Inventory, name: &str) -> Result<Promotion> {
    let own = replicated(all, name)?;
    let (group, from) = (Group::of(all, own), own.node().to_owned());
    let volumes = group.observe(cluster, all).await;
    ensure!(
        volumes.iter().any(|volume| volume.primary().is_none_or(|primary| primary.lost)),
        "node {from} has the current data and responds; `rkubectl volume move {name}` switches without loss"
    );
    let copies = volumes.iter().flat_map(|volume| volume.reports.keys()).filter_map(|node| {
        let times = volumes.iter().map(|volume| Some(volume.copy_on(node)?.time));
        Some((times.min()??, node.clone()))
    });
    let (copied_at, to) = copies.max().context(
        "no node that responds has a copy; start the nodes, or restore a backup with `rkubectl volume restore`",
    )?;
    let claims = group.locals().map(|local| local.claim.name_any()).collect();
    Ok(Promotion { from, to, copied_at, claims })
}

/// Executes the plan that the user has confirmed.
pub async fn by_user(
    cluster: &Cluster,
    all: &Inventory,
    name: &str,
    confirmed: Promotion,
) -> Result<Vec<String>> {
    let Promotion { from, to, copied_at, claims } = plan(cluster, all, name).await?;
    let is_same = (from, &to, claims) == (confirmed.from, &confirmed.to, confirmed.claims);
    ensure!(is_same && copied_at >= confirmed.copied_at, "the copies have changed; try again");
    promote(cluster, all, &Group::of(all, replicated(all, name)?), &to, Duration::ZERO).await
}

/// Fails if a record has changed, or if the primary has been silent for less than `min_silence`.
pub async fn promote(
    cluster: &Cluster,
    all: &Inventory,
    group: &Group<'_>,
    to: &str,
    min_silence: Duration,
) -> Result<Vec<String>> {
    // A backup on the failed node would hold the volumes until its connection times out.
    for id in group.locals().filter_map(|local| local.volume.annotations().get(OPERATION)) {
        settle(cluster, id).await?;
    }
    let switch = Switch::new(cluster, all, "promotion", group.locals().collect());
    switch.check_claims(all)?;
    let mut target = Node::connect(cluster, to).await?;
    let work = async {
        switch.hold().await?;
        let (mut paths, mut copied_at) = (BTreeMap::new(), Timestamp::MAX);
        for (local, record) in &group.0 {
            let volume = local.volume.name_any();
            let current = Record::of(&cluster.volumes().get(&volume).await?);
            ensure!(current.as_ref() == Some(record), "the roles have changed; try again");
            let report = seal(cluster, &mut target, (&volume, record), min_silence).await?;
            copied_at = copied_at.min(report.copy.context("the copy no longer exists")?.time);
            paths.insert(volume, report.path);
        }
        switch.abandon_pods(to).await?;
        switch.decide(to, paths, Outcome::Replaced).await?;

        let (time, mut lines) = (Timestamp::now(), Vec::new());
        for (local, Record { primary: from, .. }) in &group.0 {
            let age = human_duration(time.duration_since(copied_at).as_secs().max(0));
            let message = format!(
                "continues on node {to}, because node {from} failed; writes after {copied_at:.0} ({age} ago) are lost"
            );
            cluster.event(
                local.claim,
                EventType::Warning,
                "FailedOver",
                &format!("The volume {message}"),
            );
            tracing::warn!(claim = local.claim.name_any(), from, to, %copied_at, "promoted standby copy");
            lines.push(format!("persistentvolumeclaim/{} {message}", local.claim.name_any()));
            let failover = Failover { time, from: from.clone(), copied_at };
            status::update(cluster, local.claim, |status| status.failover = Some(failover.clone()))
                .await?;
        }
        Ok(lines)
    };
    switch.run(to, work).await
}

/// Returns once the primary of an armed record must have stopped its pods.
async fn seal(
    cluster: &Cluster,
    node: &mut Node<'_>,
    (volume, record): (&str, &Record),
    min_silence: Duration,
) -> Result<Report> {
    loop {
        let task = Task::Seal { volume: volume.into(), epoch: record.epoch, min_silence };
        let report: Report = node.run(task).await?;
        ensure!(report.sealed, "the primary responds again");
        let remaining = PROMOTION_TIMEOUT.saturating_sub(report.silence);
        if remaining.is_zero() || !record.armed {
            return Ok(report);
        }
        cluster
            .report(Frame::Progress("waiting until the primary has stopped its pods".into()))
            .await?;
        tokio::time::sleep(remaining).await;
    }
}

/// Points a volume to the primary of its record, after the record was taken over from a node.
pub async fn follow(cluster: &Cluster, all: &Inventory, group: &Group<'_>) -> Result<()> {
    for (local, record) in group.0.iter().filter(|(local, record)| local.node() != record.primary) {
        let (switch, to) = (Switch::new(cluster, all, "promotion", vec![*local]), &record.primary);
        let reports = Group(vec![(*local, record.clone())]).observe(cluster, all).await;
        let reports =
            reports.iter().flat_map(|volume| volume.primary().into_iter().chain(volume.standby()));
        let path = reports.map(|report| report.path.clone()).next().context("no node responds")?;
        let work = async {
            switch.hold().await?;
            switch.abandon_pods(to).await?;
            let paths = BTreeMap::from([(local.volume.name_any(), path)]);
            switch.decide(to, paths, Outcome::Moved).await.map(|()| Vec::new())
        };
        switch.run(to, work).await?;
    }
    Ok(())
}
