//! The steps with which volumes switch to other data or to another node.
//!
//! A switch prepares the new data, calls [`Switch::hold`], stops or abandons the pods, and commits.
//!
//! # Guarantees
//!
//! - No pod mounts one of the volumes between the hold and the end of the operation.
//! - All volumes switch, or none. On their own node, the commit is that node's activation; otherwise it is the decision.
//! - Data that is replaced stays on its node as previous data, or as diverged data.
//! - An error says so if the switch may have taken effect.
//!
//! # Assumptions
//!
//! - All volumes that have data are on the node of the first one.
//! - A node reads the PersistentVolume before each mount, and activates a replacement only while nothing has the volume
//!   mounted. So a pod that this code misses delays or fails the switch, and cannot see a mixture.

use crate::cluster::{Cluster, describe, unless_outdated, wait_while};
use crate::inventory::{Inventory, LocalClaim, node_of};
use crate::node::Node;
use crate::operation::{Decision, Operation, Outcome, PREVIOUS_NODE, STALE_COPIES, with_copies};
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, EvictParams, PatchParams, Preconditions};
use rkube_api::claims::{self, SWITCHING};
use rkube_api::extensions::standby::Roles;
use rkube_api::object::typed::{controller_of, is_finished};
use rkube_runtime::{Caches, EventType, ObjectKey};
use rkube_wire::volumes::previous_data_remark;
use rkube_wire::volumes::tasks::{Activated, Task};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long provisioning may take, and the termination of a pod beyond its grace period.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(3600);

/// Whether a PodDisruptionBudget can prevent the operation.
#[derive(Clone, Copy)]
pub enum Budgets {
    Obey,
    Ignore,
}

pub struct Switch<'a> {
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    /// Not empty.
    group: Vec<LocalClaim<'a>>,
    claims: BTreeSet<String>,
    pub operation: Operation<'a>,
}

/// Deletes only this pod, and no successor of the same name.
fn deletion_of(pod: &Pod) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions { uid: pod.uid(), resource_version: None })
}

impl<'a> Switch<'a> {
    pub fn new(
        cluster: &'a Cluster,
        inventory: &'a Inventory,
        kind: &str,
        group: Vec<LocalClaim<'a>>,
    ) -> Self {
        let operation = Operation::new(cluster, kind, group.iter().map(|local| local.volume))
            .depending_on_size();
        let claims = group.iter().map(|local| local.name().to_owned()).collect();
        Switch { cluster, inventory, group, claims, operation }
    }

    pub async fn connect(&self, node: &str) -> Result<Node<'a>> {
        let has_standby = self.group.iter().any(|local| local.roles().is_some());
        let advice = if has_standby {
            "`rkubectl volume promote` continues with the standby copy"
        } else {
            "if it is permanently lost, delete it and run `rkubectl volume restore --lost`, which loses the changes since \
             the last backup"
        };
        ensure!(self.inventory.is_ready(node), "node {node} is not ready; {advice}");
        Ok(Node::connect(self.cluster, node).await?)
    }

    /// Runs the steps of a switch to `node` as an operation.
    pub async fn run<T>(&self, node: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = self.operation.run(work).await;
        // The user may have disconnected.
        if let Err(error) = &result
            && self.operation.possible_effect().is_some()
        {
            for local in &self.group {
                self.cluster.event(
                    local.claim,
                    EventType::Warning,
                    "SwitchInterrupted",
                    &describe(error),
                );
            }
        }
        let value = result?;
        self.evict_misplaced_pods(node)
            .await
            .context("the switch is complete, but replacing its pods failed")?;
        Ok(value)
    }

    /// These pods were bound before the scheduler saw the hold, or belong to a deleted node.
    async fn evict_misplaced_pods(&self, node: &str) -> Result<()> {
        let latest = self.latest_inventory().await?;
        let mut warnings = Vec::new();
        for pod in latest.users(&self.claims) {
            let Some(bound_to) = node_of(pod) else { continue };
            let has_controller = controller_of(&pod.metadata).is_some();
            if bound_to == node || !has_controller {
                continue;
            }
            self.evict(pod, Budgets::Ignore).await?;
            if latest.has_node(bound_to) {
                warnings.push(format!(
                    "replacing pod {}, which is bound to node {bound_to}; remove any nodeName from its template",
                    pod.name_any()
                ));
            }
        }
        for warning in warnings {
            self.cluster.warn(warning).await?;
        }
        Ok(())
    }

    async fn latest_inventory(&self) -> Result<Inventory> {
        Inventory::read(self.cluster, &self.inventory.namespace).await
    }

    pub fn check_claims(&self, inventory: &Inventory) -> Result<()> {
        for name in &self.claims {
            let is_deleted = inventory.claim(name)?.metadata.deletion_timestamp.is_some();
            ensure!(
                !is_deleted,
                "claim {name} is being deleted, so stopping its pods would delete the data; see `rkubectl why pvc/{name}`"
            );
        }
        Ok(())
    }

    /// The pods that must stop. Fails if something would be lost with them.
    pub fn pods<'b>(&self, inventory: &'b Inventory) -> Result<Vec<&'b Pod>> {
        self.check_claims(inventory)?;
        let mut pods = inventory.users(&self.claims);
        pods.retain(|pod| node_of(pod).is_some());
        for pod in &pods {
            let has_controller = controller_of(&pod.metadata).is_some();
            let is_deleted = pod.metadata.deletion_timestamp.is_some();
            if !has_controller && !is_deleted {
                bail!(
                    "pod {} uses the volume, and no controller would create it again; delete it first",
                    pod.name_any()
                );
            }
        }
        Ok(pods)
    }

    /// Keeps further pods from starting.
    pub async fn hold(&self) -> Result<()> {
        self.operation.annotate(|_| json!({SWITCHING: "true"})).await
    }

    /// Returns the number of pods, once they have terminated.
    pub async fn stop_pods(&self, budgets: Budgets) -> Result<usize> {
        let latest = self.latest_inventory().await?;
        let pods = self.pods(&latest)?;
        for pod in &pods {
            let name = pod.name_any();
            self.cluster.progress(format!("stopping pod {name}")).await?;
            self.evict(pod, budgets).await.with_context(|| format!("failed to stop pod {name}"))?;
        }
        for pod in &pods {
            self.await_termination(pod).await?;
        }
        Ok(pods.len())
    }

    async fn await_termination(&self, pod: &Pod) -> Result<()> {
        let name = pod.name_any();
        let grace_seconds =
            pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        let grace_period = Duration::from_secs(grace_seconds.unwrap_or(0).unsigned_abs());
        let limit = WAIT_TIMEOUT + grace_period.min(MAX_GRACE_PERIOD);
        let runs = |latest: &Pod| latest.uid() == pod.uid() && !is_finished(latest.status.as_ref());
        wait_while(self.api(), &name, limit, runs)
            .await
            .with_context(|| format!("pod {name} does not terminate"))
    }

    /// Deletes the pods on all other nodes, without waiting for a confirmation that a failed node cannot give.
    pub async fn abandon_pods(&self, except: &str) -> Result<()> {
        let latest = self.latest_inventory().await?;
        self.check_claims(&latest)?;
        let mut pods = latest.users(&self.claims);
        pods.retain(|pod| node_of(pod).is_some_and(|node| node != except));
        for pod in pods {
            unless_outdated(self.abandon(pod).await)?;
        }
        Ok(())
    }

    async fn abandon(&self, pod: &Pod) -> kube::Result<()> {
        let name = pod.name_any();
        let reason = ("VolumeFailedOver", "a volume continues on another node");
        let failed = rkube_runtime::disrupted(
            pod.uid().as_deref(),
            reason,
            Some("Failed"),
            Timestamp::now(),
        );
        self.api().patch_status(&name, &PatchParams::default(), &failed).await?;
        self.api().delete(&name, &deletion_of(pod).grace_period(0)).await?;
        Ok(())
    }

    fn api(&self) -> Api<Pod> {
        self.cluster.pods(&self.inventory.namespace)
    }

    /// Both ways mark the pod as disrupted, so that a Job need not count it as failed.
    async fn evict(&self, pod: &Pod, budgets: Budgets) -> Result<()> {
        match budgets {
            Budgets::Obey => {
                let params = EvictParams {
                    delete_options: Some(deletion_of(pod)),
                    ..EvictParams::default()
                };
                match self.api().evict(&pod.name_any(), &params).await {
                    Err(kube::Error::Api(status)) if status.code == 404 => {}
                    result => _ = result?,
                }
            }
            Budgets::Ignore => {
                let client = rkube_runtime::Client::new(
                    self.cluster.client.clone(),
                    Caches::offline(),
                    "rkube-volumes",
                );
                let key = ObjectKey::of(&pod.metadata);
                let uid = pod.uid().context("the pod has no UID")?;
                let reason = ("VolumeReplaced", "the data of a volume is being replaced");
                rkube_runtime::evict(&client, (&key, &uid), reason, Timestamp::now()).await?;
            }
        }
        Ok(())
    }

    /// The node that has the volumes before the switch. It may have been deleted.
    pub fn origin(&self) -> &str {
        self.group[0].node()
    }

    /// Activates the replacements on the target, and commits. `paths` has the volumes that need no replacement, because
    /// the target has their standby copy. Returns a remark on the previous data of each claim, which may be empty.
    pub async fn commit(
        &self,
        target: &mut Node<'_>,
        mut paths: BTreeMap<String, String>,
        outcome: Outcome,
    ) -> Result<Vec<String>> {
        let node = target.name.clone();
        let mut volumes = Vec::from_iter(self.group.iter().map(|local| local.volume_name()));
        volumes.retain(|volume| !paths.contains_key(volume));
        let activated = if node == self.origin() {
            self.activate_in_place(target, &volumes).await?
        } else {
            self.activate_copies(target, &volumes).await?
        };
        ensure!(activated.len() == volumes.len(), "node {node} did not report every volume");
        let activated = BTreeMap::from_iter(volumes.into_iter().zip(activated));
        for (volume, replacement) in &activated {
            paths.insert(volume.clone(), replacement.path.clone());
        }
        self.decide(&node, paths, outcome).await?;

        let origin_keeps_data = node != self.origin() && self.inventory.has_node(self.origin());
        let mut remarks = Vec::new();
        for local in &self.group {
            let mut remark = String::new();
            // A volume that has switched to its standby copy leaves no previous data.
            if let Some(replacement) = activated.get(&local.volume_name()) {
                if origin_keeps_data {
                    remark += &previous_data_remark(self.origin());
                }
                if replacement.replaced {
                    remark += &previous_data_remark(&node);
                }
            }
            remarks.push(remark);
        }
        Ok(remarks)
    }

    /// On the volumes' own node, the activation takes effect whether or not the operation commits.
    async fn activate_in_place(
        &self,
        node: &mut Node<'_>,
        volumes: &[String],
    ) -> Result<Vec<Activated>> {
        self.operation.annotate(|_| json!({PREVIOUS_NODE: node.name})).await?;
        self.operation.pass_point_of_no_return(format!(
            "the data may have been replaced, in which case `rkubectl volume backups {}` lists the previous data",
            self.group[0].name()
        ));
        match volumes {
            [volume] => Ok(vec![node.run(Task::Activate { volume: volume.clone() }).await?]),
            _ => node.run(Task::ActivateAll { volumes: volumes.to_vec() }).await,
        }
    }

    /// On another node, nothing uses the activated copies before the decision.
    async fn activate_copies(
        &self,
        target: &mut Node<'_>,
        volumes: &[String],
    ) -> Result<Vec<Activated>> {
        // If the operation is aborted from here on, the leader retires these copies. Standby copies follow their roles.
        let stale_copies = |volume: &PersistentVolume| {
            let added = if Roles::of(volume).is_none() { Some(&*target.name) } else { None };
            json!({STALE_COPIES: with_copies(volume, added, self.origin())})
        };
        self.operation.annotate(stale_copies).await?;
        let mut activated = Vec::new();
        for volume in volumes {
            activated.push(target.run(Task::Activate { volume: volume.clone() }).await?);
        }
        Ok(activated)
    }

    /// Commits the operation: from now on, this node has the current data of all volumes.
    pub async fn decide(
        &self,
        node: &str,
        paths: BTreeMap<String, String>,
        outcome: Outcome,
    ) -> Result<()> {
        let affinity = match self.inventory.nodes.get(node) {
            Some(node) => claims::affinity_to(&node.metadata),
            None => claims::affinity_to(&ObjectMeta {
                name: Some(node.into()),
                ..ObjectMeta::default()
            }),
        };
        let retires_former = self.group.iter().all(|local| self.inventory.has_node(local.node()));
        self.operation.pass_point_of_no_return(format!(
            "the data may have switched to node {node}, which `rkubectl volume list` would show"
        ));
        self.operation
            .commit(&Decision { node: node.into(), affinity, paths, retires_former, outcome })
            .await
    }
}
