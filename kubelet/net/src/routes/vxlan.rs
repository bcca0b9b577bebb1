//! The VXLAN tunnel. Each node's interface has the node's addresses within its pod CIDRs, and a MAC derived from the
//! node IP, so that every node can compute the MACs of all others.

use super::nodes::{Local, Transport};
use crate::command::{add_address, ip_json};
use crate::devices::VXLAN;
use crate::family::FamilyKeywords;
use crate::links::own_address;
use crate::nft;
use ipnet::IpNet;
use rkube_api::family::Family;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

const VNI: u32 = 42;
/// The UDP port: the Linux default.
pub const PORT: u16 = 8472;

/// The current state of the VXLAN interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Device {
    Missing,
    Ours,
    /// Created when the node had a different IP.
    Outdated,
}

impl Device {
    pub async fn read(local: &Local) -> Self {
        // Avoid /sys/class/net: the mounted /sys may belong to another network namespace.
        let Ok(output) = ip_json(&["-details", "link", "show", "dev", VXLAN]).await else {
            return Device::Missing;
        };
        let key = if local.node_ip.is_ipv4() { "local" } else { "local6" };
        if output[0]["linkinfo"]["info_data"][key] == local.node_ip.to_string() {
            Device::Ours
        } else {
            Device::Outdated
        }
    }

    /// The `ip` commands that bring the interface into the required state.
    pub fn script(self, local: &Local) -> String {
        let mtu = local.mtu(Transport::Vxlan);
        let ip = local.node_ip;
        let add = format!(
            "link add {VXLAN} mtu {mtu} address {} type vxlan id {VNI} dstport {PORT} local {ip} nolearning\n",
            mac(ip)
        );
        let mut out = match self {
            Device::Missing => add,
            Device::Outdated => format!("link del {VXLAN}\n{add}"),
            Device::Ours => String::new(),
        };
        out += &format!("link set {VXLAN} mtu {mtu} up\n");
        out.extend(local.pod_cidrs.iter().map(|range| add_address(own_address(range), VXLAN)));
        out
    }
}

/// The nftables script that lets only these nodes send through the tunnel, which has no authentication. A pod's packet to
/// another node would arrive with its own node's address, so it is not forwarded. Other tunnels on the port are unaffected.
pub fn sender_rules(family: Family, nodes: &BTreeSet<IpAddr>) -> String {
    let table = family.table(nft::NAME);
    let ip = family.word();
    let address = family.addresses();
    let tunneled = packets_with(VNI);
    format!(
        "table {table} {{
  set nodes {{ type {address}; }}
  chain tunnel-input {{ type filter hook input priority filter; }}
  chain tunnel-forward {{ type filter hook forward priority filter; }}
}}
flush chain {table} tunnel-input
flush chain {table} tunnel-forward
add rule {table} tunnel-input {tunneled} {ip} saddr != @nodes drop
add rule {table} tunnel-forward {tunneled} {ip} daddr @nodes drop
{}",
        nft::fill("set", &table, "nodes", nodes.iter())
    )
}

/// The nftables match for the packets of one tunnel. The VNI follows the UDP header and 32 bits of flags.
pub(crate) fn packets_with(vni: u32) -> String {
    format!("udp dport {PORT} @th,96,24 {vni}")
}

/// The size of the IP, UDP, VXLAN and Ethernet headers.
pub(crate) fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 50,
        Family::V6 => 70,
    }
}

/// Four bytes that identify a node.
fn number(node_ip: IpAddr) -> u32 {
    match node_ip {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => crc32fast::hash(&ip.octets()),
    }
}

/// The locally administered MAC of a node's VXLAN interface.
pub(super) fn mac(node_ip: IpAddr) -> String {
    let [a, b, c, d] = number(node_ip).to_be_bytes();
    format!("0a:52:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// The next hop to a node's pod CIDR. It only serves to select the MAC. IPv6 rejects a next hop that another route
/// covers.
pub(crate) fn next_hop(to: IpNet, node_ip: IpAddr) -> IpAddr {
    match to {
        IpNet::V4(_) => own_address(to),
        IpNet::V6(_) => Ipv6Addr::from_bits(0xfe80 << 112 | u128::from(number(node_ip))).into(),
    }
}
