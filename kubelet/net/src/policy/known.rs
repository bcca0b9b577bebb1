//! What a node knows of the cluster for its policies.

use super::kernel::Place;
use super::kernel::Way;
use super::objects::{Labels, Peer, Pod, Policy};
use crate::links::own_address;
use rkube_api::ingress::identity;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Namespace and name.
pub type Name = (String, String);

/// Policies, namespaces and pods.
#[derive(Debug, Default)]
pub struct Known {
    /// This node.
    pub place: Place,
    /// All policies.
    pub policies: BTreeMap<Name, Policy>,
    /// The labels of all namespaces.
    pub namespaces: BTreeMap<String, Labels>,
    /// All pods with addresses, those that were started here as they are here.
    pub pods: BTreeMap<Name, Pod>,
    /// Those that were started here.
    pub started: BTreeMap<Name, Started>,
    /// The source addresses of all nodes' Ingress proxies.
    pub proxies: Vec<IpAddr>,
}

/// A pod that was started here, and what the API says of it.
#[derive(Debug)]
pub struct Started {
    /// As it was started.
    pub here: Pod,
    /// As the API has it.
    pub seen: Option<Pod>,
}

impl Started {
    /// Where it is, we know before the API does; its labels may have changed there.
    pub fn shown(&self) -> Pod {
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
                    |name: &str, labels: &Labels| selector.place.matches(name, Some(labels));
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
        way: Way,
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
