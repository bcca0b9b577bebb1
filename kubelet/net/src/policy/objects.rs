//! Pods and NetworkPolicies, reduced to the fields that the rules need.

use super::kernel::Direction;
use crate::nft::Protocol;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1 as networking;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use rkube_api::selector::LabelSelector;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// A pod with separate IPs, that is, not on the host network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Distinguishes the pod from an earlier one with the same name.
    pub uid: String,
    pub labels: Labels,
    pub ips: Vec<IpAddr>,
    /// The named container ports.
    pub ports: Vec<(Protocol, String, u16)>,
}

/// A NetworkPolicy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Distinguishes the policy from an earlier one with the same name.
    pub uid: String,
    /// Selects the pods in the policy's namespace that it isolates.
    pub pods: LabelSelector,
    /// The ingress rules; `None` if the policy does not apply to ingress.
    pub ingress: Option<Vec<Rule>>,
    /// The egress rules; `None` if the policy does not apply to egress.
    pub egress: Option<Vec<Rule>>,
}

/// An ingress or egress rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The allowed peers; all if `None`.
    pub peers: Option<Vec<Peer>>,
    /// The destination ports; `None` allows all ports and protocols.
    pub ports: Option<Vec<Port>>,
}

/// A peer in the `from` or `to` list of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// Pods of the cluster.
    Pods(Selector),
    /// A CIDR and its exceptions.
    Block(IpNet, Vec<IpNet>),
}

/// Selects pods by their labels and by their namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selector {
    pub namespaces: Namespaces,
    pub pods: LabelSelector,
}

/// Selects namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Namespaces {
    /// The policy's own namespace.
    Own(String),
    /// The namespaces with matching labels.
    Labelled(LabelSelector),
}

/// Ports of one protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub protocol: Protocol,
    pub number: Number,
}

/// A port range or a named port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Number {
    /// An inclusive range.
    Range(u16, u16),
    /// A named port of the server's pod.
    Named(String),
}

impl Selector {
    /// Whether a pod in this namespace matches.
    pub fn matches(&self, namespace: &str, of_namespace: Option<&Labels>, labels: &Labels) -> bool {
        self.namespaces.matches(namespace, of_namespace) && self.pods.matches(labels)
    }
}

impl Namespaces {
    /// Whether a namespace matches. `labels` is `None` if the namespace is unknown.
    pub fn matches(&self, namespace: &str, labels: Option<&Labels>) -> bool {
        match self {
            Namespaces::Own(own) => own == namespace,
            Namespaces::Labelled(selector) => labels.is_some_and(|l| selector.matches(l)),
        }
    }
}

/// Converts a selector that the API server has validated. An invalid one selects nothing.
fn selector(typed: &meta::LabelSelector) -> LabelSelector {
    LabelSelector::from_typed(typed).unwrap_or_else(|_| LabelSelector::nothing())
}

impl Policy {
    /// The rules for a direction; `None` if the policy does not apply to it.
    pub fn rules(&self, way: Direction) -> Option<&[Rule]> {
        match way {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }

    /// Converts a NetworkPolicy.
    pub fn of(object: &networking::NetworkPolicy) -> Option<Self> {
        let namespace = object.metadata.namespace.as_deref()?;
        let spec = object.spec.as_ref()?;
        let egress = spec.egress.iter().flatten().map(|rule| Rule {
            peers: peers(namespace, rule.to.as_deref()),
            ports: ports(rule.ports.as_deref()),
        });
        let ingress = spec.ingress.iter().flatten().map(|rule| Rule {
            peers: peers(namespace, rule.from.as_deref()),
            ports: ports(rule.ports.as_deref()),
        });
        let types = spec.policy_types.as_deref().unwrap_or_default();
        let has_type = |way: &str| types.iter().any(|one| one == way);
        // Without `policyTypes`, ingress always applies, and egress applies if there are egress rules.
        let is_untyped = types.is_empty();
        let has_egress =
            has_type("Egress") || is_untyped && spec.egress.as_ref().is_some_and(|e| !e.is_empty());
        Some(Policy {
            uid: object.metadata.uid.clone().unwrap_or_default(),
            pods: spec.pod_selector.as_ref().map_or_else(LabelSelector::everything, selector),
            ingress: (has_type("Ingress") || is_untyped).then(|| ingress.collect()),
            egress: has_egress.then(|| egress.collect()),
        })
    }
}

fn peers(namespace: &str, all: Option<&[networking::NetworkPolicyPeer]>) -> Option<Vec<Peer>> {
    let all = all.filter(|all| !all.is_empty())?.iter();
    let peers = all.map(|peer| {
        if let Some(block) = &peer.ip_block {
            let except = block.except.iter().flatten().filter_map(|net| net.parse().ok());
            // An invalid CIDR allows nothing.
            return match block.cidr.parse::<IpNet>() {
                Ok(net) => Peer::Block(net.trunc(), IpNet::aggregate(&except.collect())),
                Err(_) => Peer::Pods(no_pods()),
            };
        }
        let place = match &peer.namespace_selector {
            Some(labels) => Namespaces::Labelled(selector(labels)),
            None => Namespaces::Own(namespace.to_owned()),
        };
        let pods = peer.pod_selector.as_ref().map_or_else(LabelSelector::everything, selector);
        Peer::Pods(Selector { namespaces: place, pods })
    });
    Some(peers.collect())
}

fn no_pods() -> Selector {
    Selector { namespaces: Namespaces::Own(String::new()), pods: LabelSelector::nothing() }
}

fn ports(all: Option<&[networking::NetworkPolicyPort]>) -> Option<Vec<Port>> {
    let all = all.filter(|all| !all.is_empty())?.iter();
    let ports = all.filter_map(|port| {
        let protocol = Protocol::of(port.protocol.as_deref())?;
        let number = match &port.port {
            None => Number::Range(0, u16::MAX),
            Some(IntOrString::String(name)) => Number::Named(name.clone()),
            Some(IntOrString::Int(first)) => {
                let first = (*first).try_into().ok()?;
                let last = port.end_port.and_then(|last| last.try_into().ok());
                Number::Range(first, last.unwrap_or(first))
            }
        };
        Some(Port { protocol, number })
    });
    Some(ports.collect())
}
