//! Keeps other machines from reaching pods through a route. The [Services' table](crate::services::proxy) does the same for
//! cluster IPs.
//!
//! A machine on the nodes' link can still forge the address of a pod whose node uses no tunnel. It gets no reply.

use crate::devices::{CLIENTS, WIREGUARD};
use crate::family::FamilyKeywords;
use crate::nft;
use ipnet::IpNet;
use rkube_api::family::OfFamily;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The set of the addresses of all nodes.
pub(crate) const MACHINES: &str = "machines";

/// Who may send to pods, besides pods and the clients of published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Senders {
    /// The addresses of all nodes.
    pub machines: BTreeSet<IpAddr>,
    /// The networks that the administrator has admitted.
    pub admitted: Vec<IpNet>,
    /// The pod CIDRs whose packets arrive only through WireGuard.
    pub encrypted: Vec<IpNet>,
}

impl Senders {
    /// The nftables script for the IP family of `pods`, which is the cluster's pod CIDR.
    pub fn rules(&self, pods: IpNet) -> String {
        let family = pods.family();
        let table = family.table(nft::NAME);
        let ip = family.word();
        let address = family.addresses();
        let ranges = |name: &str, ranges: &Vec<IpNet>| {
            // The kernel rejects overlapping ranges.
            let ranges = IpNet::aggregate(ranges).into_iter();
            nft::fill("set", &table, name, ranges.filter(|range| range.family() == family))
        };
        let machines = self.machines.iter().filter(|machine| machine.family() == family);
        let elements = nft::fill("set", &table, MACHINES, machines)
            + &ranges("admitted", &self.admitted)
            + &ranges("encrypted", &self.encrypted);
        format!(
            "table {table} {{
  set {MACHINES} {{ type {address}; }}
  set admitted {{ type {address}; flags interval; }}
  set encrypted {{ type {address}; flags interval; }}
  chain forged {{ type filter hook prerouting priority raw; }}
  chain neighbors {{ type filter hook forward priority filter; }}
}}
flush chain {table} forged
flush chain {table} neighbors
table {table} {{
  chain forged {{
    {ip} saddr @encrypted iifname != \"{WIREGUARD}\" iifname != \"{CLIENTS}\" drop
  }}
  chain neighbors {{
    ct state established,related accept
    {ip} daddr != {pods} accept
    {ip} saddr {pods} accept
    {ip} saddr @{MACHINES} accept
    {ip} saddr @admitted accept
    ct status dnat accept
    iifname != \"{CLIENTS}\" counter drop
  }}
}}
{elements}"
        )
    }
}
