//! Carries the connections of outside clients to the pods of other nodes, with the clients' addresses.
//!
//! The node to which a client connects translates the destination, so the replies must return through it. Masquerading would
//! achieve that, but hides the client. Instead, both nodes mark the connection with the other node, and a routing rule for
//! that mark sends its packets through a VXLAN tunnel. The pod's node knows the sender by its MAC.
//!
//! The tunnel's ends are the nodes' addresses within their pod CIDRs. It therefore works over every transport of the pod
//! network, is encrypted with it, and needs no further open port.
//!
//! # Guarantees
//!
//! - A marked connection to a [`Peer`] is dropped rather than masqueraded while the interface or a rule is missing.
//! - A node's own connections are masqueraded, because its kernel would reject packets from its own address.

use crate::command::{NetError, add_address, ip_batch, ip_json, run, sysctl};
use crate::devices::{CLIENTS, addresses, entries};
use crate::family::FamilyKeywords;
use crate::links::own_address;
use crate::neighbors::MACHINES;
use crate::route_notices::PROTO;
use crate::routes::vxlan;
use crate::{forwarding, nft};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family, OfFamily};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;

const VNI: u32 = 43;
/// The mark of the first pod CIDR of the cluster, and the number of its routing table.
const FIRST_MARK: u32 = 0x726b_0000;
/// The mark with which a Service requests the tunnel for a connection.
pub(crate) const REQUEST_MARK: u32 = FIRST_MARK + 0xffff;
/// It precedes the rules of VPNs.
const RULE_PRIORITY: &str = "142";

/// A node that has the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pod_cidrs: Dual<IpNet>,
    mark: u32,
}

impl Peer {
    /// `None` if the node's pod CIDR is not among the first 65,535 of the cluster's.
    pub fn new(pod_cidrs: Dual<IpNet>, cluster_cidr: Dual<IpNet>) -> Option<Self> {
        let bits = |net: IpNet| match net.network() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let own = pod_cidrs.primary();
        let offset = bits(own).checked_sub(bits(cluster_cidr.primary()))?;
        let position = offset.checked_shr((own.max_prefix_len() - own.prefix_len()).into())?;
        let mark = FIRST_MARK + u32::from(u16::try_from(position).ok()?);
        (mark != REQUEST_MARK).then_some(Peer { pod_cidrs, mark })
    }

    fn end(self) -> IpAddr {
        own_address(self.pod_cidrs.primary())
    }

    fn mac(self) -> String {
        let [.., high, low] = self.mark.to_be_bytes();
        format!("0a:43:00:00:{high:02x}:{low:02x}")
    }
}

/// The desired state of the tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub own: Peer,
    pub peers: Vec<Peer>,
    /// The MTU of the pod network.
    pub pod_mtu: u32,
}

impl Tunnel {
    /// The nftables script. The table must have the rules of [`crate::neighbors`].
    pub fn rules(&self) -> String {
        self.own.pod_cidrs.families().iter().map(|family| self.rules_of(family)).collect()
    }

    /// The mark is removed before the tunnel, whose own packets would otherwise be routed by it.
    fn rules_of(&self, family: Family) -> String {
        let table = family.table(nft::NAME);
        let ip = family.word();
        let address = family.addresses();
        let tunneled = vxlan::packets_with(VNI);
        let peers = self.peers.iter();
        let ends = peers.clone().map(|peer| peer.end()).filter(|end| end.family() == family);
        let by_mac = peers.clone().map(|peer| format!("{} : {}", peer.mac(), peer.mark));
        let by_range = peers
            .clone()
            .filter_map(|peer| Some(format!("{} : {}", peer.pod_cidrs.get(family)?, peer.mark)));
        let elements = nft::fill("set", &table, "client-ends", ends)
            + &nft::fill("set", &table, "client-marks", peers.map(|peer| peer.mark))
            + &nft::fill("map", &table, "client-entries", by_mac)
            + &nft::fill("map", &table, "client-exits", by_range);
        format!(
            "table {table} {{
  set client-ends {{ type {address}; }}
  set client-marks {{ type mark; }}
  map client-entries {{ type ether_addr : mark; }}
  map client-exits {{ type {address} : mark; flags interval; }}
  chain clients-prerouting {{ type filter hook prerouting priority -90; }}
  chain clients-input {{ type filter hook input priority filter; }}
  chain clients-forward {{ type filter hook forward priority filter; }}
}}
flush chain {table} clients-prerouting
flush chain {table} clients-input
flush chain {table} clients-forward
table {table} {{
  chain clients-prerouting {{
    iifname \"{CLIENTS}\" ct state new ct mark set ether saddr map @client-entries
    iifname \"{CLIENTS}\" accept
    ct mark {REQUEST_MARK} ct state new {ip} saddr != @{MACHINES} ct mark set {ip} daddr map @client-exits
    ct mark @client-marks meta mark set ct mark
  }}
  chain clients-input {{
    iifname \"{CLIENTS}\" drop
    {tunneled} {ip} saddr != @client-ends drop
  }}
  chain clients-forward {{
    {tunneled} {ip} daddr @client-ends drop
    oifname \"{CLIENTS}\" tcp flags & syn == syn tcp option maxseg size set rt mtu
    oifname \"{CLIENTS}\" meta mark set 0 accept
    meta mark @client-marks counter drop
  }}
}}
{elements}"
        )
    }

    /// Sets up the interface, and a route and a routing rule for each peer. A single node gets none of them.
    pub async fn sync(&self) -> Result<(), NetError> {
        if self.peers.is_empty() {
            return remove().await.map(drop);
        }
        let mut script = self.device_script(device().await?.as_ref());
        for peer in &self.peers {
            for range in peer.pod_cidrs.iter() {
                let via = vxlan::next_hop(range, peer.end());
                script += &format!(
                    "neigh replace {via} lladdr {} dev {CLIENTS} nud permanent\n\
                     route replace default via {via} dev {CLIENTS} onlink table {} proto {PROTO}\n",
                    peer.mac(),
                    peer.mark
                );
            }
        }
        ip_batch(&script).await?;
        let entry =
            |peer: &Peer| format!("fdb replace {} dev {CLIENTS} dst {}\n", peer.mac(), peer.end());
        run("bridge", &["-batch", "-"], &String::from_iter(self.peers.iter().map(entry))).await?;
        // No route to a client leads through the tunnel. The higher of the two settings applies, and 2 accepts any route.
        let filter =
            if forwarding::read("net/ipv4/conf/all/rp_filter")? == "0" { "0" } else { "2" };
        sysctl(&format!("net/ipv4/conf/{CLIENTS}/rp_filter"), filter)?;
        let marks = BTreeSet::from_iter(self.peers.iter().map(|peer| peer.mark));
        for family in self.own.pod_cidrs.families().iter() {
            sync_routing_rules(family, &marks).await?;
        }
        Ok(())
    }

    /// Changes nothing that is right, because the kernel's notification would cause another sync.
    fn device_script(&self, device: Option<&Value>) -> String {
        let end = self.own.end();
        let has_ipv6 = self.own.pod_cidrs.has(Family::V6);
        // IPv6 is disabled on an interface with a lower MTU. The kernel then fragments the tunnel's packets.
        let min_mtu = if has_ipv6 { 1280 } else { 576 };
        let mtu = self.pod_mtu.saturating_sub(vxlan::overhead(end.family())).max(min_mtu);
        let own = self.own.pod_cidrs.map(own_address);
        let is_current = |device: &Value| {
            let is_up = entries(&device["flags"]).any(|flag| flag == "UP");
            let has = |ip| addresses(device).any(|there| there.addr() == ip);
            is_up && device["mtu"] == mtu && own.iter().all(has)
        };
        let mut script = match device {
            Some(device) if is_current(device) => return String::new(),
            Some(_) => format!("link del {CLIENTS}\n"),
            None => String::new(),
        };
        script += &format!(
            "link add {CLIENTS} up mtu {mtu} address {} type vxlan id {VNI} dstport {} local {end} nolearning\n",
            self.own.mac(),
            vxlan::PORT
        );
        script + &String::from_iter(own.iter().map(|ip| add_address(ip, CLIENTS)))
    }
}

async fn device() -> Result<Option<Value>, NetError> {
    let tunnels = ip_json(&["addr", "show", "type", "vxlan"]).await?;
    Ok(entries(&tunnels).find(|device| device["ifname"] == CLIENTS).cloned())
}

async fn sync_routing_rules(family: Family, marks: &BTreeSet<u32>) -> Result<(), NetError> {
    let flag = if family == Family::V4 { "-4" } else { "-6" };
    let rules = ip_json(&[flag, "rule", "show", "priority", RULE_PRIORITY]).await?;
    let tables = entries(&rules).filter_map(|rule| rule["table"].as_str()?.parse().ok());
    let present =
        BTreeSet::from_iter(tables.filter(|table| (FIRST_MARK..REQUEST_MARK).contains(table)));
    let script = String::from_iter(present.symmetric_difference(marks).map(|mark| {
        let verb = if marks.contains(mark) { "add" } else { "del" };
        format!("rule {verb} priority {RULE_PRIORITY} fwmark {mark} lookup {mark}\n")
    }));
    if !script.is_empty() {
        run("ip", &[flag, "-batch", "-"], &script).await?;
    }
    Ok(())
}

/// Removes the interface, with its routes and their rules. Returns whether it existed.
pub async fn remove() -> Result<bool, NetError> {
    let Some(device) = device().await? else { return Ok(false) };
    // A kernel without IPv6 cannot list its rules.
    let families = addresses(&device).map(|address| address.family()).chain([Family::V4]);
    for family in BTreeSet::from_iter(families) {
        sync_routing_rules(family, &BTreeSet::new()).await?;
    }
    ip_batch(&format!("link del {CLIENTS}\n")).await.map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_follows_the_position_of_the_pod_cidr() {
        let position = |own: &str, cluster: &str| {
            let peer = Peer::new(own.parse().unwrap(), cluster.parse().unwrap());
            peer.map(|peer| peer.mark - FIRST_MARK)
        };
        assert_eq!(position("10.42.3.0/24", "10.42.0.0/16"), Some(3));
        assert_eq!(position("fd00:10:42:1f::/64", "fd00:10:42::/56"), Some(31));
        assert_eq!(position("10.41.0.0/24", "10.42.0.0/16"), None);
        assert_eq!(position("10.255.255.0/24", "10.0.0.0/8"), None);
    }
}
