//! Restores, imports and moves: each fills replacements on one node, stops the pods, and switches the volumes.

use crate::cluster::Cluster;
use crate::inventory::{Inventory, Local, identity, node_of};
use crate::node::Node;
use crate::operation::{Decision, Operation, PREVIOUS_NODE, STALE_COPIES, with_copies};
use crate::{backup, janitor};
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, EvictParams, Preconditions};
use rkube_api::claims::{
    self, LOCAL_NODE, LOCAL_PROVISIONER, SELECTED_NODE, SWITCHING, annotation,
};
use rkube_api::object::typed::{controller_of, is_finished};
use rkube_report::volumes::Source;
use rkube_report::volumes::tasks::{Activated, Task};
use rkube_runtime::list_watch::{Event, ListWatch};
use rkube_runtime::{Caches, EventType, ObjectKey};
use rkube_streaming::link::{Frame, Receiver};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long provisioning may take, and the termination of a pod beyond its grace period.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// A copy that took longer is updated once more before the pods stop.
const MAX_SHORT_COPY: Duration = Duration::from_secs(5);

/// Replaces the data of one claim.
pub async fn replace(
    cluster: &Cluster,
    all: &Inventory,
    name: &str,
    source: Source,
    user: &mut Receiver,
) -> Result<Vec<String>> {
    let backup = match &source {
        Source::Backup { claim, id } => {
            let backups = backup::list(cluster, all, claim, cluster.is_administrator()).await?;
            let found = backups.into_iter().find(|backup| backup.id == *id);
            Some((&**claim, found.with_context(|| format!("claim {claim} has no backup {id}"))?))
        }
        Source::BackupIfLost => Some((
            name,
            backup::list(cluster, all, name, false)
                .await?
                .pop()
                .context("the claim has no backup")?,
        )),
        Source::Previous | Source::Archive => None,
    };
    provision(cluster, all, all.claim(name)?).await?;
    let all = &Inventory::read(cluster, &all.namespace).await?;
    let local = all.local(name)?;
    let (volume, bytes) = (|| local.volume.name_any(), size(all, local)?);
    let node = match local.volume.annotations().get(PREVIOUS_NODE) {
        Some(previous) if matches!(source, Source::Previous) => previous,
        _ if all.nodes.contains_key(local.node()) => local.node(),
        _ => all.choose_node(local.claim, None)?,
    };
    let switch = Switch::new(cluster, all, "restore", vec![local]);
    let mut target = switch.connect(node).await?;
    let work = async {
        let has_data = match node == local.node() {
            true => target.run(Task::Find { volume: volume() }).await?,
            false => all.nodes.contains_key(local.node()),
        };
        ensure!(!has_data || !matches!(source, Source::BackupIfLost), "the claim has its data");
        if has_data {
            switch.pods(all)?;
        }
        let done = if let Source::Previous = source {
            janitor::retire(&switch.operation, &mut target, local.volume).await?;
            target.run::<()>(Task::Recall { volume: volume(), bytes }).await?;
            "restored from its previous data".into()
        } else if let Some((claim, backup)) = backup {
            let repository =
                cluster.settings().await?.repository(&all.namespace, claim, &backup.claim_uid);
            target.run::<()>(Task::Prepare { volume: volume(), bytes }).await?;
            target
                .run::<()>(Task::Restore { volume: volume(), repository, id: backup.id.clone() })
                .await?;
            format!("restored from backup {} of {:.0}", backup.id, backup.time)
        } else {
            target.run::<()>(Task::Prepare { volume: volume(), bytes }).await?;
            target.feed(Task::Import { volume: volume() }, user).await?;
            "imported".into()
        };
        switch.hold().await?;
        // Pods that wait for lost data start by themselves.
        if has_data {
            switch.stop_pods(Budgets::Ignore).await?;
        }
        switch.commit(&mut target, "Restored", &done).await
    };
    switch.run(node, work).await
}

/// Moves a claim together with the other volumes of its pods.
pub async fn relocate(
    cluster: &Cluster,
    all: &Inventory,
    name: &str,
    to: Option<String>,
) -> Result<Vec<String>> {
    let (own, tied) = (all.local(name)?, all.tied(name));
    let to = to.as_deref().map_or_else(|| all.choose_node(own.claim, Some(own.node())), Ok)?;
    if to == own.node() {
        return Ok(vec![format!("persistentvolumeclaim/{name} is already on node {to}")]);
    }
    if let Some(obstacle) = all.obstacle(&tied, to) {
        bail!(obstacle);
    }
    let switch = Switch::new(cluster, all, "move", all.group(own));
    switch.pods(all)?;
    let (mut source, mut target) = (switch.connect(own.node()).await?, switch.connect(to).await?);
    let work = async {
        for local in &switch.group {
            target
                .run::<()>(Task::Prepare {
                    volume: local.volume.name_any(),
                    bytes: size(all, *local)?,
                })
                .await?;
        }
        let start = tokio::time::Instant::now();
        switch.copy(&mut source, &mut target, false).await?;
        if start.elapsed() > MAX_SHORT_COPY {
            switch.copy(&mut source, &mut target, false).await?;
        }
        switch.hold().await?;
        switch.stop_pods(Budgets::Obey).await?;
        switch.copy(&mut source, &mut target, true).await?;
        switch.commit(&mut target, "Moved", &format!("moved to node {to}")).await
    };
    switch.run(to, work).await
}

/// The size of a replacement; `None` if it is unlimited.
fn size(all: &Inventory, Local { claim, volume }: Local) -> Result<Option<u64>> {
    let bytes = claims::capacity(volume)
        .max(claims::requested(claim))
        .context("the volume has no capacity")?;
    Ok((!claims::is_unlimited(all.class(claim)?)).then(|| bytes.value().unsigned_abs()))
}

/// Gives a volume to a claim that waits for its first pod.
async fn provision(
    cluster: &Cluster,
    all: &Inventory,
    claim: &PersistentVolumeClaim,
) -> Result<()> {
    if !claims::volume_name(claim).is_empty() || all.class(claim)?.provisioner != LOCAL_PROVISIONER
    {
        return Ok(());
    }
    let (node, name) = (all.choose_node(claim, None)?, claim.name_any());
    cluster.report(Frame::Progress("creating the volume".into())).await?;
    let selected = |claim: &PersistentVolumeClaim| {
        claim.annotations().get(SELECTED_NODE).map_or(node, String::as_str).to_owned()
    };
    cluster.annotate(identity(claim), SELECTED_NODE, selected).await?;
    let bound = wait_while(cluster.claims(&all.namespace), &name, WAIT_TIMEOUT, |claim| {
        claims::volume_name(claim).is_empty()
    });
    bound.await.with_context(|| format!("the claim got no volume; see `rkubectl why pvc/{name}`"))
}

/// Waits while an object exists and satisfies a condition. `None` at the timeout.
async fn wait_while<K>(
    api: Api<K>,
    name: &str,
    limit: Duration,
    holds: impl Fn(&K) -> bool,
) -> Option<()>
where
    K: kube::Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug + Send + 'static,
{
    let mut watch = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    let deadline = tokio::time::Instant::now() + limit;
    loop {
        match tokio::time::timeout_at(deadline, watch.next()).await.ok()? {
            Event::Listed { items, .. } if !items.iter().any(&holds) => return Some(()),
            Event::Applied(object) if !holds(&object) => return Some(()),
            Event::Deleted(_) => return Some(()),
            _ => {}
        }
    }
}

/// Whether a PodDisruptionBudget can prevent the operation.
#[derive(Clone, Copy, PartialEq)]
enum Budgets {
    Obey,
    Ignore,
}

/// The steps that all replacements share.
struct Switch<'a> {
    cluster: &'a Cluster,
    all: &'a Inventory,
    /// Volumes of one node.
    group: Vec<Local<'a>>,
    claims: BTreeSet<String>,
    operation: Operation<'a>,
}

impl<'a> Switch<'a> {
    fn new(cluster: &'a Cluster, all: &'a Inventory, kind: &str, group: Vec<Local<'a>>) -> Self {
        let operation = Operation::new(cluster, kind, group.iter().map(|local| local.volume));
        Switch {
            cluster,
            all,
            claims: group.iter().map(|local| local.claim.name_any()).collect(),
            group,
            operation,
        }
    }

    async fn connect(&self, node: &str) -> Result<Node<'a>> {
        let advice =
            "if it is permanently lost, delete it and run `rkubectl volume restore --lost`";
        ensure!(self.all.is_ready(node), "node {node} is not ready; {advice}");
        Node::connect(self.cluster, node).await
    }

    async fn run(
        &self,
        node: &str,
        work: impl Future<Output = Result<Vec<String>>>,
    ) -> Result<Vec<String>> {
        let lines = self.operation.run(work).await?;
        // These pods were bound before the scheduler saw the hold, or belong to a deleted node.
        let now = Inventory::read(self.cluster, &self.all.namespace).await?;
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

    async fn copy(&self, source: &mut Node<'_>, target: &mut Node<'_>, last: bool) -> Result<()> {
        for local in &self.group {
            target.copy_from(source, &local.volume.name_any(), last).await?;
        }
        Ok(())
    }

    /// The pods that must stop. Fails if something would be lost with them.
    fn pods<'b>(&self, all: &'b Inventory) -> Result<Vec<&'b Pod>> {
        for name in &self.claims {
            let is_deleted = all.claim(name)?.metadata.deletion_timestamp.is_some();
            ensure!(
                !is_deleted,
                "claim {name} is being deleted, so stopping its pods would delete the data; see `rkubectl why pvc/{name}`"
            );
        }
        let mut pods = all.users(&self.claims);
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
    async fn hold(&self) -> Result<()> {
        self.operation.annotate(|_| json!({SWITCHING: "true"})).await
    }

    async fn stop_pods(&self, budgets: Budgets) -> Result<()> {
        let now = Inventory::read(self.cluster, &self.all.namespace).await?;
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

    fn api(&self) -> Api<Pod> {
        Api::namespaced(self.cluster.client.clone(), &self.all.namespace)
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

    /// Activates the replacements. On the volume's own node that takes effect at once, elsewhere with the decision.
    async fn commit(&self, target: &mut Node<'_>, reason: &str, done: &str) -> Result<Vec<String>> {
        let node = target.name.clone();
        let former = self
            .group
            .first()
            .map(|local| local.node())
            .filter(|former| self.all.nodes.contains_key(*former));
        // If the operation is aborted from here on, the leader retires the target's copy.
        self.operation
            .annotate(|volume| json!({STALE_COPIES: with_copies(volume, Some(&node), annotation(&volume.metadata, LOCAL_NODE))}))
            .await?;
        let (mut paths, mut lines) = (BTreeMap::new(), Vec::new());
        for Local { claim, volume } in &self.group {
            let Activated { path, replaced } =
                target.run(Task::Activate { volume: volume.name_any() }).await?;
            paths.insert(volume.name_any(), path);
            let keepers = former
                .filter(|former| *former != node)
                .into_iter()
                .chain(replaced.then_some(&*node));
            let kept = String::from_iter(
                keepers.map(|node| format!("; the previous data stays on node {node} for a day")),
            );
            lines.push(format!("persistentvolumeclaim/{} {done}{kept}", claim.name_any()));
        }
        let affinity = claims::affinity_to(&self.all.nodes[&node].metadata);
        self.operation
            .commit(&Decision { node, affinity, paths, retires_former: former.is_some() })
            .await?;
        self.group
            .iter()
            .for_each(|local| self.cluster.event(local.claim, EventType::Normal, reason, done));
        Ok(lines)
    }
}
