//! Sends nodes their roles, and collects their reports.

use super::decide::Observed;
use crate::cluster::{Cluster, update};
use crate::inventory::{Inventory, Local};
use crate::node::Node;
use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use rkube_api::claims::{SWITCHING, capacity};
use rkube_api::standby::{Policy, RECORD, Record};
use rkube_report::volumes::standby::{Assignment, Report};
use rkube_report::volumes::tasks::Task;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// The volumes with standby copies that pods tie together on one node, each with its record.
#[derive(Clone)]
pub struct Group<'a>(pub Vec<(Local<'a>, Record)>);

impl<'a> Group<'a> {
    pub fn of(all: &'a Inventory, own: Local) -> Self {
        let with_record = |local: Local<'a>| Some((local, Record::of(local.volume)?));
        Group(all.group(own).into_iter().filter_map(with_record).collect())
    }

    pub fn locals(&self) -> impl Iterator<Item = Local<'a>> {
        self.0.iter().map(|(local, _)| *local)
    }

    pub fn volumes(&self) -> Vec<String> {
        self.locals().map(|local| local.volume.name_any()).collect()
    }

    /// `releases` selects the volumes whose former holders may delete their copies.
    pub fn assignments(
        &self,
        cluster: &Cluster,
        releases: impl Fn(&str, &Record) -> bool,
    ) -> Vec<Assignment> {
        let group = self.volumes().into_iter().min().unwrap_or_default();
        let address = |node: &String| Some(cluster.kubelets.find(node).ok()?.address);
        let assignment = |(local, record): &(Local, Record)| Assignment {
            volume: local.volume.name_any(),
            record: record.clone(),
            bytes: capacity(local.volume).map_or(0, |size| size.value().unsigned_abs()),
            address: record.standby.as_ref().and_then(address),
            group: group.clone(),
            release: releases(&local.volume.name_any(), record),
        };
        self.0.iter().map(assignment).collect()
    }

    pub async fn observe(&self, cluster: &Cluster, all: &Inventory) -> Vec<Observed> {
        self.with_reports(
            all,
            &mut assign(cluster, all, &self.assignments(cluster, |_, _| false)).await,
        )
    }

    /// Checks that a node has the primary's last snapshots, and returns the paths that the volumes would have there.
    pub async fn confirm(
        &self,
        cluster: &Cluster,
        all: &Inventory,
        node: &str,
    ) -> Result<BTreeMap<String, String>> {
        let path = |volume: Observed| {
            let (sent, received) = (volume.primary()?.copy.as_ref()?, volume.copy_on(node)?);
            (sent.snapshot == received.snapshot).then(|| volume.reports[node].path.clone())
        };
        let paths = self.observe(cluster, all).await.into_iter().map(path);
        let paths = self.volumes().into_iter().zip(paths).map(|(name, path)| Some((name, path?)));
        paths
            .collect::<Option<_>>()
            .with_context(|| format!("node {node} did not confirm the last copy"))
    }

    pub fn with_reports(&self, all: &Inventory, reports: &mut Reports) -> Vec<Observed> {
        let observed = |(local, record): &(Local, Record)| Observed {
            record: record.clone(),
            policy: all.class(local.claim).ok().and_then(Policy::of).unwrap_or(record.policy),
            reports: reports.remove(&local.volume.name_any()).unwrap_or_default(),
        };
        self.0.iter().map(observed).collect()
    }
}

/// By volume and node.
pub type Reports = BTreeMap<String, BTreeMap<String, Report>>;

/// Nodes that do not respond are left out.
pub async fn assign(cluster: &Cluster, all: &Inventory, assignments: &[Assignment]) -> Reports {
    let mut by_node = BTreeMap::<&String, Vec<Assignment>>::new();
    for one in assignments {
        for node in one.record.holders().filter(|node| !all.is_silent(node)) {
            by_node.entry(node).or_default().push(one.clone());
        }
    }
    let mut requests = Vec::new();
    for (node, own) in by_node {
        requests.push(async move {
            let task = Task::Assign(own.clone());
            let request =
                async { Node::connect(cluster, node).await?.run::<Vec<Report>>(task).await };
            let reports = tokio::time::timeout(REPORT_TIMEOUT, request).await;
            (node, own.into_iter().zip(reports.ok().and_then(Result::ok).unwrap_or_default()))
        });
    }
    let mut reports = Reports::new();
    for (node, own) in join_all(requests).await {
        for (assignment, report) in own {
            reports.entry(assignment.volume).or_default().insert(node.clone(), report);
        }
    }
    reports
}

/// Replaces a volume's record with the one that `change` computes from the latest. A volume that is switching has a
/// fixed record.
pub async fn update_record(
    cluster: &Cluster,
    volume: &str,
    change: impl Fn(Record) -> Option<Record>,
) -> Result<()> {
    let patch = |volume: &PersistentVolume| {
        ensure!(!volume.annotations().contains_key(SWITCHING), "the volume is switching");
        let next = change(Record::of(volume).context("the volume has no record")?);
        Ok(next.map(|next| json!({"metadata": {"annotations": {RECORD: next.text()}}})))
    };
    update(&cluster.volumes(), volume, patch).await.map(drop)
}
