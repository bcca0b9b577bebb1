//! The node lifecycle controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    evidence::{Evidence, MAX_WITNESS_LEASE_AGE, is_replaceable},
    lifecycle::{Action, Reconciler, View},
    taint::no_execute_taints,
};
use crate::{
    claim::ignore_not_found,
    common::{after, name, namespace, seconds},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    coordination::v1::Lease,
    core::v1::{Node, Taint},
};
use kube::api::Patch;
use parking_lot::Mutex;
use rkube_api::extensions::reachability::reported_by;
use rkube_api::object::typed::{controller_of, is_node_ready};
use rkube_runtime::{
    ActError, Change, ClientError, Clock, Controller, EventType, Index, ObjectKey, Pod, Recorder,
    Store, WorkQueue, evict,
};
use serde_json::json;
use std::{collections::HashMap, sync::Arc};

/// The namespace of node leases.
const LEASE_NAMESPACE: &str = "kube-node-lease";

struct Nodes {
    ctx: Context,
    reconciler: Reconciler,
    nodes: Store<Node>,
    pods: Store<Pod>,
    heartbeats: Arc<Heartbeats>,
    no_execute: Mutex<HashMap<String, Vec<Taint>>>,
    events: Recorder,
}

/// The nodes' latest heartbeats, and when each was first seen.
struct Heartbeats {
    leases: Store<Lease>,
    clock: Arc<dyn Clock>,
    observed: Mutex<HashMap<String, (Heartbeat, Timestamp)>>,
}

/// The timestamps that a running kubelet keeps updating: its lease renewal and its status heartbeat.
#[derive(PartialEq)]
struct Heartbeat {
    renewed: Option<Timestamp>,
    heartbeat: Option<Timestamp>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("node-lifecycle", &ctx.metrics);
    let nodes = ctx.caches.store::<Node>();
    let pods = ctx.caches.store::<Pod>();
    let leases = ctx.caches.store::<Lease>();
    nodes.wait_synced().await;
    pods.wait_synced().await;
    leases.wait_synced().await;
    let all = nodes.clone();
    queue.feed(&nodes, move |change: &Change<Node>| affected(&all, change));
    queue.feed(&nodes, |change: &Change<Node>| {
        change.new.iter().flat_map(|node| reported_by(node)).map(Into::into).collect()
    });
    let all = nodes.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        let node = |pod: &Option<Arc<Pod>>| pod.as_ref()?.spec.as_ref()?.node_name.clone();
        let old = node(&change.old);
        let new = node(&change.new);
        let came = new.filter(|new| old.as_ref() != Some(new));
        came.filter(|name| !all.named("", name).is_some_and(|n| is_healthy(&n)))
            .into_iter()
            .collect()
    });
    let heartbeats =
        Arc::new(Heartbeats { leases, clock: ctx.clock.clone(), observed: Mutex::default() });
    let all = nodes.clone();
    let noted = heartbeats.clone();
    queue.feed(&heartbeats.leases, move |change: &Change<Lease>| {
        if change.key.namespace != LEASE_NAMESPACE {
            return Vec::new();
        }
        let Some(node) = all.named("", &change.key.name) else { return Vec::new() };
        noted.last_observed(&node);
        // A healthy node is requeued anyway when its grace period would end.
        if is_healthy(&node) { Vec::new() } else { vec![change.key.name.clone()] }
    });
    let reconciler = Reconciler {
        grace_period: ctx.config.node_monitor_grace_period,
        marks_early: ctx.config.marks_nodes_early,
        period: ctx.config.node_monitor_period,
    };
    let events = ctx.recorder("node-controller");
    let no_execute = Mutex::default();
    let controller =
        Nodes { ctx: ctx.clone(), reconciler, nodes, pods, heartbeats, no_execute, events };
    ctx.run(controller, queue, 2).await;
}

/// The changed node, or every node if the cluster went from no ready node to one or back, since that decides whether
/// pods are evicted.
fn affected(nodes: &Store<Node>, change: &Change<Node>) -> Vec<String> {
    let [was, is] =
        [&change.old, &change.new].map(|node| node.as_deref().is_some_and(is_node_ready));
    if was == is || nodes.any(|node| name(&node.metadata) != change.key.name && is_node_ready(node))
    {
        return vec![change.key.name.clone()];
    }
    nodes.names("", "").into_iter().collect()
}

/// Whether the node is ready and has no `NoExecute` taint, so that neither a heartbeat nor a new pod requires a sync.
fn is_healthy(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    is_node_ready(node) && taints.all(|taint| taint.effect != "NoExecute")
}

impl Heartbeats {
    /// When the node's heartbeat was last seen to change.
    fn last_observed(&self, node: &Node) -> Timestamp {
        let name = name(&node.metadata);
        let now = self.clock.now();
        let sign = self.heartbeat(node);
        let mut observed = self.observed.lock();
        match observed.get(name) {
            Some((old, at)) if *old == sign => *at,
            _ => {
                observed.insert(name.to_owned(), (sign, now));
                now
            }
        }
    }

    fn heartbeat(&self, node: &Node) -> Heartbeat {
        let lease = self.leases.named(LEASE_NAMESPACE, name(&node.metadata));
        let renewed = lease.and_then(|l| l.spec.as_ref()?.renew_time.as_ref().map(|t| t.0));
        let conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let heartbeats = conditions.filter_map(|c| c.last_heartbeat_time.as_ref().map(|t| t.0));
        Heartbeat { renewed, heartbeat: heartbeats.max() }
    }
}

impl Nodes {
    /// The node's `NoExecute` taints, with the times from which they count.
    fn no_execute(&self, node: &Node) -> Vec<Taint> {
        let mut all = self.no_execute.lock();
        let known = all.entry(name(&node.metadata).to_owned()).or_default();
        *known = no_execute_taints(node, known, self.ctx.clock.now());
        known.clone()
    }

    fn evidence(&self, node: &str) -> Option<Evidence> {
        let now = self.ctx.clock.now();
        Evidence::about(node, &self.nodes.list(), |witness| {
            now < after(self.heartbeats.last_observed(witness), MAX_WITNESS_LEASE_AGE)
        })
    }

    /// False unless the pod's owners are cached.
    fn is_replaceable(&self, pod: &Pod) -> bool {
        let caches = &self.ctx.caches;
        let namespace = namespace(&pod.metadata);
        let owner = controller_of(&pod.metadata).and_then(|owner| {
            let found = caches.store::<ReplicaSet>().named(namespace, &owner.name);
            found.filter(|found| found.metadata.uid.as_ref() == Some(&owner.uid))
        });
        owner.is_some_and(|owner| match controller_of(&owner.metadata) {
            None => is_replaceable(pod, &owner, None),
            // Another controller may have rules of its own.
            Some(other) if other.kind != "Deployment" => false,
            Some(deployment) => (caches.store::<Deployment>().named(namespace, &deployment.name))
                .is_some_and(|deployment| is_replaceable(pod, &owner, Some(&deployment))),
        })
    }

    async fn mark_not_ready(&self, pod: &Pod) -> Result<(), ClientError> {
        let patch = Patch::Strategic(json!({
            "metadata": { "uid": pod.metadata.uid },
            "status": { "conditions": [{
                "type": "Ready",
                "status": "False",
                "lastTransitionTime": seconds(self.ctx.clock.now()),
            }] },
        }));
        let key = ObjectKey::of(&pod.metadata);
        ignore_not_found(self.ctx.client.patch_status::<Pod>(&key, patch).await)?;
        self.events.event(pod, EventType::Warning, "NodeNotReady", "Node is not ready");
        Ok(())
    }

    async fn evict(&self, pod: &Pod) -> Result<(), ClientError> {
        let key = ObjectKey::of(&pod.metadata);
        let message = format!("Marking for deletion Pod {key}");
        self.events.event(pod, EventType::Normal, "TaintManagerEviction", &message);
        let reason = ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        evict(&self.ctx.client, (&key, uid), reason, self.ctx.clock.now()).await
    }
}

#[async_trait]
impl Controller for Nodes {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "node-lifecycle"
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, key: &String) -> Option<View> {
        let Some(node) = self.nodes.named("", key) else {
            self.heartbeats.observed.lock().remove(key);
            self.no_execute.lock().remove(key);
            return None;
        };
        let any_ready = is_node_ready(&node) || self.nodes.any(is_node_ready);
        let pods = self.pods.by_index(Index::Node, key);
        let last_heartbeat = self.heartbeats.last_observed(&node);
        let no_execute = self.no_execute(&node);
        let is_reported = !self.nodes.by_index(Index::Node, key).is_empty();
        let evidence = if is_reported { self.evidence(key) } else { None };
        let may_replace = evidence.is_some() && self.ctx.config.replaces_pods_early;
        let replaceable =
            pods.iter().filter(|pod| may_replace && self.is_replaceable(pod)).cloned().collect();
        Some(View {
            node,
            last_heartbeat,
            pods,
            no_execute,
            any_ready,
            is_reported,
            evidence,
            replaceable,
        })
    }

    async fn act(&self, key: &String, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let node = ObjectKey::cluster(key);
        let evidence = || view.evidence.as_ref().map(Evidence::text);
        match action {
            Action::PatchConditions(conditions) => {
                let patch = json!({
                    "metadata": { "uid": view.node.metadata.uid },
                    "status": { "conditions": conditions },
                });
                client.patch_status::<Node>(&node, Patch::Strategic(patch)).await?;
            }
            Action::PatchTaints(taints) => {
                // The status may just have been written, so use the latest cached resource version.
                let known = self.nodes.get(&node);
                let version = known.and_then(|n| n.metadata.resource_version.clone());
                let patch = json!({
                    "metadata": { "resourceVersion": version, "uid": view.node.metadata.uid },
                    "spec": { "taints": taints },
                });
                client.patch::<Node>(&node, Patch::Merge(patch)).await?;
            }
            Action::MarkNotReady(pod) => self.mark_not_ready(&pod).await?,
            Action::Evict(pod) => self.evict(&pod).await?,
            Action::Replace(pod) => {
                self.evict(&pod).await?;
                let message = format!(
                    "Replacing the pod before its default toleration ends: the lease of node {key} is late, and {}",
                    evidence().unwrap_or_default()
                );
                self.events.event(pod.as_ref(), EventType::Warning, "NodeUnreachable", &message);
            }
            Action::RecordNotReady => {
                let message = format!("Node {key} status is now: NodeNotReady");
                let events = &self.events;
                events.event(view.node.as_ref(), EventType::Normal, "NodeNotReady", &message);
                if let Some(evidence) = evidence() {
                    let message = format!("The lease of node {key} is late, and {evidence}");
                    events.event(
                        view.node.as_ref(),
                        EventType::Warning,
                        "NodeUnreachable",
                        &message,
                    );
                }
            }
        }
        Ok(())
    }
}
