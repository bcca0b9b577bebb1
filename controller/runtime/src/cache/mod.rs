//! The caches of a process: each kind is watched once and each object decoded once, whoever reads.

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
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Api, api::ApiResource};
use parking_lot::Mutex;
use prune::Omit;
use rkube_process::Tasks;
use serde::de::{DeserializeOwned, Deserializer};
use std::{
    any::{Any, TypeId},
    collections::HashMap,
    fmt::Debug,
    sync::Arc,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// What a store can find objects by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Index {
    /// `metadata.namespace`
    Namespace,
    /// `metadata.uid`
    Uid,
    /// The uid of each owner reference.
    Owner,
    /// The namespace of an object that no owner controls.
    Uncontrolled,
    /// The `spec.nodeName` of a pod or of a volume's attachment.
    Node,
    /// The claim that a volume is for (`namespace/name`); empty for a volume that nobody has. The claims
    /// that a pod uses.
    Claim,
    /// A CSI volume as nodes know it. The volume of an attachment, by its object's name.
    Volume,
    /// An endpoint slice's service (its label `kubernetes.io/service-name`).
    Service,
    /// The empty term for a pod that has ended or is being deleted.
    Ending,
}

/// An object that a store can hold.
pub trait Stored: Clone + Send + Sync + 'static {
    /// Its metadata.
    fn object_meta(&self) -> &ObjectMeta;

    /// Its metadata, to trim it.
    fn object_meta_mut(&mut self) -> &mut ObjectMeta;

    /// Index terms beyond those that follow from metadata.
    fn terms(&self) -> Vec<(Index, String)> {
        Vec::new()
    }

    /// Drops what no component reads, before the object is kept.
    fn trim(&mut self) {}

    /// Reads one as it is kept, without decoding the bulk of what would be trimmed.
    fn read<'de, D: Deserializer<'de>>(source: D) -> Result<Self, D::Error>
    where
        Self: DeserializeOwned,
    {
        const UNREAD: Omit = Omit::Within(&[("metadata", Omit::MANAGERS)]);
        let mut object: Self = UNREAD.decode(source)?;
        object.trim();
        Ok(object)
    }
}

/// The shared caches; clones are the same. Watches end when the last clone is dropped.
#[derive(Clone)]
pub struct Caches {
    shared: Arc<Shared>,
}

struct Shared {
    client: Option<kube::Client>,
    tasks: Tasks,
    /// By type and field selector.
    typed: Mutex<HashMap<(TypeId, String), Box<dyn Any + Send + Sync>>>,
    sources: Mutex<HashMap<(String, String), Source>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// Metadata of a kind's objects, and what ends its watch, if that is for nothing else.
struct Source {
    objects: Arc<dyn MetaSource>,
    stop: Option<CancellationToken>,
}

impl Caches {
    /// Caches over an API server. A kind's watch starts when its store is first asked for, on the
    /// tokio runtime of that moment.
    pub fn new(client: kube::Client) -> Self {
        Self::over(Some(client), Tasks::default())
    }

    /// [`Caches::new`], with an owner of the watches.
    pub fn owned_by(tasks: &Tasks, client: kube::Client) -> Self {
        Self::over(Some(client), tasks.clone())
    }

    /// Caches that nothing feeds but [`Store::apply`] and its like; for tests and simulations.
    /// Their stores are synced from the start.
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

    /// Ends all watches when it is dropped, whoever still has a clone. A store's handler that holds a
    /// [`Client`](crate::Client) holds one, and would keep them for ever.
    pub fn end_on_drop(&self) -> DropGuard {
        self.shared.stop.clone().drop_guard()
    }

    /// The store of a kind; its watch starts with the first call.
    pub fn store<K: Cached>(&self) -> Store<K> {
        let (store, is_new) = self.known("");
        if is_new {
            let kind = (K::group(&()).into_owned(), K::kind(&()).into_owned());
            let source = Source { objects: Arc::new(store.clone()), stop: None };
            self.shared.sources.lock().insert(kind, source);
        }
        store
    }

    /// Those objects of a kind that a field selector chooses, by a watch of their own. What a component
    /// writes shows in it once the watch says so.
    pub fn selected<K: Cached>(&self, field_selector: &str) -> Store<K> {
        self.known(field_selector).0
    }

    /// A store, made if there is none; and whether it was.
    fn known<K: Cached>(&self, field_selector: &str) -> (Store<K>, bool) {
        let mut typed = self.shared.typed.lock();
        let key = (TypeId::of::<K>(), field_selector.to_owned());
        let known = typed.get(&key).and_then(|any| any.downcast_ref::<Store<K>>());
        if let Some(store) = known {
            return (store.clone(), false);
        }
        let store = Store::<K>::default();
        typed.insert(key, Box::new(store.clone()));
        drop(typed);
        K::watch(self, &store, field_selector);
        (store, true)
    }

    /// The store of a kind if a component has asked for it.
    pub(crate) fn opened<K: Cached>(&self) -> Option<Store<K>> {
        let typed = self.shared.typed.lock();
        typed.get(&(TypeId::of::<K>(), String::new()))?.downcast_ref::<Store<K>>().cloned()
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

    /// Ends the watch of a kind that is served no more. Who asks for it again gets a new one; a
    /// source that is not the kind's present one, or has a store, is left alone.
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

    fn watch_typed<K: Cached>(&self, store: &Store<K>, field_selector: &str) {
        let Some(client) = &self.shared.client else { return store.replace(Vec::new()) };
        let api = Api::all(client.clone());
        self.feed(store, api, field_selector, &K::plural(&()), self.shared.stop.clone());
    }

    fn watch_metadata(&self, store: &Store<Meta>, resource: &ApiResource, stop: CancellationToken) {
        let Some(client) = &self.shared.client else { return store.replace(Vec::new()) };
        let api = Api::all_with(client.clone(), resource);
        self.feed(store, api, "", &resource.plural, stop);
    }

    /// Feeds a store until `stop`. A watch that is begun anew lists everything again.
    fn feed<K>(
        &self,
        store: &Store<K>,
        api: Api<Trimmed<K>>,
        field_selector: &str,
        resource: &str,
        stop: CancellationToken,
    ) where
        K: Stored + kube::Resource + DeserializeOwned + Debug,
    {
        let (tasks, store) = (self.shared.tasks.clone(), store.clone());
        let (fields, resource) = (field_selector.to_owned(), resource.to_owned());
        tokio::spawn(async move {
            let feed = || async {
                let objects = ListWatch::new(api.clone()).fields(&fields);
                match watch::feed(store.clone(), objects, &resource).await {}
            };
            let name = format!("cache of {resource}");
            tokio::select! {
                () = stop.cancelled() => {}
                () = tasks.supervise(&name, feed) => {}
            }
            store.close();
        });
    }
}
