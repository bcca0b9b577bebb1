//! The in-memory store of one kind's objects.
//!
//! An object is absent, present at a resourceVersion, or tombstoned (recently deleted, with its uid remembered).
//! Invariants: a watch event or write response older than the stored object is ignored; a tombstoned uid never
//! reappears; handlers see every change once and in order; no write lock on the state is held while they run, so a
//! handler may read.

use super::{Index, Stored, Trimmed};
use crate::{ObjectKey, decode::Skipped};
use foldhash::HashMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::{Mutex, RwLock};
use rkube_api::object::typed::controller_of;
use slab::Slab;
use std::{
    collections::{BTreeMap, HashSet, VecDeque, hash_map::Entry},
    sync::Arc,
};
use tokio::sync::watch;

/// How many deleted uids are remembered: far more than the writes that can be in flight, since a uid is needed only
/// until the response to a write that raced with the deletion arrives.
const MAX_TOMBSTONES: usize = 4096;

/// A cache of all objects of one kind. Clones share the same store.
pub struct Store<K> {
    shared: Arc<Shared<K>>,
}

impl<K> Clone for Store<K> {
    fn clone(&self) -> Self {
        Store { shared: self.shared.clone() }
    }
}

/// The addition, update or deletion of one object.
#[derive(Clone, Debug)]
pub struct Change<K> {
    pub key: ObjectKey,
    /// The previous state; `None` for a new object.
    pub old: Option<Arc<K>>,
    /// The current state; `None` for a deleted object.
    pub new: Option<Arc<K>>,
}

impl<K> Change<K> {
    /// The current object, or its last state if it was deleted.
    pub fn latest(&self) -> Option<&Arc<K>> {
        self.new.as_ref().or(self.old.as_ref())
    }

    /// The old and the new object, where they exist.
    pub fn both(&self) -> impl Iterator<Item = &Arc<K>> {
        self.old.iter().chain(self.new.iter())
    }
}

type Handler<K> = Box<dyn Fn(&Change<K>) -> bool + Send + Sync>;

struct Shared<K> {
    state: RwLock<State<K>>,
    /// A change holds the write lock until every handler has seen it. New handlers hold the read lock while they see the
    /// existing objects, so they run in parallel with each other.
    handlers: RwLock<Mutex<Vec<Handler<K>>>>,
    synced: watch::Sender<bool>,
}

struct State<K> {
    objects: Slab<Arc<K>>,
    /// Each key's slot in `objects`. Sorted, so that a namespace is a range.
    slots: BTreeMap<ObjectKey, usize>,
    index: BTreeMap<Index, HashMap<String, foldhash::HashSet<usize>>>,
    tombstones: HashSet<String>,
    tombstone_order: VecDeque<String>,
}

impl<K> Default for Store<K> {
    /// An empty, unsynced store without a watch.
    fn default() -> Self {
        let state = State {
            objects: Slab::new(),
            slots: BTreeMap::new(),
            index: BTreeMap::new(),
            tombstones: HashSet::new(),
            tombstone_order: VecDeque::new(),
        };
        let shared = Shared {
            state: RwLock::new(state),
            handlers: RwLock::default(),
            synced: watch::Sender::new(false),
        };
        Store { shared: Arc::new(shared) }
    }
}

impl<K: Stored> Store<K> {
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.shared.state.read().get(key).cloned()
    }

    /// The object of this name in a namespace (empty for cluster-scoped objects).
    pub fn named(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.get(&ObjectKey::new(namespace, name))
    }

    /// All objects, unordered.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.shared.state.read().objects.iter().map(|(_, object)| object.clone()).collect()
    }

    /// Whether any object matches. `predicate` must not use a store.
    pub fn any(&self, predicate: impl Fn(&K) -> bool) -> bool {
        self.shared.state.read().objects.iter().any(|(_, object)| predicate(object))
    }

    /// The names in a namespace that begin with `prefix`.
    pub fn names(&self, namespace: &str, prefix: &str) -> HashSet<String> {
        self.shared.state.read().range(namespace, prefix).map(|(key, _)| key.name.clone()).collect()
    }

    /// The objects with this index value, unordered.
    pub fn by_index(&self, index: Index, value: &str) -> Vec<Arc<K>> {
        let state = self.shared.state.read();
        let object = |place: &usize| state.objects[*place].clone();
        if index == Index::Namespace && !value.is_empty() {
            return state.range(value, "").map(|(_, place)| object(place)).collect();
        }
        let places = state.index.get(&index).and_then(|terms| terms.get(value));
        places.map_or_else(Vec::new, |places| places.iter().map(object).collect())
    }

    /// The values of an index that have objects, unordered. Not supported for [`Index::Namespace`].
    pub fn terms(&self, index: Index) -> Vec<String> {
        let state = self.shared.state.read();
        state.index.get(&index).into_iter().flat_map(HashMap::keys).cloned().collect()
    }

    /// The objects in a namespace, unordered.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        self.by_index(Index::Namespace, namespace)
    }

    pub fn len(&self) -> usize {
        self.shared.state.read().objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the first full list has arrived.
    pub fn is_synced(&self) -> bool {
        *self.shared.synced.borrow()
    }

    /// Waits until the first full list has arrived.
    pub async fn wait_synced(&self) {
        // The sender lives in `shared`, which `self` holds, so the wait can't fail.
        let _ = self.shared.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// Calls `handler` for every existing object and then for every change, in order, until it returns false. It runs
    /// on the watch's task: it must be quick, and it may read any store but must not add handlers.
    pub fn on_change(&self, handler: impl Fn(&Change<K>) -> bool + Send + Sync + 'static) {
        self.add_handler(Box::new(handler));
    }

    fn add_handler(&self, handler: Handler<K>) {
        let handlers = self.shared.handlers.read();
        // No writer can be waiting for the state, because each one locks the handlers first. So the handler can read.
        let state = self.shared.state.read();
        let mut change = Change { key: ObjectKey::default(), old: None, new: None };
        for (key, slot) in &state.slots {
            change.key.namespace.clone_from(&key.namespace);
            change.key.name.clone_from(&key.name);
            change.new = Some(state.objects[*slot].clone());
            if !handler(&change) {
                return;
            }
        }
        handlers.lock().push(handler);
    }

    /// Stores an object from a watch event or write response, unless a newer version is stored.
    pub fn apply(&self, object: K) {
        self.keep(object.into());
    }

    pub(crate) fn keep(&self, Trimmed(object): Trimmed<K>) {
        let mut handlers = self.shared.handlers.write();
        let change = self.shared.state.write().apply(object);
        dispatch(handlers.get_mut(), change);
    }

    /// Removes an object that the watch reported as deleted.
    pub fn delete(&self, object: &K) {
        let mut handlers = self.shared.handlers.write();
        let change = self.shared.state.write().delete(object.object_meta());
        dispatch(handlers.get_mut(), change);
    }

    /// Replaces the contents with a full list and marks the store as synced.
    pub fn replace(&self, objects: Vec<K>) {
        let objects: Vec<Trimmed<K>> = objects.into_iter().map(Trimmed::from).collect();
        self.delete_unlisted(&objects, &Skipped::default());
        objects.into_iter().for_each(|object| self.keep(object));
        self.mark_synced();
    }

    /// Removes the objects that a full list lacks.
    pub(super) fn delete_unlisted(&self, objects: &[Trimmed<K>], skipped: &Skipped) {
        let mut handlers = self.shared.handlers.write();
        if self.is_empty() {
            return;
        }
        let listed: HashSet<ObjectKey> =
            objects.iter().map(|o| ObjectKey::of(o.0.object_meta())).collect();
        let gone: Vec<Arc<K>> = self
            .list()
            .into_iter()
            .filter(|o| !listed.contains(&ObjectKey::of(o.object_meta())))
            .filter(|o| !o.object_meta().uid.as_ref().is_some_and(|uid| skipped.contains_uid(uid)))
            .collect();
        for object in gone {
            let change = self.shared.state.write().delete(object.object_meta());
            dispatch(handlers.get_mut(), change);
        }
    }

    /// Records that a full list has been stored.
    pub(super) fn mark_synced(&self) {
        self.shared.synced.send_replace(true);
    }

    /// Drops the handlers once the watch has stopped. They hold stores, including this one, and would leak them.
    pub(super) fn close(&self) {
        self.shared.handlers.write().get_mut().clear();
    }
}

fn dispatch<K>(handlers: &mut Vec<Handler<K>>, change: Option<Change<K>>) {
    if let Some(change) = change {
        handlers.retain(|handler| handler(&change));
    }
}

impl<K: Stored> State<K> {
    fn get(&self, key: &ObjectKey) -> Option<&Arc<K>> {
        self.slots.get(key).map(|place| &self.objects[*place])
    }

    fn range(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = (&ObjectKey, &usize)> {
        let from = self.slots.range(ObjectKey::new(namespace, prefix)..);
        from.take_while(move |(key, _)| key.namespace == namespace && key.name.starts_with(prefix))
    }

    fn apply(&mut self, new: Arc<K>) -> Option<Change<K>> {
        let meta = new.object_meta();
        if self.tombstones.contains(meta.uid.as_deref().unwrap_or_default()) {
            return None;
        }
        let key = ObjectKey::of(meta);
        let (place, old) = match self.slots.get(&key).copied() {
            Some(place) if !newer(meta, self.objects[place].object_meta()) => return None,
            Some(place) => (place, Some(std::mem::replace(&mut self.objects[place], new.clone()))),
            None => {
                let place = self.objects.insert(new.clone());
                self.slots.insert(key.clone(), place);
                (place, None)
            }
        };
        let had = old.as_deref().map(terms).unwrap_or_default();
        let has = terms(new.as_ref());
        if had != has {
            self.unindex(place, had);
            for (index, term) in has {
                self.index.entry(index).or_default().entry(term).or_default().insert(place);
            }
        }
        Some(Change { key, old, new: Some(new) })
    }

    fn delete(&mut self, meta: &ObjectMeta) -> Option<Change<K>> {
        let key = ObjectKey::of(meta);
        if let Some(uid) = meta.uid.clone().filter(|uid| self.tombstones.insert(uid.clone())) {
            self.tombstone_order.push_back(uid);
            if self.tombstone_order.len() > MAX_TOMBSTONES
                && let Some(oldest) = self.tombstone_order.pop_front()
            {
                self.tombstones.remove(&oldest);
            }
        }
        if self.get(&key)?.object_meta().uid != meta.uid {
            return None;
        }
        let place = self.slots.remove(&key)?;
        let old = self.objects.remove(place);
        self.unindex(place, terms(old.as_ref()));
        Some(Change { key, old: Some(old), new: None })
    }

    fn unindex(&mut self, place: usize, terms: Vec<(Index, String)>) {
        for (index, term) in terms {
            if let Entry::Occupied(mut places) = self.index.entry(index).or_default().entry(term) {
                places.get_mut().remove(&place);
                if places.get().is_empty() {
                    places.remove();
                }
            }
        }
    }
}

/// Whether `new` may replace `old`. Resource versions are compared as decimal numbers; if another API server's are not
/// numeric, the last to arrive wins.
fn newer(new: &ObjectMeta, old: &ObjectMeta) -> bool {
    let version = |m: &ObjectMeta| m.resource_version.as_ref().and_then(|v| v.parse::<u64>().ok());
    match (version(new), version(old)) {
        (Some(new), Some(old)) => new > old,
        _ => true,
    }
}

/// All index values of an object.
fn terms<K: Stored>(object: &K) -> Vec<(Index, String)> {
    let meta = object.object_meta();
    let mut terms = object.terms();
    terms.extend(meta.uid.clone().map(|u| (Index::Uid, u)));
    let owners = meta.owner_references.iter().flatten();
    if controller_of(meta).is_none() {
        terms.extend(meta.namespace.clone().map(|n| (Index::Uncontrolled, n)));
    }
    terms.extend(owners.map(|o| (Index::Owner, o.uid.clone())));
    terms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pod;
    use k8s_openapi::{api::core::v1::PodSpec, apimachinery::pkg::apis::meta::v1::OwnerReference};

    fn pod(name: &str, uid: &str, version: u64, node: Option<&str>) -> Pod {
        let owner = OwnerReference { uid: "rs".into(), ..Default::default() };
        Pod {
            metadata: ObjectMeta {
                name: Some(name.into()),
                namespace: Some("default".into()),
                uid: Some(uid.into()),
                resource_version: Some(version.to_string()),
                owner_references: Some(vec![owner]),
                managed_fields: Some(vec![]),
                ..Default::default()
            },
            spec: Some(PodSpec { node_name: node.map(Into::into), ..Default::default() }.into()),
            status: None,
        }
    }

    #[test]
    fn list_keeps_the_last_state_of_objects_that_it_skipped() {
        let store = Store::default();
        store.replace(["kept", "deleted", "recreated"].map(|name| pod(name, name, 1, None)).into());
        let skipped = [("kept", "kept"), ("recreated", "new uid")].map(|(name, uid)| {
            crate::decode::Undecodable { name: name.into(), uid: uid.into(), ..Default::default() }
        });
        store.delete_unlisted(&[], &Skipped(skipped.into()));
        assert_eq!(store.names("default", ""), ["kept".to_owned()].into());
    }

    fn names(pods: Vec<Arc<Pod>>) -> Vec<String> {
        let mut names: Vec<_> = pods.iter().filter_map(|p| p.metadata.name.clone()).collect();
        names.sort();
        names
    }

    #[test]
    fn older_version_is_ignored() {
        let store = Store::default();
        store.apply(pod("a", "1", 5, Some("n1")));
        store.apply(pod("a", "1", 4, None));
        let kept = store.named("default", "a").unwrap();
        assert_eq!(kept.metadata.resource_version.as_deref(), Some("5"));
        assert_eq!(kept.metadata.managed_fields, None);
    }

    #[test]
    fn late_write_response_does_not_restore_deleted_object() {
        let store = Store::default();
        store.delete(&pod("a", "1", 7, None));
        store.apply(pod("a", "1", 6, None));
        assert!(store.is_empty());
        store.apply(pod("a", "2", 8, None));
        store.delete(&pod("a", "1", 7, None));
        assert_eq!(store.len(), 1, "the deletion was of the former object of that name");
    }

    #[test]
    fn indexes_are_updated_when_an_object_changes() {
        let store = Store::default();
        store.apply(pod("a", "1", 1, None));
        store.apply(pod("b", "2", 2, Some("n1")));
        store.apply(pod("a", "1", 3, Some("n2")));
        assert_eq!(names(store.by_index(Index::Owner, "rs")), ["a", "b"]);
        assert_eq!(names(store.by_index(Index::Node, "n2")), ["a"]);
        assert_eq!(names(store.by_index(Index::Node, "")), Vec::<String>::new());
        store.delete(&pod("a", "1", 4, None));
        assert_eq!(names(store.in_namespace("default")), ["b"]);
        assert!(store.by_index(Index::Node, "n2").is_empty());
    }

    #[test]
    fn full_list_deletes_missing_objects_and_notifies_handlers() {
        let store = Store::default();
        store.apply(pod("a", "1", 1, None));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        store.on_change(move |c| {
            log.lock().push((c.key.name.clone(), c.old.is_some(), c.new.is_some()));
            true
        });
        assert!(!store.is_synced());
        store.replace(vec![pod("b", "2", 2, None)]);
        assert!(store.is_synced());
        let expected = [("a", false, true), ("a", true, false), ("b", false, true)];
        assert_eq!(*seen.lock(), expected.map(|(n, o, c)| (n.to_owned(), o, c)));
    }

    #[test]
    fn names_are_found_by_prefix_within_a_namespace() {
        let store = Store::default();
        for (namespace, name) in [("a", "w"), ("a", "web-1"), ("a", "web-2"), ("ab", "web-3")] {
            let mut pod = pod(name, name, 1, None);
            pod.metadata.namespace = Some(namespace.into());
            store.apply(pod);
        }
        assert_eq!(store.names("a", "web"), ["web-1", "web-2"].map(String::from).into());
        assert_eq!(names(store.in_namespace("a")), ["w", "web-1", "web-2"]);
    }

    #[test]
    fn closed_store_is_freed_even_if_its_handler_references_it() {
        let store = Store::<Pod>::default();
        let held = store.clone();
        let watched = Arc::downgrade(&store.shared);
        store.on_change(move |_| held.is_synced());
        store.close();
        drop(store);
        assert!(watched.upgrade().is_none());
    }
}
