//! A cache of pod counts by topology domain.
//!
//! Pod affinity terms and spread constraints need the number of pods they select in each domain. The first query counts
//! all pods; the count is then updated with every pod and node change, so that the next pod with the same query finds
//! it ready. Replicas differ in name and often in labels, but still make the same queries.

use crate::domains::Domains;
use crate::node::NodeState;
use crate::pod::{AffinityTerm, Namespaces, PodInfo, SpreadConstraint};
use crate::topology::{DomainId, TopologyKey};
use k8s_openapi::api::core::v1::Toleration;
use rkube_api::affinity::NodeTerm;
use rkube_api::selector::LabelSelector;
use std::cell::RefCell;
use std::sync::Arc;

/// How many queries are cached. One by hostname over 5,000 nodes takes 0.2 MB.
const MAX_QUERIES: usize = 256;

/// Which pods are counted, and by which topology key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Query {
    /// Pods that all of these terms select.
    Selected { terms: Vec<AffinityTerm>, topology_key: TopologyKey },
    /// Pods that a spread constraint selects.
    Spread(Box<Spread>),
}

/// Defines the pods and nodes that a spread constraint counts.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Spread {
    namespace: String,
    selector: LabelSelector,
    topology_key: TopologyKey,
    /// Nodes without one of these labels don't count.
    keys: Vec<TopologyKey>,
    node_selector: Vec<(String, String)>,
    required_nodes: Option<Vec<NodeTerm>>,
    /// The pod's tolerations; `None` if the constraint ignores taints.
    tolerations: Option<Vec<Toleration>>,
}

/// A query and its result.
#[derive(Clone, Debug)]
pub(crate) struct DomainCounts {
    pub query: Arc<Query>,
    pub domains: Arc<Domains>,
}

/// The cached counts.
#[derive(Debug, Default)]
pub(crate) struct CountCache {
    /// Least recently used first.
    kept: RefCell<Vec<DomainCounts>>,
}

impl Spread {
    pub fn new(constraint: &SpreadConstraint, pod: &PodInfo) -> Self {
        let alike = pod.spread_constraints.iter().filter(|c| c.required == constraint.required);
        let (node_selector, required_nodes) = if constraint.honor_affinity {
            (pod.node_selector.clone(), pod.required_nodes.clone())
        } else {
            (Vec::new(), None)
        };
        Spread {
            namespace: pod.key.namespace.clone(),
            selector: constraint.selector.clone(),
            topology_key: constraint.topology_key.clone(),
            keys: alike.map(|c| c.topology_key.clone()).collect(),
            node_selector,
            required_nodes,
            tolerations: constraint.honor_taints.then(|| pod.tolerations.clone()),
        }
    }

    fn includes(&self, node: &NodeState) -> bool {
        node.known
            && self.keys.iter().all(|key| node.topology.domain(key).is_some())
            && node.is_selected(&self.node_selector, self.required_nodes.as_deref())
            && self.tolerations.as_ref().is_none_or(|t| node.untolerated(t).is_none())
    }
}

impl Query {
    /// The node's domain; None if the node does not count.
    pub fn domain(&self, node: &NodeState) -> Option<DomainId> {
        match self {
            Query::Selected { topology_key, .. } => node.topology.domain(topology_key),
            Query::Spread(spread) => {
                let domain = node.topology.domain(&spread.topology_key)?;
                spread.includes(node).then_some(domain)
            }
        }
    }

    /// Whether the pod counts.
    pub fn selects(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        match self {
            Query::Selected { terms, .. } => terms.iter().all(|t| t.selects(pod, namespaces)),
            Query::Spread(spread) => {
                !pod.terminating
                    && spread.namespace == pod.key.namespace
                    && spread.selector.matches(&*pod.labels)
            }
        }
    }

    fn reads_namespaces(&self) -> bool {
        match self {
            Query::Selected { terms, .. } => terms.iter().any(|t| t.namespace_selector.is_some()),
            Query::Spread(_) => false,
        }
    }

    /// Adds a node with all its pods to the counts, or subtracts it.
    fn count(&self, domains: &mut Domains, node: &NodeState, by: i64, namespaces: &Namespaces) {
        if let Some(domain) = self.domain(node) {
            let pods = node.pods.values().filter(|pod| self.selects(pod, namespaces)).count();
            domains.change(domain, by * pods as i64, by);
        }
    }

    /// Counts the matching pods on all nodes.
    pub fn count_all(&self, nodes: &[NodeState], namespaces: &Namespaces) -> Domains {
        let mut domains = Domains::default();
        nodes.iter().for_each(|node| self.count(&mut domains, node, 1, namespaces));
        domains
    }
}

impl CountCache {
    /// The result of a query, which is cached from now on.
    pub fn get(&self, query: Query, nodes: &[NodeState], namespaces: &Namespaces) -> DomainCounts {
        let mut kept = self.kept.borrow_mut();
        let census = match kept.iter().rposition(|census| *census.query == query) {
            Some(at) if at + 1 == kept.len() => return kept[at].clone(),
            Some(at) => kept.remove(at),
            None => {
                if kept.len() == MAX_QUERIES {
                    kept.remove(0);
                }
                let domains = Arc::new(query.count_all(nodes, namespaces));
                DomainCounts { query: Arc::new(query), domains }
            }
        };
        kept.push(census.clone());
        census
    }

    /// Adds a pod on a node (`by` is 1) or removes it (-1).
    pub fn pod(&mut self, pod: &PodInfo, node: &NodeState, by: i64, namespaces: &Namespaces) {
        for DomainCounts { query, domains } in self.kept.get_mut() {
            if query.selects(pod, namespaces)
                && let Some(domain) = query.domain(node)
            {
                Arc::make_mut(domains).change(domain, by, 0);
            }
        }
    }

    /// Adds a node with all its pods (`by` is 1) or removes it (-1).
    pub fn node(&mut self, node: &NodeState, by: i64, namespaces: &Namespaces) {
        for DomainCounts { query, domains } in self.kept.get_mut() {
            query.count(Arc::make_mut(domains), node, by, namespaces);
        }
    }

    /// Drops the queries with a namespace selector, after a namespace's labels have changed.
    pub fn namespace(&mut self) {
        self.kept.get_mut().retain(|census| !census.query.reads_namespaces());
    }

    #[cfg(test)]
    pub fn kept(&self) -> Vec<DomainCounts> {
        self.kept.borrow().clone()
    }
}
