//! The disruption controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    plan::{Action, Reconciler, View, failed, plan_with_scales},
    scale::Scales,
};
use crate::{
    claim::{if_same_version, ignore_not_found},
    common::uid,
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        core::v1::ReplicationController,
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{
    Resource,
    api::{ApiResource, DynamicObject},
    core::GroupVersionKind,
};
use rkube_api::object::typed::controller_of;
use rkube_api::{selector::LabelSelector, uri::escape};
use rkube_runtime::{
    ActError, Cached, Change, ClientError, Controller, EventType, ObjectKey, Pod, Recorder, Store,
    WorkQueue,
};
use serde_json::{Value, json};
use std::sync::Arc;

struct Budgets {
    ctx: Context,
    budgets: Store<PodDisruptionBudget>,
    pods: Store<Pod>,
    owners: Owners,
    events: Recorder,
}

/// The caches from which scales are read.
struct Owners {
    controllers: Store<ReplicationController>,
    deployments: Store<Deployment>,
    sets: Store<ReplicaSet>,
    stateful: Store<StatefulSet>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("disruption", &ctx.metrics);
    let budgets = ctx.caches.store::<PodDisruptionBudget>();
    let pods = ctx.caches.store::<Pod>();
    let owners = Owners {
        controllers: ctx.caches.store(),
        deployments: ctx.caches.store(),
        sets: ctx.caches.store(),
        stateful: ctx.caches.store(),
    };
    budgets.wait_synced().await;
    pods.wait_synced().await;
    owners.wait_synced().await;
    queue.feed(&budgets, |change: &Change<PodDisruptionBudget>| vec![change.key.clone()]);
    let all = budgets.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        let nearby = all.in_namespace(&change.key.namespace);
        let covers = |budget: &&Arc<PodDisruptionBudget>| {
            let selector = selector(budget);
            change.both().any(|pod| selector.matches(&pod.metadata.labels))
        };
        nearby.iter().filter(covers).map(|budget| ObjectKey::of(&budget.metadata)).collect()
    });
    let events = ctx.recorder("controllermanager");
    let controller = Budgets { ctx: ctx.clone(), budgets, pods, owners, events };
    ctx.run(controller, queue, 2).await;
}

/// A nil selector matches no pods; an empty selector matches all.
fn selector(budget: &PodDisruptionBudget) -> LabelSelector {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let parsed = selector.and_then(|selector| LabelSelector::from_typed(selector).ok());
    parsed.unwrap_or_else(LabelSelector::nothing)
}

impl Owners {
    async fn wait_synced(&self) {
        self.controllers.wait_synced().await;
        self.deployments.wait_synced().await;
        self.sets.wait_synced().await;
        self.stateful.wait_synced().await;
    }

    /// The uid of the object whose scale counts, and that scale; `None` if it is not cached.
    fn scale_of(&self, namespace: &str, owner: &OwnerReference) -> Option<(String, i32)> {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        match (group, owner.kind.as_str()) {
            ("", "ReplicationController") => {
                let found = seen(&self.controllers, namespace, owner)?;
                scale(&found.metadata, found.spec.as_ref()?.replicas)
            }
            ("apps", "StatefulSet") => {
                let found = seen(&self.stateful, namespace, owner)?;
                scale(&found.metadata, found.spec.replicas)
            }
            ("apps", "Deployment") => {
                let found = seen(&self.deployments, namespace, owner)?;
                scale(&found.metadata, found.spec.replicas)
            }
            ("apps", "ReplicaSet") => {
                let found = seen(&self.sets, namespace, owner)?;
                match controller_of(&found.metadata).filter(|above| above.kind == "Deployment") {
                    Some(above) => self.scale_of(namespace, above),
                    None => scale(&found.metadata, found.spec.replicas),
                }
            }
            _ => None,
        }
    }
}

/// The object with the name and uid of an owner reference.
fn seen<K: Cached>(store: &Store<K>, namespace: &str, owner: &OwnerReference) -> Option<Arc<K>> {
    store.named(namespace, &owner.name).filter(|found| uid(found.object_meta()) == owner.uid)
}

fn scale(meta: &ObjectMeta, replicas: Option<i32>) -> Option<(String, i32)> {
    Some((uid(meta).to_owned(), replicas.unwrap_or(1)))
}

impl Budgets {
    /// Fetches the scales that are not cached from the API server.
    ///
    /// # Errors
    /// The message for the budget's condition.
    async fn fetch_scales(
        &self,
        namespace: &str,
        owners: &[OwnerReference],
        scales: &mut Scales,
    ) -> Result<(), String> {
        for owner in owners {
            if let Some(found) = self.fetch_scale(namespace, owner).await? {
                scales.known.insert(owner.uid.clone(), found);
            }
        }
        Ok(())
    }

    async fn fetch_scale(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<Option<(String, i32)>, String> {
        let resource = self.resource(owner).await?;
        let base = DynamicObject::url_path(&resource, Some(namespace));
        let request = http::Request::get(format!("{base}/{}/scale", escape(&owner.name)));
        let request = request.body(Vec::new()).map_err(|error| error.to_string())?;
        let scale: Value = match self.ctx.client.kube().request(request).await {
            Ok(scale) => scale,
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
            Err(error) => return Err(error.to_string()),
        };
        let same = scale.pointer("/metadata/uid").and_then(Value::as_str) == Some(&owner.uid);
        let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(0);
        let replicas = i32::try_from(replicas).unwrap_or(i32::MAX);
        Ok(same.then(|| (owner.uid.clone(), replicas)))
    }
}

impl Budgets {
    /// Discovers the resource of an owner's kind. Fails unless it has a `scale` subresource.
    async fn resource(&self, owner: &OwnerReference) -> Result<ApiResource, String> {
        let (group, version) =
            owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
        let gvk = GroupVersionKind::gvk(group, version, &owner.kind);
        let found = kube::discovery::pinned_kind(self.ctx.client.kube(), &gvk).await;
        let (resource, able) = found.map_err(|error| error.to_string())?;
        let scales = able.subresources.iter().any(|(sub, _)| sub.plural == "scale");
        let named = match group {
            "" => resource.plural.clone(),
            group => format!("{}.{group}", resource.plural),
        };
        if scales {
            Ok(resource)
        } else {
            Err(format!("{named} does not implement the scale subresource"))
        }
    }

    async fn patch(&self, view: &View, status: Value) -> Result<(), ClientError> {
        let meta = &view.budget.metadata;
        let key = ObjectKey::of(meta);
        let patch = if_same_version(meta, json!({"status": status}));
        let done = self.ctx.client.patch_status::<PodDisruptionBudget>(&key, patch).await;
        ignore_not_found(done.map(drop))
    }

    async fn execute(&self, view: &View, action: Action) -> Result<(), ClientError> {
        match action {
            // Not planned again once the scales have been fetched.
            Action::FetchScales(_) => {}
            Action::RecordEvent { warning, reason, message } => {
                let kind = if warning { EventType::Warning } else { EventType::Normal };
                self.events.event(view.budget.as_ref(), kind, reason, &message);
            }
            Action::RecordNotDeleted(pod) => {
                let budget = ObjectKey::of(&view.budget.metadata);
                let message =
                    format!("Pod was expected by PDB {budget} to be deleted but it wasn't");
                self.events.event(pod.as_ref(), EventType::Warning, "NotDeleted", &message);
            }
            Action::PatchStatus(status) => self.patch(view, status).await?,
        }
        Ok(())
    }
}

#[async_trait]
impl Controller for Budgets {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "disruption"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let budget = self.budgets.get(key)?;
        let selector = selector(&budget);
        let mut pods = self.pods.in_namespace(&key.namespace);
        pods.retain(|pod| selector.matches(&pod.metadata.labels));
        let owners = pods.iter().filter_map(|pod| controller_of(&pod.metadata));
        let known = owners.filter_map(|owner| {
            Some((owner.uid.clone(), self.owners.scale_of(&key.namespace, owner)?))
        });
        let scales = Scales { known: known.collect() };
        Some(View { budget, pods, scales })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let Action::FetchScales(owners) = action else {
            return Ok(self.execute(view, action).await?);
        };
        let mut view = view.clone();
        let now = self.ctx.clock.now();
        let fetched = self.fetch_scales(&key.namespace, &owners, &mut view.scales).await;
        let actions = match &fetched {
            Ok(()) => plan_with_scales(&view, now).actions,
            Err(why) => failed(&view.budget, why, now),
        };
        for action in actions {
            self.execute(&view, action).await?;
        }
        // Return the error so that the sync is retried: the scales may become readable without any pod changing.
        Ok(fetched?)
    }
}
