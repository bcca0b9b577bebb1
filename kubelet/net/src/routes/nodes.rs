//! Chooses the transport between the pods of two nodes from what the nodes publish. Pure.

use crate::devices::Links;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};
use std::net::{IpAddr, SocketAddr};

/// A node's requested transport for traffic between its pods and those of other nodes. If two nodes differ, the later
/// variant wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Direct routes to neighbors, and VXLAN to all other nodes.
    #[default]
    Auto,
    /// Direct routes only: the network between the nodes has routes for the pod CIDRs.
    Routes,
    /// VXLAN only: the network drops packets with pod IPs.
    Vxlan,
    /// WireGuard encryption: the network is not trusted.
    Wireguard,
}

impl Mode {
    /// The mode's name in flags and annotations.
    pub fn word(self) -> &'static str {
        match self {
            Mode::Auto => "auto",
            Mode::Routes => "routes",
            Mode::Vxlan => "vxlan",
            Mode::Wireguard => "wireguard",
        }
    }
}

impl std::str::FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Mode::Auto, Mode::Routes, Mode::Vxlan, Mode::Wireguard].into_iter();
        all.find(|mode| mode.word() == text)
            .ok_or_else(|| "must be auto, routes, vxlan or wireguard".into())
    }
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str(self.word())
    }
}

/// The transport for pod traffic between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// The underlying network, without a tunnel.
    Direct,
    Vxlan,
    Wireguard,
}

/// A node's WireGuard key and endpoint; as text `KEY@ADDRESS:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireguardEnd {
    /// The public key, in Base64.
    pub key: String,
    /// The address at which other nodes reach it.
    pub endpoint: SocketAddr,
}

impl WireguardEnd {
    /// Parses the text form. `None` for a value that `wg` would reject, which would fail the update for all other peers
    /// too.
    pub fn read(text: &str) -> Option<Self> {
        let (key, endpoint) = text.split_once('@')?;
        let is_key = STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == 32);
        is_key.then_some(WireguardEnd { key: key.into(), endpoint: endpoint.parse().ok()? })
    }
}

impl std::fmt::Display for WireguardEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{}@{}", self.key, self.endpoint)
    }
}

/// A remote node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node IPs; the primary one is the tunnel endpoint.
    pub node_ips: Dual<IpAddr>,
    pub pod_cidrs: Dual<IpNet>,
    /// The transport that the node requests.
    pub mode: Mode,
    /// `None` while the node does not use WireGuard.
    pub wireguard: Option<WireguardEnd>,
}

/// The local node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The local address of the node's tunnels.
    pub node_ip: IpAddr,
    pub pod_cidrs: Dual<IpNet>,
    /// The transport that this node requests.
    pub mode: Mode,
    /// The directly attached networks.
    pub links: Links,
}

impl Local {
    /// Whether a peer is another node whose pods are reached through WireGuard.
    pub fn encrypts_to(&self, peer: &Peer) -> bool {
        self.is_other(peer) && self.transport(peer) == Transport::Wireguard
    }

    /// Whether an address is on a link of this node.
    pub fn is_neighbour(&self, node_ip: IpAddr) -> bool {
        self.links.nets.iter().any(|net| net.contains(&node_ip))
    }

    /// Whether a peer is a different node that can be routed to. Hollow nodes have IPv4 addresses in every cluster.
    pub fn is_other(&self, peer: &Peer) -> bool {
        let theirs = peer.node_ips.primary();
        theirs != self.node_ip
            && theirs.is_ipv4() == self.node_ip.is_ipv4()
            && peer.pod_cidrs != self.pod_cidrs
    }

    /// The transport to another node's pods. Both nodes must agree, so the stricter mode wins.
    pub fn transport(&self, peer: &Peer) -> Transport {
        match self.mode.max(peer.mode) {
            Mode::Auto if peer.node_ips.iter().all(|ip| self.is_neighbour(ip)) => Transport::Direct,
            Mode::Routes => Transport::Direct,
            Mode::Auto | Mode::Vxlan => Transport::Vxlan,
            Mode::Wireguard => Transport::Wireguard,
        }
    }

    /// The MTU that remains after the tunnel's headers.
    pub fn mtu(&self, transport: Transport) -> u32 {
        let overhead = match transport {
            Transport::Direct => 0,
            Transport::Vxlan => super::vxlan::overhead(Family::of(self.node_ip)),
            // WireGuard peers may have addresses of either IP family.
            Transport::Wireguard => 80,
        };
        self.links.mtu.saturating_sub(overhead)
    }

    /// The MTU of pod interfaces.
    pub fn pod_mtu(&self) -> u32 {
        self.mtu(match self.mode {
            Mode::Routes => Transport::Direct,
            Mode::Auto | Mode::Vxlan => Transport::Vxlan,
            Mode::Wireguard => Transport::Wireguard,
        })
    }
}
