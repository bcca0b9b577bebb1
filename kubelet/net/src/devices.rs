//! The machine's network interfaces and the networks that they are on.

use crate::command::{NetError, ip_json};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family, OfFamily};
use serde_json::Value;
use std::net::IpAddr;

/// The name prefix of the host side of the pods' veth pairs.
pub const POD_VETH_PREFIX: &str = "veth";
/// The VXLAN interface.
pub const VXLAN: &str = "rkube.vxlan";
/// The WireGuard interface.
pub const WIREGUARD: &str = "rkube.wg";
/// The interface of the [tunnel for outside clients](crate::client_tunnel).
pub const CLIENTS: &str = "rkube.clients";
/// The default Ethernet MTU.
const DEFAULT_MTU: u32 = 1500;

/// Whether an interface leads to the machine itself or to pods.
pub fn is_inner(name: &str) -> bool {
    ["lo", VXLAN, WIREGUARD, CLIENTS].contains(&name) || name.starts_with(POD_VETH_PREFIX)
}

/// The networks that a machine is directly attached to, without loopback and rkube's interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links {
    pub nets: Vec<IpNet>,
    /// The MTU of the interface that has the node IP.
    pub mtu: u32,
}

impl Links {
    /// Reads this machine's networks.
    pub async fn read(node_ip: IpAddr) -> Result<Self, NetError> {
        Ok(Self::of(&read().await?, node_ip))
    }

    fn of(all: &Value, node_ip: IpAddr) -> Self {
        // Pod interfaces are not filtered by name, which a host interface may share. Their single-address prefixes
        // exclude them.
        let is_outer = |device: &&Value| device["ifname"] != "lo";
        let nets = entries(all).filter(is_outer).flat_map(addresses);
        let is_link_local =
            |net: &IpNet| matches!(net, IpNet::V6(net) if net.addr().is_unicast_link_local());
        let nets =
            nets.filter(|net| net.prefix_len() < net.max_prefix_len() && !is_link_local(net));
        let own = with_address(all, node_ip).filter(is_outer);
        let mtu = own.and_then(|device| device["mtu"].as_u64()?.try_into().ok());
        Links { nets: nets.map(|net| net.trunc()).collect(), mtu: mtu.unwrap_or(DEFAULT_MTU) }
    }
}

/// The name of the interface that has an address.
pub async fn name_with(ip: IpAddr) -> Result<Option<String>, NetError> {
    Ok(with_address(&read().await?, ip)
        .and_then(|device| device["ifname"].as_str())
        .map(Into::into))
}

/// Pairs an address of this machine with a stable address of the other IP family on the same interface.
pub async fn with_other_family(ip: IpAddr) -> Result<Dual<IpAddr>, NetError> {
    let other = stable_address(&read().await?, ip, ip.family().other());
    Ok(Dual::first_of([ip].into_iter().chain(other)).unwrap_or(ip.into()))
}

/// An address of `family` on the interface that has `ip`, excluding temporary addresses (RFC 8981).
fn stable_address(all: &Value, ip: IpAddr, family: Family) -> Option<IpAddr> {
    let device = with_address(all, ip).filter(|device| device["ifname"] != "lo")?;
    let stays =
        |a: &&Value| a["scope"] == "global" && a["temporary"] != true && a["deprecated"] != true;
    let found = entries(&device["addr_info"]).filter(stays).filter_map(address);
    found.map(|net| net.addr()).find(|other| other.family() == family)
}

async fn read() -> Result<Value, NetError> {
    ip_json(&["addr", "show", "up"]).await
}

fn with_address(all: &Value, ip: IpAddr) -> Option<&Value> {
    entries(all).find(|device| addresses(device).any(|own| own.addr() == ip))
}

/// The elements of an array from `ip -json`.
pub(crate) fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The addresses of one interface from `ip -json addr`, with their prefix lengths.
pub(crate) fn addresses(device: &Value) -> impl Iterator<Item = IpNet> {
    entries(&device["addr_info"]).filter_map(address)
}

fn address(entry: &Value) -> Option<IpNet> {
    let length = u8::try_from(entry["prefixlen"].as_u64()?).ok()?;
    IpNet::new(entry["local"].as_str()?.parse().ok()?, length).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn machine() -> Value {
        let at =
            |ip: &str, length: u8| json!({"local": ip, "prefixlen": length, "scope": "global"});
        let near = json!({"local": "fe80::1", "prefixlen": 64, "scope": "link"});
        let mut daily = at("fd00::abcd", 128);
        daily["temporary"] = true.into();
        json!([
            {"ifname": "lo", "mtu": 65536, "addr_info": [at("127.0.0.1", 8)]},
            {"ifname": "eth0", "mtu": 9001, "addr_info": [at("10.0.0.1", 24), near, daily, at("fd00::1", 64)]},
            {"ifname": "wg0", "mtu": 1420, "addr_info": [at("10.7.0.1", 32)]},
        ])
    }

    #[test]
    fn links_include_only_networks_shared_with_other_hosts() {
        let nets = ["10.0.0.0/24", "fd00::/64"].map(|net| net.parse().unwrap()).into();
        assert_eq!(Links::of(&machine(), [10, 0, 0, 1].into()), Links { nets, mtu: 9001 });
    }

    #[test]
    fn second_node_ip_is_not_a_temporary_address() {
        assert_eq!(
            stable_address(&machine(), [10, 0, 0, 1].into(), Family::V6),
            "fd00::1".parse().ok()
        );
        assert_eq!(stable_address(&machine(), [10, 7, 0, 1].into(), Family::V6), None);
    }
}
