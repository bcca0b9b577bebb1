//! The InterPodAffinity plugin: pod affinity and anti-affinity.
//!
//! [`Plugin::prepare`] gets from the snapshot how many pods the terms select in each domain; filter and score only look
//! these counts up. The terms of running pods count as well: their required anti-affinity excludes domains, and their
//! preferred terms add to the score, as does their required affinity, with the profile's `hardPodAffinityWeight`.

use super::interface::{Change, Plugin};
use crate::count_cache::Query;
use crate::domains::Domains;
use crate::existing_terms::Effect;
use crate::node::NodeState;
use crate::pod::{AffinityTerm, AffinityTerms, PodInfo};
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::snapshot::Snapshot;
use crate::topology::TopologyKey;
use std::fmt;
use std::sync::Arc;

/// Rejects a node that violates the pod's required terms, or the required anti-affinity of existing pods.
#[derive(Clone, Debug, Default)]
pub struct InterPodAffinity {
    affinity: Vec<Sum>,
    /// The pod's affinity selects the pod itself.
    selects_itself: bool,
    /// The affinity selects no other pod yet, so the pod may run anywhere. Otherwise the first pod of a group could
    /// never start.
    first_of_group: bool,
    anti_affinity: Vec<Sum>,
    /// The anti-affinity counts of running pods, one sum for each topology key.
    existing_anti_affinity: Vec<Sum>,
    /// The counts of preferred terms, one sum for each topology key.
    preferred: Vec<Sum>,
}

/// A violated term, with its topology key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unmet {
    /// Required affinity: no pod that it selects is in the node's domain.
    Affinity { topology_key: TopologyKey },
    /// Required anti-affinity: a pod that it selects is in the node's domain.
    AntiAffinity { topology_key: TopologyKey },
    /// Required anti-affinity of a pod that is in the node's domain.
    ExistingAntiAffinity { topology_key: TopologyKey },
}

/// The weighted pod counts of the terms with one topology key.
#[derive(Clone, Debug)]
struct Sum {
    topology_key: TopologyKey,
    /// Pod counts, each with its weight.
    parts: Vec<(i64, Arc<Domains>)>,
    /// The correction from `adjust` for the current node's domain.
    here: i64,
}

impl Plugin for InterPodAffinity {
    type Reason = Unmet;
    const WEIGHT: i64 = 2;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let mut prepared = InterPodAffinity::default();
        if let Some(terms) = &pod.affinity_terms {
            prepared.count_own(pod, terms, snapshot);
        }
        prepared.count_existing(pod, snapshot);
        prepared
    }

    /// Preferred terms are not adjusted, because they only affect scores.
    fn adjust(&mut self, pod: &PodInfo, change: Change<'_>, snapshot: &Snapshot) {
        let namespaces = snapshot.namespaces();
        if let Some(terms) = &pod.affinity_terms {
            if terms.affinity.iter().all(|term| term.selects(change.other, namespaces)) {
                self.affinity.iter_mut().for_each(|sum| sum.adjust(change));
                self.find_first_of_group();
            }
            for (sum, term) in self.anti_affinity.iter_mut().zip(&terms.anti_affinity) {
                if term.selects(change.other, namespaces) {
                    sum.adjust(change);
                }
            }
        }
        let existing = change.other.affinity_terms.iter().flat_map(|t| &t.anti_affinity);
        for term in existing.filter(|term| term.selects(pod, namespaces)) {
            Sum::by(&mut self.existing_anti_affinity, &term.topology_key).adjust(change);
        }
    }

    // Inlined, since for most pods there is nothing to do.
    #[inline]
    fn filter(&self, _pod: &PodInfo, node: &NodeState) -> Result<(), Unmet> {
        if self.is_local() { Ok(()) } else { self.check(node) }
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.affinity.is_empty()
            && self.anti_affinity.is_empty()
            && self.existing_anti_affinity.is_empty()
    }

    /// The weights of preferred terms in the node's domains.
    #[inline]
    fn score(&self, _pod: &PodInfo, node: &NodeState) -> i64 {
        self.preferred.iter().filter_map(|sum| sum.at(node)).sum()
    }
}

impl Explain for Unmet {
    fn summarize(&self, summary: &mut Summary) {
        summary.count(match self {
            Unmet::Affinity { .. } => "node(s) didn't match pod affinity rules",
            Unmet::AntiAffinity { .. } => "node(s) didn't match pod anti-affinity rules",
            Unmet::ExistingAntiAffinity { .. } => {
                "node(s) didn't satisfy existing pods anti-affinity rules"
            }
        });
    }

    fn helped_by(&self) -> ClusterEvents {
        match self {
            Unmet::Affinity { .. } => ClusterEvents::POD_ADDED,
            Unmet::AntiAffinity { .. } | Unmet::ExistingAntiAffinity { .. } => {
                ClusterEvents::POD_REMOVED
            }
        }
    }
}

impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unmet::Affinity { topology_key } => {
                write!(f, "no pod satisfies pod affinity by {topology_key}")
            }
            Unmet::AntiAffinity { topology_key } => {
                write!(f, "pod anti-affinity conflict by {topology_key}")
            }
            Unmet::ExistingAntiAffinity { topology_key } => {
                write!(f, "conflict with an existing pod's anti-affinity by {topology_key}")
            }
        }
    }
}

impl InterPodAffinity {
    /// Counts the pod's own terms. For affinity, another pod counts only if all terms select it.
    fn count_own(&mut self, pod: &PodInfo, terms: &AffinityTerms, snapshot: &Snapshot) {
        let count = |terms: &[AffinityTerm], topology_key: &TopologyKey| {
            let topology_key = topology_key.clone();
            snapshot.domain_counts(Query::Selected { terms: terms.to_vec(), topology_key }).domains
        };
        let alone = |term: &AffinityTerm| count(std::slice::from_ref(term), &term.topology_key);
        for term in &terms.affinity {
            let domains = count(&terms.affinity, &term.topology_key);
            self.affinity.push(Sum::new(&term.topology_key, vec![(1, domains)]));
        }
        for term in &terms.anti_affinity {
            self.anti_affinity.push(Sum::new(&term.topology_key, vec![(1, alone(term))]));
        }
        for (weight, term) in &terms.preferred {
            let sum = Sum::by(&mut self.preferred, &term.topology_key);
            sum.parts.push((*weight, alone(term)));
        }
        let namespaces = snapshot.namespaces();
        self.selects_itself = terms.affinity.iter().all(|term| term.selects(pod, namespaces));
        self.find_first_of_group();
    }

    /// Counts the terms of running pods that select this pod.
    fn count_existing(&mut self, pod: &PodInfo, snapshot: &Snapshot) {
        let profile = &pod.profile;
        let attracted =
            pod.affinity_terms.is_some() || !profile.ignore_preferred_terms_of_existing_pods;
        for (effect, term, domains) in
            snapshot.existing_terms().selecting(pod, snapshot.namespaces())
        {
            let (sums, weight) = match effect {
                Effect::Forbids => (&mut self.existing_anti_affinity, 1),
                Effect::Requires => (&mut self.preferred, profile.hard_pod_affinity_weight),
                Effect::Attracts(weight) if attracted => (&mut self.preferred, weight),
                Effect::Attracts(_) => continue,
            };
            Sum::by(sums, &term.topology_key).parts.push((weight, domains.clone()));
        }
        // Sorted, so that a retried pod gets the same message.
        self.existing_anti_affinity.sort_by(|a, b| a.topology_key.cmp(&b.topology_key));
    }

    fn find_first_of_group(&mut self) {
        let matches_none = self.affinity.iter().all(|sum| sum.total() == 0);
        self.first_of_group = !self.affinity.is_empty() && matches_none && self.selects_itself;
    }

    fn check(&self, node: &NodeState) -> Result<(), Unmet> {
        self.affinity.iter().try_for_each(|sum| match sum.at(node) {
            Some(pods) if self.first_of_group || pods > 0 => Ok(()),
            _ => Err(Unmet::Affinity { topology_key: sum.topology_key.clone() }),
        })?;
        if let Some(topology_key) = occupied(&self.anti_affinity, node) {
            return Err(Unmet::AntiAffinity { topology_key });
        }
        if let Some(topology_key) = occupied(&self.existing_anti_affinity, node) {
            return Err(Unmet::ExistingAntiAffinity { topology_key });
        }
        Ok(())
    }
}

impl Sum {
    fn new(topology_key: &TopologyKey, parts: Vec<(i64, Arc<Domains>)>) -> Self {
        Sum { topology_key: topology_key.clone(), parts, here: 0 }
    }

    /// The sum for this topology key, created if needed.
    fn by<'s>(sums: &'s mut Vec<Sum>, topology_key: &TopologyKey) -> &'s mut Sum {
        let at = sums.iter().position(|sum| sum.topology_key == *topology_key);
        let at = at.unwrap_or_else(|| {
            sums.push(Sum::new(topology_key, Vec::new()));
            sums.len() - 1
        });
        &mut sums[at]
    }

    /// The sum in the node's domain; `None` if the node lacks the topology key.
    fn at(&self, node: &NodeState) -> Option<i64> {
        let domain = node.topology.domain(&self.topology_key)?;
        let parts = self.parts.iter().map(|(weight, domains)| weight * domains.at(domain));
        Some(parts.sum::<i64>() + self.here)
    }

    fn total(&self) -> i64 {
        self.parts.iter().map(|(weight, domains)| weight * domains.total()).sum::<i64>() + self.here
    }

    fn adjust(&mut self, change: Change<'_>) {
        if change.node.topology.domain(&self.topology_key).is_some() {
            self.here += change.by;
        }
    }
}

/// The key of the first term that selects a pod in the node's domain.
fn occupied(terms: &[Sum], node: &NodeState) -> Option<TopologyKey> {
    let here = |sum: &&Sum| sum.at(node).is_some_and(|pods| pods > 0);
    terms.iter().find(here).map(|sum| sum.topology_key.clone())
}
