//! Hosts and shared networks. Each belongs to the namespace that has used it first, which can admit others.
//!
//! No object stands for a host or a network. A namespace holds one as long as one of its objects makes a [`Claim`], and the
//! API server checks each new claim.
//!
//! # Guarantees
//!
//! - A namespace begins to hold a name that another one holds only if the owner has admitted it, or if the requesting user
//!   may write the same kind of object in the owner's namespace.
//! - Concurrent claims, at any members, have the outcome of some sequence of them.
//! - Only the owner can admit. Its [`ADMISSIONS`] keep the name while it has no other object for it.
//!
//! # Assumptions
//!
//! - Ending an admission deletes no object, and the namespace holds the name until its objects are gone.

use super::acme::{host_key, host_of_key};
use super::names::label_value;
use crate::gateway::hostname;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;

/// A ConfigMap in each owner's namespace. Under the [key](Claim::key) of a claim, it lists namespaces.
pub const ADMISSIONS: &str = "rkube-admitted";

/// The label of the ConfigMap of `docker network create`, whose name is [`NETWORK_PREFIX`] and the network's.
pub const STORED_NETWORK: &str = "compose.rkube.dev/network";
/// The key of that ConfigMap, which names the version of the format.
pub const STORED_NETWORK_KEY: &str = "network.v1.json";
/// The prefix of the names of that ConfigMap, and of the NetworkPolicy that lets a network's pods reach each other.
pub const NETWORK_PREFIX: &str = "network.";
/// The prefix of the name of the NetworkPolicy with which a project declares a network `internal`.
pub const INTERNAL_PREFIX: &str = "internal.";
/// On the NetworkPolicy of a network: the address that its project declares for ports that name none.
pub const HOST_BINDING: &str = "compose.rkube.dev/host-binding";

/// The wildcard of a load balancer on a port of the proxy.
pub const ALL_HOSTS: &str = "*";

/// A name that all namespaces share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A host or a wildcard. The empty one stands for rules without a host.
    Host(String),
    /// The name of a network as its label has it.
    Network(String),
}

impl Claim {
    pub fn network(name: &str) -> Self {
        Claim::Network(label_value(name))
    }

    /// The key in [`ADMISSIONS`].
    pub fn key(&self) -> String {
        match self {
            Claim::Host(host) => format!("host.{}", host_key(host)),
            Claim::Network(name) => format!("network.{name}"),
        }
    }

    pub fn of_key(key: &str) -> Option<Self> {
        match key.split_once('.')? {
            ("host", host) => Some(Claim::Host(host_of_key(host))),
            ("network", name) => Some(Claim::Network(name.into())),
            _ => None,
        }
    }

    /// Whether this claim includes all of another. Rules without a host get no request for another namespace's host.
    pub fn covers(&self, other: &Claim) -> bool {
        match (self, other) {
            (Claim::Host(outer), Claim::Host(_)) if outer == ALL_HOSTS => true,
            (Claim::Host(outer), Claim::Host(inner)) if !outer.is_empty() => {
                hostname::covers(outer, inner)
            }
            _ => self == other,
        }
    }

    pub fn overlaps(&self, other: &Claim) -> bool {
        self.covers(other) || other.covers(self)
    }

    /// Why `namespace` cannot have the name, and how it gets it.
    pub fn rejection(&self, owner: &str, namespace: &str) -> String {
        let (kind, name) = match self {
            Claim::Host(host) if host == ALL_HOSTS => {
                return format!(
                    "the namespace {owner} has {self}; choose another port, or share it with the built-in proxy"
                );
            }
            Claim::Host(host) if host.is_empty() || host.starts_with('*') => {
                ("host", format!("'{host}'"))
            }
            Claim::Host(host) => ("host", host.clone()),
            Claim::Network(name) => ("network", name.clone()),
        };
        format!(
            "{self} belongs to the namespace {owner}; choose another name, or ask its owner to run \
             `rkubectl admit {kind} {name} {namespace} -n {owner}`"
        )
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Host(host) if host.is_empty() => write!(f, "the route for all hosts"),
            Claim::Host(host) if host == ALL_HOSTS => write!(f, "a site on the ports 80 and 443"),
            Claim::Host(host) => write!(f, "the host {host}"),
            Claim::Network(name) => write!(f, "the network {name}"),
        }
    }
}

/// The namespaces in a value of [`ADMISSIONS`].
pub fn admitted(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').flat_map(str::split_whitespace)
}

/// What a network imposes on all its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Restrictions {
    pub internal: bool,
    /// The address of the ports that name none.
    pub host_binding: Option<Ipv4Addr>,
}

/// A shared network, as one project sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NetworkStatus {
    pub exists: bool,
    /// The owner that has not admitted the project's namespace.
    pub rejected_by: Option<String>,
    /// A confined namespace that the project would newly be connected to, although no owner has asked for that.
    pub unexpected_tenant: Option<String>,
    /// Those that others than the project have declared.
    pub restrictions: Restrictions,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_overlap_their_hosts_and_rules_without_a_host_only_each_other() {
        let overlap = |a: &str, b: &str| Claim::Host(a.into()).overlaps(&Claim::Host(b.into()));
        assert!(
            overlap("a.example", "*.example")
                && overlap("*.example", "*.a.example")
                && overlap("", "")
        );
        assert!(
            !overlap("", "a.example")
                && !overlap("*.example", "")
                && !overlap("example", "*.example")
        );
        for claim in
            [Claim::Host("*.example".into()), Claim::Host(String::new()), Claim::network("A_b")]
        {
            assert_eq!(Claim::of_key(&claim.key()), Some(claim));
        }
    }
}
