//! The local volume provisioner: builds the views of its provision and reclaim reconcilers and executes their actions.

use super::{
    claim_of, claims_of,
    dirs::{Agents, VolumeDirs, VolumeKind},
    is_unclaimed,
    provision::{self, NODE, hold, is_growing, provisioned_name, requested_nodes, resize_failed},
    reclaim,
};
use crate::{
    claim::{if_same_uid, if_same_version, ignore_not_found, stale_cache_error, this_version},
    common::name,
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::api::{
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, ResourceQuota},
    storage::v1::StorageClass,
};
use kube::api::DeleteParams;
use rkube_api::claims::{SELECTED_NODE, class_of_claim, find_class, requested, volume_name};
use rkube_api::extensions::deletion::{DeletedClaim, OWNER, Owner};
use rkube_api::extensions::provisioning::built_in_volume;
use rkube_api::object::typed::{find_annotation, is_node_unreachable};
use rkube_runtime::{
    ActError, Cached, Change, Client, ClientError, Clock, Controller, EventType, ObjectKey, Pod,
    Recorder, Store, WorkQueue,
};
use serde_json::{Value, json};
use std::sync::Arc;

/// The maximum number of concurrent requests to nodes, per controller.
const WORKERS: usize = 8;

/// State shared by the provision and reclaim controllers.
#[derive(Clone)]
pub(super) struct Provisioner {
    pub client: Client,
    pub events: Recorder,
    pub clock: Arc<dyn Clock>,
    pub dirs: Arc<dyn VolumeDirs>,
    pub claims: Store<PersistentVolumeClaim>,
    pub volumes: Store<PersistentVolume>,
    pub classes: Store<StorageClass>,
    pub nodes: Store<Node>,
    pub quotas: Store<ResourceQuota>,
}

/// The controller that provisions and expands volumes.
pub(super) struct ProvisionController(pub Provisioner);

/// The controller that reclaims volumes.
pub(super) struct ReclaimController(pub Provisioner);

/// Runs the provisioner until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let shared = Provisioner {
        client: ctx.client.clone(),
        events: ctx.recorder("local.rkube.io"),
        clock: ctx.clock.clone(),
        dirs: Arc::new(Agents(ctx.client.kube().clone())),
        claims: ctx.caches.store(),
        volumes: ctx.caches.store(),
        classes: ctx.caches.store(),
        nodes: ctx.caches.store(),
        quotas: ctx.caches.store(),
    };
    shared.claims.wait_synced().await;
    shared.volumes.wait_synced().await;
    shared.classes.wait_synced().await;
    shared.nodes.wait_synced().await;
    shared.quotas.wait_synced().await;
    let pods = ctx.caches.store::<Pod>();
    pods.wait_synced().await;
    let provisioning = WorkQueue::new("local_volumes", &ctx.metrics);
    let reclaiming = WorkQueue::new("local_volumes_reclaim", &ctx.metrics);
    provisioning
        .feed(&shared.claims, |change: &Change<PersistentVolumeClaim>| vec![change.key.clone()]);
    provisioning.feed(&shared.volumes, |change: &Change<PersistentVolume>| {
        change.both().filter_map(|volume| Some(claim_of(volume)?.1)).collect()
    });
    let claims = shared.claims.clone();
    provisioning.feed(&shared.quotas, move |change: &Change<ResourceQuota>| {
        let spec = |quota: &Option<Arc<ResourceQuota>>| quota.as_ref()?.spec.clone();
        if spec(&change.old) == spec(&change.new) {
            return Vec::new();
        }
        let affected = claims.in_namespace(&change.key.namespace);
        affected.iter().map(|claim| ObjectKey::of(&claim.metadata)).collect()
    });
    // A volume that could not be expanded while in use may have been expanded for the next pod.
    let claims = shared.claims.clone();
    provisioning.feed(&pods, move |change: &Change<Pod>| {
        let phase = |pod: &Arc<Pod>| pod.status.as_ref().and_then(|status| status.phase.clone());
        if change.old.as_ref().and_then(phase) == change.new.as_ref().and_then(phase) {
            return Vec::new();
        }
        let named = change.latest().into_iter().flat_map(|pod| claims_of(pod));
        let keys = named.map(|name| ObjectKey::new(change.key.namespace.clone(), name));
        keys.filter(|key| claims.get(key).is_some_and(|claim| is_growing(&claim))).collect()
    });
    reclaiming
        .feed(&shared.volumes, |change: &Change<PersistentVolume>| vec![change.key.name.clone()]);
    reclaiming.feed(&shared.claims, |change: &Change<PersistentVolumeClaim>| {
        let volumes = change.new.iter().map(|claim| volume_name(claim).to_owned());
        volumes.filter(|volume| !volume.is_empty()).collect()
    });
    let volumes = shared.volumes.clone();
    reclaiming.feed(&shared.nodes, move |change: &Change<Node>| match &change.new {
        Some(_) => Vec::new(),
        None => on_node(&volumes, &change.key.name),
    });
    let provisioning = ctx.run(ProvisionController(shared.clone()), provisioning, WORKERS);
    let reclaiming = ctx.run(ReclaimController(shared), reclaiming, WORKERS);
    tokio::select! {
        () = provisioning => {}
        () = reclaiming => {}
    }
}

fn on_node(volumes: &Store<PersistentVolume>, node: &str) -> Vec<String> {
    let all = volumes.list();
    let there = all.iter().filter(|volume| find_annotation(&volume.metadata, NODE) == Some(node));
    there.filter_map(|volume| volume.metadata.name.clone()).collect()
}

impl Provisioner {
    async fn is_gone(&self, node: &str) -> Result<bool, ClientError> {
        Ok(self.client.get_live::<Node>(&ObjectKey::cluster(node)).await?.is_none())
    }

    /// Removes a directory, and records a failure as an event on `object`. On a deleted node there is nothing to
    /// remove.
    async fn remove<K: Cached>(
        &self,
        object: &K,
        node: &str,
        volume: &str,
        kept_for: Option<&DeletedClaim>,
    ) -> Result<(), ActError> {
        match self.dirs.remove(node, volume, kept_for).await {
            Err(_) if self.is_gone(node).await? => Ok(()),
            Err(error) => {
                let warning = EventType::Warning;
                let message = &error.message;
                self.events.event(object, warning, "VolumeFailedDelete", message);
                Err(error.into())
            }
            Ok(()) => Ok(()),
        }
    }

    /// A namespace outlives its claims. So if the claim exists after the namespace was read, that namespace is its own, and
    /// no later one of the same name.
    async fn record_owner(&self, volume: &PersistentVolume) -> Result<(), ClientError> {
        let Some((reference, key)) = claim_of(volume) else { return Ok(()) };
        let namespace = ObjectKey::cluster(key.namespace.to_string());
        let namespace = self.client.get_live::<Namespace>(&namespace).await?;
        let claim = self.client.get_live::<PersistentVolumeClaim>(&key).await?;
        let Some(claim) = claim.filter(|claim| claim.metadata.uid == reference.uid) else {
            return Ok(());
        };
        let owner = Owner::new(&claim, namespace.and_then(|namespace| namespace.metadata.uid));
        let patch = if_same_uid(
            &volume.metadata,
            json!({"metadata": {"annotations": {OWNER: owner.text()}}}),
        );
        let key = ObjectKey::of(&volume.metadata);
        ignore_not_found(self.client.patch::<PersistentVolume>(&key, patch).await)
    }
}

impl ProvisionController {
    fn warn(&self, claim: &PersistentVolumeClaim, reason: &str, message: &str) {
        self.0.events.event(claim, EventType::Warning, reason, message);
    }

    async fn patch(&self, claim: &PersistentVolumeClaim, patch: Value) -> Result<(), ClientError> {
        let key = ObjectKey::of(&claim.metadata);
        let patch = if_same_version(&claim.metadata, patch);
        self.0.client.patch::<PersistentVolumeClaim>(&key, patch).await.map(drop)
    }

    async fn patch_status(
        &self,
        claim: &PersistentVolumeClaim,
        status: Value,
    ) -> Result<(), ClientError> {
        let patch = if_same_version(&claim.metadata, json!({"status": status}));
        let key = ObjectKey::of(&claim.metadata);
        self.0.client.patch_status::<PersistentVolumeClaim>(&key, patch).await.map(drop)
    }

    /// Clears the selected node, so that the scheduler selects another.
    async fn choose_again(
        &self,
        claim: &PersistentVolumeClaim,
        node: &str,
    ) -> Result<(), ClientError> {
        let mut others = requested_nodes(claim);
        others.retain(|other| *other != node);
        let mut patch = hold(claim, &others);
        patch["metadata"]["annotations"][SELECTED_NODE] = Value::Null;
        self.patch(claim, patch).await
    }

    async fn provision(&self, view: &provision::View, node: &Node) -> Result<(), ActError> {
        let claim = view.claim.as_ref();
        let node_name = name(&node.metadata);
        let (Some(class), Some(size)) = (&view.class, requested(claim)) else { return Ok(()) };
        // Check with a live read: a directory created after the claim's finalizer was removed would leak.
        let key = ObjectKey::of(&claim.metadata);
        let live = self.0.client.get_live::<PersistentVolumeClaim>(&key).await?;
        let is_held = |live: &PersistentVolumeClaim| {
            live.metadata.uid == claim.metadata.uid
                && requested_nodes(live).first() == Some(&node_name)
        };
        if !live.is_some_and(|live| is_held(&live)) {
            return Err(stale_cache_error::<PersistentVolumeClaim>(&key).into());
        }
        let volume = provisioned_name(claim);
        let kind = provision::kind_of(view);
        let dir = match self.0.dirs.put(node_name, &volume, size.value(), kind).await {
            Ok(dir) => dir,
            Err(failure) => {
                let class = name(&class.metadata);
                let message =
                    format!("failed to provision volume with StorageClass {class:?}: {failure}");
                self.warn(claim, "ProvisioningFailed", &message);
                return if failure.no_space {
                    Ok(self.choose_again(claim, node_name).await?)
                } else {
                    Err(failure.into())
                };
            }
        };
        let made = built_in_volume(&volume, claim, class, node, &dir.path)?;
        match self.0.client.create(&made).await {
            Ok(_) => {}
            // Created by an earlier attempt whose response was lost.
            Err(error) if error.is_already_exists() => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let mut message = format!("Successfully provisioned volume {volume}");
        if !dir.enforced && kind != VolumeKind::Unlimited {
            message += &format!("; node {node_name} cannot enforce its size limit");
        }
        self.0.events.event(claim, EventType::Normal, "ProvisioningSucceeded", &message);
        Ok(())
    }

    async fn grow(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        node: &str,
        bytes: i64,
    ) -> Result<(), ActError> {
        let volume_name = name(&volume.metadata);
        if let Err(error) = self.0.dirs.expand(node, volume_name, bytes).await {
            let message = format!(
                "resize volume {volume_name:?} by resizer \"local.rkube.io\" failed: {error}"
            );
            self.warn(claim, "VolumeResizeFailed", &message);
            if let Some(status) = resize_failed(claim, &error.message, self.0.clock.now()) {
                self.patch_status(claim, status).await?;
            }
            return Err(error.into());
        }
        let size = requested(claim).map(|size| size.to_string());
        let patch = json!({"spec": {"capacity": {"storage": size}}});
        let key = ObjectKey::of(&volume.metadata);
        self.0.client.patch::<PersistentVolume>(&key, if_same_uid(&volume.metadata, patch)).await?;
        Ok(())
    }
}

#[async_trait]
impl Controller for ProvisionController {
    type Key = ObjectKey;
    type Reconciler = provision::Reconciler;

    fn name(&self) -> &'static str {
        "local-volume-provisioner"
    }

    fn reconciler(&self) -> &provision::Reconciler {
        &provision::Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<provision::View> {
        let claim = self.0.claims.get(key)?;
        let volume = match volume_name(&claim) {
            "" => provisioned_name(&claim),
            named => named.to_owned(),
        };
        let node = find_annotation(&claim.metadata, SELECTED_NODE);
        Some(provision::View {
            class: class_of_claim(&claim)
                .and_then(|class| find_class(class, |name| self.0.classes.named("", name))),
            volume: self.0.volumes.named("", &volume),
            node: node.and_then(|node| self.0.nodes.named("", node)),
            quotas: self.0.quotas.in_namespace(&key.namespace),
            claim,
        })
    }

    async fn act(
        &self,
        _key: &ObjectKey,
        view: &provision::View,
        action: provision::Action,
    ) -> Result<(), ActError> {
        let claim = view.claim.as_ref();
        match action {
            provision::Action::Patch(patch) => {
                Ok(ignore_not_found(self.patch(claim, patch).await)?)
            }
            provision::Action::Status(status) => Ok(self.patch_status(claim, status).await?),
            provision::Action::Provision(node) => self.provision(view, &node).await,
            provision::Action::Remove(node) => {
                let volume = ObjectKey::cluster(provisioned_name(claim));
                match self.0.client.get_live::<PersistentVolume>(&volume).await? {
                    Some(live) if find_annotation(&live.metadata, NODE) == Some(node.as_str()) => {
                        Err(stale_cache_error::<PersistentVolume>(&volume).into())
                    }
                    _ => self.0.remove(claim, &node, &volume.name, None).await,
                }
            }
            provision::Action::ChooseAgain(node) => {
                let key = ObjectKey::cluster(node.as_str());
                let state = match self.0.client.get_live::<Node>(&key).await? {
                    None => "no longer exists",
                    Some(live) if is_node_unreachable(&live) => "is unreachable",
                    Some(_) => return Err(stale_cache_error::<Node>(&key).into()),
                };
                let message = format!("node {node} {state}; another node must be selected");
                self.warn(claim, "ProvisioningFailed", &message);
                Ok(self.choose_again(claim, &node).await?)
            }
            provision::Action::Expand(volume, node, bytes) => {
                self.grow(claim, &volume, &node, bytes).await
            }
            provision::Action::RecordEvent(kind, reason, message) => {
                self.0.events.event(claim, kind, reason, &message);
                Ok(())
            }
        }
    }
}

#[async_trait]
impl Controller for ReclaimController {
    type Key = String;
    type Reconciler = reclaim::Reconciler;

    fn name(&self) -> &'static str {
        "local-volume-provisioner"
    }

    fn reconciler(&self) -> &reclaim::Reconciler {
        &reclaim::Reconciler
    }

    fn view(&self, name: &String) -> Option<reclaim::View> {
        let volume = self.0.volumes.named("", name)?;
        let node = find_annotation(&volume.metadata, NODE)?;
        Some(reclaim::View {
            has_node: self.0.nodes.named("", node).is_some(),
            claim: claim_of(&volume).and_then(|(_, claim)| self.0.claims.get(&claim)),
            volume,
        })
    }

    async fn act(
        &self,
        name: &String,
        view: &reclaim::View,
        action: reclaim::Action,
    ) -> Result<(), ActError> {
        let volume = view.volume.as_ref();
        let key = ObjectKey::cluster(name.clone());
        let client = &self.0.client;
        match action {
            reclaim::Action::Patch(patch) => {
                let patch = if_same_version(&volume.metadata, patch);
                ignore_not_found(client.patch::<PersistentVolume>(&key, patch).await)?;
            }
            reclaim::Action::Delete
            | reclaim::Action::Remove(_)
            | reclaim::Action::SetAside(..)
                if !is_unclaimed(client, volume).await? =>
            {
                return Err(stale_cache_error::<PersistentVolume>(&key).into());
            }
            reclaim::Action::Delete => {
                let seen = this_version(&volume.metadata);
                let params = DeleteParams::default().preconditions(seen);
                ignore_not_found(client.delete::<PersistentVolume>(&key, &params).await)?;
            }
            reclaim::Action::Remove(node) => {
                self.0.remove(volume, &node, name, None).await?;
            }
            reclaim::Action::SetAside(node, claim) => {
                self.0.remove(volume, &node, name, Some(&claim)).await?;
            }
            reclaim::Action::RecordOwner => self.0.record_owner(volume).await?,
            reclaim::Action::ConfirmNodeGone(node) | reclaim::Action::WarnNodeGone(node, _)
                if !self.0.is_gone(&node).await? =>
            {
                return Err(stale_cache_error::<Node>(&ObjectKey::cluster(node)).into());
            }
            reclaim::Action::ConfirmNodeGone(_) => {}
            reclaim::Action::RecordRetained(message) => {
                self.0.events.event(volume, EventType::Normal, "VolumeKept", &message);
            }
            reclaim::Action::WarnNodeGone(_, message) => {
                if let Some(claim) = &view.claim {
                    let claim = claim.as_ref();
                    self.0.events.event(claim, EventType::Warning, "NodeGone", &message);
                }
            }
        }
        Ok(())
    }
}
