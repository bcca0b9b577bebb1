//! Type-erased access to object metadata, for the garbage collector and the namespace controller.

use super::{Index, Store, Stored};
use crate::ObjectKey;
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{api::DynamicObject, core::PartialObjectMeta};

/// An object of which only the metadata is kept.
pub type Meta = PartialObjectMeta<DynamicObject>;

impl Stored for Meta {
    fn object_meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn object_meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }

    /// Drops annotations; metadata consumers read only names, owners and finalizers.
    fn trim(&mut self) {
        self.metadata.annotations = None;
    }
}

/// Read access to the metadata of one kind's objects, from a typed or a metadata-only store.
pub trait MetaSource: Send + Sync {
    fn get(&self, key: &ObjectKey) -> Option<ObjectMeta>;

    /// The metadata of the objects with this index value.
    fn by_index(&self, index: Index, value: &str) -> Vec<ObjectMeta>;

    /// Calls `handler` with an object's metadata before and after each change, starting with the existing objects. See
    /// [`Store::on_change`].
    fn on_change(&self, handler: MetaHandler);

    /// Whether the first full list has arrived.
    fn is_synced(&self) -> bool;

    /// Waits until the first full list has arrived.
    fn wait_synced(&self) -> BoxFuture<'_, ()>;
}

/// Receives the metadata before and after a change; returns false to unregister.
pub type MetaHandler =
    Box<dyn Fn(&ObjectKey, Option<&ObjectMeta>, Option<&ObjectMeta>) -> bool + Send + Sync>;

impl<K: Stored> MetaSource for Store<K> {
    fn get(&self, key: &ObjectKey) -> Option<ObjectMeta> {
        Store::get(self, key).map(|object| object.object_meta().clone())
    }

    fn by_index(&self, index: Index, value: &str) -> Vec<ObjectMeta> {
        Store::by_index(self, index, value)
            .iter()
            .map(|object| object.object_meta().clone())
            .collect()
    }

    fn on_change(&self, handler: MetaHandler) {
        Store::on_change(self, move |change| {
            let [old, new] = [&change.old, &change.new].map(|o| o.as_deref().map(K::object_meta));
            handler(&change.key, old, new)
        });
    }

    fn is_synced(&self) -> bool {
        Store::is_synced(self)
    }

    fn wait_synced(&self) -> BoxFuture<'_, ()> {
        Store::wait_synced(self).boxed()
    }
}
