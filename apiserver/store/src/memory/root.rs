//! The state as a persistent tree: a root is cheap to copy, and a reader's copy never changes.
//!
//! Objects are shared, not copied: the sets below hold pointers that order by the keys inside.

use crate::object::{Key, Object, Scope};
use equivalent::{Comparable, Equivalent};
use imbl::{OrdMap, OrdSet};
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// All objects at one revision.
#[derive(Clone, Default)]
pub(crate) struct Root {
    pub(crate) revision: u64,
    /// The total size of all objects' JSON.
    pub(crate) bytes: u64,
    pub(crate) resources: OrdMap<Arc<str>, Resource>,
}

/// The objects of one resource, by key and by index term.
#[derive(Clone, Default)]
pub(crate) struct Resource {
    objects: OrdSet<ByKey>,
    terms: OrdSet<ByTerm>,
}

impl Root {
    pub(crate) fn get(&self, key: &Key) -> Option<&Arc<Object>> {
        self.resources.get(&key.resource)?.get(&key.namespace, &key.name)
    }

    /// Puts the object at its key and returns the one it replaces.
    pub(crate) fn put(&mut self, object: Arc<Object>) -> Option<Arc<Object>> {
        let resource = object.key.resource.clone();
        if !self.resources.contains_key(&resource) {
            self.resources.insert(resource.clone(), Resource::default());
        }
        self.bytes += object.json_len() as u64;
        let old = self.resources.get_mut(&resource)?.put(object)?;
        self.bytes -= old.json_len() as u64;
        Some(old)
    }

    /// Removes and returns the object with this key.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<Arc<Object>> {
        self.bytes -= self.get(key)?.json_len() as u64;
        self.resources.get_mut(&key.resource)?.remove(&key.namespace, &key.name)
    }

    /// Sets the object at a key, or removes it if `object` is `None`.
    pub(crate) fn set(&mut self, key: &Key, object: Option<Arc<Object>>) {
        match object {
            Some(object) => drop(self.put(object)),
            None => drop(self.remove(key)),
        }
    }

    /// All objects in key order.
    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<Object>> + use<> {
        self.clone().into_objects()
    }

    /// Iterates over all objects in key order. The iterator owns its copy of the tree.
    pub(crate) fn into_objects(self) -> impl Iterator<Item = Arc<Object>> + Send + use<> {
        self.resources.into_iter().flat_map(|(_, r)| r.objects.into_iter().map(|entry| entry.0))
    }

    pub(crate) fn first_indexed(&self, resource: &str, term: &str) -> Option<Arc<Object>> {
        self.resources.get(resource)?.indexed(term, None).next()
    }
}

impl Resource {
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.objects.get(&At { namespace, name }).map(|entry| &entry.0)
    }

    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    /// True if both share the same tree, which implies that they are equal.
    pub(crate) fn is_same(&self, other: &Resource) -> bool {
        self.objects.ptr_eq(&other.objects)
    }

    fn put(&mut self, object: Arc<Object>) -> Option<Arc<Object>> {
        let old = self.objects.insert(ByKey(object.clone())).map(|entry| entry.0);
        // Entries under the same terms are replaced.
        if let Some(old) = old.as_ref().filter(|old| old.header.index != object.header.index) {
            self.remove_terms(old);
        }
        for place in 0..object.header.index.len() {
            let digest = Term::new(&object.header.index[place]).digest;
            self.terms.insert(ByTerm { object: object.clone(), place: place as u32, digest });
        }
        old
    }

    fn remove(&mut self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let old = self.objects.remove(&At { namespace, name })?.0;
        self.remove_terms(&old);
        Some(old)
    }

    fn remove_terms(&mut self, object: &Arc<Object>) {
        for term in &object.header.index {
            let namespace = &*object.key.namespace;
            let name = &*object.key.name;
            self.terms.remove(&TermAt { term: Term::new(term), at: Some(At { namespace, name }) });
        }
    }

    /// The objects of the scope in key order, starting after `after`.
    pub(crate) fn range<'a>(
        &'a self,
        scope: &'a Scope,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        let namespace = scope.namespace.as_deref().unwrap_or("");
        let name = scope.namespace.as_ref().and(scope.name.as_deref()).unwrap_or("");
        let first = At { namespace, name };
        let after = after.map(|key| At { namespace: &key.namespace, name: &key.name });
        let from = match after {
            Some(after) if after >= first => Bound::Excluded(after),
            _ => Bound::Included(first),
        };
        self.objects
            .range::<_, At>((from, Bound::Unbounded))
            .take_while(move |entry| within(scope, entry))
            .filter(move |entry| scope.name.as_deref().is_none_or(|n| n == &*entry.0.key.name))
            .map(|entry| entry.0.clone())
    }

    /// The objects indexed under this term, in key order, starting after `after`.
    pub(crate) fn indexed<'a>(
        &'a self,
        term: &'a str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = Arc<Object>> + 'a {
        let at = after.map(|key| At { namespace: &key.namespace, name: &key.name });
        let from = Bound::Excluded(TermAt { term: Term::new(term), at });
        self.terms
            .range::<_, TermAt>((from, Bound::Unbounded))
            .take_while(move |entry| entry.term() == term)
            .map(|entry| entry.object.clone())
    }
}

/// False once the iteration is past the end of the scope.
fn within(scope: &Scope, entry: &ByKey) -> bool {
    let key = &entry.0.key;
    match (scope.namespace.as_deref(), scope.name.as_deref()) {
        (None, _) => true,
        (Some(namespace), None) => namespace == &*key.namespace,
        (Some(namespace), Some(name)) => namespace == &*key.namespace && name == &*key.name,
    }
}

/// An object, ordered by namespace and name.
#[derive(Clone)]
struct ByKey(Arc<Object>);

impl ByKey {
    fn at(&self) -> At<'_> {
        At { namespace: &self.0.key.namespace, name: &self.0.key.name }
    }
}

/// A lookup key within a resource.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct At<'a> {
    namespace: &'a str,
    name: &'a str,
}

/// An object under one of its terms, ordered by [`Term`], namespace and name.
#[derive(Clone)]
struct ByTerm {
    object: Arc<Object>,
    place: u32,
    digest: u32,
}

impl ByTerm {
    fn term(&self) -> &str {
        &self.object.header.index[self.place as usize]
    }

    fn at(&self) -> TermAt<'_> {
        let key = &self.object.key;
        let at = Some(At { namespace: &key.namespace, name: &key.name });
        TermAt { term: Term { digest: self.digest, text: self.term() }, at }
    }
}

/// A lookup key in the index. Without `at`, it sorts before all objects of the term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TermAt<'a> {
    term: Term<'a>,
    at: Option<At<'a>>,
}

/// A term, ordered by its digest first. The tree's nodes hold the digests, so most comparisons need not follow the
/// three pointers to the text, each of which is a cache miss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Term<'a> {
    digest: u32,
    text: &'a str,
}

impl<'a> Term<'a> {
    fn new(text: &'a str) -> Self {
        Term { digest: crc32fast::hash(text.as_bytes()), text }
    }
}

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.at().cmp(&other.at())
    }
}

impl Comparable<ByKey> for At<'_> {
    fn compare(&self, entry: &ByKey) -> Ordering {
        self.cmp(&entry.at())
    }
}

impl Ord for ByTerm {
    fn cmp(&self, other: &Self) -> Ordering {
        self.digest.cmp(&other.digest).then_with(|| self.at().cmp(&other.at()))
    }
}

impl Comparable<ByTerm> for TermAt<'_> {
    fn compare(&self, entry: &ByTerm) -> Ordering {
        self.term.digest.cmp(&entry.digest).then_with(|| self.cmp(&entry.at()))
    }
}

/// Implements the traits that `Ord` and `Comparable` require.
macro_rules! ordered_as {
    ($entry:ty, $query:ident) => {
        impl PartialEq for $entry {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }
        impl Eq for $entry {}
        impl PartialOrd for $entry {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }
        impl Equivalent<$entry> for $query<'_> {
            fn equivalent(&self, entry: &$entry) -> bool {
                self.compare(entry).is_eq()
            }
        }
    };
}

ordered_as!(ByKey, At);
ordered_as!(ByTerm, TermAt);
