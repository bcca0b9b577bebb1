//! The pod network of one node.
//!
//! Pods get their addresses from containerd's CNI plugins (`ptp`, `host-local`); this crate
//! writes that configuration and does what lies around it: the pods' links ([`links`]), routes to the pods of other nodes
//! ([`routes`], through VXLAN or WireGuard where need be), masquerading of what leaves the
//! cluster and host ports ([`nft`]), Services ([`services`]) and their names ([`dns`]), both of them for the
//! node's own programs ([`loopback`]), and addresses that move from node to node ([`addresses`]).
//!
//! What to do is decided by pure functions over what is wanted and what is there; `ip` and `nft`
//! carry it out, each call one transaction. The kernel holds the state: a restart reads it back and
//! changes only what differs.

pub mod addresses;
pub mod cni;
pub mod command;
pub mod conntrack;
pub mod devices;
pub mod dns;
pub mod family;
pub mod firewall;
pub mod forwarding;
pub mod fuzzing;
pub mod links;
pub mod listeners;
pub mod loopback;
mod netlink;
pub mod nft;
pub mod notices;
pub mod policy;
pub mod route_notices;
pub mod routes;
pub mod services;
pub mod teardown;

pub use command::NetError;
pub use devices::Links;
pub use nft::{HostPorts, PortMapping, Protocol};
pub use routes::{Local, Mode, Peer, Route, Transport};
