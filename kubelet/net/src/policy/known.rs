//! The cluster state that a node needs to evaluate NetworkPolicies.

use super::kernel::Direction;
use super::kernel::LocalNode;
use super::objects::{Labels, Peer, Pod, Policy};
use crate::links::own_address;
use rkube_api::ingress::identity;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Namespace and name.
pub type Name = (String, String);

/// The cached NetworkPolicies, namespaces and pods.
#[derive(Debug, Default)]
pub struct Known {
    pub place: LocalNode,
    pub policies: BTreeMap<Name, Policy>,
    /// The labels of all namespaces.
    pub namespaces: BTreeMap<String, Labels>,
    /// All pods that have IPs. For pods that were started here, the local IPs are used.
    pub pods: BTreeMap<Name, Pod>,
    /// The pods that were started here.
    pub started: BTreeMap<Name, Started>,
    /// The source addresses of all nodes' Ingress proxies.
    pub proxies: Vec<IpAddr>,
}

/// A pod that was started here, in its local and its API version.
#[derive(Debug)]
pub struct Started {
    /// The pod as it was started.
    pub here: Pod,
    /// The pod as last seen in the API.
    pub seen: Option<Pod>,
}

impl Started {
    /// Merges both versions: the IPs are known locally before the API has them, but the labels may have changed in the
    /// API.
    pub fn merged(&self) -> Pod {
        match &self.seen {
            Some(seen) if seen.uid == self.here.uid => {
                Pod { ips: self.here.ips.clone(), ..seen.clone() }
            }
            _ => self.here.clone(),
        }
    }
}

impl Known {
    /// Whether a peer of an ingress rule admits the proxies of all nodes: by their identity as pods, or by an address of
    /// this node.
    pub fn admits_proxies(&self, peer: &Peer) -> bool {
        match peer {
            Peer::Pods(selector) => {
                let selects =
                    |name: &str, labels: &Labels| selector.namespaces.matches(name, Some(labels));
                identity::is_selected(&selector.pods, selects, &self.namespaces)
            }
            Peer::Block(block, except) => {
                let mut own = self
                    .place
                    .node
                    .iter()
                    .copied()
                    .chain(self.place.pods.iter().map(|r| own_address(*r)));
                own.any(|ip| block.contains(&ip) && !except.iter().any(|part| part.contains(&ip)))
            }
        }
    }

    /// The policies that isolate a pod in a direction.
    pub fn isolating<'a>(
        &'a self,
        name: &'a Name,
        pod: &'a Pod,
        way: Direction,
    ) -> impl Iterator<Item = (&'a Name, &'a Policy)> {
        let isolates =
            move |policy: &Policy| policy.rules(way).is_some() && policy.pods.matches(&pod.labels);
        in_namespace(&self.policies, &name.0).filter(move |(_, policy)| isolates(policy))
    }
}

/// The objects of a namespace.
pub fn in_namespace<'a, T>(
    all: &'a BTreeMap<Name, T>,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a Name, &'a T)> {
    let from = (namespace.to_owned(), String::new());
    all.range(from..).take_while(move |(name, _)| name.0 == namespace)
}
