//! Enforces NetworkPolicies for one node's pods with nftables.
//!
//! [`Policies`] tracks the cluster's policies, namespaces and pods. From them it builds a [`table::Table`] with the
//! chains for the local pods and the sets that they reference, and [`kernel`] writes the difference.
//!
//! Both ends of a connection are taken from conntrack: the client before NAT, the server after Service translation.
//! Every packet is evaluated, so a connection is cut when the policy that allowed it is removed, and replies need no
//! separate rule.

mod chains;
pub mod kernel;
mod known;
pub mod objects;
pub mod peer;
mod policies;
mod rules;
mod sets;
pub mod table;
#[cfg(test)]
mod tests;

pub use kernel::Kernel;
pub use known::Name;
pub use peer::PodPeer;
pub use policies::Policies;
