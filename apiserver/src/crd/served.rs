//! The set of served kinds, built-in and custom, and their discovery documents.
//!
//! Every member keeps a snapshot that is replaced whenever a CustomResourceDefinition changes. A request uses one
//! snapshot for its whole duration. Lookups compare it with the definition's revision in the store, so a client that
//! has seen a definition become `Established` never gets a 404 for its kind.

use crate::discovery::Discovery;
use crate::http::request_info::RequestInfo;
use crate::storage::Storage;
use parking_lot::{Mutex, RwLock};
use rkube_api::registry::{Kind, Registry, crd, custom};
use rkube_store::{Key, Object, Scope, View};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The store resource of CustomResourceDefinitions.
pub const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// A snapshot of all served kinds.
pub struct Snapshot {
    pub registry: Arc<Registry>,
    /// The discovery documents for these kinds.
    pub discovery: Arc<Discovery>,
    definitions: BTreeMap<Box<str>, Definition>,
}

/// A parsed CustomResourceDefinition.
#[derive(Clone)]
struct Definition {
    revision: u64,
    uid: Box<str>,
    generation: i64,
    since: u64,
    /// A digest of everything that the kinds are derived from.
    digest: u64,
    kinds: Vec<Arc<Kind>>,
}

/// Holds the current snapshot and rebuilds it when definitions change.
pub struct Served {
    builtin: &'static Registry,
    address: String,
    current: RwLock<Arc<Snapshot>>,
    /// Held while a snapshot is built, so that an older one never replaces a newer one.
    rebuilding: Mutex<()>,
    /// Notified whenever the served kinds change.
    changed: watch::Sender<()>,
}

/// How a served kind has changed since it was looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindState {
    /// Unchanged.
    Same,
    /// Still served, but its definition has changed.
    Changed,
    /// No longer served.
    Gone,
}

impl Served {
    /// Starts with only the built-in kinds.
    pub fn new(builtin: &'static Registry, address: String) -> Self {
        let current = snapshot(builtin, &address, BTreeMap::new());
        Served {
            builtin,
            address,
            current: RwLock::new(Arc::new(current)),
            rebuilding: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Returns an independent copy that starts with the current snapshot.
    pub fn fork(&self) -> Self {
        Served {
            builtin: self.builtin,
            address: self.address.clone(),
            current: RwLock::new(self.now()),
            rebuilding: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Subscribes to changes of the served kinds.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The state of a kind according to this member's applied state.
    pub fn kind_state(&self, storage: &Storage, kind: &Kind) -> KindState {
        let Some(custom) = &kind.custom else { return KindState::Same };
        let name = (kind.group.as_str(), kind.version.as_str(), kind.plural.as_str());
        match self.resource(storage, name).as_ref().and_then(|now| now.custom.as_ref()) {
            None => KindState::Gone,
            Some(now) if now.form == custom.form => KindState::Same,
            Some(_) => KindState::Changed,
        }
    }

    /// The current snapshot, without checking whether it is up to date.
    pub fn now(&self) -> Arc<Snapshot> {
        Arc::clone(&self.current.read())
    }

    /// The kind for a group, version and plural, according to this member's applied state.
    pub fn resource(
        &self,
        storage: &Storage,
        (group, version, plural): (&str, &str, &str),
    ) -> Option<Arc<Kind>> {
        if let Some(kind) = self.builtin.resource(group, version, plural) {
            return Some(Arc::clone(kind));
        }
        if group.is_empty() {
            return None;
        }
        let name = format!("{plural}.{group}");
        let object = storage.view().get(&Key::new(DEFINITIONS, "", &name));
        let snapshot = self.now();
        let known = snapshot.definitions.get(name.as_str()).map(|d| d.revision);
        let snapshot =
            if object.map(|o| o.revision) == known { snapshot } else { self.refresh(storage) };
        snapshot.registry.resource(group, version, plural).cloned()
    }

    /// Like [`Served::resource`], but does a linearizable read before reporting a kind as unknown.
    pub async fn resource_linearizable(
        &self,
        storage: &Storage,
        info: &RequestInfo,
    ) -> Option<Arc<Kind>> {
        let name = (info.group.as_str(), info.version.as_str(), info.resource.as_str());
        let known = self.resource(storage, name);
        if known.is_some() || !info.group.contains('.') {
            return known;
        }
        // Without a leader, keep the result of the local lookup.
        storage.fresh_view().await.ok()?;
        self.resource(storage, name)
    }

    /// Brings the snapshot up to date with this member's applied state and returns it.
    pub fn refresh(&self, storage: &Storage) -> Arc<Snapshot> {
        let now = self.now();
        if now.is_of(&storage.view()) {
            return now;
        }
        let _guard = self.rebuilding.lock();
        let before = self.now();
        let view = storage.view();
        if before.is_of(&view) {
            return before;
        }
        let read = |object: Arc<Object>| {
            let old = before.definitions.get(&*object.key.name);
            let definition = match old.filter(|d| d.revision == object.revision) {
                Some(same) => same.clone(),
                None => read(&object, old),
            };
            (object.key.name.to_string().into(), definition)
        };
        let definitions = view.range(&Scope::all(DEFINITIONS), None).map(read).collect();
        if same_kinds(&before.definitions, &definitions) {
            let registry = before.registry.clone();
            let discovery = before.discovery.clone();
            let next = Arc::new(Snapshot { registry, discovery, definitions });
            *self.current.write() = Arc::clone(&next);
            return next;
        }
        let next = Arc::new(snapshot(self.builtin, &self.address, definitions));
        *self.current.write() = Arc::clone(&next);
        self.changed.send_replace(());
        next
    }
}

impl Snapshot {
    /// Whether the snapshot has exactly the definitions of the view.
    fn is_of(&self, view: &View) -> bool {
        let mut known = self.definitions.iter();
        let same = view.range(&Scope::all(DEFINITIONS), None).all(|object| {
            known.next().is_some_and(|(name, definition)| {
                **name == *object.key.name && definition.revision == object.revision
            })
        });
        same && known.next().is_none()
    }
}

/// Parses a definition. Most writes only change its status, so its kinds are rebuilt only if their digest has changed.
fn read(object: &Object, old: Option<&Definition>) -> Definition {
    let value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
    let generation = value["metadata"]["generation"].as_i64().unwrap_or(0);
    let same = old.filter(|d| d.uid == object.header.uid && d.generation == generation);
    // After a restart the age of the schema is unknown, so assume that it changed at this revision.
    let since = same.map_or(object.revision, |d| d.since);
    let digest = custom::digest(&value);
    let kinds = same.filter(|d| d.digest == digest).map(|d| d.kinds.clone());
    Definition {
        revision: object.revision,
        uid: object.header.uid.clone(),
        generation,
        since,
        digest,
        kinds: kinds.unwrap_or_else(|| custom::kinds(&value, since)),
    }
}

fn snapshot(
    builtin: &'static Registry,
    address: &str,
    definitions: BTreeMap<Box<str>, Definition>,
) -> Snapshot {
    let mut kinds = builtin.kinds.clone();
    // A definition cannot override a built-in group version.
    let free = |kind: &Arc<Kind>| {
        !builtin.kinds.iter().any(|k| k.group == kind.group && k.version == kind.version)
    };
    let made = definitions.values().flat_map(|d| &d.kinds).filter(|k| free(k)).cloned();
    kinds.extend(made);
    let registry = Arc::new(Registry::new(kinds));
    let discovery = Arc::new(Discovery::new(&registry, address));
    Snapshot { registry, discovery, definitions }
}

fn same_kinds(a: &BTreeMap<Box<str>, Definition>, b: &BTreeMap<Box<str>, Definition>) -> bool {
    let kinds = |all: &BTreeMap<Box<str>, Definition>| -> Vec<*const Kind> {
        all.values().flat_map(|d| &d.kinds).map(Arc::as_ptr).collect()
    };
    kinds(a) == kinds(b)
}

/// Keeps the snapshot up to date for discovery and OpenAPI requests.
pub async fn follow(served: &Served, storage: &Storage) {
    loop {
        let view = storage.view();
        served.refresh(storage);
        let Ok(mut watch) = storage.watch(Scope::all(DEFINITIONS), view.revision()) else {
            // A store snapshot was installed in the meantime, so the state is newer than the view.
            tokio::task::yield_now().await;
            continue;
        };
        while watch.next_batch().await.is_ok() {
            served.refresh(storage);
        }
    }
}

/// The group, version and plural of CustomResourceDefinitions.
pub const KIND: (&str, &str, &str) = (crd::GROUP, "v1", crd::PLURAL);
