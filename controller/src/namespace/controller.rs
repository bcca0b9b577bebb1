//! The namespace controller: watches the metadata of every kind and executes the reconciler's actions.

use super::plan::{Action, Content, FINALIZER, Reconciler, View};
use crate::{
    claim::{if_same_uid, ignore_not_found, this_object},
    common::namespace,
    context::Context,
    resources::{Discovered, Resource, changes, discover, refresh_on_change},
};
use async_trait::async_trait;
use futures::future::try_join_all;
use k8s_openapi::{api::core::v1::Namespace, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    Api,
    api::{DeleteParams, DynamicObject, ListParams},
};
use parking_lot::RwLock;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, Index, MetaSource, ObjectKey, Store, WorkQueue,
};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long to wait for a kind's first list; the kind may be removed meanwhile.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// A namespaced kind; events are not cached.
#[derive(Clone)]
struct Kind {
    resource: Resource,
    source: Option<Arc<dyn MetaSource>>,
}

struct Namespaces {
    ctx: Context,
    namespaces: Store<Namespace>,
    /// A removed kind leaves an empty slot, so indexes stay valid.
    kinds: RwLock<Vec<Option<Kind>>>,
    /// The group versions whose discovery failed.
    failed: RwLock<Vec<String>>,
    queue: WorkQueue<ObjectKey>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("namespace", &ctx.metrics);
    let namespaces = ctx.caches.store::<Namespace>();
    namespaces.wait_synced().await;
    let changed = changes(&ctx);
    let controller = Arc::new(Namespaces {
        ctx: ctx.clone(),
        namespaces: namespaces.clone(),
        kinds: RwLock::default(),
        failed: RwLock::default(),
        queue: queue.clone(),
    });
    if let Err(error) = controller.discover().await {
        tracing::warn!(%error, "failed to discover API resources for the namespace controller");
        return;
    }
    queue.feed(&namespaces, |change: &Change<Namespace>| {
        let going = change.new.as_ref().filter(|n| n.metadata.deletion_timestamp.is_some());
        going.map(|_| change.key.clone()).into_iter().collect()
    });
    tokio::select! {
        () = ctx.run(Shared(controller.clone()), queue, 2) => {}
        () = refresh_on_change(&changed, "namespaces", || controller.discover()) => {}
    }
}

impl Namespaces {
    /// Refreshes the known kinds, so that a namespace is never declared empty from stale discovery.
    async fn discover(&self) -> Result<(), kube::Error> {
        let found = discover(self.ctx.client.kube()).await?;
        self.forget(&found);
        if *self.failed.read() != found.failed {
            self.failed.write().clone_from(&found.failed);
            // Requeue the namespaces that were waiting for discovery.
            let going = |n: &Arc<Namespace>| n.metadata.deletion_timestamp.is_some();
            for namespace in self.namespaces.list().iter().filter(|n| going(n)) {
                self.queue.add(ObjectKey::of(&namespace.metadata));
            }
        }
        let new = found.resources.into_iter().filter(|r| r.namespaced && !self.knows(r));
        for resource in new.collect::<Vec<_>>() {
            let source = (!resource.is_event()).then(|| self.ctx.caches.metadata(&resource.api));
            if let Some(source) = &source {
                // The kind may be removed while it is listed.
                if tokio::time::timeout(LIST_TIMEOUT, source.wait_synced()).await.is_err() {
                    tracing::warn!(
                        resource = resource.dotted(),
                        "timed out listing a resource for namespace deletion"
                    );
                    continue;
                }
                self.listen(source.as_ref());
            }
            if !self.knows(&resource) {
                self.kinds.write().push(Some(Kind { resource, source }));
            }
        }
        Ok(())
    }

    fn knows(&self, resource: &Resource) -> bool {
        self.kinds.read().iter().flatten().any(|k| k.resource == *resource)
    }

    /// Drops the kinds that are no longer served.
    fn forget(&self, found: &Discovered) {
        for place in self.kinds.write().iter_mut() {
            let Some(kind) = place.take_if(|kind| found.lacks(&kind.resource)) else { continue };
            if let Some(source) = &kind.source {
                self.ctx.caches.forget(&kind.resource.api, source);
            }
        }
    }

    /// Requeues a terminating namespace whenever one of its objects is deleted.
    fn listen(&self, source: &dyn MetaSource) {
        let queue = self.queue.downgrade();
        let namespaces = self.namespaces.clone();
        source.on_change(Box::new(move |key, _old, new| {
            let Some(queue) = queue.upgrade() else { return false };
            let name = ObjectKey::cluster(&key.namespace);
            let going = |n: Arc<Namespace>| n.metadata.deletion_timestamp.is_some();
            if new.is_none() && namespaces.get(&name).is_some_and(going) {
                queue.add(name);
            }
            true
        }));
    }

    async fn delete_all(&self, kind: &Kind, name: &str) -> Result<(), ActError> {
        let api = self.api(kind, name);
        let params = DeleteParams::background();
        if kind.resource.delete_collection {
            api.delete_collection(&params, &ListParams::default()).await?;
            return Ok(());
        }
        let Some(source) = &kind.source else { return Ok(()) };
        for meta in source.by_index(Index::Namespace, name) {
            let uid = this_object(&meta);
            let key = ObjectKey::of(&meta);
            let params = params.clone().preconditions(uid);
            let client = &self.ctx.client;
            ignore_not_found(client.delete_dynamic(&kind.resource.api, &key, &params).await)?;
        }
        Ok(())
    }

    /// Nothing can be created in a terminating namespace, so once it is empty it stays empty.
    async fn finalize(&self, view: &View) -> Result<(), ActError> {
        let name = view.namespace.metadata.name.as_deref().unwrap_or("");
        self.discover().await?;
        if !self.failed.read().is_empty() {
            self.queue.add(ObjectKey::cluster(name));
            return Ok(());
        }
        let kinds: Vec<Kind> = self.kinds.read().iter().flatten().cloned().collect();
        for kind in kinds.iter().filter(|k| k.source.is_none()) {
            self.delete_all(kind, name).await?;
        }
        let left = try_join_all(kinds.iter().map(|kind| self.is_empty(kind, name))).await?;
        if left.into_iter().all(|empty| empty) {
            self.remove_finalizer(&view.namespace).await?;
        } else {
            self.queue.add_after(ObjectKey::cluster(name), Duration::from_millis(500));
        }
        Ok(())
    }

    async fn is_empty(&self, kind: &Kind, name: &str) -> Result<bool, kube::Error> {
        let list = self.api(kind, name).list_metadata(&ListParams::default().limit(1)).await?;
        Ok(list.items.is_empty())
    }

    async fn remove_finalizer(&self, namespace: &Namespace) -> Result<(), ActError> {
        let mut finalized = namespace.clone();
        let finalizers = finalized.spec.get_or_insert_default().finalizers.get_or_insert_default();
        finalizers.retain(|f| f != FINALIZER);
        let name = namespace.metadata.name.clone().unwrap_or_default();
        let body = serde_json::to_vec(&finalized)?;
        let request = http::Request::put(format!("/api/v1/namespaces/{name}/finalize"))
            .header("content-type", "application/json")
            .body(body)?;
        let kube = self.ctx.client.kube();
        let done = kube.request::<serde_json::Value>(request).await.map(drop);
        let key = ObjectKey::cluster(&name);
        Ok(ignore_not_found(done.map_err(ClientError::of::<Namespace>("finalize", &key)))?)
    }

    fn api(&self, kind: &Kind, name: &str) -> Api<DynamicObject> {
        Api::namespaced_with(self.ctx.client.kube().clone(), name, &kind.resource.api)
    }
}

fn content(index: usize, kind: &Kind, name: &str) -> Option<Content> {
    let left: Vec<ObjectMeta> = kind.source.as_ref()?.by_index(Index::Namespace, name);
    let left: Vec<_> = left.into_iter().filter(|meta| namespace(meta) == name).collect();
    if left.is_empty() {
        return None;
    }
    let mut finalizers = BTreeMap::new();
    for finalizer in left.iter().flat_map(|meta| meta.finalizers.iter().flatten()) {
        *finalizers.entry(finalizer.clone()).or_insert(0) += 1;
    }
    Some(Content {
        kind: index,
        resource: kind.resource.dotted(),
        count: left.len(),
        staying: left.iter().filter(|meta| meta.deletion_timestamp.is_none()).count(),
        finalizers,
    })
}

/// The controller, shared with the task that refreshes its kinds.
struct Shared(Arc<Namespaces>);

impl std::ops::Deref for Shared {
    type Target = Namespaces;

    fn deref(&self) -> &Namespaces {
        &self.0
    }
}

#[async_trait]
impl Controller for Shared {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "namespace"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let namespace = self.namespaces.get(key)?;
        let kinds = self.kinds.read();
        let of = |(index, kind): (usize, &Option<Kind>)| content(index, kind.as_ref()?, &key.name);
        let content = kinds.iter().enumerate().filter_map(of).collect();
        Some(View { namespace, content, undiscovered: self.failed.read().clone() })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::DeleteAll(kind) => {
                let kind = self.kinds.read().get(kind).cloned().flatten();
                if let Some(kind) = kind {
                    self.delete_all(&kind, &key.name).await?;
                }
            }
            Action::PatchConditions(conditions) => {
                let patch = json!({ "status": { "conditions": conditions } });
                let patch = if_same_uid(&view.namespace.metadata, patch);
                ignore_not_found(self.ctx.client.patch_status::<Namespace>(key, patch).await)?;
            }
            Action::Finalize => self.finalize(view).await?,
        }
        Ok(())
    }
}
