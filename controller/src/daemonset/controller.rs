//! The DaemonSet controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    failures::{Failures, SetGeneration},
    placement::{Fit, Placement, node_of},
    plan::{Action, Reconciler, View},
};
use crate::{
    claim::{self, ignore_not_found, owners_of, selector_of, taken_names},
    common::{controlled_by, name, namespace, phase, uid},
    context::Context,
    history::{self, DAEMON_SET},
    pods::PodControl,
};
use async_trait::async_trait;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, DaemonSet},
        core::v1::{Node, ObjectReference},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, EventType, Index, ObjectKey, Pod, Store, WorkQueue,
    event::reference,
};
use serde_json::json;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

struct DaemonSets {
    ctx: Context,
    sets: Store<DaemonSet>,
    nodes: Store<Node>,
    pods: Store<Pod>,
    revisions: Store<ControllerRevision>,
    control: PodControl,
    departed: Arc<AtomicU64>,
    failures: Mutex<Failures>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("daemonset", &ctx.metrics);
    let sets = ctx.caches.store::<DaemonSet>();
    let nodes = ctx.caches.store::<Node>();
    let pods = ctx.caches.store::<Pod>();
    let revisions = ctx.caches.store::<ControllerRevision>();
    sets.wait_synced().await;
    nodes.wait_synced().await;
    pods.wait_synced().await;
    revisions.wait_synced().await;
    // Seeded from the clock, so that a later leader does not reuse the same numbers.
    let departed = Arc::new(AtomicU64::new(ctx.clock.now().as_second().unsigned_abs() << 20));
    queue.feed(&sets, |change: &Change<DaemonSet>| vec![change.key.clone()]);
    let all = sets.clone();
    queue.feed(&nodes, move |change: &Change<Node>| affected(&all, change));
    let all = sets.clone();
    let count = departed.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        if change.new.is_none() && change.old.iter().any(|pod| is_daemon(pod)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let selector = |set: &Arc<DaemonSet>| selector_of(&set.spec.selector);
        change.both().flat_map(|pod| owners_of(&all, &pod.metadata, selector)).collect()
    });
    queue.feed(&revisions, |change: &Change<ControllerRevision>| {
        let owners = change.both().filter_map(|r| owner_of(&r.metadata));
        owners.collect()
    });
    let events = ctx.recorder("daemonset-controller");
    let control = PodControl { client: ctx.client.clone(), events, pods: pods.clone() };
    let failures = Mutex::default();
    let controller =
        DaemonSets { ctx: ctx.clone(), sets, nodes, pods, revisions, control, departed, failures };
    ctx.run(controller, queue, 2).await;
}

fn owner_of(meta: &ObjectMeta) -> Option<ObjectKey> {
    let owner = controller_of(meta).filter(|owner| owner.kind == "DaemonSet")?;
    Some(ObjectKey::new(namespace(meta), &owner.name))
}

fn is_daemon(pod: &Pod) -> bool {
    owner_of(&pod.metadata).is_some()
}

/// The DaemonSets for which the node's eligibility has changed.
fn affected(sets: &Store<DaemonSet>, change: &Change<Node>) -> Vec<ObjectKey> {
    let face = |node: &Arc<Node>| {
        (node.metadata.labels.clone(), node.spec.as_ref().and_then(|s| s.taints.clone()))
    };
    if change.old.as_ref().map(face) == change.new.as_ref().map(face) {
        return Vec::new();
    }
    let differs = |set: &&Arc<DaemonSet>| {
        let placement = Placement::of(set);
        let fit = |node: &Option<Arc<Node>>| {
            node.as_ref().map_or(Fit::default(), |node| placement.fit(node))
        };
        fit(&change.old) != fit(&change.new)
    };
    let all = sets.list();
    all.iter().filter(differs).map(|set| ObjectKey::of(&set.metadata)).collect()
}

fn set_generation(set: &DaemonSet) -> SetGeneration {
    (uid(&set.metadata).to_owned(), set.metadata.generation.unwrap_or(0))
}

impl DaemonSets {
    /// Whether a live read shows the same generation: a stale template must not delete newer pods.
    async fn is_current(&self, set: &DaemonSet) -> Result<bool, ClientError> {
        let live = self.ctx.client.get_live::<DaemonSet>(&ObjectKey::of(&set.metadata)).await?;
        Ok(live.is_some_and(|live| {
            set_generation(&live) == set_generation(set)
                && live.metadata.deletion_timestamp.is_none()
        }))
    }

    /// The pods whose nodes are also ineligible according to a live read.
    async fn misplaced(
        &self,
        set: &DaemonSet,
        pods: Vec<Arc<Pod>>,
    ) -> Result<Vec<Arc<Pod>>, ClientError> {
        let placement = Placement::of(set);
        let mut misplaced = Vec::new();
        for pod in pods {
            let node = ObjectKey::new("", node_of(&pod).unwrap_or(""));
            let live = self.ctx.client.get_live::<Node>(&node).await?;
            if !live.is_some_and(|node| placement.fit(&node).stay) {
                misplaced.push(pod);
            }
        }
        Ok(misplaced)
    }

    async fn replace(
        &self,
        set: &DaemonSet,
        owner: &ObjectReference,
        pod: Arc<Pod>,
        node: &str,
    ) -> Result<(), ClientError> {
        let shown = format!("{}/{}", namespace(&pod.metadata), name(&pod.metadata));
        let (kind, reason, message) = match phase(&pod) {
            "Failed" => {
                self.failures.lock().count(set_generation(set), node, self.ctx.clock.now());
                let message =
                    format!("Found failed daemon pod {shown} on node {node}, will try to kill it");
                (EventType::Warning, "FailedDaemonPod", message)
            }
            _ => {
                let message = format!(
                    "Found succeeded daemon pod {shown} on node {node}, will try to delete it"
                );
                (EventType::Normal, "SucceededDaemonPod", message)
            }
        };
        self.control.events.event(set, kind, reason, &message);
        self.control.delete(owner, &[pod]).await
    }
}

#[async_trait]
impl Controller for DaemonSets {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "daemonset"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        // Read before the pods: a pod deleted in between changes the number for the next sync.
        let departed = self.departed.load(Ordering::Relaxed);
        let set = self.sets.get(key)?;
        let mut pods = self.pods.by_index(Index::Owner, uid(&set.metadata));
        pods.extend(self.pods.by_index(Index::Uncontrolled, &key.namespace));
        let revisions = self.revisions.in_namespace(&key.namespace);
        let taken = taken_names(&self.pods, key);
        let waits = self.failures.lock().waits(&set_generation(&set));
        Some(View { set, nodes: self.nodes.list(), pods, revisions, taken, departed, waits })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let set = view.set.as_ref();
        let owner = reference(set);
        match action {
            Action::Adopt(pod) => {
                let owner = controlled_by(&set.metadata, "apps/v1", "DaemonSet");
                claim::adopt::<DaemonSet, Pod>(client, &set.metadata, &pod, &owner).await?;
            }
            Action::Delete(pods) if self.is_current(set).await? => {
                self.control.delete(&owner, &pods).await?;
            }
            Action::Withdraw(pods) if self.is_current(set).await? => {
                let pods = self.misplaced(set, pods).await?;
                self.control.delete(&owner, &pods).await?;
            }
            // The DaemonSet has changed, and its cache is about to trigger another sync.
            Action::Delete(_) | Action::Withdraw(_) => {}
            Action::Release(pod) => {
                let patch = claim::release(uid(&pod.metadata), uid(&set.metadata));
                let key = ObjectKey::of(&pod.metadata);
                ignore_not_found(client.patch::<Pod>(&key, patch).await)?;
            }
            Action::Revise(change) => history::act(client, set, DAEMON_SET, change).await?,
            Action::PatchStatus(status) => {
                let patch = claim::if_same_uid(&set.metadata, json!({ "status": status }));
                client.patch_status::<DaemonSet>(key, patch).await?;
            }
            Action::Replace { pod, node } => self.replace(set, &owner, pod, &node).await?,
            Action::Create(pods) => self.control.create(&owner, &pods).await?,
            Action::Warn { reason, message } => {
                self.control.events.event(set, EventType::Warning, reason, &message);
            }
        }
        Ok(())
    }
}
