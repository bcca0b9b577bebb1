//! The policy table as data, and the script that changes one table into another.
//!
//! A table shares unchanged sets with its successor, and only sets that are not shared are compared. Adding a pod is
//! therefore cheap, however many pods there are.

use crate::family::FamilyKeywords;
use crate::services::ruleset::Ruleset;
use rkube_api::family::Family;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

/// A set element: an address, plus a port in named-port sets.
pub type Element = (IpAddr, Option<u16>);
/// The elements of a set, each with a reference count: an IP may be reused by a new pod before the old one is removed.
pub type Elements = BTreeMap<Element, usize>;

/// A set of addresses, or of addresses with ports.
#[derive(Clone, Debug)]
pub struct Set {
    pub has_ports: bool,
    /// The elements of all IP families.
    pub elements: Arc<Elements>,
}

/// The contents of the NetworkPolicy table.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The IP families of the node's pods. Each has separate nftables sets.
    pub families: Vec<Family>,
    /// Sets by name.
    pub sets: BTreeMap<String, Set>,
    /// The chains, and the map from pod IPs to chains.
    pub rules: Arc<Ruleset>,
}

/// The name of a set's nftables set for one IP family.
pub fn part(set: &str, family: Family) -> String {
    format!("{set}-{}", family.word())
}

fn text((ip, port): &Element) -> String {
    match port {
        Some(port) => format!("{ip} . {port}"),
        None => ip.to_string(),
    }
}

impl Table {
    /// The script that changes `old` into `self` in `table` (family and name); empty if they are equal.
    pub fn script(&self, old: &Table, table: &str) -> String {
        let mut out = String::new();
        for (name, set) in &self.sets {
            let before = old.sets.get(name);
            if before.is_some_and(|before| Arc::ptr_eq(&before.elements, &set.elements)) {
                continue;
            }
            if before.is_none() {
                let ports = if set.has_ports { " . inet_service" } else { "" };
                for family in &self.families {
                    let name = part(name, *family);
                    let addresses = family.addresses();
                    let _ = writeln!(out, "add set {table} {name} {{ type {addresses}{ports}; }}");
                }
            }
            let none = Elements::new();
            let old = before.map_or(&none, |before| &*before.elements);
            for family in &self.families {
                let name = part(name, *family);
                change(
                    &mut out,
                    &format!("delete element {table} {name}"),
                    *family,
                    old,
                    &set.elements,
                );
                change(
                    &mut out,
                    &format!("add element {table} {name}"),
                    *family,
                    &set.elements,
                    old,
                );
            }
        }
        if !Arc::ptr_eq(&self.rules, &old.rules) {
            out += &self.rules.script(&old.rules, table);
        }
        for name in old.sets.keys().filter(|name| !self.sets.contains_key(*name)) {
            for family in &self.families {
                let _ = writeln!(out, "delete set {table} {}", part(name, *family));
            }
        }
        out
    }
}

/// Writes `command` for the elements of `family` that are in `with` but not in `without`.
fn change(out: &mut String, command: &str, family: Family, with: &Elements, without: &Elements) {
    let differ = with.keys().filter(|e| Family::of(e.0) == family && !without.contains_key(e));
    let list = differ.map(text).collect::<Vec<_>>().join(", ");
    if !list.is_empty() {
        let _ = writeln!(out, "{command} {{ {list} }}");
    }
}
