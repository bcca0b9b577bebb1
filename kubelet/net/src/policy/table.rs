//! The table of policies as data, and the script that leads from one to another.
//!
//! Sets are shared between a table and its successor and compared only if they are not the same one, so
//! that a pod more costs little however many there are.

use crate::family::Spelling;
use crate::services::ruleset::Ruleset;
use rkube_api::family::Family;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

/// An address, with a port in a set of ports.
pub type Element = (IpAddr, Option<u16>);
/// The elements of a set, each with how many pods have it: an address may pass on to a new pod before the
/// old one is forgotten.
pub type Elements = BTreeMap<Element, usize>;

/// A set of addresses, or of addresses with ports.
#[derive(Clone, Debug)]
pub struct Set {
    /// With ports.
    pub has_ports: bool,
    /// What is in it, of all families.
    pub elements: Arc<Elements>,
}

/// The whole table.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The families that the node's pods have: each has sets of its own.
    pub families: Vec<Family>,
    /// Sets by name.
    pub sets: BTreeMap<String, Set>,
    /// Chains, and which of them are for which pod.
    pub rules: Arc<Ruleset>,
}

/// The name of a family's part of a set.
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
    /// The script that makes `self` of `old` in `table` (family and name); empty if they are alike.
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
                    let (name, addresses) = (part(name, *family), family.addresses());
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

/// Writes a command for the elements of a family that only `with` has.
fn change(out: &mut String, command: &str, family: Family, with: &Elements, without: &Elements) {
    let differ = with.keys().filter(|e| Family::of(e.0) == family && !without.contains_key(e));
    let list = differ.map(text).collect::<Vec<_>>().join(", ");
    if !list.is_empty() {
        let _ = writeln!(out, "{command} {{ {list} }}");
    }
}
