//! The ownership graph: the metadata of every kind, and lookups of owners and dependents.

use super::plan::{Dependent, Owner, OwnerState, View, blocks, dependents_matter, state_of};
use crate::{
    common::{namespace, uid},
    resources::Resource,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use parking_lot::{Mutex, RwLock};
use rkube_api::meta::split_api_version;
use rkube_runtime::{Index, MetaSource, ObjectKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A kind and its objects' metadata.
#[derive(Clone)]
pub(super) struct Kind {
    pub resource: Resource,
    pub source: Arc<dyn MetaSource>,
}

/// All kinds. A removed kind leaves an empty slot, so indexes stay valid. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Graph {
    kinds: Arc<RwLock<Vec<Option<Kind>>>>,
    /// Objects with owners of unknown kinds, by the owner's group and kind.
    unresolved: Arc<Mutex<BTreeMap<(String, String), Members>>>,
}

/// Objects, each with its kind's index.
type Members = BTreeSet<(usize, ObjectKey)>;

impl Graph {
    /// Adds a kind and returns its index.
    pub fn add(&self, kind: Kind) -> usize {
        let mut kinds = self.kinds.write();
        kinds.push(Some(kind));
        kinds.len() - 1
    }

    /// Whether the graph has exactly this resource.
    pub fn knows(&self, resource: &Resource) -> bool {
        self.kinds.read().iter().flatten().any(|k| k.resource == *resource)
    }

    /// Removes the kinds that are no longer served.
    pub fn remove(&self, gone: impl Fn(&Resource) -> bool) -> Vec<Kind> {
        let mut kinds = self.kinds.write();
        let gone = |kind: &&mut Option<Kind>| kind.as_ref().is_some_and(|k| gone(&k.resource));
        kinds.iter_mut().filter(gone).filter_map(Option::take).collect()
    }

    /// Takes the objects that were waiting for this kind to be discovered.
    pub fn take_unresolved(&self, resource: &Resource) -> Members {
        let name = (resource.api.group.clone(), resource.api.kind.clone());
        self.unresolved.lock().remove(&name).unwrap_or_default()
    }

    /// The kind at this index.
    pub fn kind(&self, index: usize) -> Option<Kind> {
        self.kinds.read().get(index).cloned().flatten()
    }

    /// The kind that an owner reference names.
    pub fn kind_of(&self, owner: &OwnerReference) -> Option<Kind> {
        let (group, _version) = split_api_version(&owner.api_version);
        let kinds = self.kinds.read();
        let found = kinds
            .iter()
            .flatten()
            .find(|k| k.resource.api.group == group && k.resource.api.kind == owner.kind);
        found.cloned()
    }

    /// The kind index and metadata of an owner, if it is cached.
    pub fn locate(&self, owner: &OwnerReference) -> Option<(usize, ObjectMeta)> {
        let (group, _version) = split_api_version(&owner.api_version);
        let kinds = self.kinds.read();
        let named =
            |kind: &Kind| kind.resource.api.group == group && kind.resource.api.kind == owner.kind;
        let all = kinds.iter().enumerate().filter_map(|(i, kind)| Some((i, kind.as_ref()?)));
        let (index, kind) = all.into_iter().find(|(_, kind)| named(kind))?;
        let found = kind.source.by_index(Index::Uid, &owner.uid);
        Some((index, found.into_iter().next()?))
    }

    /// The objects of all kinds that name this uid as an owner.
    pub fn dependents(&self, owner_uid: &str) -> Vec<(usize, ObjectMeta)> {
        let kinds = self.kinds.read();
        let of = |(index, kind): (usize, &Option<Kind>)| {
            let source = kind.as_ref().map(|kind| &kind.source);
            let found = source.map(|source| source.by_index(Index::Owner, owner_uid));
            found.into_iter().flatten().map(move |meta| (index, meta)).collect::<Vec<_>>()
        };
        kinds.iter().enumerate().flat_map(of).collect()
    }

    /// An object with its owners and dependents.
    pub fn view(&self, kind: usize, key: &ObjectKey) -> Option<View> {
        let meta = self.kind(kind)?.source.get(key)?;
        let references = meta.owner_references.clone().unwrap_or_default();
        self.record_unresolved((kind, key), &references);
        let owners: Vec<_> = references.into_iter().map(|r| self.owner(&meta, r)).collect();
        let dependents = dependents_matter(&meta, &owners).then(|| self.dependents(uid(&meta)));
        let dependents = (dependents.into_iter().flatten())
            .map(|(kind, dependent)| Dependent {
                kind,
                blocks: blocks(&dependent, &meta),
                meta: dependent,
            })
            .collect();
        Some(View { meta, owners, dependents })
    }

    /// Records an object with owners of unknown kinds, to requeue it when those are discovered.
    fn record_unresolved(&self, (kind, key): (usize, &ObjectKey), owners: &[OwnerReference]) {
        for owner in owners.iter().filter(|owner| self.kind_of(owner).is_none()) {
            let (group, _version) = split_api_version(&owner.api_version);
            let name = (group.to_owned(), owner.kind.clone());
            self.unresolved.lock().entry(name).or_default().insert((kind, key.clone()));
        }
    }

    fn owner(&self, meta: &ObjectMeta, reference: OwnerReference) -> Owner {
        // A kind that is not served (yet) might come back with its objects, so the owner counts as existing.
        let Some(kind) = self.kind_of(&reference) else {
            return Owner { reference, state: OwnerState::Solid };
        };
        let found = kind.source.by_index(Index::Uid, &reference.uid);
        let state = match found.first() {
            _ if kind.resource.namespaced && namespace(meta).is_empty() => OwnerState::Foreign,
            Some(owner) if kind.resource.namespaced && namespace(owner) != namespace(meta) => {
                OwnerState::Foreign
            }
            Some(owner) if owner.name.as_deref() == Some(&reference.name) => state_of(owner),
            _ => OwnerState::Missing,
        };
        Owner { reference, state }
    }
}
