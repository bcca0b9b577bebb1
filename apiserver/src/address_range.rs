//! The CIDR ranges from which cluster IPs of Services are allocated.

use ipnet::IpNet;
use rkube_api::family::nth;
use rkube_store::{Key, Scope, View};
use serde_json::Value;
use std::net::IpAddr;

/// The store resource of ServiceCIDRs.
pub const SERVICE_CIDRS: &str = "servicecidrs.networking.k8s.io";

/// A Service CIDR of one IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range(pub IpNet);

impl Range {
    /// Returns the address at `offset` in the range.
    pub fn at(self, offset: u32) -> IpAddr {
        nth(self.0, offset)
    }

    /// Whether the address is allocatable: in the range, and neither the network address nor the broadcast address.
    pub fn contains(self, address: IpAddr) -> bool {
        let is_broadcast = address.is_ipv4() && address == self.0.broadcast();
        self.0.contains(&address) && address != self.0.network() && !is_broadcast
    }

    /// The offsets of the dynamic band, from which free addresses are allocated. As in upstream, the lower band is left
    /// to Services that request a specific address: a sixteenth of the range, between 16 and 256 addresses.
    pub fn dynamic_band(self) -> std::ops::Range<u32> {
        // Cap the size: no cluster needs more addresses.
        let size = 1u32 << (self.0.max_prefix_len() - self.0.prefix_len()).min(31);
        let reserved = (size / 16).clamp(16, 256).min(size / 2);
        reserved.max(1)..size - 1
    }
}

/// The ranges of the ServiceCIDRs that are not being deleted, each with the key of its object.
pub fn service_cidrs(view: &View) -> impl Iterator<Item = (Key, Range)> {
    let mut ranges = Vec::new();
    for object in view.range(&Scope::all(SERVICE_CIDRS), None).filter(|o| !o.header.terminating) {
        let mut value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
        let cidrs = serde_json::from_value::<Vec<IpNet>>(value["spec"]["cidrs"].take());
        ranges.extend(cidrs.into_iter().flatten().map(|cidr| (object.key.clone(), Range(cidr))));
    }
    ranges.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_and_broadcast_addresses_are_not_allocatable() {
        let range = Range("10.43.0.0/16".parse().unwrap());
        assert_eq!(range.at(1).to_string(), "10.43.0.1");
        assert!(range.contains([10, 43, 255, 254].into()));
        for outside in ["10.43.0.0", "10.43.255.255", "10.44.0.1", "1.2.3.4", "fd00::1"] {
            assert!(!range.contains(outside.parse().unwrap()), "{outside}");
        }
        assert_eq!(range.dynamic_band(), 256..65535);
        let large = Range("fd00::/64".parse().unwrap());
        assert_eq!(large.at(large.dynamic_band().end).to_string(), "fd00::7fff:ffff");
    }
}
