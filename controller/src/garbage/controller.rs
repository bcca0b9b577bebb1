//! The garbage collector's controller: watches the metadata of every kind and executes the reconciler's actions.

use super::{
    graph::{Graph, Kind},
    plan::{Action, Dependent, OwnerState, Policy, Reconciler, View, collect, freed, state_of},
};
use crate::{
    claim::{if_same_version, ignore_not_found, release, this_version, without_finalizer},
    common::{namespace, uid},
    context::Context,
    resources::{Resource, changes, discover, refresh_on_change},
};
use async_trait::async_trait;
use futures::future::join_all;
use k8s_openapi::{
    api::core::v1::ObjectReference,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::api::{ApiResource, DeleteParams, Patch, PropagationPolicy};
use rkube_runtime::{ActError, ClientError, Controller, EventType, ObjectKey, Recorder, WorkQueue};
use serde_json::json;
use std::time::Duration;

/// How long to wait for a kind's first list; the kind may be removed meanwhile.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The index of a kind in the graph, and the key of an object of that kind.
type Key = (usize, ObjectKey);

struct GarbageCollector {
    ctx: Context,
    graph: Graph,
    queue: WorkQueue<Key>,
    events: Recorder,
}

/// Runs the collector until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("garbage-collector", &ctx.metrics);
    let graph = Graph::default();
    let changed = changes(&ctx);
    let discover_first = sync_kinds(&ctx, &graph, &queue).await;
    if let Err(error) = discover_first {
        tracing::warn!(%error, "failed to discover API resources for the garbage collector");
        return;
    }
    let events = ctx.recorder("garbage-collector-controller");
    let garbage =
        GarbageCollector { ctx: ctx.clone(), graph: graph.clone(), queue: queue.clone(), events };
    tokio::select! {
        () = ctx.run(garbage, queue.clone(), 8) => {}
        () = refresh_on_change(&changed, "garbage collector", || sync_kinds(&ctx, &graph, &queue)) => {}
    }
}

/// Runs discovery: removes the kinds that are gone, adds the new ones and waits until they are listed.
async fn sync_kinds(
    ctx: &Context,
    graph: &Graph,
    queue: &WorkQueue<Key>,
) -> Result<(), kube::Error> {
    let found = discover(ctx.client.kube()).await?;
    for gone in graph.remove(|known| found.lacks(known)) {
        ctx.caches.forget(&gone.resource.api, &gone.source);
    }
    let new = found.resources.into_iter().filter(|r| !r.is_event() && !graph.knows(r));
    let mut added = Vec::new();
    for resource in new {
        let source = ctx.caches.metadata(&resource.api);
        let kind = Kind { resource, source };
        added.push((graph.add(kind.clone()), kind));
    }
    let list = added.iter().map(|(_, kind)| kind.source.wait_synced());
    if tokio::time::timeout(LIST_TIMEOUT, join_all(list)).await.is_err() {
        tracing::warn!("timed out listing a resource; the garbage collector continues without it");
    }
    for (index, kind) in added {
        let waiting = graph.take_unresolved(&kind.resource);
        listen(graph.clone(), index, &kind, queue);
        waiting.into_iter().for_each(|key| queue.add(key));
    }
    Ok(())
}

/// Enqueues the objects affected by changes of one kind, until the queue is dropped.
fn listen(graph: Graph, index: usize, kind: &Kind, queue: &WorkQueue<Key>) {
    let queue = queue.downgrade();
    kind.source.on_change(Box::new(move |key, old, new| {
        let Some(queue) = queue.upgrade() else { return false };
        match (old, new) {
            (old, Some(new)) if is_relevant(old, new) => {
                queue.add((index, key.clone()));
                let freed = old.into_iter().flat_map(|old| freed(old, new));
                queue_owners(&graph, &queue, freed);
            }
            (Some(old), None) => gone(&graph, &queue, old),
            _ => {}
        }
        true
    }));
}

/// Whether a change of an object is relevant to the collector.
fn is_relevant(old: Option<&ObjectMeta>, new: &ObjectMeta) -> bool {
    let Some(old) = old else {
        return new.owner_references.is_some() || new.deletion_timestamp.is_some();
    };
    old.owner_references != new.owner_references
        || old.finalizers != new.finalizers
        || old.deletion_timestamp != new.deletion_timestamp
}

/// Enqueues a deleted object's dependents, which may have to be deleted, and its owners, which may have been waiting.
fn gone(graph: &Graph, queue: &WorkQueue<Key>, old: &ObjectMeta) {
    for (kind, dependent) in graph.dependents(uid(old)) {
        queue.add((kind, ObjectKey::of(&dependent)));
    }
    queue_owners(graph, queue, old.owner_references.iter().flatten());
}

fn queue_owners<'a>(
    graph: &Graph,
    queue: &WorkQueue<Key>,
    owners: impl Iterator<Item = &'a OwnerReference>,
) {
    for (kind, owner) in owners.filter_map(|owner| graph.locate(owner)) {
        queue.add((kind, ObjectKey::of(&owner)));
    }
}

impl GarbageCollector {
    /// Reads the owners that the caches lack from the API server, and decides again.
    async fn verify(
        &self,
        resource: &Resource,
        view: &View,
        missing: &[OwnerReference],
    ) -> Result<(), ActError> {
        let mut sure = view.clone();
        for owner in &mut sure.owners {
            if missing.contains(&owner.reference) {
                owner.state = self.read_owner(&view.meta, &owner.reference).await?;
            }
        }
        for action in collect(&sure) {
            self.write(resource, view, action).await?;
        }
        Ok(())
    }

    async fn read_owner(
        &self,
        meta: &ObjectMeta,
        owner: &OwnerReference,
    ) -> Result<OwnerState, ClientError> {
        let Some(kind) = self.graph.kind_of(owner) else { return Ok(OwnerState::Solid) };
        let resource = &kind.resource;
        if resource.namespaced && namespace(meta).is_empty() {
            // A cluster-scoped object cannot have a namespaced owner; it is left alone.
            return Ok(OwnerState::Solid);
        }
        let namespace = if resource.namespaced { namespace(meta) } else { "" };
        let key = ObjectKey::new(namespace, &owner.name);
        let live = self.ctx.client.get_live_dynamic(&resource.api, &key).await?;
        Ok(match live {
            Some(live) if live.metadata.uid.as_deref() == Some(&owner.uid) => {
                state_of(&live.metadata)
            }
            _ => OwnerState::Absent,
        })
    }

    async fn write(
        &self,
        resource: &Resource,
        view: &View,
        action: Action,
    ) -> Result<(), ActError> {
        let key = ObjectKey::of(&view.meta);
        match action {
            Action::Delete(policy) => self.delete(&resource.api, &view.meta, policy).await?,
            Action::DropOwners(owners) => {
                let patch = without_owners(&view.meta, &owners);
                ignore_not_found(self.ctx.client.patch_dynamic(&resource.api, &key, patch).await)?;
            }
            Action::Unblock => {
                let patch = unblocked(&view.meta);
                ignore_not_found(self.ctx.client.patch_dynamic(&resource.api, &key, patch).await)?;
            }
            Action::RemoveFinalizer(finalizer) => {
                let patch = without_finalizer(&view.meta, finalizer);
                ignore_not_found(self.ctx.client.patch_dynamic(&resource.api, &key, patch).await)?;
            }
            Action::Orphan(dependent) => self.orphan(&view.meta, &dependent).await?,
            Action::Examine(dependent) => {
                self.queue.add((dependent.kind, ObjectKey::of(&dependent.meta)));
            }
            Action::WarnForeign(owner) => self.warn(resource, &view.meta, &owner),
            Action::Verify(_) => {}
        }
        Ok(())
    }

    async fn delete(
        &self,
        resource: &ApiResource,
        meta: &ObjectMeta,
        policy: Policy,
    ) -> Result<(), ClientError> {
        let params = DeleteParams {
            propagation_policy: Some(match policy {
                Policy::Background => PropagationPolicy::Background,
                Policy::Foreground => PropagationPolicy::Foreground,
                Policy::Orphan => PropagationPolicy::Orphan,
            }),
            // With the resource version, so that an owner added meanwhile causes a conflict.
            preconditions: Some(this_version(meta)),
            ..DeleteParams::default()
        };
        let key = ObjectKey::of(meta);
        ignore_not_found(self.ctx.client.delete_dynamic(resource, &key, &params).await)
    }

    async fn orphan(&self, owner: &ObjectMeta, dependent: &Dependent) -> Result<(), ClientError> {
        let Some(kind) = self.graph.kind(dependent.kind) else { return Ok(()) };
        let key = ObjectKey::of(&dependent.meta);
        let patch = release(uid(&dependent.meta), uid(owner));
        let api = &kind.resource.api;
        match self.ctx.client.patch_dynamic(api, &key, patch).await {
            // Custom resources do not support strategic merge patches.
            Err(error) if error.reason() == "UnsupportedMediaType" => {
                let patch = without_owners(&dependent.meta, &[uid(owner).to_owned()]);
                ignore_not_found(self.ctx.client.patch_dynamic(api, &key, patch).await)
            }
            done => ignore_not_found(done),
        }
    }

    fn warn(&self, resource: &Resource, meta: &ObjectMeta, owner: &OwnerReference) {
        let involved = ObjectReference {
            api_version: Some(resource.api.api_version.clone()),
            kind: Some(resource.api.kind.clone()),
            name: meta.name.clone(),
            namespace: meta.namespace.clone(),
            uid: meta.uid.clone(),
            ..Default::default()
        };
        let message = format!(
            "ownerRef [{}/{}, namespace: {}, name: {}, uid: {}] does not exist in namespace \"{}\"",
            owner.api_version,
            owner.kind,
            namespace(meta),
            owner.name,
            owner.uid,
            namespace(meta)
        );
        let events = &self.events;
        events.event_about(involved, EventType::Warning, "OwnerRefInvalidNamespace", &message);
    }
}

/// The patch that removes these owners, with a resource version precondition.
fn without_owners(meta: &ObjectMeta, owners: &[String]) -> Patch<serde_json::Value> {
    let all = meta.owner_references.iter().flatten();
    let left: Vec<_> = all.filter(|o| !owners.contains(&o.uid)).collect();
    if_same_version(meta, json!({"metadata": {"ownerReferences": left}}))
}

/// The patch that clears `blockOwnerDeletion` on all owners, with a resource version precondition.
fn unblocked(meta: &ObjectMeta) -> Patch<serde_json::Value> {
    let free = |owner: &OwnerReference| OwnerReference {
        block_owner_deletion: Some(false),
        ..owner.clone()
    };
    let owners: Vec<_> = meta.owner_references.iter().flatten().map(free).collect();
    if_same_version(meta, json!({"metadata": {"ownerReferences": owners}}))
}

#[async_trait]
impl Controller for GarbageCollector {
    type Key = Key;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "garbage-collector"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, (kind, key): &Key) -> Option<View> {
        self.graph.view(*kind, key)
    }

    async fn act(&self, (kind, _): &Key, view: &View, action: Action) -> Result<(), ActError> {
        let Some(kind) = self.graph.kind(*kind) else { return Ok(()) };
        match action {
            Action::Verify(missing) => self.verify(&kind.resource, view, &missing).await,
            action => self.write(&kind.resource, view, action).await,
        }
    }
}
