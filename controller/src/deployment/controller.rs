//! The Deployment controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    plan::{Action, Reconciler, View, size_of},
    status::creation_failed,
};
use crate::{
    claim::{self, ignore_not_found, owners_of, selector_of, taken_names, this_version},
    common::{controlled_by, is_terminal, name, uid},
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use kube::api::{DeleteParams, Patch};
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, EventType, Index, ObjectKey, Pod, Recorder, Store,
    WorkQueue,
};
use serde_json::{Value, json};
use std::sync::Arc;

struct Deployments {
    ctx: Context,
    deployments: Store<Deployment>,
    sets: Store<ReplicaSet>,
    pods: Store<Pod>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("deployment", &ctx.metrics);
    let deployments = ctx.caches.store::<Deployment>();
    let sets = ctx.caches.store::<ReplicaSet>();
    let pods = ctx.caches.store::<Pod>();
    deployments.wait_synced().await;
    sets.wait_synced().await;
    pods.wait_synced().await;
    queue.feed(&deployments, |change: &Change<Deployment>| vec![change.key.clone()]);
    let all = deployments.clone();
    queue.feed(&sets, move |change: &Change<ReplicaSet>| {
        let selector = |deployment: &Arc<Deployment>| selector_of(&deployment.spec.selector);
        change.both().flat_map(|set| owners_of(&all, &set.metadata, selector)).collect()
    });
    let owners = sets.clone();
    queue.feed(&pods, move |change: &Change<Pod>| recreated(&owners, change));
    let events = ctx.recorder("deployment-controller");
    let controller = Deployments { ctx: ctx.clone(), deployments, sets, pods, events };
    ctx.run(controller, queue, 4).await;
}

/// The Deployment of a pod that has terminated: the Recreate strategy waits for that.
fn recreated(sets: &Store<ReplicaSet>, change: &Change<Pod>) -> Vec<ObjectKey> {
    let ended = change.new.as_ref().is_none_or(|pod| is_terminal(pod));
    if !ended {
        return Vec::new();
    }
    let owner = change.latest().and_then(|pod| controller_of(&pod.metadata));
    let set = owner.and_then(|o| sets.named(&change.key.namespace, &o.name));
    let deployment = set.as_ref().and_then(|set| controller_of(&set.metadata));
    deployment.map(|o| ObjectKey::new(&change.key.namespace, &o.name)).into_iter().collect()
}

impl Deployments {
    async fn create(&self, deployment: &Deployment, set: &ReplicaSet) -> Result<(), ActError> {
        match self.ctx.client.create(set).await {
            Ok(set) => {
                self.record_scaled(deployment, &set, 0, size_of(&set));
                Ok(())
            }
            // Either an earlier attempt created the ReplicaSet or the hash collides; the next cache update shows which.
            Err(error) if error.is_already_exists() => Err(error.into()),
            Err(error) => {
                let message = format!(
                    "Failed to create new replica set \"{}\": {}",
                    name(&set.metadata),
                    error.message()
                );
                let events = &self.events;
                events.event(deployment, EventType::Warning, "ReplicaSetCreateError", &message);
                if let Some(patch) = creation_failed(deployment, &message, self.ctx.clock.now()) {
                    self.patch_status(deployment, patch).await?;
                }
                Err(error.into())
            }
        }
    }

    async fn scale(
        &self,
        deployment: &Deployment,
        set: &ReplicaSet,
        replicas: i32,
        annotations: Value,
    ) -> Result<(), ActError> {
        let mut patch = json!({ "metadata": { "resourceVersion": set.metadata.resource_version } });
        if !annotations.is_null() {
            patch["metadata"]["annotations"] = annotations;
        }
        if size_of(set) != replicas {
            patch["spec"] = json!({ "replicas": replicas });
        }
        let key = ObjectKey::of(&set.metadata);
        self.ctx.client.patch::<ReplicaSet>(&key, Patch::Merge(patch)).await?;
        self.record_scaled(deployment, set, size_of(set), replicas);
        Ok(())
    }

    fn record_scaled(&self, deployment: &Deployment, set: &ReplicaSet, from: i32, to: i32) {
        if from == to {
            return;
        }
        let way = if to > from { "up" } else { "down" };
        let message =
            format!("Scaled {way} replica set {} from {from} to {to}", name(&set.metadata));
        self.events.event(deployment, EventType::Normal, "ScalingReplicaSet", &message);
    }

    async fn patch_status(&self, seen: &Deployment, status: Value) -> Result<(), ClientError> {
        let patch = claim::if_same_uid(&seen.metadata, json!({ "status": status }));
        let key = ObjectKey::of(&seen.metadata);
        self.ctx.client.patch_status::<Deployment>(&key, patch).await.map(drop)
    }
}

#[async_trait]
impl Controller for Deployments {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "deployment"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let deployment = self.deployments.get(key)?;
        let mut sets = self.sets.by_index(Index::Owner, uid(&deployment.metadata));
        let of_sets = sets.iter().map(|set| self.pods.by_index(Index::Owner, uid(&set.metadata)));
        let pods = of_sets.flatten().collect();
        sets.extend(self.sets.by_index(Index::Uncontrolled, &key.namespace));
        let mut taken = taken_names(&self.sets, key);
        taken.retain(|name| {
            self.sets.named(&key.namespace, name).is_some_and(|set| {
                controller_of(&set.metadata).is_none_or(|o| o.uid != uid(&deployment.metadata))
            })
        });
        Some(View { deployment, sets, pods, taken })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let deployment = view.deployment.as_ref();
        match action {
            Action::Adopt(set) => {
                let owner = controlled_by(&deployment.metadata, "apps/v1", "Deployment");
                claim::adopt::<Deployment, ReplicaSet>(client, &deployment.metadata, &set, &owner)
                    .await?;
            }
            Action::Release(set) => {
                let patch = claim::release(uid(&set.metadata), uid(&deployment.metadata));
                let key = ObjectKey::of(&set.metadata);
                ignore_not_found(client.patch::<ReplicaSet>(&key, patch).await)?;
            }
            Action::CreateSet(set) => self.create(deployment, &set).await?,
            Action::Scale { set, replicas, annotations } => {
                self.scale(deployment, &set, replicas, annotations).await?;
            }
            Action::PatchSet { set, patch } => {
                let patch = claim::if_same_uid(&set.metadata, patch);
                client.patch::<ReplicaSet>(&ObjectKey::of(&set.metadata), patch).await?;
            }
            Action::DeleteSet(set) => {
                let params = DeleteParams::background().preconditions(this_version(&set.metadata));
                let key = ObjectKey::of(&set.metadata);
                ignore_not_found(client.delete::<ReplicaSet>(&key, &params).await)?;
            }
            Action::Annotate(annotations) => {
                // Written through the status subresource, because an ordinary update would increment the generation.
                let patch = json!({ "metadata": { "annotations": annotations } });
                let patch = claim::if_same_uid(&deployment.metadata, patch);
                client.patch_status::<Deployment>(key, patch).await?;
            }
            Action::PatchStatus(status) => self.patch_status(deployment, status).await?,
            Action::Warn { reason, message } => {
                self.events.event(deployment, EventType::Warning, reason, &message);
            }
        }
        Ok(())
    }
}
