//! The table in the kernel: what never changes of it, and how it follows what is wanted.

use super::table::Table;
use crate::command::{NetError, nft, tables};
use crate::family::Spelling;
use ipnet::IpNet;
use rkube_api::family::Family;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

/// The table's family and name.
pub const TABLE: &str = "inet rkube-policies";

/// The socket mark of the Ingress proxy's connections. It distinguishes them from the node's other connections to its
/// own pods, such as probes, which no policy restricts.
pub const PROXY_MARK: u32 = 0x72;

/// This node, as far as the rules depend on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The ranges of its pods.
    pub pods: Vec<IpNet>,
    /// Where it serves cluster DNS itself.
    pub dns: Vec<IpAddr>,
    /// The node's own addresses.
    pub node: Vec<IpAddr>,
}

impl Place {
    /// The families of its pods.
    pub fn families(&self) -> Vec<Family> {
        let families: BTreeSet<Family> =
            self.pods.iter().map(|net| Family::of(net.addr())).collect();
        families.into_iter().collect()
    }

    /// Whether an address is of a pod of this node.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.pods.iter().any(|range| range.contains(&ip))
    }
}

/// The name of the map from pods' addresses to what they may send or be sent.
pub(super) fn map(way: Way, family: Family) -> &'static str {
    match (way, family) {
        (Way::Egress, Family::V4) => "egress-ip",
        (Way::Egress, Family::V6) => "egress-ip6",
        (Way::Ingress, Family::V4) => "ingress-ip",
        (Way::Ingress, Family::V6) => "ingress-ip6",
    }
}

/// A direction, as seen by a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// What it is sent.
    Ingress,
    /// What it sends.
    Egress,
}

impl Way {
    /// Both.
    pub const ALL: [Way; 2] = [Way::Ingress, Way::Egress];

    /// As policies call it.
    pub fn word(self) -> &'static str {
        match self {
            Way::Ingress => "ingress",
            Way::Egress => "egress",
        }
    }

    /// Where the kernel keeps the address of the pod that is judged: the client's as it was before any
    /// change, the server's as its answers come from it.
    pub fn own(self) -> &'static str {
        match self {
            Way::Ingress => "reply",
            Way::Egress => "original",
        }
    }

    /// Where it keeps the other end's.
    pub fn other(self) -> &'static str {
        match self {
            Way::Ingress => "original",
            Way::Egress => "reply",
        }
    }

    /// Where the pod's address stands in a packet that belongs to no connection.
    fn field(self) -> &'static str {
        match self {
            Way::Ingress => "daddr",
            Way::Egress => "saddr",
        }
    }
}

/// What never changes. A pod of this node that is not in the maps is not known yet, so nothing passes: the
/// node itself reaches all its pods and they it, as neither is forwarded. Only cluster DNS counts as
/// any other server, and the Ingress proxy as any other client.
fn base(place: &Place) -> String {
    let mut out = format!("table {TABLE} {{ }}\ndelete table {TABLE}\ntable {TABLE} {{\n");
    let mut line = |text: std::fmt::Arguments| {
        // Writing to a string can't fail.
        let _ = writeln!(out, "{text}");
    };
    let families = place.families();
    for way in Way::ALL {
        for family in families.iter().copied() {
            let (map, addresses) = (map(way, family), family.addresses());
            line(format_args!("map {map} {{ type {addresses} : verdict; }}"));
        }
    }
    line(format_args!("chain open {{ accept; }}"));
    for way in Way::ALL {
        let (word, own, field) = (way.word(), way.own(), way.field());
        line(format_args!("chain {word} {{"));
        // That a packet was too long, or nobody listens: of a connection that was judged.
        line(format_args!("meta l4proto {{ icmp, ipv6-icmp }} ct state related accept"));
        for family in families.iter().copied() {
            let (map, ip) = (map(way, family), family.word());
            line(format_args!("ct {own} {ip} saddr vmap @{map}"));
            line(format_args!("ct state invalid,untracked {ip} {field} vmap @{map}"));
        }
        for range in &place.pods {
            let ip = Family::of(range.addr()).word();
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
    line(format_args!(
        "chain proxy {{ type filter hook output priority 1; meta mark {PROXY_MARK} jump ingress; }}"
    ));
    line(format_args!("chain dns {{ type filter hook input priority 1;"));
    for ip in &place.dns {
        line(format_args!("ct reply {} saddr {ip} jump egress", Family::of(*ip).word()));
    }
    line(format_args!("}}\n}}"));
    out
}

/// The table as it is in the kernel.
#[derive(Debug, Default)]
pub struct Kernel {
    /// None if it isn't known what is there.
    made: Option<(Place, Table)>,
}

impl Kernel {
    /// Makes this the kernel's table, in one transaction. One that somebody else has emptied or removed is
    /// written anew.
    ///
    /// # Errors
    /// When `nft` refuses.
    pub async fn sync(&mut self, place: &Place, wanted: Table) -> Result<(), NetError> {
        let known = self.made.take().filter(|(of, _)| of == place);
        let script = known.map(|(_, made)| wanted.script(&made, TABLE));
        let is_done = match script {
            Some(script) => script.is_empty() || nft(&script).await.is_ok(),
            None => false,
        };
        if !is_done {
            nft(&(base(place) + &wanted.script(&Table::default(), TABLE))).await?;
        }
        self.made = Some((place.clone(), wanted));
        Ok(())
    }

    /// The table is gone. The next [`Kernel::sync`] writes it anew.
    pub fn forget(&mut self) {
        self.made = None;
    }

    /// Removes the table if it is there.
    ///
    /// # Errors
    /// When `nft` refuses.
    pub async fn remove(&mut self) -> Result<(), NetError> {
        self.made = None;
        match tables().await?.iter().any(|table| table == TABLE) {
            true => nft(&format!("delete table {TABLE}\n")).await,
            false => Ok(()),
        }
    }
}
