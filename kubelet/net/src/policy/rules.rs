//! Translates a policy's rules to nftables rules.

use super::kernel::Direction;
use super::known::Known;
use super::objects::{Number, Peer, Port, Rule};
use super::sets::Key;
use super::table::part;
use crate::family::FamilyKeywords;
use crate::nft::Protocol;
use ipnet::IpNet;
use rkube_api::family::Family;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// A match condition, and its IP family if it applies to only one.
type Condition = (Option<Family>, String);

/// Appends the rules that accept what `rule` allows in a direction. `name` gives the name of a set.
pub fn write(
    out: &mut String,
    way: Direction,
    rule: &Rule,
    known: &Known,
    name: &mut impl FnMut(Key) -> String,
) {
    let families = &known.place.families();
    let any = || vec![(None, String::new())];
    let mut peers = rule.peers.as_ref().map_or_else(any, |peers| {
        peers.iter().flat_map(|peer| of_peer(peer, way, families, name)).collect()
    });
    if way == Direction::Ingress
        && rule.peers.iter().flatten().any(|peer| known.admits_proxies(peer))
    {
        peers.extend(in_set(&name(Key::Proxies), way, families));
    }
    let ports = rule.ports.as_ref().map_or_else(any, |ports| of_ports(ports, families, name));
    for (family, peer) in &peers {
        for (_, port) in
            ports.iter().filter(|(f, _)| f.is_none() || family.is_none() || f == family)
        {
            let _ = writeln!(out, "{peer}{port}accept");
        }
    }
}

/// The conditions that the other end is this peer.
fn of_peer(
    peer: &Peer,
    way: Direction,
    families: &[Family],
    name: &mut impl FnMut(Key) -> String,
) -> Vec<Condition> {
    match peer {
        Peer::Pods(selector) => in_set(&name(Key::Pods(selector.clone())), way, families),
        Peer::Block(net, except) => {
            let family = Family::of(net.addr());
            if !families.contains(&family) {
                return Vec::new();
            }
            let end = other_end(way, family);
            let except = except.iter().filter(|part| Family::of(part.addr()) == family);
            let except: Vec<String> = except.map(IpNet::to_string).collect();
            let except = match except.as_slice() {
                [] => String::new(),
                some => format!("{end} != {{ {} }} ", some.join(", ")),
            };
            vec![(Some(family), format!("{end} {net} {except}"))]
        }
    }
}

fn other_end(way: Direction, family: Family) -> String {
    format!("ct {} {} saddr", way.other(), family.word())
}

/// The match conditions for a peer address in a set.
fn in_set(set: &str, way: Direction, families: &[Family]) -> Vec<Condition> {
    let of = |family: Family| format!("{} @{} ", other_end(way, family), part(set, family));
    families.iter().map(|family| (Some(*family), of(*family))).collect()
}

/// The conditions that the server's port is one of these: one for the numbers of each protocol, and one for each named
/// port.
fn of_ports(
    ports: &[Port],
    families: &[Family],
    name: &mut impl FnMut(Key) -> String,
) -> Vec<Condition> {
    let mut numbers: BTreeMap<Protocol, Vec<(u16, u16)>> = BTreeMap::new();
    let mut names = BTreeSet::new();
    for port in ports {
        match &port.number {
            Number::Range(first, last) => {
                numbers.entry(port.protocol).or_default().push((*first, *last));
            }
            Number::Named(name) => drop(names.insert((port.protocol, name.clone()))),
        }
    }
    let mut all = Vec::new();
    for (protocol, ranges) in numbers {
        let protocol = format!("meta l4proto {} ", protocol.name());
        let ranges = merged(ranges);
        match ranges.as_slice() {
            [] => {}
            [(0, u16::MAX)] => all.push((None, protocol)),
            ranges => {
                let list: Vec<String> = ranges.iter().map(range).collect();
                let list = list.join(", ");
                all.push((None, format!("{protocol}ct reply proto-src {{ {list} }} ")));
            }
        }
    }
    for (protocol, port) in names {
        let set = name(Key::Port(protocol, port));
        all.extend(families.iter().map(|family| {
            let ip = family.word();
            let set = part(&set, *family);
            let server = format!("ct reply {ip} saddr . ct reply proto-src @{set}");
            (Some(*family), format!("meta l4proto {} {server} ", protocol.name()))
        }));
    }
    all
}

fn range((first, last): &(u16, u16)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Merges overlapping ranges, which nftables rejects.
fn merged(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.retain(|(first, last)| first <= last);
    ranges.sort_unstable();
    let mut merged: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}
