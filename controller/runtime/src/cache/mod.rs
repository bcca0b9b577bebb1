//! Shared informer caches: each kind is watched once per process and each object is decoded once.

mod kinds;
mod meta;
mod pods;
mod prune;
mod store;
mod subscription;
mod trimmed;
mod watch;

pub use kinds::Cached;
pub use meta::{Meta, MetaSource};
pub use store::{Change, Store};
pub use subscription::{Delta, Subscription};
pub(crate) use trimmed::Trimmed;

use crate::list_watch::ListWatch;
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Api, api::ApiResource};
use parking_lot::Mutex;
use prune::Omit;
use rkube_api::json_scan::Scanner;
use rkube_process::Tasks;
use serde::de::DeserializeOwned;
use std::{
    any::{Any, TypeId},
    collections::HashMap,
    fmt::Debug,
    sync::Arc,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The indexes of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Index {
    /// `metadata.namespace`
    Namespace,
    /// `metadata.uid`
    Uid,
    /// The uid of each owner reference.
    Owner,
    /// The namespace of an object that has no controller reference.
    Uncontrolled,
    /// The `spec.nodeName` of a pod or VolumeAttachment, or the nodes that a Node reports as unreachable.
    Node,
    /// A volume's claim (`namespace/name`, empty if unclaimed), or the claims that a pod uses.
    Claim,
    /// A CSI volume's unique name as nodes report it, or the PersistentVolume name of an attachment.
    Volume,
    /// The `kubernetes.io/service-name` label of an EndpointSlice.
    Service,
    /// Terminal or terminating pods, under the empty term.
    Ending,
}

/// An object that a store can hold.
pub trait Stored: Clone + Send + Sync + 'static {
    fn object_meta(&self) -> &ObjectMeta;

    fn object_meta_mut(&mut self) -> &mut ObjectMeta;

    /// Index values in addition to those derived from metadata.
    fn terms(&self) -> Vec<(Index, String)> {
        Vec::new()
    }

    /// Drops the fields that no component reads, before the object is stored.
    fn trim(&mut self) {}

    /// Decodes an object in its trimmed form, skipping most of what `trim` would drop.
    fn read(json: &mut Scanner<'_>) -> serde_json::Result<Self>
    where
        Self: DeserializeOwned,
    {
        const UNUSED_FIELDS: Omit = Omit::Within(&[("metadata", Omit::MANAGED_FIELDS)]);
        let mut object: Self = UNUSED_FIELDS.decode(json)?;
        object.trim();
        // Cloning drops the spare capacity of decoded lists.
        Ok(object.clone())
    }
}

/// The shared caches; clones share state. Watches stop when the last clone is dropped.
#[derive(Clone)]
pub struct Caches {
    shared: Arc<Shared>,
}

struct Shared {
    client: Option<kube::Client>,
    tasks: Tasks,
    /// The typed stores, keyed by type and field selector.
    typed: Mutex<HashMap<(TypeId, Selectors), Box<dyn Any + Send + Sync>>>,
    sources: Mutex<HashMap<(String, String), Source>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// Metadata of a kind's objects. `stop` cancels the watch if it is a dedicated metadata watch.
struct Source {
    objects: Arc<dyn MetaSource>,
    stop: Option<CancellationToken>,
}

impl Caches {
    /// Caches backed by an API server. A kind's watch starts when its store is first requested, on the current tokio
    /// runtime.
    pub fn new(client: kube::Client) -> Self {
        Self::over(Some(client), Tasks::default())
    }

    /// Like [`Caches::new`], with the watches supervised by `tasks`.
    pub fn owned_by(tasks: &Tasks, client: kube::Client) -> Self {
        Self::over(Some(client), tasks.clone())
    }

    /// Caches without watches, fed through [`Store::apply`] and similar methods; for tests and simulations. Their
    /// stores are synced from the start.
    pub fn offline() -> Self {
        Self::over(None, Tasks::default())
    }

    fn over(client: Option<kube::Client>, tasks: Tasks) -> Self {
        let stop = CancellationToken::new();
        let shared = Shared {
            client,
            tasks,
            typed: Mutex::default(),
            sources: Mutex::default(),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        };
        Caches { shared: Arc::new(shared) }
    }

    /// Returns a guard that stops all watches on drop, even if clones remain. A store's handler that holds a
    /// [`Client`](crate::Client) holds a clone, and would keep the watches running forever.
    pub fn end_on_drop(&self) -> DropGuard {
        self.shared.stop.clone().drop_guard()
    }

    /// The store of a kind; its watch starts with the first call.
    pub fn store<K: Cached>(&self) -> Store<K> {
        let (store, is_new) = self.get_or_create(Selectors::default());
        if is_new {
            let kind = (K::group(&()).into_owned(), K::kind(&()).into_owned());
            let source = Source { objects: Arc::new(store.clone()), stop: None };
            self.shared.sources.lock().insert(kind, source);
        }
        store
    }

    /// A store of the objects that match a field selector, with a dedicated watch. A component's writes appear in it
    /// only when the watch delivers them.
    pub fn selected<K: Cached>(&self, field_selector: &str) -> Store<K> {
        self.get_or_create(Selectors { fields: field_selector.into(), ..Selectors::default() }).0
    }

    /// Like [`Caches::selected`], with a label selector.
    pub fn labeled<K: Cached>(&self, label_selector: &str) -> Store<K> {
        self.get_or_create(Selectors { labels: label_selector.into(), ..Selectors::default() }).0
    }

    /// Returns the store, creating it if needed, and whether it was created.
    fn get_or_create<K: Cached>(&self, selectors: Selectors) -> (Store<K>, bool) {
        let mut typed = self.shared.typed.lock();
        let key = (TypeId::of::<K>(), selectors.clone());
        let known = typed.get(&key).and_then(|any| any.downcast_ref::<Store<K>>());
        if let Some(store) = known {
            return (store.clone(), false);
        }
        let store = Store::<K>::default();
        typed.insert(key, Box::new(store.clone()));
        drop(typed);
        K::watch(self, &store, selectors);
        (store, true)
    }

    /// The store of a kind, if a component has already requested it.
    pub(crate) fn opened<K: Cached>(&self) -> Option<Store<K>> {
        let typed = self.shared.typed.lock();
        typed.get(&(TypeId::of::<K>(), Selectors::default()))?.downcast_ref::<Store<K>>().cloned()
    }

    /// The metadata of a kind's objects: from the kind's store if a component has opened one, else
    /// from a watch that carries metadata only.
    pub fn metadata(&self, resource: &ApiResource) -> Arc<dyn MetaSource> {
        let kind = (resource.group.clone(), resource.kind.clone());
        let mut sources = self.shared.sources.lock();
        if let Some(source) = sources.get(&kind) {
            return source.objects.clone();
        }
        let store = Store::<Meta>::default();
        let objects: Arc<dyn MetaSource> = Arc::new(store.clone());
        let stop = self.shared.stop.child_token();
        sources.insert(kind, Source { objects: objects.clone(), stop: Some(stop.clone()) });
        drop(sources);
        self.watch_metadata(&store, resource, stop);
        objects
    }

    /// Stops the metadata watch of a kind that is no longer served; a later request starts a new one. Does nothing if
    /// `source` is not the kind's current source or is backed by a typed store.
    pub fn forget(&self, resource: &ApiResource, source: &Arc<dyn MetaSource>) {
        let kind = (resource.group.clone(), resource.kind.clone());
        let mut sources = self.shared.sources.lock();
        let meant = |known: &Source| {
            known.stop.is_some()
                && std::ptr::addr_eq(Arc::as_ptr(&known.objects), Arc::as_ptr(source))
        };
        if sources.get(&kind).is_some_and(meant)
            && let Some(stop) = sources.remove(&kind).and_then(|known| known.stop)
        {
            stop.cancel();
        }
    }

    fn watch_typed<K: Cached>(&self, store: &Store<K>, selectors: Selectors) {
        let Some(client) = &self.shared.client else { return store.replace(Vec::new()) };
        let api = Api::all(client.clone());
        self.feed(store, api, selectors, &K::plural(&()), self.shared.stop.clone());
    }

    fn watch_metadata(&self, store: &Store<Meta>, resource: &ApiResource, stop: CancellationToken) {
        let Some(client) = &self.shared.client else { return store.replace(Vec::new()) };
        let api = Api::all_with(client.clone(), resource);
        self.feed(store, api, Selectors::default(), &resource.plural, stop);
    }

    /// Feeds a store until `stop` is cancelled. A restarted watch relists.
    fn feed<K>(
        &self,
        store: &Store<K>,
        api: Api<Trimmed<K>>,
        selectors: Selectors,
        resource: &str,
        stop: CancellationToken,
    ) where
        K: Stored + kube::Resource + DeserializeOwned + Debug,
    {
        let store = CloseOnDrop(store.clone());
        let name = format!("cache of {resource}");
        let resource = resource.to_owned();
        let feed = move || {
            let objects = ListWatch::decoding(api.clone(), Trimmed::read);
            let objects = objects.fields(&selectors.fields).labels(&selectors.labels);
            let store = store.0.clone();
            let resource = resource.clone();
            async move { match watch::feed(store, objects, &resource).await {} }.boxed()
        };
        self.supervise(name, Box::new(feed), stop);
    }

    /// Runs `feed` in a task until `stop` is cancelled. It is not generic, so that all kinds share the task's code.
    fn supervise(&self, name: String, feed: Feed, stop: CancellationToken) {
        let tasks = self.shared.tasks.clone();
        tokio::spawn(async move { stop.run_until_cancelled(tasks.supervise(&name, feed)).await });
    }
}

/// The objects of a kind that a store has. An empty selector matches all.
#[derive(Clone, Default, Eq, Hash, PartialEq)]
pub struct Selectors {
    fields: String,
    labels: String,
}

/// Starts or restarts the watch of one store.
type Feed = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Closes a store when its watch ends, also if the runtime shuts down and drops the watch's task.
struct CloseOnDrop<K: Stored>(Store<K>);

impl<K: Stored> Drop for CloseOnDrop<K> {
    fn drop(&mut self) {
        self.0.close();
    }
}
