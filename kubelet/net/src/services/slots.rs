//! Selects endpoints with maps that all Services share, so that most Services need no chain.
//!
//! The endpoints of a [`Frontend`] are elements of the maps `endpoint-1` to `endpoint-n`, its slots. The rules try the
//! slots from [`SLOTS`] down, slot `k` with probability `1/k`, and continue if the slot is empty. Each of `n` endpoints
//! is therefore selected with probability `1/n`, and no rule depends on `n`.

use super::selection::EndpointAddr;
use crate::elements::{ElementChange, concatenation};
use crate::family::FamilyKeywords;
use crate::nft::Protocol;
use rkube_api::family::Family;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The number of slots. Each adds a rule that the first packet of a connection passes.
pub(super) const SLOTS: usize = 16;
/// The prefixes of the maps' names, for Service addresses and for node ports.
pub(super) const ENDPOINT: &str = "endpoint";
pub(super) const NODE_PORT_ENDPOINT: &str = "node-port-endpoint";

/// A destination of connections to a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Frontend {
    /// `None` for a port of this node, at any of its addresses.
    pub address: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
}

impl std::fmt::Display for Frontend {
    /// The key of an element, in the syntax of `nft`.
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        if let Some(address) = self.address {
            write!(f, "{address} . ")?;
        }
        write!(f, "{} . {}", self.protocol.name(), self.port)
    }
}

/// The declarations of the maps with this prefix, whose keys have the type `key`.
pub(super) fn maps(prefix: &str, key: &str, family: Family) -> String {
    let address = family.addresses();
    let map = |slot| format!("map {prefix}-{slot} {{ type {key} : {address} . inet_service; }}\n");
    (1..=SLOTS).map(map).collect()
}

/// The rules that look up the expression `key` in the maps with this prefix.
pub(super) fn rules(prefix: &str, key: &str, family: Family) -> String {
    let ip = family.word();
    one_of((1..=SLOTS).rev().map(|slot| format!("dnat {ip} to {key} map @{prefix}-{slot}")))
}

/// The rules that execute one of these actions, each with the same probability.
pub(super) fn one_of(actions: impl Iterator<Item = String>) -> String {
    let actions = Vec::from_iter(actions);
    let rules = (1..=actions.len()).rev().zip(actions).map(|(left, action)| match left {
        1 => format!("{action}\n"),
        _ => format!("numgen random mod {left} 0 {action}\n"),
    });
    rules.collect()
}

/// Fills an empty slot, or empties the slot if there is no `endpoint`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlotChange {
    frontend: Frontend,
    slot: usize,
    endpoint: Option<EndpointAddr>,
}

/// The changes that replace the endpoints of a frontend.
pub(super) fn changes(
    frontend: Frontend,
    old: &[EndpointAddr],
    new: &[EndpointAddr],
) -> impl Iterator<Item = SlotChange> {
    let differing = (0..old.len().max(new.len())).filter(|i| old.get(*i) != new.get(*i));
    differing.flat_map(move |i| {
        let steps = [old.get(i).map(|_| None), new.get(i).copied().map(Some)];
        let change = move |endpoint| SlotChange { frontend, slot: i + 1, endpoint };
        steps.into_iter().flatten().map(change)
    })
}

/// The changes as a script for `nft`. One command for each map keeps the transaction small: in a user namespace, `nft`
/// may be unable to enlarge its socket's buffer.
pub(super) fn script(changes: &[SlotChange], table: &str) -> String {
    let mut commands = BTreeMap::<_, Vec<String>>::new();
    for change @ SlotChange { frontend, endpoint, .. } in changes {
        let element = match endpoint {
            Some((ip, port)) => format!("{frontend} : {ip} . {port}"),
            None => frontend.to_string(),
        };
        commands.entry((endpoint.is_some(), change.map())).or_default().push(element);
    }
    let lines = commands.into_iter().map(|((is_added, map), elements)| {
        let verb = if is_added { "add" } else { "delete" };
        format!("{verb} element {table} {map} {{ {} }}\n", elements.join(", "))
    });
    lines.collect()
}

impl SlotChange {
    fn map(&self) -> String {
        let prefix = if self.frontend.address.is_some() { ENDPOINT } else { NODE_PORT_ENDPOINT };
        format!("{prefix}-{}", self.slot)
    }

    /// The change for netlink.
    pub fn element(&self) -> ElementChange {
        let octets = |ip| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let Frontend { address, protocol, port } = self.frontend;
        let address = address.map(octets).unwrap_or_default();
        let value = |(ip, port): EndpointAddr| concatenation(&[&octets(ip), &port.to_be_bytes()]);
        ElementChange {
            map: self.map(),
            key: concatenation(&[&address, &[protocol.number()], &port.to_be_bytes()]),
            value: self.endpoint.map(value),
        }
    }
}
