//! Forwards node ports to pods for the node's local processes: on 127.0.0.1 and ::1, and for load balancer ports on the
//! node's other addresses too.
//!
//! DNAT from 127.0.0.1 to a pod would require `route_localnet`, which opens the node's loopback services to its
//! neighbors (CVE-2020-8558). Instead, `tproxy` hands a loopback connection that has no listener to one of our sockets,
//! which proxies it. This occupies no port: a local process that listens on one gets its traffic, whenever it starts.
//!
//! The sockets and rules exist while any port is forwarded. Connections outlive their port's forwarding, as they do
//! with DNAT.

mod socket;
mod tcp;
mod udp;

use crate::command::{NetError, nft};
use crate::family::FamilyKeywords;
use crate::nft::{HostPortList, Protocol};
use parking_lot::{Mutex, RwLock};
use rand::RngExt;
use rkube_api::family::Family;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The table's family and name.
pub const TABLE: &str = "inet rkube-loopback";
/// Marks the packets that our sockets send, so that they are never redirected back.
const MARK: u32 = 0x524b_0000;
/// The limit for concurrent TCP connections and UDP clients.
const MAX_CONNECTIONS: usize = 4096;
/// How long connecting to an endpoint may take before the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a failed accept or receive.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A forwarding rule for a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Matches only this destination address, if set.
    pub at: Option<IpAddr>,
    /// The endpoints.
    pub to: Vec<SocketAddr>,
    /// Always prefer the same endpoint.
    pub is_sticky: bool,
}

/// The forwarding rules of each port. The first matching rule wins.
pub type Forwards = BTreeMap<(Protocol, u16), Vec<Forward>>;

/// The rules for pods' host ports. Host ports on non-loopback addresses are handled by nftables.
pub fn to_pods(host_ports: &HostPortList) -> Forwards {
    let mut forwards = Forwards::new();
    for (pod, port) in
        host_ports.iter().filter(|(_, p)| p.host_ip.is_none_or(|ip| ip.is_loopback()))
    {
        let to = vec![(*pod, port.container_port).into()];
        let forward = Forward { at: port.host_ip, to, is_sticky: false };
        forwards.entry((port.protocol, port.host_port)).or_default().push(forward);
    }
    forwards
}

/// The current rules, shared with the serving tasks.
type SharedForwards = Arc<RwLock<Forwards>>;
/// The running connections, which are aborted when their owner is dropped.
type Running = Arc<Mutex<JoinSet<()>>>;

/// The proxy for the node's local processes.
#[derive(Default)]
pub struct Loopback {
    /// The address of cluster DNS, whose port 53 is never forwarded to a pod.
    dns: Option<IpAddr>,
    forwards: SharedForwards,
    running: Running,
    /// Whether a table from a previous agent has been checked for.
    has_begun: bool,
    /// Whether the table is assumed to exist.
    has_table: bool,
    /// The listening sockets; `None` while no port is forwarded.
    open: Option<(Ports, JoinSet<()>)>,
}

/// The ports of the forwarder's listening sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ports {
    v4: PortPair,
    /// None on a machine without IPv6.
    v6: Option<PortPair>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PortPair {
    tcp: u16,
    udp: u16,
}

impl Loopback {
    /// Forwards ports at all local addresses except `dns`.
    pub fn except(dns: IpAddr) -> Self {
        Loopback { dns: Some(dns), ..Loopback::default() }
    }

    /// Forwards exactly these ports from now on.
    ///
    /// # Errors
    ///
    /// Fails if a socket cannot be opened or `nft` fails. The next call starts over.
    pub async fn set(&mut self, forwards: Forwards) -> Result<(), NetError> {
        let is_kept = *self.forwards.read() == forwards && self.has_table != forwards.is_empty();
        if is_kept && std::mem::replace(&mut self.has_begun, true) {
            return Ok(());
        }
        let is_same = self.forwards.read().keys().eq(forwards.keys());
        let keys: Vec<_> = forwards.keys().copied().collect();
        *self.forwards.write() = forwards;
        if keys.is_empty() {
            self.open = None;
            self.has_table = false;
            return nft(&format!("table {TABLE} {{ }}\ndelete table {TABLE}\n")).await;
        }
        if is_same && self.has_table {
            return Ok(());
        }
        self.has_table = false;
        let ports = match &self.open {
            Some((ports, _)) => *ports,
            None => self.listen().map_err(NetError::Socket)?,
        };
        nft(&script(ports, &keys, self.dns)).await?;
        self.has_table = true;
        Ok(())
    }

    /// Whether the table should exist.
    pub fn has_table(&self) -> bool {
        self.has_table
    }

    /// Records that the table was removed. The next [`Loopback::set`] recreates it.
    pub fn forget(&mut self) {
        self.has_table = false;
    }

    fn listen(&mut self) -> std::io::Result<Ports> {
        let mut listening = JoinSet::new();
        let v4 = self.listen_at(Ipv4Addr::LOCALHOST.into(), &mut listening)?;
        // The host may lack IPv6 support.
        let v6 = self.listen_at(Ipv6Addr::LOCALHOST.into(), &mut listening).ok();
        let ports = Ports { v4, v6 };
        self.open = Some((ports, listening));
        Ok(ports)
    }

    fn listen_at(&self, ip: IpAddr, listening: &mut JoinSet<()>) -> std::io::Result<PortPair> {
        let tcp = tcp::listen(ip)?;
        let udp = udp::listen(ip)?;
        let pair = PortPair { tcp: tcp.local_addr()?.port(), udp: udp.local_addr()?.port() };
        listening.spawn(tcp::serve(tcp, self.forwards.clone(), self.running.clone()));
        listening.spawn(udp::serve(udp, self.forwards.clone(), self.running.clone()));
        Ok(pair)
    }
}

/// The endpoints for a connection to `requested`, in the order in which to try them.
fn find(forwards: &Forwards, protocol: Protocol, requested: SocketAddr) -> Vec<SocketAddr> {
    let ways = forwards.get(&(protocol, requested.port())).into_iter().flatten();
    let Some(way) = { ways }.find(|way| way.at.is_none_or(|at| at == requested.ip())) else {
        return Vec::new();
    };
    let mut to = way.to.clone();
    if !way.is_sticky && !to.is_empty() {
        let first = rand::rng().random_range(0..to.len());
        to.rotate_left(first);
    }
    to
}

/// Whether `to` is still an endpoint for `requested`.
fn is_endpoint(
    forwards: &Forwards,
    protocol: Protocol,
    requested: SocketAddr,
    to: SocketAddr,
) -> bool {
    find(forwards, protocol, requested).contains(&to)
}

/// The whole table. Only packets on the loopback interface get past its first rule.
fn script(ports: Ports, keys: &[(Protocol, u16)], dns: Option<IpAddr>) -> String {
    let dns =
        dns.map(|ip| format!("{} daddr {ip} return", Family::of(ip).word())).unwrap_or_default();
    let elements: Vec<String> =
        keys.iter().map(|(protocol, port)| format!("{} . {port}", protocol.name())).collect();
    let hand = |family: &str, at: &str, pair: PortPair| {
        let PortPair { tcp, udp } = pair;
        let family_of_packet = if family == "ip" { "ipv4" } else { "ipv6" };
        let line = |protocol: &str, port: u16| {
            format!(
                "    meta nfproto {family_of_packet} meta l4proto {protocol} tproxy {family} to {at}:{port} accept\n"
            )
        };
        line("tcp", tcp) + &line("udp", udp)
    };
    let v6 = ports.v6.map(|pair| hand("ip6", "[::1]", pair)).unwrap_or_default();
    format!(
        "table {TABLE} {{ }}
delete table {TABLE}
table {TABLE} {{
  set ports {{ type inet_proto . inet_service; elements = {{ {} }}; }}
  chain prerouting {{
    type filter hook prerouting priority mangle;
    iif != lo return
    meta l4proto . th dport != @ports return
    meta mark {MARK:#x} return
    {dns}
    fib daddr type != local return
    socket wildcard <= 1 return
    # A socket of a host process in TIME_WAIT, which the previous rule does not match.
    socket transparent 0 return
{}{v6}  }}
}}
",
        elements.join(", "),
        hand("ip", "127.0.0.1", ports.v4)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_forward_wins() {
        let way = |at: Option<&str>, to: &[&str]| Forward {
            at: at.map(|at| at.parse().unwrap()),
            to: to.iter().map(|to| to.parse().unwrap()).collect(),
            is_sticky: true,
        };
        let only = way(Some("127.0.0.1"), &["10.42.0.5:80"]);
        let any = way(None, &["10.42.0.6:80", "10.42.0.7:80"]);
        let ways = Forwards::from([((Protocol::Tcp, 8080), vec![only.clone(), any.clone()])]);
        let find =
            |protocol, destination: &str| find(&ways, protocol, destination.parse().unwrap());
        assert_eq!(find(Protocol::Tcp, "127.0.0.1:8080"), only.to);
        assert_eq!(find(Protocol::Tcp, "[::1]:8080"), any.to);
        assert_eq!(find(Protocol::Udp, "[::1]:8080"), []);
        assert_eq!(find(Protocol::Tcp, "[::1]:8081"), []);
    }

    #[test]
    fn table_lists_forwarded_ports_and_listening_sockets() {
        let pair = PortPair { tcp: 40001, udp: 40002 };
        let keys = [(Protocol::Tcp, 80), (Protocol::Udp, 53)];
        let text = script(Ports { v4: pair, v6: None }, &keys, None);
        assert!(text.contains("elements = { tcp . 80, udp . 53 }"), "{text}");
        assert!(text.contains("meta l4proto udp tproxy ip to 127.0.0.1:40002 accept"), "{text}");
        assert!(!text.contains("ip6"), "{text}");
    }
}
