//! What is served besides the kinds that are compiled in: those that CustomResourceDefinitions make,
//! and the documents that tell of all of them.
//!
//! Every member keeps a snapshot that is swapped whenever a definition changes. A request takes it
//! for as long as it lasts. Whether it is up to date follows from the definition's revision in the
//! store, so nobody who has seen a definition established is told that its kind is unknown.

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

/// The definitions' resource in the store.
pub const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// All kinds at one moment.
pub struct Snapshot {
    /// The kinds.
    pub registry: Arc<Registry>,
    /// What tells of them.
    pub discovery: Arc<Discovery>,
    definitions: BTreeMap<Box<str>, Definition>,
}

/// A definition as it was read.
#[derive(Clone)]
struct Definition {
    revision: u64,
    uid: Box<str>,
    generation: i64,
    since: u64,
    /// Of all that the kinds follow from.
    digest: u64,
    kinds: Vec<Arc<Kind>>,
}

/// The snapshot, and how the next one is made.
pub struct Served {
    builtin: &'static Registry,
    address: String,
    current: RwLock<Arc<Snapshot>>,
    /// Held while a snapshot is made, so that none is overtaken by an older one.
    making: Mutex<()>,
    /// Turns with every snapshot.
    turned: watch::Sender<()>,
}

/// What became of a kind that was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is served as it was.
    Same,
    /// It is served, but what its definition says has changed.
    Changed,
    /// It is not served any more.
    Gone,
}

impl Served {
    /// The kinds that are compiled in.
    pub fn new(builtin: &'static Registry, address: String) -> Self {
        let current = snapshot(builtin, &address, BTreeMap::new());
        Served {
            builtin,
            address,
            current: RwLock::new(Arc::new(current)),
            making: Mutex::default(),
            turned: watch::Sender::new(()),
        }
    }

    /// Tells of every new snapshot.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.turned.subscribe()
    }

    /// What has become of a kind, by what this member has applied.
    pub fn fate(&self, storage: &Storage, kind: &Kind) -> Fate {
        let Some(custom) = &kind.custom else { return Fate::Same };
        let name = (kind.group.as_str(), kind.version.as_str(), kind.plural.as_str());
        match self.resource(storage, name).as_ref().and_then(|now| now.custom.as_ref()) {
            None => Fate::Gone,
            Some(now) if now.form == custom.form => Fate::Same,
            Some(_) => Fate::Changed,
        }
    }

    /// What is served now.
    pub fn now(&self) -> Arc<Snapshot> {
        Arc::clone(&self.current.read())
    }

    /// The kind behind a URL's group, version and plural, by what this member has applied.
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
        let snapshot = match object.map(|o| o.revision) == known {
            true => snapshot,
            false => self.refresh(storage),
        };
        snapshot.registry.resource(group, version, plural).cloned()
    }

    /// The same, asking for what other members may have answered already.
    pub async fn resource_anywhere(
        &self,
        storage: &Storage,
        info: &RequestInfo,
    ) -> Option<Arc<Kind>> {
        let name = (info.group.as_str(), info.version.as_str(), info.resource.as_str());
        let known = self.resource(storage, name);
        if known.is_some() || !info.group.contains('.') {
            return known;
        }
        // Without a leader what is known here must do.
        storage.fresh_view().await.ok()?;
        self.resource(storage, name)
    }

    /// What is served by what this member has applied.
    pub fn refresh(&self, storage: &Storage) -> Arc<Snapshot> {
        let now = self.now();
        if now.is_of(&storage.view()) {
            return now;
        }
        let _making = self.making.lock();
        let (before, view) = (self.now(), storage.view());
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
            let (registry, discovery) = (before.registry.clone(), before.discovery.clone());
            let next = Arc::new(Snapshot { registry, discovery, definitions });
            *self.current.write() = Arc::clone(&next);
            return next;
        }
        let next = Arc::new(snapshot(self.builtin, &self.address, definitions));
        *self.current.write() = Arc::clone(&next);
        self.turned.send_replace(());
        next
    }
}

impl Snapshot {
    /// Whether the definitions are those of a view.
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

/// Most writes of a definition only tell how it is: its kinds are made anew only if it says anything
/// else of them.
fn read(object: &Object, old: Option<&Definition>) -> Definition {
    let value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
    let generation = value["metadata"]["generation"].as_i64().unwrap_or(0);
    let same = old.filter(|d| d.uid == object.header.uid && d.generation == generation);
    // After a start nobody knows how old the schema is: it may have changed just now.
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
    // What is compiled in can't be defined over.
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

/// Keeps the snapshot up to date for those who ask for documents.
pub async fn follow(served: &Served, storage: &Storage) {
    loop {
        let view = storage.view();
        served.refresh(storage);
        let Ok(mut watch) = storage.watch(Scope::all(DEFINITIONS), view.revision()) else {
            // A snapshot was installed in between: the state is newer than the view.
            tokio::task::yield_now().await;
            continue;
        };
        while watch.next_batch().await.is_ok() {
            served.refresh(storage);
        }
    }
}

/// The group of definitions' own kind, for controllers.
pub const KIND: (&str, &str, &str) = (crd::GROUP, "v1", crd::PLURAL);
