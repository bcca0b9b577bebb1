//! Routes to the pods of other nodes.
//!
//! A node on the same link is itself the next hop. Any other node is reached through [`vxlan`], and so is a neighbor if
//! the network drops packets with pod IPs. [`wireguard`] is used if either node requests it ([`Mode`]).

mod nodes;
#[cfg(test)]
mod tests;
pub mod vxlan;
pub mod wireguard;

pub use nodes::{Local, Mode, Peer, Transport, WireguardEnd};

use crate::command::{NetError, ip_batch, ip_routes, run};
use crate::devices::{self, VXLAN, WIREGUARD};
use crate::route_notices::PROTO;
use ipnet::IpNet;
use rkube_api::family::OfFamily;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The next hop of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hop {
    /// Forward them to this neighbor.
    Via(IpAddr),
    /// Send them through WireGuard, which rejects them until it has their node's key.
    Wireguard,
    /// Reject them, because they must be encrypted and this node cannot do that.
    Prohibited,
}

/// A route that rkube manages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The destination.
    pub to: IpNet,
    pub hop: Hop,
    /// The remote node, if the route goes through VXLAN.
    pub tunnel_to: Option<IpAddr>,
}

/// One change of the routing table.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    /// Create the VXLAN interface.
    AddTunnel,
    /// Add or replace a route and its tunnel neighbor entry.
    Replace(Route),
    /// Remove the route to this range.
    Delete(IpNet),
}

/// The routes that `local` needs to reach its peers' pods. `encrypted` is the hop for packets that require WireGuard. A
/// node behind a router that has no tunnel gets no route: the router is expected to have one.
fn wanted(local: &Local, peers: &[Peer], encrypted: Hop) -> BTreeSet<Route> {
    let route = |peer: &Peer, to: IpNet| {
        let end = peer.node_ips.primary();
        let (hop, tunnel_to) = match local.transport(peer) {
            Transport::Wireguard => (encrypted, None),
            Transport::Vxlan => (Hop::Via(vxlan::next_hop(to, end)), Some(end)),
            Transport::Direct => {
                let neighbour = peer.node_ips.get(to.family()).filter(|ip| local.is_neighbour(*ip));
                (Hop::Via(neighbour?), None)
            }
        };
        Some(Route { to, hop, tunnel_to })
    };
    let others = peers.iter().filter(|peer| local.is_other(peer));
    others.flat_map(|peer| peer.pod_cidrs.iter().filter_map(|to| route(peer, to))).collect()
}

/// The actions that change the existing routes into the wanted ones.
///
/// Only the destination and next hop of a route can be read back, and a tunnel's next hop does not identify the node. A
/// tunnel route therefore counts as present only if it is in `applied`.
fn plan(wanted: &BTreeSet<Route>, have: &[(IpNet, Hop)], applied: &BTreeSet<Route>) -> Vec<Action> {
    let mut actions = Vec::new();
    for (to, _) in have {
        if !wanted.iter().any(|w| w.to == *to) {
            actions.push(Action::Delete(*to));
        }
    }
    let is_there =
        |w: &Route| have.contains(&(w.to, w.hop)) && (w.tunnel_to.is_none() || applied.contains(w));
    let new: Vec<&Route> = wanted.iter().filter(|w| !is_there(w)).collect();
    if new.iter().any(|r| r.tunnel_to.is_some()) {
        actions.push(Action::AddTunnel);
    }
    actions.extend(new.into_iter().cloned().map(Action::Replace));
    actions
}

/// The `ip` commands for these actions.
fn script(local: &Local, actions: &[Action], tunnel: vxlan::Device) -> String {
    let commands = |action: &Action| match action {
        Action::AddTunnel => tunnel.script(local),
        Action::Delete(to) => format!("route del {to} proto {PROTO}\n"),
        Action::Replace(Route { to, hop, tunnel_to }) => match (hop, tunnel_to) {
            (Hop::Via(via), None) => format!("route replace {to} via {via} proto {PROTO}\n"),
            (Hop::Via(via), Some(node_ip)) => format!(
                "neigh replace {via} lladdr {} dev {VXLAN} nud permanent\n\
                 route replace {to} via {via} dev {VXLAN} onlink proto {PROTO}\n",
                vxlan::mac(*node_ip)
            ),
            (Hop::Wireguard, _) => format!("route replace {to} dev {WIREGUARD} proto {PROTO}\n"),
            (Hop::Prohibited, _) => format!("route replace prohibit {to} proto {PROTO}\n"),
        },
    };
    actions.iter().map(commands).collect()
}

/// The `bridge` commands for the tunnel's forwarding entries.
fn forwarding_script(actions: &[Action]) -> String {
    let ends = actions.iter().filter_map(|action| match action {
        Action::Replace(route) => route.tunnel_to,
        _ => None,
    });
    ends.map(|ip| format!("fdb replace {} dev {VXLAN} dst {ip}\n", vxlan::mac(ip))).collect()
}

/// Our routes in the kernel.
async fn existing() -> Result<Vec<Value>, NetError> {
    ip_routes(&["proto", &PROTO.to_string()]).await
}

/// The destination and hop of a route, if it leads to another node's pods.
fn to_pods(route: &Value) -> Option<(IpNet, Hop)> {
    let hop = match route["gateway"].as_str() {
        Some(via) => Hop::Via(via.parse().ok()?),
        None if route["dev"] == WIREGUARD => Hop::Wireguard,
        None if route["type"] == "prohibit" => Hop::Prohibited,
        None => return None,
    };
    Some((route["dst"].as_str()?.parse().ok()?, hop))
}

/// Adds a route for the Service CIDR, so that connections to Services can start, with the node IP as their source; DNAT
/// picks the endpoint afterwards. They must not reach the default gateway, and there may be none.
pub async fn to_services(services: IpNet, node_ip: IpAddr) -> Result<(), NetError> {
    ip_batch(&format!("route replace {services} {}\n", service_route(node_ip).await?)).await
}

/// Like [`to_services`], for individual IPs of one family from additional ServiceCIDRs. A route to a whole ServiceCIDR
/// could shadow a network that the node is attached to.
pub async fn to_service_addresses(
    addresses: &BTreeSet<IpAddr>,
    node_ip: IpAddr,
) -> Result<(), NetError> {
    let routes = existing().await?;
    let single = routes.iter().filter(|route| to_pods(route).is_none());
    let single = single.filter_map(|route| route["dst"].as_str()?.parse::<IpAddr>().ok());
    let present: BTreeSet<IpAddr> = single.filter(|ip| ip.is_ipv4() == node_ip.is_ipv4()).collect();
    if present == *addresses {
        return Ok(());
    }
    let route = service_route(node_ip).await?;
    let stale = present.difference(addresses).map(|ip| format!("route del {ip} proto {PROTO}\n"));
    let missing = addresses.difference(&present).map(|ip| format!("route replace {ip} {route}\n"));
    ip_batch(&stale.chain(missing).collect::<String>()).await
}

/// The `ip route` arguments that follow the destination in a route to Services.
async fn service_route(node_ip: IpAddr) -> Result<String, NetError> {
    let device = match node_ip {
        IpAddr::V4(_) => None,
        // In IPv6, a route through the loopback device means unreachable.
        IpAddr::V6(_) => devices::name_with(node_ip).await?,
    };
    Ok(format!("dev {} src {node_ip} proto {PROTO}", device.as_deref().unwrap_or("lo")))
}

/// Removes all our routes, including those of earlier processes. Returns how many led to other nodes' pods.
pub async fn remove_all() -> Result<usize, NetError> {
    let all = existing().await?;
    let ranges = all.iter().filter_map(|route| route["dst"].as_str());
    let script: String = ranges.map(|to| format!("route del {to} proto {PROTO}\n")).collect();
    ip_batch(&script).await?;
    Ok(all.iter().filter_map(to_pods).count())
}

/// The routes to other nodes' pods that this process has applied. Empty at startup, so that tunnel entries are
/// rewritten.
#[derive(Debug, Default)]
pub struct Routes {
    applied: BTreeSet<Route>,
    /// This node's public key, or why it has none; `None` if no path to another node needs WireGuard.
    pub wireguard: Option<Result<String, NetError>>,
}

impl Routes {
    /// Syncs the kernel's routes with the peers.
    pub async fn sync(&mut self, local: &Local, peers: &[Peer]) -> Result<(), NetError> {
        let encrypted: Vec<&Peer> = peers.iter().filter(|peer| local.encrypts_to(peer)).collect();
        self.wireguard = if encrypted.is_empty() {
            None
        } else {
            Some(wireguard::sync(local, &encrypted).await)
        };
        let hop =
            if matches!(self.wireguard, Some(Ok(_))) { Hop::Wireguard } else { Hop::Prohibited };
        let wanted = wanted(local, peers, hop);
        let have: Vec<_> = existing().await?.iter().filter_map(to_pods).collect();
        let actions = plan(&wanted, &have, &self.applied);
        if actions.is_empty() {
            return Ok(());
        }
        let mut script = script(local, &actions, vxlan::Device::read(local).await);
        if self.wireguard.is_none() && have.iter().any(|(_, hop)| *hop == Hop::Wireguard) {
            script += &format!("link del {WIREGUARD}\n");
        }
        ip_batch(&script).await?;
        let forwarding = forwarding_script(&actions);
        if !forwarding.is_empty() {
            run("bridge", &["-batch", "-"], &forwarding).await?;
        }
        actions.iter().for_each(|action| tracing::info!(?action, "changed a route to pods"));
        self.applied = wanted;
        Ok(())
    }
}
