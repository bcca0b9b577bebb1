//! Pod counts by topology domain. A domain is the set of nodes with the same value of a label.

use crate::topology::DomainId;
use foldhash::HashMap;
use std::collections::BTreeMap;

/// The number of pods in each domain of one topology key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Domains {
    by_id: HashMap<DomainId, Domain>,
    /// The number of domains with each pod count, for a fast lookup of the minimum.
    levels: BTreeMap<i64, usize>,
    total: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Domain {
    pods: i64,
    /// A domain without pods exists as long as it has nodes.
    nodes: i64,
}

impl Domains {
    /// Adds pods and nodes to a domain; negative numbers remove them.
    pub fn change(&mut self, id: DomainId, pods: i64, nodes: i64) {
        let old = self.by_id.get_mut(&id);
        let before = old.as_deref().copied();
        let Domain { pods: had, nodes: on } = before.unwrap_or_default();
        let after = Domain { pods: had + pods, nodes: on + nodes };
        match old {
            _ if after == Domain::default() => drop(self.by_id.remove(&id)),
            Some(old) => *old = after,
            None => drop(self.by_id.insert(id, after)),
        }
        self.total += pods;
        if before.is_some()
            && let Some(count) = self.levels.get_mut(&had)
        {
            *count -= 1;
            if *count == 0 {
                self.levels.remove(&had);
            }
        }
        if after != Domain::default() {
            *self.levels.entry(after.pods).or_default() += 1;
        }
    }

    /// The number of pods in a domain.
    pub fn at(&self, id: DomainId) -> i64 {
        self.by_id.get(&id).map_or(0, |domain| domain.pods)
    }

    /// The number of pods in all domains.
    pub fn total(&self) -> i64 {
        self.total
    }

    /// The number of domains.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// The highest pod count of any domain.
    pub fn fullest(&self) -> Option<i64> {
        self.levels.last_key_value().map(|(pods, _)| *pods)
    }

    /// The lowest pod count of any domain.
    pub fn emptiest(&self) -> Option<i64> {
        self.levels.first_key_value().map(|(pods, _)| *pods)
    }

    /// Like `emptiest`, as if one domain had `more` additional pods.
    pub fn emptiest_with(&self, id: DomainId, more: i64) -> Option<i64> {
        let Some(domain) = self.by_id.get(&id) else { return self.emptiest() };
        let alone = |(pods, count): &(&i64, &usize)| **pods == domain.pods && **count == 1;
        let others = self.levels.iter().find(|level| !alone(level)).map(|(pods, _)| *pods);
        let own = domain.pods + more;
        Some(others.map_or(own, |others| others.min(own)))
    }
}
