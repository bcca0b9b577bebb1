//! The volumes that are copied together: sends their nodes the roles, and collects the reports.

use crate::cluster::{Cluster, update};
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::is_switching;
use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1::PersistentVolume;
use rkube_api::claims::capacity;
use rkube_api::extensions::standby::{ROLES, Roles};
use rkube_standby::decide::Observed;
use rkube_wire::volumes::standby::{Assignment, Report};
use rkube_wire::volumes::tasks::Task;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
const NO_ROLES: &str = "the volume has no standby copies";

/// A volume with standby copies.
#[derive(Clone)]
pub struct Replicated<'a> {
    pub local: LocalClaim<'a>,
    pub roles: Roles,
}

impl Replicated<'_> {
    /// The volume's name.
    pub fn name(&self) -> String {
        self.local.volume_name()
    }

    pub fn bytes(&self) -> u64 {
        capacity(self.local.volume).map_or(0, |size| size.value().unsigned_abs())
    }

    /// False after the roles were taken over from a node, until the volume points to their primary.
    pub fn is_on_primary(&self) -> bool {
        self.local.node() == self.roles.primary
    }
}

/// The volumes with standby copies that pods tie together on one node.
pub struct Group<'a> {
    pub volumes: Vec<Replicated<'a>>,
}

/// By volume and node.
pub type Reports = BTreeMap<String, BTreeMap<String, Report>>;

impl<'a> Group<'a> {
    /// Empty only if the claim itself has no standby copies.
    pub fn of(inventory: &'a Inventory, local: LocalClaim) -> Self {
        let replicated = |local: LocalClaim<'a>| Some(Replicated { local, roles: local.roles()? });
        Group { volumes: inventory.group(local).into_iter().filter_map(replicated).collect() }
    }

    /// The volume that stands for a group which is not empty.
    pub fn first(&self) -> &Replicated<'a> {
        &self.volumes[0]
    }

    pub fn locals(&self) -> impl Iterator<Item = LocalClaim<'a>> {
        self.volumes.iter().map(|volume| volume.local)
    }

    pub fn names(&self) -> Vec<String> {
        self.volumes.iter().map(Replicated::name).collect()
    }

    /// The first standby of any volume. A volume that has just joined the group may have another, or none.
    pub fn standby(&self) -> Option<&str> {
        self.volumes.iter().find_map(|volume| volume.roles.standby.as_deref())
    }

    /// These assignments release no former holder.
    pub fn assignments(&self, cluster: &Cluster) -> Vec<Assignment> {
        let Some(group) = self.names().into_iter().min() else { return Vec::new() };
        let mut assignments = Vec::new();
        for volume in &self.volumes {
            let standby = volume.roles.standby.as_ref();
            assignments.push(Assignment {
                volume: volume.name(),
                roles: volume.roles.clone(),
                bytes: volume.bytes(),
                address: standby.and_then(|node| cluster.member.kubelet_address(node)),
                group: group.clone(),
                release: false,
            });
        }
        assignments
    }

    pub async fn observe(&self, cluster: &Cluster, inventory: &Inventory) -> Vec<Observed> {
        let mut reports = assign(cluster, inventory, &self.assignments(cluster)).await;
        self.with_reports(inventory, &mut reports)
    }

    /// Observes a claim's group, and returns the claim's part. `None` if it has no standby copies.
    pub async fn observe_volume(
        cluster: &Cluster,
        inventory: &Inventory,
        local: LocalClaim<'_>,
    ) -> Option<Observed> {
        local.roles()?;
        let group = Group::of(inventory, local);
        let position = group.names().iter().position(|name| *name == local.volume_name())?;
        group.observe(cluster, inventory).await.into_iter().nth(position)
    }

    /// Takes this group's reports.
    pub fn with_reports(&self, inventory: &Inventory, reports: &mut Reports) -> Vec<Observed> {
        let observed = |volume: &Replicated| Observed {
            roles: volume.roles.clone(),
            policy: inventory.policy(volume.local.claim).unwrap_or(volume.roles.policy),
            reports: reports.remove(&volume.name()).unwrap_or_default(),
        };
        self.volumes.iter().map(observed).collect()
    }

    /// Makes a node the standby of all volumes, and notifies it and the primary.
    pub async fn make_standby(
        &mut self,
        cluster: &Cluster,
        inventory: &Inventory,
        node: &str,
    ) -> Result<()> {
        let change = |old: Roles| {
            let is_standby = old.standby.as_deref() == Some(node);
            if is_standby { None } else { Some(old.with_roles(&old.primary, Some(node))) }
        };
        for volume in &mut self.volumes {
            update_roles(cluster, &volume.name(), change).await?;
            volume.roles = current_roles(cluster, &volume.name()).await?;
        }
        self.observe(cluster, inventory).await;
        Ok(())
    }

    /// Checks that a node has the primary's last snapshots, and returns the paths that the volumes would have there.
    pub async fn confirm(
        &self,
        cluster: &Cluster,
        inventory: &Inventory,
        node: &str,
    ) -> Result<BTreeMap<String, String>> {
        let observed = self.observe(cluster, inventory).await;
        let mut paths = BTreeMap::new();
        for (name, volume) in self.names().into_iter().zip(observed) {
            let sent = volume.primary().and_then(|primary| primary.copy.as_ref());
            let received = volume.copy_on(node);
            let has_last_copy = match (sent, received) {
                (Some(sent), Some(received)) => sent.snapshot == received.snapshot,
                _ => false,
            };
            ensure!(has_last_copy, "node {node} did not confirm the last copy");
            paths.insert(name, volume.reports[node].path.clone());
        }
        Ok(paths)
    }
}

/// Sends each assignment to all holders of its volume. Nodes that do not respond have no report, which the rules treat
/// as unknown.
pub async fn assign(
    cluster: &Cluster,
    inventory: &Inventory,
    assignments: &[Assignment],
) -> Reports {
    let mut by_node = BTreeMap::<&String, Vec<Assignment>>::new();
    for assignment in assignments {
        for node in assignment.roles.holders().filter(|node| !inventory.is_silent(node)) {
            by_node.entry(node).or_default().push(assignment.clone());
        }
    }
    let mut requests = Vec::new();
    for (node, assignments) in &by_node {
        requests.push(assign_to(cluster, node, assignments.clone()));
    }
    let responses = join_all(requests).await;
    let mut reports = Reports::new();
    for ((node, assignments), response) in by_node.into_iter().zip(responses) {
        match response {
            Ok(response) => {
                for (assignment, report) in assignments.into_iter().zip(response) {
                    reports.entry(assignment.volume).or_default().insert(node.clone(), report);
                }
            }
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), node, "failed to assign roles")
            }
        }
    }
    reports
}

async fn assign_to(
    cluster: &Cluster,
    node: &str,
    assignments: Vec<Assignment>,
) -> Result<Vec<Report>> {
    let request =
        async { Node::connect(cluster, node).await?.run(Task::Assign(assignments)).await };
    tokio::time::timeout(REPORT_TIMEOUT, request).await?
}

/// Reads a volume's roles from the API server.
pub async fn current_roles(cluster: &Cluster, volume: &str) -> Result<Roles> {
    Roles::of(&cluster.volumes().get(volume).await?).context(NO_ROLES)
}

/// Replaces a volume's roles with those that `change` computes from the latest. A volume that is switching has fixed roles.
pub async fn update_roles(
    cluster: &Cluster,
    volume: &str,
    change: impl Fn(Roles) -> Option<Roles>,
) -> Result<()> {
    let patch = |volume: &PersistentVolume| {
        ensure!(!is_switching(volume), "the volume is switching");
        let next = change(Roles::of(volume).context(NO_ROLES)?);
        Ok(next.map(|next| json!({"metadata": {"annotations": {ROLES: next.text()}}})))
    };
    update(&cluster.volumes(), volume, patch).await?;
    Ok(())
}
