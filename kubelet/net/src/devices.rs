//! The machine's own devices, and the networks that it is on by them.

use crate::command::{NetError, ip_json};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family, OfFamily};
use serde_json::Value;
use std::net::IpAddr;

/// What the names of the pods' links begin with, on the node's side.
pub const PODS: &str = "veth";
/// The bridge of earlier versions.
pub const BRIDGE: &str = "cni0";
/// The tunnels to other nodes.
pub const VXLAN: &str = "rkube.vxlan";
/// Those that encrypt.
pub const WIREGUARD: &str = "rkube.wg";
/// The largest packet of an Ethernet that nobody has changed.
const ETHERNET: u32 = 1500;

/// Whether a device leads to the machine itself or to pods.
pub fn is_inner(name: &str) -> bool {
    ["lo", BRIDGE, VXLAN, WIREGUARD].contains(&name) || name.starts_with(PODS)
}

/// The networks that a machine is directly on, loopback and our own devices left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links {
    /// Their addresses.
    pub nets: Vec<IpNet>,
    /// The largest packet that the device with the node's address takes.
    pub mtu: u32,
}

impl Links {
    /// Those of this machine.
    ///
    /// # Errors
    /// When `ip` is missing or refuses.
    pub async fn read(node_ip: IpAddr) -> Result<Self, NetError> {
        Ok(Self::of(&read().await?, node_ip))
    }

    fn of(all: &Value, node_ip: IpAddr) -> Self {
        // Pods' links have single addresses, and a machine's own device may be named like them.
        let is_outer = |device: &&Value| device["ifname"] != "lo" && device["ifname"] != BRIDGE;
        let nets = entries(all).filter(is_outer).flat_map(addresses);
        let is_link_local =
            |net: &IpNet| matches!(net, IpNet::V6(net) if net.addr().is_unicast_link_local());
        let nets =
            nets.filter(|net| net.prefix_len() < net.max_prefix_len() && !is_link_local(net));
        let own = with_address(all, node_ip).filter(is_outer);
        let mtu = own.and_then(|device| device["mtu"].as_u64()?.try_into().ok());
        Links { nets: nets.map(|net| net.trunc()).collect(), mtu: mtu.unwrap_or(ETHERNET) }
    }
}

/// The name of the device that has an address.
///
/// # Errors
/// When `ip` is missing or refuses.
pub async fn name_with(ip: IpAddr) -> Result<Option<String>, NetError> {
    Ok(with_address(&read().await?, ip)
        .and_then(|device| device["ifname"].as_str())
        .map(Into::into))
}

/// An address of this machine, and one of the other family that its device has to stay.
///
/// # Errors
/// When `ip` is missing or refuses.
pub async fn with_other_family(ip: IpAddr) -> Result<Dual<IpAddr>, NetError> {
    let other = lasting(&read().await?, ip, ip.family().other());
    Ok(Dual::first_of([ip].into_iter().chain(other)).unwrap_or(ip.into()))
}

/// An address of a family on the device that has `ip`, and none that changes by the day (RFC 8981).
fn lasting(all: &Value, ip: IpAddr, family: Family) -> Option<IpAddr> {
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

/// What a list of `ip -json` has.
pub(crate) fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The addresses of one device of `ip -json addr`, with the lengths of their networks.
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
    fn networks_are_those_with_other_machines() {
        let nets = ["10.0.0.0/24", "fd00::/64"].map(|net| net.parse().unwrap()).into();
        assert_eq!(Links::of(&machine(), [10, 0, 0, 1].into()), Links { nets, mtu: 9001 });
    }

    #[test]
    fn a_nodes_second_address_is_one_that_stays() {
        assert_eq!(lasting(&machine(), [10, 0, 0, 1].into(), Family::V6), "fd00::1".parse().ok());
        assert_eq!(lasting(&machine(), [10, 7, 0, 1].into(), Family::V6), None);
    }
}
