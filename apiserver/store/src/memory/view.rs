//! Immutable views of all objects at one revision.

use crate::memory::root::{Resource, Root};
use crate::object::{Key, Object, Scope};
use std::sync::Arc;

/// All objects at one revision. Cheap to clone and free of locks, but it keeps the objects of its
/// revision in memory.
#[derive(Clone, Default)]
pub struct View(pub(crate) Arc<Root>);

impl View {
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    pub fn get(&self, key: &Key) -> Option<Arc<Object>> {
        self.0.get(key).cloned()
    }

    /// The objects of the scope in key order, starting after `after`.
    pub fn range<'a>(
        &'a self,
        scope: &'a Scope,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        self.0.resources.get(&scope.resource).into_iter().flat_map(move |r| r.range(scope, after))
    }

    /// At most `limit` objects of [`View::range`].
    pub fn page(&self, scope: &Scope, after: Option<&Key>, limit: usize) -> Vec<Arc<Object>> {
        self.range(scope, after).take(limit).collect()
    }

    /// The objects of the resource that are indexed under this term, in key order (see
    /// [`crate::Header::index`]).
    pub fn indexed<'a>(
        &'a self,
        resource: &str,
        term: &'a str,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        self.indexed_after(resource, term, None)
    }

    /// [`View::indexed`], starting after `after`.
    pub fn indexed_after<'a>(
        &'a self,
        resource: &str,
        term: &'a str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        self.0.resources.get(resource).into_iter().flat_map(move |r| r.indexed(term, after))
    }

    /// Counts the objects in the scope. A whole resource is counted without iterating.
    pub fn count(&self, scope: &Scope) -> usize {
        match (&scope.namespace, &scope.name) {
            (None, None) => self.0.resources.get(&scope.resource).map_or(0, |r| r.len()),
            _ => self.range(scope, None).count(),
        }
    }

    /// Marks the current objects of a resource, to check later whether they have changed.
    pub fn mark(&self, resource: &str) -> Mark {
        Mark(self.0.resources.get(resource).cloned())
    }

    /// Returns each resource that ever had an object, with its object count.
    pub fn resources(&self) -> Vec<(Arc<str>, usize)> {
        self.0.resources.iter().map(|(name, r)| (name.clone(), r.len())).collect()
    }
}

/// A resource as it was in one view. It keeps those objects in memory, and no others.
#[derive(Clone, Default)]
pub struct Mark(Option<Resource>);

impl Mark {
    /// True if the resource was not written between the two marks. A reverted change also counts as a write. Takes
    /// constant time.
    pub fn is_same(&self, other: &Mark) -> bool {
        match (&self.0, &other.0) {
            (Some(own), Some(other)) => own.is_same(other),
            (None, None) => true,
            _ => false,
        }
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("revision", &self.0.revision).finish_non_exhaustive()
    }
}
