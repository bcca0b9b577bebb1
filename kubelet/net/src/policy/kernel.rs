//! The NetworkPolicy table in the kernel: its static part, and syncing it with the desired state.

use super::table::Table;
use crate::command::{NetError, nft, tables};
use crate::family::FamilyKeywords;
use crate::links::probe_address;
use ipnet::IpNet;
use rkube_api::family::Family;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

/// The table's family and name.
pub const TABLE: &str = "inet rkube-policies";

/// The user ID of the Ingress proxy. It distinguishes the proxy's connections from the node's other connections to its own
/// pods, such as probes, which no policy restricts. Images do not use it, and a rootless node has it.
pub const PROXY_UID: u32 = 65_533;

/// The properties of this node that the rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNode {
    /// The pod CIDRs.
    pub pods: Vec<IpNet>,
    /// The addresses on which the node serves cluster DNS.
    pub dns: Vec<IpAddr>,
    /// The node IPs.
    pub node: Vec<IpAddr>,
    /// Set in a rehearsal.
    pub isolation: Option<Isolation>,
}

/// All that pods may connect to through this node, whatever their policies allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Isolation {
    /// The pod CIDRs of the whole cluster.
    pub pods: Vec<IpNet>,
    /// The address of the Service `kubernetes`.
    pub api: IpAddr,
}

impl Isolation {
    /// A base chain of its own, so that no policy's `accept` skips it. It sees the destination after the translation of
    /// Services, whose endpoints may be anywhere. Clients outside the cluster still get their replies.
    fn chain(&self, place: &LocalNode) -> String {
        let mut rules = vec![
            "chain isolation { type filter hook forward priority 0;".to_owned(),
            "ct direction reply accept".to_owned(),
            format!("ct original {} daddr {} accept", Family::of(self.api).word(), self.api),
        ];
        for range in &self.pods {
            rules.push(format!("{} daddr {range} accept", Family::of(range.addr()).word()));
        }
        for range in &place.pods {
            let ip = Family::of(range.addr()).word();
            rules.push(format!("{ip} saddr {} accept", probe_address(*range)));
            rules.push(format!("{ip} saddr {range} counter drop"));
        }
        rules.join("\n") + "\n}"
    }
}

impl LocalNode {
    /// The IP families of the node's pods.
    pub fn families(&self) -> Vec<Family> {
        let families: BTreeSet<Family> =
            self.pods.iter().map(|net| Family::of(net.addr())).collect();
        families.into_iter().collect()
    }

    /// Whether an address is in this node's pod CIDRs.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.pods.iter().any(|range| range.contains(&ip))
    }
}

/// The name of the verdict map from pod IPs to their chains.
pub(super) fn map(way: Direction, family: Family) -> &'static str {
    match (way, family) {
        (Direction::Egress, Family::V4) => "egress-ip",
        (Direction::Egress, Family::V6) => "egress-ip6",
        (Direction::Ingress, Family::V4) => "ingress-ip",
        (Direction::Ingress, Family::V6) => "ingress-ip6",
    }
}

/// A traffic direction, from the pod's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub const ALL: [Direction; 2] = [Direction::Ingress, Direction::Egress];

    /// The name that policies use.
    pub fn word(self) -> &'static str {
        match self {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        }
    }

    /// The conntrack direction whose source is the pod being evaluated: the client before NAT, or the server after NAT.
    pub fn own(self) -> &'static str {
        match self {
            Direction::Ingress => "reply",
            Direction::Egress => "original",
        }
    }

    /// The conntrack direction whose source is the peer.
    pub fn other(self) -> &'static str {
        match self {
            Direction::Ingress => "original",
            Direction::Egress => "reply",
        }
    }

    /// The field with the pod's IP, for packets without a tracked connection.
    fn field(self) -> &'static str {
        match self {
            Direction::Ingress => "daddr",
            Direction::Egress => "saddr",
        }
    }
}

/// The static part of the table. A local pod that is not in the maps is not known yet, so its traffic is dropped.
/// Traffic between the node and its pods always passes, because it is not forwarded. The exceptions are cluster DNS,
/// which is treated like any other server, and the Ingress proxy, which is treated like any other client.
fn base(place: &LocalNode) -> String {
    let mut out = format!("table {TABLE} {{ }}\ndelete table {TABLE}\ntable {TABLE} {{\n");
    let mut line = |text: std::fmt::Arguments| {
        let _ = writeln!(out, "{text}");
    };
    let families = place.families();
    for way in Direction::ALL {
        for family in families.iter().copied() {
            let map = map(way, family);
            let addresses = family.addresses();
            line(format_args!("map {map} {{ type {addresses} : verdict; }}"));
        }
    }
    line(format_args!("chain open {{ accept; }}"));
    for way in Direction::ALL {
        let word = way.word();
        let own = way.own();
        let field = way.field();
        line(format_args!("chain {word} {{"));
        // Allow ICMP errors (packet too big, port unreachable) that relate to an evaluated connection.
        line(format_args!("meta l4proto {{ icmp, ipv6-icmp }} ct state related accept"));
        for family in families.iter().copied() {
            let map = map(way, family);
            let ip = family.word();
            line(format_args!("ct {own} {ip} saddr vmap @{map}"));
            line(format_args!("ct state invalid,untracked {ip} {field} vmap @{map}"));
        }
        for range in &place.pods {
            let ip = Family::of(range.addr()).word();
            line(format_args!("ct {own} {ip} saddr {} accept", probe_address(*range)));
            line(format_args!("ct {own} {ip} saddr {range} drop"));
        }
        line(format_args!("}}"));
    }
    line(format_args!(
        "chain forward-egress {{ type filter hook forward priority 1; jump egress; }}"
    ));
    line(format_args!(
        "chain forward-ingress {{ type filter hook forward priority 2; jump ingress; }}"
    ));
    line(format_args!("chain proxy {{ type filter hook output priority 1;"));
    // The proxy's user also sends the responses to pods that are its clients.
    line(format_args!("ct direction reply accept"));
    line(format_args!("meta skuid {PROXY_UID} jump ingress\n}}"));
    if let Some(isolation) = &place.isolation {
        line(format_args!("{}", isolation.chain(place)));
    }
    line(format_args!("chain dns {{ type filter hook input priority 1;"));
    for ip in &place.dns {
        line(format_args!("ct reply {} saddr {ip} jump egress", Family::of(*ip).word()));
    }
    line(format_args!("}}\n}}"));
    out
}

/// Tracks the table that has been applied to the kernel.
#[derive(Debug, Default)]
pub struct Kernel {
    /// The last written state; `None` if the kernel's state is unknown.
    applied: Option<(LocalNode, Table)>,
}

impl Kernel {
    /// Syncs the kernel's table in one transaction. A table that another process has flushed or deleted is rewritten in
    /// full.
    pub async fn sync(&mut self, place: &LocalNode, wanted: Table) -> Result<(), NetError> {
        let known = self.applied.take().filter(|(of, _)| of == place);
        let script = known.map(|(_, made)| wanted.script(&made, TABLE));
        let is_done = match script {
            Some(script) => script.is_empty() || nft(&script).await.is_ok(),
            None => false,
        };
        if !is_done {
            nft(&(base(place) + &wanted.script(&Table::default(), TABLE))).await?;
        }
        self.applied = Some((place.clone(), wanted));
        Ok(())
    }

    /// Records that the table was removed. The next [`Kernel::sync`] recreates it.
    pub fn forget(&mut self) {
        self.applied = None;
    }

    /// Removes the table if it exists.
    pub async fn remove(&mut self) -> Result<(), NetError> {
        self.applied = None;
        if tables().await?.iter().any(|table| table == TABLE) {
            nft(&format!("delete table {TABLE}\n")).await
        } else {
            Ok(())
        }
    }
}
