//! The PersistentVolume binder: builds the views of its claim and volume reconcilers and executes their actions.

use super::{claim_of, claims, claims_of, is_unclaimed, volumes};
use crate::{
    claim::{if_same_uid, if_same_version, ignore_not_found, stale_cache_error},
    common::is_terminal,
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use rkube_api::claims::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, DEFAULT_CLASS, LOCAL_CLASS, LOCAL_FREE, class_of_claim,
    class_of_volume, find_class, refers_to, volume_name,
};
use rkube_api::object::typed::{annotation, is_node_unreachable};
use rkube_runtime::{
    ActError, Change, Client, Controller, Index, ObjectKey, Pod, Recorder, Store, WorkQueue,
};
use serde_json::json;
use std::{cmp::Reverse, sync::Arc};

/// State shared by the claim and volume controllers.
#[derive(Clone)]
pub(super) struct Binder {
    pub client: Client,
    pub events: Recorder,
    pub claims: Store<PersistentVolumeClaim>,
    pub volumes: Store<PersistentVolume>,
    pub classes: Store<StorageClass>,
    pub pods: Store<Pod>,
    pub nodes: Store<Node>,
}

/// The controller for claims.
pub(super) struct Claims(pub Binder);

/// The controller for volumes.
pub(super) struct Volumes(pub Binder);

/// Runs the binder until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let binder = Binder {
        client: ctx.client.clone(),
        events: ctx.recorder("persistentvolume-controller"),
        claims: ctx.caches.store(),
        volumes: ctx.caches.store(),
        classes: ctx.caches.store(),
        pods: ctx.caches.store(),
        nodes: ctx.caches.store(),
    };
    binder.claims.wait_synced().await;
    binder.volumes.wait_synced().await;
    binder.classes.wait_synced().await;
    binder.pods.wait_synced().await;
    binder.nodes.wait_synced().await;
    let claims = WorkQueue::new("claims", &ctx.metrics);
    let volumes = WorkQueue::new("volumes", &ctx.metrics);
    binder.feed_claims(&claims);
    binder.feed_volumes(&volumes);
    let claims = ctx.run(Claims(binder.clone()), claims, 4);
    let volumes = ctx.run(Volumes(binder), volumes, 4);
    tokio::select! {
        () = claims => {}
        () = volumes => {}
    }
}

fn is_unbound(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, BIND_COMPLETED).is_empty()
}

impl Binder {
    fn feed_claims(&self, queue: &WorkQueue<ObjectKey>) {
        queue.feed(&self.claims, |change: &Change<PersistentVolumeClaim>| vec![change.key.clone()]);
        let claims = self.claims.clone();
        queue.feed(&self.volumes, move |change: &Change<PersistentVolume>| {
            let mut keys: Vec<_> =
                change.both().filter_map(|volume| Some(claim_of(volume)?.1)).collect();
            // An unclaimed volume may be what pending claims are waiting for.
            let free = change.new.as_ref().filter(|volume| claim_of(volume).is_none());
            keys.extend(free.into_iter().flat_map(|volume| {
                waiting(&claims, |claim| match volume_name(claim) {
                    "" => class_of_claim(claim).unwrap_or("") == class_of_volume(volume),
                    named => named == change.key.name,
                })
            }));
            keys
        });
        let claims = self.claims.clone();
        queue.feed(&self.classes, move |change: &Change<StorageClass>| {
            waiting(&claims, |claim| {
                let name = &change.key.name;
                name == LOCAL_CLASS || class_of_claim(claim).is_none_or(|class| class == name)
            })
        });
        let binder = self.clone();
        queue.feed(&self.nodes, move |change: &Change<Node>| {
            let facts = |node: &Arc<Node>| {
                let free = annotation(&node.metadata, LOCAL_FREE).to_owned();
                (free, is_node_unreachable(node))
            };
            if change.old.as_ref().map(facts) == change.new.as_ref().map(facts) {
                return Vec::new();
            }
            waiting(&binder.claims, |claim| {
                binder.consumer_node(&ObjectKey::of(&claim.metadata)).is_some()
            })
        });
        let claims = self.claims.clone();
        queue.feed(&self.pods, move |change: &Change<Pod>| {
            let has_node = |pod: &Arc<Pod>| pod.node().is_some();
            if change.old.as_ref().map(has_node) == change.new.as_ref().map(has_node) {
                return Vec::new();
            }
            let named = change.latest().into_iter().flat_map(|pod| claims_of(pod));
            let keys = named.map(|name| ObjectKey::new(change.key.namespace.clone(), name));
            keys.filter(|key| claims.get(key).is_some_and(|claim| is_unbound(&claim))).collect()
        });
    }

    fn feed_volumes(&self, queue: &WorkQueue<String>) {
        queue
            .feed(&self.volumes, |change: &Change<PersistentVolume>| vec![change.key.name.clone()]);
        let volumes = self.volumes.clone();
        queue.feed(&self.claims, move |change: &Change<PersistentVolumeClaim>| {
            let kept = volumes.by_index(Index::Claim, &change.key.to_string());
            kept.iter().filter_map(|volume| volume.metadata.name.clone()).collect()
        });
    }

    /// The newest StorageClass that is marked as the default.
    fn default_class(&self) -> Option<String> {
        let is_marked = |class: &Arc<StorageClass>| {
            DEFAULT_CLASS.iter().any(|mark| annotation(&class.metadata, mark) == "true")
        };
        let marked = self.classes.list().into_iter().filter(is_marked);
        let age = |class: &Arc<StorageClass>| {
            let created = class.metadata.creation_timestamp.as_ref().map(|at| at.0);
            (Reverse(created), class.metadata.name.clone())
        };
        marked.min_by_key(age)?.metadata.name.clone()
    }

    /// The node of the oldest scheduled pod that uses the claim.
    fn consumer_node(&self, claim: &ObjectKey) -> Option<Arc<Node>> {
        let pods = self.pods.by_index(Index::Claim, &claim.to_string());
        let placed = pods.iter().filter(|pod| pod.node().is_some() && !is_terminal(pod));
        let oldest = placed.min_by_key(|pod| (&pod.metadata.creation_timestamp, pod.node()))?;
        self.nodes.named("", oldest.node()?)
    }

    /// The unscheduled pods that use the claim.
    fn waiting_pods(&self, claim: &ObjectKey) -> Vec<String> {
        let waits = |pod: &&Arc<Pod>| pod.node().is_none() && !is_terminal(pod);
        let pods = self.pods.by_index(Index::Claim, &claim.to_string());
        let mut names: Vec<_> =
            pods.iter().filter(waits).filter_map(|pod| pod.metadata.name.clone()).collect();
        names.sort();
        names
    }
}

/// The unbound claims that match `may_want`.
fn waiting(
    claims: &Store<PersistentVolumeClaim>,
    may_want: impl Fn(&PersistentVolumeClaim) -> bool,
) -> Vec<ObjectKey> {
    let all = claims.list();
    let waiting = all.iter().filter(|claim| is_unbound(claim) && may_want(claim));
    waiting.map(|claim| ObjectKey::of(&claim.metadata)).collect()
}

#[async_trait]
impl Controller for Claims {
    type Key = ObjectKey;
    type Reconciler = claims::Reconciler;

    fn name(&self) -> &'static str {
        "persistentvolume-binder"
    }

    fn reconciler(&self) -> &claims::Reconciler {
        &claims::Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<claims::View> {
        let binder = &self.0;
        let claim = binder.claims.get(key)?;
        let class = class_of_claim(&claim).map(str::to_owned);
        let named = Some(volume_name(&claim)).filter(|name| !name.is_empty());
        let named_volume = named.and_then(|name| binder.volumes.named("", name));
        let mut view = claims::View {
            named: named_volume,
            volumes: Vec::new(),
            class: class
                .as_deref()
                .and_then(|class| find_class(class, |name| binder.classes.named("", name))),
            default_class: None,
            waiting_pods: Vec::new(),
            consumer_node: None,
            claim: claim.clone(),
        };
        if named.is_none() && is_unbound(&claim) {
            view.volumes = binder.volumes.by_index(Index::Claim, &key.to_string());
            view.volumes.extend(binder.volumes.by_index(Index::Claim, ""));
            view.default_class = class.is_none().then(|| binder.default_class()).flatten();
            view.waiting_pods = binder.waiting_pods(key);
            view.consumer_node = binder.consumer_node(key);
        }
        Some(view)
    }

    async fn act(
        &self,
        key: &ObjectKey,
        view: &claims::View,
        action: claims::Action,
    ) -> Result<(), ActError> {
        let Binder { client, events, .. } = &self.0;
        let claim = &view.claim;
        match action {
            claims::Action::Take(volume, is_choice) => {
                // Check that the claim still exists; otherwise the volume would count as used and be released.
                let live = client.get_live::<PersistentVolumeClaim>(key).await?;
                if live.is_none_or(|live| live.metadata.uid != claim.metadata.uid) {
                    return Err(stale_cache_error::<PersistentVolumeClaim>(key).into());
                }
                let mut patch = json!({"spec": {"claimRef": volumes::reference_to(claim)}});
                if is_choice {
                    patch["metadata"] = json!({"annotations": {BOUND_BY_CONTROLLER: "yes"}});
                }
                let patch = if_same_version(&volume.metadata, patch);
                client.patch::<PersistentVolume>(&ObjectKey::of(&volume.metadata), patch).await?;
            }
            claims::Action::Patch(patch) => {
                let patch = if_same_version(&claim.metadata, patch);
                client.patch::<PersistentVolumeClaim>(key, patch).await?;
            }
            claims::Action::Status(status) => {
                let patch = if_same_uid(&claim.metadata, json!({"status": status}));
                ignore_not_found(client.patch_status::<PersistentVolumeClaim>(key, patch).await)?;
            }
            claims::Action::Lose(status) => {
                let volume = ObjectKey::cluster(volume_name(claim));
                let live = match volume.name.as_str() {
                    "" => None,
                    _ => client.get_live::<PersistentVolume>(&volume).await?,
                };
                let is_ours = |volume: &PersistentVolume| {
                    claim_of(volume).is_none_or(|(reference, _)| refers_to(reference, claim))
                };
                if live.is_some_and(|volume| is_ours(&volume)) {
                    return Err(stale_cache_error::<PersistentVolume>(&volume).into());
                }
                let patch = if_same_version(&claim.metadata, json!({"status": status}));
                client.patch_status::<PersistentVolumeClaim>(key, patch).await?;
            }
            claims::Action::RecordEvent(kind, reason, message) => {
                events.event(claim.as_ref(), kind, reason, &message);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Controller for Volumes {
    type Key = String;
    type Reconciler = volumes::Reconciler;

    fn name(&self) -> &'static str {
        "persistentvolume-binder"
    }

    fn reconciler(&self) -> &volumes::Reconciler {
        &volumes::Reconciler
    }

    fn view(&self, name: &String) -> Option<volumes::View> {
        let volume = self.0.volumes.named("", name)?;
        let claim = claim_of(&volume).and_then(|(_, key)| self.0.claims.get(&key));
        Some(volumes::View { volume, claim })
    }

    async fn act(
        &self,
        name: &String,
        view: &volumes::View,
        action: volumes::Action,
    ) -> Result<(), ActError> {
        let Binder { client, events, .. } = &self.0;
        let volume = &view.volume;
        let key = ObjectKey::cluster(name.clone());
        let needs_live_check =
            matches!(action, volumes::Action::Release(_) | volumes::Action::Free(_));
        if needs_live_check && !is_unclaimed(client, volume).await? {
            return Err(stale_cache_error::<PersistentVolume>(&key).into());
        }
        match action {
            volumes::Action::Status(status) | volumes::Action::Release(status) => {
                let patch = if_same_version(&volume.metadata, json!({"status": status}));
                ignore_not_found(client.patch_status::<PersistentVolume>(&key, patch).await)?;
            }
            volumes::Action::Free(patch) => {
                let patch = if_same_version(&volume.metadata, patch);
                ignore_not_found(client.patch::<PersistentVolume>(&key, patch).await)?;
            }
            volumes::Action::RecordEvent(kind, reason, message) => {
                events.event(volume.as_ref(), kind, reason, &message);
            }
            volumes::Action::RecordClaimEvent(kind, reason, message) => {
                if let Some(claim) = &view.claim {
                    events.event(claim.as_ref(), kind, reason, &message);
                }
            }
        }
        Ok(())
    }
}
