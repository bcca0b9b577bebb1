//! Topology domains: for each of its labels, a node is in the domain of the nodes with the same value.
//!
//! Affinity and spreading look this up on hundreds of nodes per pod, so keys and domains are numbers instead of
//! strings. The numbers are hashes with a random per-process key, so collisions cannot be crafted. With 100,000
//! domains, one occurs by chance once in four billion starts.

use crate::pod::Labels;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The key of a label that divides nodes into domains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopologyKey {
    name: Arc<str>,
    id: u64,
}

/// Identifies a domain: a value of a topology label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DomainId(u64);

/// The domains of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topology(Arc<[(u64, DomainId)]>);

impl TopologyKey {
    pub fn new(name: &str) -> Self {
        TopologyKey { name: name.into(), id: HASHER.hash_one(name) }
    }
}

impl std::hash::Hash for TopologyKey {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl std::fmt::Display for TopologyKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

impl Topology {
    pub fn of(labels: &Labels) -> Self {
        let ids = labels.iter().map(|(key, value)| {
            (HASHER.hash_one(key.as_str()), DomainId(HASHER.hash_one(value.as_str())))
        });
        Topology(ids.collect())
    }

    /// The node's domain for `key`; `None` if the node lacks the label.
    #[inline]
    pub fn domain(&self, key: &TopologyKey) -> Option<DomainId> {
        self.0.iter().find(|(id, _)| *id == key.id).map(|(_, domain)| *domain)
    }
}
