//! The pod network of one node.
//!
//! Pods get their IPs from containerd's CNI plugins (`ptp`, `host-local`). This crate writes that configuration and
//! provides the rest: pod interfaces ([`links`]), routes to other nodes' pods ([`routes`], over VXLAN or WireGuard
//! where needed), masquerading and host ports ([`nft`]), Services ([`services`]) and their DNS names ([`dns`]), host
//! ports and Services for the node's local processes ([`loopback`]), and virtual IPs that move between nodes
//! ([`addresses`]).
//!
//! Pure functions compare the desired and the current state; `ip`, `nft` or netlink apply the result, one transaction
//! per call. The kernel holds the state: a restart reads it back and changes only what differs.

pub mod addresses;
pub mod client_tunnel;
pub mod cni;
pub mod command;
pub mod conntrack;
pub mod devices;
pub mod dns;
pub mod echo;
mod elements;
pub mod family;
pub mod firewall;
pub mod forwarding;
pub mod fuzzing;
pub mod links;
pub mod listeners;
pub mod loopback;
pub mod neighbors;
mod netlink;
pub mod netns;
pub mod nft;
pub mod notices;
pub mod pod_links;
pub mod policy;
pub mod probe_pod;
pub mod route_notices;
pub mod routes;
pub mod services;
pub mod teardown;

pub use command::NetError;
pub use devices::Links;
pub use nft::{HostPorts, PortMapping, Protocol};
pub use routes::{Local, Mode, Peer, Route, Transport};
