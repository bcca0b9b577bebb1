//! The steps with which volumes switch to other data or to another node.

use crate::cluster::{Cluster, wait_while};
use crate::inventory::{Inventory, LocalClaim, node_of};
use crate::node::Node;
use crate::operation::{Decision, Operation, Outcome, STALE_COPIES, with_copies};
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, EvictParams, PatchParams, Preconditions};
use rkube_api::claims::{self, LOCAL_NODE, SWITCHING, annotation};
use rkube_api::object::typed::{controller_of, is_finished};
use rkube_api::standby::Roles;
use rkube_report::volumes::tasks::{Activated, Task};
use rkube_runtime::{Caches, EventType, ObjectKey};
use rkube_streaming::link::Frame;
use serde_json::json;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long provisioning may take, and the termination of a pod beyond its grace period.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Whether a PodDisruptionBudget can prevent the operation.
#[derive(Clone, Copy, PartialEq)]
pub enum Budgets {
    Obey,
    Ignore,
}

/// The steps that all replacements share.
pub struct Switch<'a> {
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    /// Volumes of one node.
    pub group: Vec<LocalClaim<'a>>,
    claims: BTreeSet<String>,
    pub operation: Operation<'a>,
}

impl<'a> Switch<'a> {
    pub fn new(
        cluster: &'a Cluster,
        inventory: &'a Inventory,
        kind: &str,
        group: Vec<LocalClaim<'a>>,
    ) -> Self {
        let operation = Operation::new(cluster, kind, group.iter().map(|local| local.volume));
        Switch {
            cluster,
            inventory,
            claims: group.iter().map(|local| local.claim.name_any()).collect(),
            group,
            operation,
        }
    }

    pub async fn connect(&self, node: &str) -> Result<Node<'a>> {
        let advice = match self.group.iter().any(|local| Roles::of(local.volume).is_some()) {
            true => "`rkubectl volume promote` continues with the standby copy",
            false => {
                "if it is permanently lost, delete it and run `rkubectl volume restore --lost`"
            }
        };
        ensure!(self.inventory.is_ready(node), "node {node} is not ready; {advice}");
        Ok(Node::connect(self.cluster, node).await?)
    }

    pub async fn run<T>(&self, node: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let lines = self.operation.run(work).await?;
        // These pods were bound before the scheduler saw the hold, or belong to a deleted node.
        let now = Inventory::read(self.cluster, &self.inventory.namespace).await?;
        for pod in now.users(&self.claims) {
            if let Some(other) = node_of(pod)
                .filter(|other| *other != node && controller_of(&pod.metadata).is_some())
            {
                let warning = format!(
                    "replacing pod {}, which is bound to node {other}; remove any nodeName from its template",
                    pod.name_any()
                );
                self.evict(pod, Budgets::Ignore).await?;
                if now.nodes.contains_key(other) {
                    self.cluster.report(Frame::Warning(warning)).await?;
                }
            }
        }
        Ok(lines)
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
        let is_bare = |pod: &&&Pod| {
            controller_of(&pod.metadata).is_none() && pod.metadata.deletion_timestamp.is_none()
        };
        if let Some(pod) = pods.iter().find(is_bare) {
            bail!(
                "pod {} uses the volume, and no controller would create it again; delete it first",
                pod.name_any()
            );
        }
        Ok(pods)
    }

    /// Keeps further pods from starting. A node reads the volume before each mount, so it cannot miss this.
    pub async fn hold(&self) -> Result<()> {
        self.operation.annotate(|_| json!({SWITCHING: "true"})).await
    }

    pub async fn stop_pods(&self, budgets: Budgets) -> Result<()> {
        let now = Inventory::read(self.cluster, &self.inventory.namespace).await?;
        let pods = self.pods(&now)?;
        for pod in &pods {
            self.cluster
                .report(Frame::Progress(format!("stopping pod {}", pod.name_any())))
                .await?;
            self.evict(pod, budgets)
                .await
                .with_context(|| format!("failed to stop pod {}", pod.name_any()))?;
        }
        for pod in pods {
            let grace = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
            let limit =
                WAIT_TIMEOUT + Duration::from_secs(grace.unwrap_or(0).unsigned_abs().min(3600));
            let runs = |now: &Pod| now.uid() == pod.uid() && !is_finished(now.status.as_ref());
            let name = pod.name_any();
            wait_while(self.api(), &name, limit, runs)
                .await
                .with_context(|| format!("pod {name} does not terminate"))?;
        }
        Ok(())
    }

    /// Deletes the pods on all other nodes, without waiting for a confirmation that a failed node cannot give.
    pub async fn abandon_pods(&self, except: &str) -> Result<()> {
        let now = Inventory::read(self.cluster, &self.inventory.namespace).await?;
        self.check_claims(&now)?;
        let mut pods = now.users(&self.claims);
        pods.retain(|pod| node_of(pod).is_some_and(|node| node != except));
        for pod in pods {
            let (api, name, uid) = (self.api(), pod.name_any(), pod.uid());
            let reason = ("VolumeFailedOver", "a volume continues on another node");
            let failed = rkube_runtime::disrupted(
                uid.as_deref(),
                reason,
                Some("Failed"),
                jiff::Timestamp::now(),
            );
            let same = DeleteParams::default()
                .preconditions(Preconditions { uid, resource_version: None });
            let delete = async {
                api.patch_status(&name, &PatchParams::default(), &failed).await?;
                api.delete(&name, &same.grace_period(0)).await
            };
            match delete.await {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                result => drop(result?),
            }
        }
        Ok(())
    }

    fn api(&self) -> Api<Pod> {
        Api::namespaced(self.cluster.client.clone(), &self.inventory.namespace)
    }

    /// Both ways mark the pod as disrupted, so that a Job need not count it as failed.
    async fn evict(&self, pod: &Pod, budgets: Budgets) -> Result<()> {
        let uid = pod.uid().unwrap_or_default();
        if budgets == Budgets::Ignore {
            let client = rkube_runtime::Client::new(
                self.cluster.client.clone(),
                Caches::offline(),
                "rkube-volumes",
            );
            let reason = ("VolumeReplaced", "the data of a volume is being replaced");
            return Ok(rkube_runtime::evict(
                &client,
                (&ObjectKey::of(&pod.metadata), &uid),
                reason,
                jiff::Timestamp::now(),
            )
            .await?);
        }
        let same = DeleteParams::default()
            .preconditions(Preconditions { uid: Some(uid), resource_version: None });
        match self
            .api()
            .evict(
                &pod.name_any(),
                &EvictParams { delete_options: Some(same), ..EvictParams::default() },
            )
            .await
        {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// The volumes' present node, unless it was deleted.
    fn former(&self) -> Option<&str> {
        self.group
            .first()
            .map(|local| local.node())
            .filter(|node| self.inventory.nodes.contains_key(*node))
    }

    /// Activates the replacements of the volumes that have no path on the target yet. On the volume's own node that
    /// takes effect at once, elsewhere with the decision.
    pub async fn commit(
        &self,
        target: &mut Node<'_>,
        mut paths: BTreeMap<String, String>,
        outcome: Outcome,
        done: &str,
    ) -> Result<Vec<String>> {
        let node = target.name.clone();
        // If the operation is aborted from here on, the leader retires the target's copy.
        let copies = |volume: &PersistentVolume| {
            let added = Some(&*node).filter(|_| Roles::of(volume).is_none());
            json!({STALE_COPIES: with_copies(volume, added, annotation(&volume.metadata, LOCAL_NODE))})
        };
        self.operation.annotate(copies).await?;
        let mut lines = Vec::new();
        for LocalClaim { claim, volume } in &self.group {
            let mut keepers = Vec::new();
            if let Entry::Vacant(unknown) = paths.entry(volume.name_any()) {
                let Activated { path, replaced } =
                    target.run(Task::Activate { volume: volume.name_any() }).await?;
                unknown.insert(path);
                keepers.extend(self.former().filter(|former| *former != node));
                keepers.extend(replaced.then_some(&*node));
            }
            let kept = keepers
                .iter()
                .map(|node| format!("; the previous data stays on node {node} for a day"));
            lines.push(format!(
                "persistentvolumeclaim/{} {done}{}",
                claim.name_any(),
                String::from_iter(kept)
            ));
        }
        self.decide(&node, paths, outcome).await?;
        let reason = if outcome == Outcome::Moved { "Moved" } else { "Restored" };
        self.group
            .iter()
            .for_each(|local| self.cluster.event(local.claim, EventType::Normal, reason, done));
        Ok(lines)
    }

    /// Commits the operation: from now on, this node has the current data of all volumes.
    pub async fn decide(
        &self,
        node: &str,
        paths: BTreeMap<String, String>,
        outcome: Outcome,
    ) -> Result<()> {
        let unknown = ObjectMeta { name: Some(node.into()), ..ObjectMeta::default() };
        let affinity = claims::affinity_to(
            self.inventory.nodes.get(node).map_or(&unknown, |own| &own.metadata),
        );
        let retires_former = self.former().is_some();
        self.operation
            .commit(&Decision { node: node.into(), affinity, paths, retires_former, outcome })
            .await
    }
}
