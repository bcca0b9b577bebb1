//! The ReplicaSet and ReplicationController controller: builds the reconciler's view from the caches and executes its
//! actions.

use super::{
    arrivals::Arrivals,
    owner::Replicated,
    plan::{Action, Reconciler, View, failure},
};
use crate::{
    claim::{self, ignore_not_found, owners_of, selector_of, taken_names},
    common::{controlled_by, is_active, uid},
    context::Context,
    pods::PodControl,
};
use async_trait::async_trait;
use k8s_openapi::api::{
    apps::v1::ReplicaSet,
    core::v1::{ObjectReference, ReplicationController},
};
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, Index, ObjectKey, Pod, Store, WorkQueue,
    event::reference,
};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

struct Replicas<K> {
    ctx: Context,
    sets: Store<K>,
    pods: Store<Pod>,
    control: PodControl,
    arrivals: Arc<Arrivals>,
}

/// Runs the ReplicaSet controller until the future is dropped.
pub(crate) async fn start_replica_sets(ctx: Context) {
    start::<ReplicaSet>(ctx).await;
}

/// Runs the ReplicationController controller until the future is dropped.
pub(crate) async fn start_replication_controllers(ctx: Context) {
    start::<ReplicationController>(ctx).await;
}

async fn start<K: Replicated>(ctx: Context) {
    let queue = WorkQueue::new(K::OWNER.controller, &ctx.metrics);
    let sets = ctx.caches.store::<K>();
    let pods = ctx.caches.store::<Pod>();
    sets.wait_synced().await;
    pods.wait_synced().await;
    let arrivals = Arc::new(Arrivals::new(ctx.clock.now()));
    let counts = arrivals.clone();
    queue.feed(&sets, move |change: &Change<K>| {
        let old = change.old.as_deref().map(K::object_meta);
        let new = change.new.as_deref().map(K::object_meta);
        counts.on_set(old, new);
        vec![change.key.clone()]
    });
    let all = sets.clone();
    let counts = arrivals.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        counts.on_pod(change);
        let selector = |set: &Arc<K>| selector_of(&K::as_set(set).spec.selector);
        change.both().flat_map(|pod| owners_of(&all, &pod.metadata, selector)).collect()
    });
    let events = ctx.recorder(K::OWNER.component);
    let control = PodControl { client: ctx.client.clone(), events, pods: pods.clone() };
    let controller = Replicas { ctx: ctx.clone(), sets, pods, control, arrivals };
    ctx.run(controller, queue, 4).await;
}

/// The involved object of the owner's events.
fn involved(view: &View) -> ObjectReference {
    ObjectReference {
        api_version: Some(view.owner.api_version.into()),
        kind: Some(view.owner.kind.into()),
        ..reference(view.set.as_ref())
    }
}

impl<K: Replicated> Replicas<K> {
    /// Counts the active pods per node, for this ReplicaSet and those with the same owner.
    fn pods_on_nodes(&self, set: &ReplicaSet) -> HashMap<String, usize> {
        let siblings: Vec<String> = match controller_of(&set.metadata) {
            Some(owner) => {
                let siblings = self.sets.by_index(Index::Owner, &owner.uid);
                siblings.iter().map(|sibling| uid(sibling.object_meta()).to_owned()).collect()
            }
            None => vec![uid(&set.metadata).to_owned()],
        };
        let mut on_node = HashMap::new();
        for sibling in siblings {
            for pod in self.pods.by_index(Index::Owner, &sibling) {
                let node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
                if let Some(node) = node
                    && is_active(&pod)
                {
                    *on_node.entry(node).or_insert(0) += 1;
                }
            }
        }
        on_node
    }

    /// Passes `done` through, reporting an error in the ReplicaSet's status.
    async fn reported(
        &self,
        view: &View,
        reason: &str,
        done: Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        if let Err(error) = &done {
            self.report(view, reason, error).await;
        }
        done
    }

    /// Sets the `ReplicaFailure` condition. An error here is only logged, since the original failure is returned.
    async fn report(&self, view: &View, reason: &str, error: &ClientError) {
        let Some(patch) = failure(view, reason, &error.message(), self.ctx.clock.now()) else {
            return;
        };
        let key = ObjectKey::of(&view.set.metadata);
        let patch = claim::if_same_uid(&view.set.metadata, serde_json::json!({ "status": patch }));
        if let Err(error) = self.ctx.client.patch_status::<K>(&key, patch).await {
            tracing::debug!(%error, "failed to set the ReplicaFailure condition");
        }
    }
}

#[async_trait]
impl<K: Replicated> Controller for Replicas<K> {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        K::OWNER.controller
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let set = K::as_set(&self.sets.get(key)?);
        // Read before the pods: a view that counts a pod but lacks it would create that pod again under another name.
        let arrivals = self.arrivals.count(&set.metadata);
        let mut pods = self.pods.by_index(Index::Owner, uid(&set.metadata));
        let wanted = set.spec.replicas.unwrap_or(1);
        let wanted = usize::try_from(wanted).unwrap_or(0);
        let active = pods.iter().filter(|pod| is_active(pod)).count();
        let on_node = if active > wanted { self.pods_on_nodes(&set) } else { HashMap::new() };
        let taken: HashSet<String> =
            if active < wanted { taken_names(&self.pods, key) } else { HashSet::new() };
        pods.extend(self.pods.by_index(Index::Uncontrolled, &key.namespace));
        Some(View { owner: K::OWNER, set, pods, on_node, taken, arrivals })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        match action {
            Action::Adopt(pod) => {
                let owner =
                    controlled_by(&view.set.metadata, view.owner.api_version, view.owner.kind);
                claim::adopt::<K, Pod>(client, &view.set.metadata, &pod, &owner).await?;
            }
            Action::Release(pod) => {
                let patch = claim::release(uid(&pod.metadata), uid(&view.set.metadata));
                let key = ObjectKey::of(&pod.metadata);
                ignore_not_found(client.patch::<Pod>(&key, patch).await)?;
            }
            Action::Create(pods) => {
                let done = self.control.create(&involved(view), &pods).await;
                self.reported(view, "FailedCreate", done).await?;
            }
            Action::Delete(pods) => {
                let done = self.control.delete(&involved(view), &pods).await;
                self.reported(view, "FailedDelete", done).await?;
            }
            Action::PatchStatus(status) => {
                let status = serde_json::json!({ "status": status });
                let patch = claim::if_same_uid(&view.set.metadata, status);
                client.patch_status::<K>(key, patch).await?;
            }
        }
        Ok(())
    }
}
