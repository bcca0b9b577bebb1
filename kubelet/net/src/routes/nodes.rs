//! What nodes say of themselves, and how packets travel between the pods of two of them. Pure.

use crate::devices::Links;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use rkube_api::family::Dual;
use std::net::{IpAddr, SocketAddr};

/// How a node wants packets between its pods and those of others to travel. Of two wishes the later one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// By routes between neighbours, and by VXLAN to all others.
    #[default]
    Auto,
    /// By routes alone: the network between the nodes knows where pods are.
    Routes,
    /// By VXLAN alone: the network drops what is not the nodes' own.
    Vxlan,
    /// Encrypted by WireGuard: the network is not to be trusted.
    Wireguard,
}

impl Mode {
    /// Its name.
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

/// What carries packets between the pods of two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// The network itself.
    Direct,
    /// VXLAN
    Vxlan,
    /// WireGuard
    Wireguard,
}

/// A node's end of WireGuard; as text `KEY@ADDRESS:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireguardEnd {
    /// Its public key, in Base64.
    pub key: String,
    /// Where it listens, as others see it.
    pub endpoint: SocketAddr,
}

impl WireguardEnd {
    /// None for what `wg` would refuse, and all other nodes with it.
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

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its addresses; tunnels end at the primary one.
    pub node_ips: Dual<IpAddr>,
    /// The ranges of its pods.
    pub pod_cidrs: Dual<IpNet>,
    /// How it wants to be reached.
    pub mode: Mode,
    /// None as long as it needs none.
    pub wireguard: Option<WireguardEnd>,
}

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The address at which its tunnels end.
    pub node_ip: IpAddr,
    /// The ranges of its pods.
    pub pod_cidrs: Dual<IpNet>,
    /// How it wants to reach others.
    pub mode: Mode,
    /// The networks it is directly on.
    pub links: Links,
}

impl Local {
    /// Whether an address is on a link of this node.
    pub fn is_neighbour(&self, node_ip: IpAddr) -> bool {
        self.links.nets.iter().any(|net| net.contains(&node_ip))
    }

    /// Whether a node is another one, which can be reached: simulated ones are of IPv4 in any cluster.
    pub fn is_other(&self, peer: &Peer) -> bool {
        let theirs = peer.node_ips.primary();
        theirs != self.node_ip
            && theirs.is_ipv4() == self.node_ip.is_ipv4()
            && peer.pod_cidrs != self.pod_cidrs
    }

    /// What leads to the pods of another node. Both have to do the same, so the one that needs more decides.
    pub fn transport(&self, peer: &Peer) -> Transport {
        match self.mode.max(peer.mode) {
            Mode::Auto if peer.node_ips.iter().all(|ip| self.is_neighbour(ip)) => Transport::Direct,
            Mode::Routes => Transport::Direct,
            Mode::Auto | Mode::Vxlan => Transport::Vxlan,
            Mode::Wireguard => Transport::Wireguard,
        }
    }

    /// The largest packet that still fits when the heads of a tunnel are added.
    pub fn mtu(&self, transport: Transport) -> u32 {
        let heads = match transport {
            Transport::Direct => 0,
            // Those of IP, UDP, VXLAN and Ethernet.
            Transport::Vxlan if self.node_ip.is_ipv4() => 50,
            Transport::Vxlan => 70,
            // Its peers may be at addresses of either family.
            Transport::Wireguard => 80,
        };
        self.links.mtu.saturating_sub(heads)
    }

    /// The largest packet that a pod may send.
    pub fn pod_mtu(&self) -> u32 {
        self.mtu(match self.mode {
            Mode::Routes => Transport::Direct,
            Mode::Auto | Mode::Vxlan => Transport::Vxlan,
            Mode::Wireguard => Transport::Wireguard,
        })
    }
}
