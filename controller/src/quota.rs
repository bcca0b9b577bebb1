//! The resource quota controller: recomputes `status.used` after deletions and for new quotas.
//!
//! The API server charges a quota in the same write that uses it. The caches may not have seen that write yet, so they
//! only trigger a recount. The written usage comes from a live list made after the quota was read, and a charge in
//! between makes the write fail.

use crate::claim::{if_same_version, ignore_not_found};
use crate::common::merge_diff;
use crate::context::Context;
use crate::resources::{Resource, changes, discover, refresh_on_change};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota, Service};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, ListParams};
use parking_lot::{Mutex, RwLock};
use rkube_api::quota;
use rkube_runtime::{
    ActError, Cached, Change, Controller, Index, MetaSource, ObjectKey, Plan, Pod, Reconcile,
    Store, WorkQueue,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The requeue delay while the objects that a quota limits are still being listed.
const RECHECK_DELAY: Duration = Duration::from_millis(50);

/// A quota and the objects that it limits.
#[derive(Clone, Debug)]
pub struct View {
    pub metadata: ObjectMeta,
    pub spec: Value,
    pub status: Value,
    /// The objects in the quota's namespace, keyed by resource; `None` while they are still being listed.
    pub objects: Option<BTreeMap<String, Vec<Value>>>,
}

/// Recount the usage from live lists, and write it.
#[derive(Clone, Debug, PartialEq)]
pub struct Count;

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Count;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Count> {
        let Some(objects) = &view.objects else {
            let mut plan = Plan::none();
            plan.recheck(RECHECK_DELAY);
            return plan;
        };
        if status(&view.spec, objects) == view.status {
            Plan::none()
        } else {
            Plan::of(vec![Count])
        }
    }
}

/// A quota's status, given these objects.
fn status(spec: &Value, objects: &BTreeMap<String, Vec<Value>>) -> Value {
    let of = |resource: &str| objects.get(resource).map_or(&[][..], Vec::as_slice);
    quota::status(spec, &quota::measure(spec, of))
}

/// The resources that a quota limits, named as in the store's keys.
fn limited(quota: &ResourceQuota) -> BTreeSet<String> {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
    let names = hard.into_iter().flatten().map(|(name, _)| name);
    names.filter_map(|name| quota::source(name).map(str::to_owned)).collect()
}

/// The served resources, by their names in the store's keys.
type Served = Arc<RwLock<BTreeMap<String, Resource>>>;

struct Quotas {
    ctx: Context,
    queue: WorkQueue<ObjectKey>,
    quotas: Store<ResourceQuota>,
    pods: Store<Pod>,
    services: Store<Service>,
    claims: Store<PersistentVolumeClaim>,
    resource_claims: Store<ResourceClaim>,
    served: Served,
    /// The kinds that are only counted, added when a quota first limits them.
    counted: Mutex<BTreeMap<String, Arc<dyn MetaSource>>>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("resourcequota-controller", &ctx.metrics);
    let quotas = ctx.caches.store::<ResourceQuota>();
    quotas.wait_synced().await;
    queue.feed(&quotas, |change: &Change<ResourceQuota>| vec![change.key.clone()]);
    let served = Served::default();
    let changed = changes(&ctx);
    if let Err(error) = sync_resources(&ctx, &served, &queue, &quotas).await {
        tracing::warn!(%error, "failed to discover API resources for the resource quota controller");
        return;
    }
    let controller = Quotas {
        pods: fed(&ctx, &queue, &quotas).await,
        services: fed(&ctx, &queue, &quotas).await,
        claims: fed(&ctx, &queue, &quotas).await,
        resource_claims: fed(&ctx, &queue, &quotas).await,
        served: served.clone(),
        counted: Mutex::default(),
        ctx: ctx.clone(),
        queue: queue.clone(),
        quotas: quotas.clone(),
    };
    tokio::select! {
        () = ctx.run(controller, queue.clone(), 1) => {}
        () = refresh_on_change(&changed, "quotas", || sync_resources(&ctx, &served, &queue, &quotas)) => {}
    }
}

/// The store of a kind whose changes enqueue the quotas of their namespace.
async fn fed<K: Cached>(
    ctx: &Context,
    queue: &WorkQueue<ObjectKey>,
    quotas: &Store<ResourceQuota>,
) -> Store<K> {
    let store = ctx.caches.store::<K>();
    store.wait_synced().await;
    let quotas = quotas.clone();
    queue.feed(&store, move |change: &Change<K>| all_in(&quotas, &change.key.namespace));
    store
}

fn all_in(quotas: &Store<ResourceQuota>, namespace: &str) -> Vec<ObjectKey> {
    quotas.in_namespace(namespace).iter().map(|quota| ObjectKey::of(&quota.metadata)).collect()
}

/// Runs discovery and enqueues all quotas.
async fn sync_resources(
    ctx: &Context,
    served: &Served,
    queue: &WorkQueue<ObjectKey>,
    quotas: &Store<ResourceQuota>,
) -> Result<(), kube::Error> {
    let found = discover(ctx.client.kube()).await?;
    let named = |resource: Resource| (resource.dotted().trim_end_matches('.').to_owned(), resource);
    *served.write() = found.resources.into_iter().map(named).collect();
    quotas.list().iter().for_each(|quota| queue.add(ObjectKey::of(&quota.metadata)));
    Ok(())
}

impl Quotas {
    /// The served resource with this name.
    fn kind(&self, resource: &str) -> Option<ApiResource> {
        self.served.read().get(resource).map(|resource| resource.api.clone())
    }

    /// The objects of a resource in a namespace; `None` while they are still being listed. A resource that is not
    /// served has no objects.
    fn objects(&self, resource: &str, namespace: &str) -> Option<Vec<Value>> {
        Some(match resource {
            "pods" => values(&self.pods, namespace),
            "services" => values(&self.services, namespace),
            "persistentvolumeclaims" => values(&self.claims, namespace),
            quota::RESOURCE_CLAIMS => values(&self.resource_claims, namespace),
            _ => {
                let Some(kind) = self.kind(resource) else { return Some(Vec::new()) };
                let source = self.counted(resource, &kind);
                let all =
                    source.is_synced().then(|| source.by_index(Index::Namespace, namespace))?;
                vec![Value::Null; all.len()]
            }
        })
    }

    /// Lists the objects of a resource from the API server, bypassing the cache.
    async fn list(&self, resource: &str, namespace: &str) -> Result<Vec<Value>, ActError> {
        let Some(kind) = self.kind(resource) else { return Ok(Vec::new()) };
        let client = self.ctx.client.kube().clone();
        let api: Api<DynamicObject> = Api::namespaced_with(client, namespace, &kind);
        let all = ListParams::default();
        if quota::is_measured(resource) {
            return Ok(api.list(&all).await?.items.into_iter().map(|object| object.data).collect());
        }
        Ok(vec![Value::Null; api.list_metadata(&all).await?.items.len()])
    }

    fn counted(&self, resource: &str, kind: &ApiResource) -> Arc<dyn MetaSource> {
        let mut counted = self.counted.lock();
        if let Some(source) = counted.get(resource) {
            return source.clone();
        }
        let source = self.ctx.caches.metadata(kind);
        let queue = self.queue.downgrade();
        let quotas = self.quotas.clone();
        source.on_change(Box::new(move |key, _, _| {
            let Some(queue) = queue.upgrade() else { return false };
            all_in(&quotas, &key.namespace).into_iter().for_each(|quota| queue.add(quota));
            true
        }));
        counted.insert(resource.to_owned(), source.clone());
        source
    }
}

fn values<K: Cached>(store: &Store<K>, namespace: &str) -> Vec<Value> {
    let all = store.in_namespace(namespace);
    all.iter().map(|object| serde_json::to_value(&**object).unwrap_or_default()).collect()
}

#[async_trait]
impl Controller for Quotas {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let quota = self.quotas.get(key)?;
        let found = |resource: String| {
            self.objects(&resource, &key.namespace).map(|objects| (resource, objects))
        };
        Some(View {
            metadata: quota.metadata.clone(),
            spec: serde_json::to_value(&quota.spec).unwrap_or_default(),
            status: serde_json::to_value(&quota.status).unwrap_or_default(),
            objects: limited(&quota).into_iter().map(found).collect(),
        })
    }

    async fn act(&self, key: &ObjectKey, view: &View, Count: Count) -> Result<(), ActError> {
        let mut objects = BTreeMap::new();
        for resource in view.objects.iter().flat_map(BTreeMap::keys) {
            objects.insert(resource.clone(), self.list(resource, &key.namespace).await?);
        }
        let status = status(&view.spec, &objects);
        if status == view.status {
            return Ok(());
        }
        let change = merge_diff(&view.status, &status);
        let patch = if_same_version(&view.metadata, json!({"status": change}));
        Ok(ignore_not_found(self.ctx.client.patch_status::<ResourceQuota>(key, patch).await)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn usage_is_recounted_once_caches_are_synced() {
        let hard = json!({"pods": "2", "count/deployments.apps": "5"});
        let mut view = View {
            metadata: ObjectMeta::default(),
            spec: json!({"hard": hard}),
            status: Value::Null,
            objects: None,
        };
        let waits = Reconciler.reconcile(&view, at(0));
        assert_eq!((waits.actions, waits.recheck_after), (vec![], Some(RECHECK_DELAY)));
        let pods = vec![json!({"spec": {"containers": []}})];
        view.objects = Some(BTreeMap::from([
            ("pods".into(), pods),
            ("deployments.apps".into(), vec![Value::Null; 3]),
        ]));
        let used = json!({"pods": "1", "count/deployments.apps": "3"});
        let status = json!({"hard": hard, "used": used});
        assert_eq!(Reconciler.reconcile(&view, at(0)).actions, [Count]);
        view.status = status;
        assert_eq!(Reconciler.reconcile(&view, at(0)).actions, []);
    }
}
