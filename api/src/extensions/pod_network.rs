//! What nodes publish about their addresses, and which of them encrypt the traffic of their pods.

use super::reachability::POD_NETWORK;
use crate::object::typed::find_annotation;
use k8s_openapi::api::core::v1::Node;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// On a Node: the comma-separated addresses of its machine's interfaces, such as that of a VPN.
pub const MACHINE_ADDRESSES: &str = "rkube.dev/machine-addresses";
/// The most entries of [`MACHINE_ADDRESSES`].
pub const MAX_MACHINE_ADDRESSES: usize = 256;

/// The value of [`POD_NETWORK`] of a node without `--pod-network` that uses WireGuard.
pub const AUTO_WIREGUARD: &str = "auto/wireguard";
/// The same for one that has fallen back to VXLAN.
pub const AUTO_VXLAN: &str = "auto/vxlan";
/// The same for any other.
pub const AUTO: &str = "auto";

/// Whether packets to an address may cross a network that its owner does not control. The range of carrier-grade NAT counts
/// as private, because VPNs use it.
pub fn is_public(ip: IpAddr) -> bool {
    let is_private = match ip {
        IpAddr::V4(ip) => {
            let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
            ip.is_private() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    };
    !is_private && !ip.is_loopback()
}

/// The addresses to which other nodes send the packets for a node's pods.
pub fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let internal = addresses.filter(|address| address.type_ == "InternalIP");
    internal.filter_map(|address| address.address.parse().ok())
}

/// All known addresses of a node's machine.
pub fn machine_addresses(node: &Node) -> BTreeSet<IpAddr> {
    let listed = find_annotation(&node.metadata, MACHINE_ADDRESSES).unwrap_or_default().split(',');
    let listed = listed.take(MAX_MACHINE_ADDRESSES).filter_map(|text| text.parse().ok());
    listed.chain(internal_ips(node)).collect()
}

/// Whether a node has a public address, and requests no encryption although nobody has chosen its transport.
pub fn lacks_encryption(node: &Node) -> bool {
    let mode = find_annotation(&node.metadata, POD_NETWORK);
    matches!(mode, Some(AUTO | AUTO_VXLAN)) && internal_ips(node).any(is_public)
}

/// Whether all traffic between a node's pods and those of other nodes is encrypted.
pub fn requests_encryption(node: &Node) -> bool {
    matches!(find_annotation(&node.metadata, POD_NETWORK), Some(AUTO_WIREGUARD | "wireguard"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_outside_the_private_ranges_are_public() {
        let is = |text: &str| is_public(text.parse().unwrap());
        let private =
            ["10.0.0.1", "172.31.0.1", "192.168.1.1", "100.64.0.1", "127.0.0.1", "fd00::1"];
        assert_eq!(private.map(is), [false; 6]);
        assert_eq!(["172.32.0.1", "100.128.0.1", "203.0.113.1", "2001:db8::1"].map(is), [true; 4]);
    }
}
