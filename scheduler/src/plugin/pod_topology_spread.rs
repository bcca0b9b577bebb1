//! The PodTopologySpread plugin: topology spread constraints.

use super::interface::{Change, Plugin};
use crate::count_cache::{DomainCounts, Query, Spread};
use crate::node::NodeState;
use crate::pod::{PodInfo, SpreadConstraint};
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::snapshot::Snapshot;
use crate::topology::TopologyKey;
use std::fmt;

/// Rejects a node whose domain would exceed `maxSkew`; prefers nodes in domains with few matching pods.
#[derive(Clone, Debug, Default)]
pub struct PodTopologySpread(Vec<SpreadCounts>);

/// A violated constraint, with its topology key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Uneven {
    /// Placing the pod in the domain would exceed `maxSkew`.
    Skew {
        topology_key: TopologyKey,
        /// The skew with the pod added.
        skew: i64,
        /// `maxSkew`
        max: i64,
    },
    /// The node lacks the topology label.
    MissingTopologyKey { topology_key: TopologyKey },
}

/// The number of pods that a constraint selects in each domain.
#[derive(Clone, Debug)]
struct SpreadCounts {
    topology_key: TopologyKey,
    required: bool,
    max_skew: i64,
    counts: DomainCounts,
    /// The correction from `adjust` for the current node's domain.
    here: i64,
    /// The lowest count of any domain; 0 if there are fewer than `minDomains` domains.
    emptiest: i64,
    /// There are fewer domains than `minDomains`.
    few: bool,
    /// 1 if the constraint selects the pod itself, else 0.
    itself: i64,
}

impl Plugin for PodTopologySpread {
    type Reason = Uneven;
    const WEIGHT: i64 = 2;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let constraints = pod.spread_constraints.iter();
        PodTopologySpread(constraints.map(|c| SpreadCounts::of(c, pod, snapshot)).collect())
    }

    fn adjust(&mut self, _pod: &PodInfo, change: Change<'_>, snapshot: &Snapshot) {
        self.0.iter_mut().for_each(|counts| counts.adjust(change, snapshot));
    }

    // Inlined, since for most pods there is nothing to do.
    #[inline]
    fn filter(&self, _pod: &PodInfo, node: &NodeState) -> Result<(), Uneven> {
        self.0.iter().filter(|s| s.required).try_for_each(|s| s.filter(node))
    }

    fn is_local(&self) -> bool {
        self.0.iter().all(|s| !s.required)
    }

    /// The negated number of pods that `ScheduleAnyway` constraints count in the node's domains.
    #[inline]
    fn score(&self, _pod: &PodInfo, node: &NodeState) -> i64 {
        let anyway = self.0.iter().filter(|s| !s.required);
        -anyway.map(|s| s.score(node)).sum::<i64>()
    }
}

impl Explain for Uneven {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            Uneven::Skew { .. } => "node(s) didn't match pod topology spread constraints",
            Uneven::MissingTopologyKey { .. } => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
            }
        });
    }

    fn helped_by(&self) -> ClusterEvents {
        match self {
            // An added pod can raise the minimum count, and a removed pod can lower the maximum.
            Uneven::Skew { .. } => ClusterEvents::POD_ADDED.or(ClusterEvents::POD_REMOVED),
            Uneven::MissingTopologyKey { .. } => ClusterEvents::NODE_CHANGED,
        }
    }
}

impl fmt::Display for Uneven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Uneven::Skew { topology_key, skew, max } => {
                write!(f, "skew by {topology_key} would be {skew}, maxSkew is {max}")
            }
            Uneven::MissingTopologyKey { topology_key } => write!(f, "lacks label {topology_key}"),
        }
    }
}

impl SpreadCounts {
    fn of(constraint: &SpreadConstraint, pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let query = Query::Spread(Box::new(Spread::new(constraint, pod)));
        let census = snapshot.domain_counts(query);
        let mut counts = SpreadCounts {
            topology_key: constraint.topology_key.clone(),
            required: constraint.required,
            max_skew: constraint.max_skew,
            emptiest: census.domains.emptiest().unwrap_or(0),
            few: (census.domains.len() as i64) < constraint.min_domains,
            itself: i64::from(constraint.selector.matches(&*pod.labels)),
            counts: census,
            here: 0,
        };
        if counts.few {
            counts.emptiest = 0;
        }
        counts
    }

    fn adjust(&mut self, change: Change<'_>, snapshot: &Snapshot) {
        let DomainCounts { query, domains } = &self.counts;
        if query.selects(change.other, snapshot.namespaces())
            && let Some(domain) = query.domain(change.node)
        {
            self.here += change.by;
            if !self.few {
                self.emptiest = domains.emptiest_with(domain, self.here).unwrap_or(0);
            }
        }
    }

    fn filter(&self, node: &NodeState) -> Result<(), Uneven> {
        let topology_key = || self.topology_key.clone();
        let Some(domain) = node.topology.domain(&self.topology_key) else {
            return Err(Uneven::MissingTopologyKey { topology_key: topology_key() });
        };
        let skew = self.counts.domains.at(domain) + self.here + self.itself - self.emptiest;
        if skew > self.max_skew {
            return Err(Uneven::Skew { topology_key: topology_key(), skew, max: self.max_skew });
        }
        Ok(())
    }

    /// The number of pods in the node's domain. A node outside all domains ranks last.
    fn score(&self, node: &NodeState) -> i64 {
        let domains = &self.counts.domains;
        let domain = node.topology.domain(&self.topology_key);
        domain.map_or_else(|| domains.fullest().map_or(1, |n| n + 1), |domain| domains.at(domain))
    }
}
