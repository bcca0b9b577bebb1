//! An index of the pod affinity terms of running pods.
//!
//! A term affects a new pod if it selects that pod. Replicas have the same terms, so each distinct term is stored once,
//! with the number of pods that have it in each topology domain. A new pod is then checked against a few terms instead
//! of against all pods.

use crate::domains::Domains;
use crate::node::NodeState;
use crate::pod::{AffinityTerm, AffinityTerms, Namespaces, PodInfo};
use std::collections::HashMap;
use std::sync::Arc;

/// The effect of a running pod's term on the pods that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Required anti-affinity: the selected pods may not run in the domain.
    Forbids,
    /// Required affinity attracts them, with their profile's `hardPodAffinityWeight`.
    Requires,
    /// A preferred term attracts them, or repels them if the weight is negative.
    Attracts(i64),
}

/// The affinity and anti-affinity terms of running pods.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ExistingTerms(HashMap<AffinityTerm, Vec<(Effect, Arc<Domains>)>>);

impl AffinityTerms {
    /// All terms with their effects.
    fn effects(&self) -> impl Iterator<Item = (Effect, &AffinityTerm)> {
        let forbids = self.anti_affinity.iter().map(|term| (Effect::Forbids, term));
        let requires = self.affinity.iter().map(|term| (Effect::Requires, term));
        let prefers = self.preferred.iter().map(|(weight, term)| (Effect::Attracts(*weight), term));
        forbids.chain(requires).chain(prefers)
    }
}

impl ExistingTerms {
    /// Adds a pod on a node (`by` is 1) or removes it (-1).
    pub fn pod(&mut self, pod: &PodInfo, node: &NodeState, by: i64) {
        for (effect, term) in pod.affinity_terms.iter().flat_map(|terms| terms.effects()) {
            let Some(domain) = node.topology.domain(&term.topology_key) else { continue };
            if !self.0.contains_key(term) {
                self.0.insert(term.clone(), Vec::new());
            }
            let Some(effects) = self.0.get_mut(term) else { continue };
            let at = effects.iter().position(|(known, _)| *known == effect).unwrap_or_else(|| {
                effects.push((effect, Arc::default()));
                effects.len() - 1
            });
            let domains = Arc::make_mut(&mut effects[at].1);
            domains.change(domain, by, 0);
            if domains.len() == 0 {
                effects.swap_remove(at);
            }
            if effects.is_empty() {
                self.0.remove(term);
            }
        }
    }

    /// The terms that select the pod, each with the number of pods per domain that have the term.
    pub fn selecting<'a>(
        &'a self,
        pod: &'a PodInfo,
        namespaces: &'a Namespaces,
    ) -> impl Iterator<Item = (Effect, &'a AffinityTerm, &'a Arc<Domains>)> {
        let terms = self.0.iter().filter(|(term, _)| term.selects(pod, namespaces));
        terms
            .flat_map(|(term, effects)| effects.iter().map(move |(e, domains)| (*e, term, domains)))
    }
}
