//! One nftables table per node and IP family, for masquerading of traffic that leaves the cluster, host ports, and
//! anti-spoofing of pod IPs.
//!
//! The tables are `ip rkube` and `ip6 rkube`. Host ports are elements of two maps, so that a pod's ports change without
//! touching a rule. The desired state is kept here and written in full in one transaction: a node has at most a few
//! hundred ports, and a full write cannot drift.

use crate::command::{NetError, nft};
use crate::devices::{CLIENTS, POD_VETH_PREFIX};
use crate::family::FamilyKeywords;
use ipnet::IpNet;
use rkube_api::family::{Dual, Family, OfFamily};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use tokio::sync::{Mutex, watch};

/// The name of the table in each IP family.
pub const NAME: &str = "rkube";

/// A transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Parses the Kubernetes name; TCP if there is none.
    pub fn of(name: Option<&str>) -> Option<Self> {
        match name.unwrap_or("TCP") {
            "TCP" => Some(Protocol::Tcp),
            "UDP" => Some(Protocol::Udp),
            "SCTP" => Some(Protocol::Sctp),
            _ => None,
        }
    }

    /// The nftables name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }

    /// The IP protocol number.
    pub(crate) fn number(self) -> u8 {
        match self {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
            Protocol::Sctp => 132,
        }
    }
}

impl std::fmt::Display for Protocol {
    /// The Kubernetes name.
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str(&self.name().to_uppercase())
    }
}

/// A host port that is forwarded to a container port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortMapping {
    pub protocol: Protocol,
    /// Only this address of the node; all if `None`.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub container_port: u16,
}

/// The table's chains and maps. The maps keep their elements if the table already exists.
///
/// After DNAT, replies return through this node only if the source is masqueraded in two cases: the pod is its own
/// client (hairpin), or both client and pod are on other nodes and there is no [tunnel](crate::client_tunnel). nftables cannot compare two fields of a packet, so the
/// set `same` stores pairs of equal addresses.
///
/// Loopback is excluded from host ports: [`crate::loopback`] serves them there.
pub fn base_rules(pod_cidr: IpNet, cluster_cidr: IpNet) -> String {
    let family = pod_cidr.family();
    let table = family.table(NAME);
    let ip = family.word();
    let address = family.addresses();
    let loopback = family.loopback();
    let key = "meta l4proto . th dport";
    let nat = format!(
        "dnat {ip} to {ip} daddr . {key} map @hostports_ip\n\
         \x20   fib daddr type local dnat {ip} to {key} map @hostports"
    );
    format!(
        "table {table} {{
  map hostports {{ type inet_proto . inet_service : {address} . inet_service; }}
  map hostports_ip {{ type {address} . inet_proto . inet_service : {address} . inet_service; }}
  set same {{ type {address} . {address}; flags dynamic,timeout; timeout 10s; }}
  chain from-pods {{ type filter hook prerouting priority raw; }}
  chain prerouting {{ type nat hook prerouting priority dstnat; }}
  chain output {{ type nat hook output priority -100; }}
  chain postrouting {{ type nat hook postrouting priority srcnat; }}
}}
flush chain {table} from-pods
flush chain {table} prerouting
flush chain {table} output
flush chain {table} postrouting
table {table} {{
  chain from-pods {{
    iifname \"{POD_VETH_PREFIX}*\" fib saddr . iif oif missing drop
  }}
  chain prerouting {{
    {nat}
  }}
  chain output {{
    {ip} daddr {loopback} return
    {nat}
  }}
  chain postrouting {{
    {ip} saddr {pod_cidr} {ip} daddr != {cluster_cidr} masquerade
    ct status dnat {ip} saddr {pod_cidr} {ip} daddr {pod_cidr} update @same {{ {ip} saddr . {ip} saddr }}
    {ip} saddr . {ip} daddr @same masquerade
    ct status dnat {ip} saddr != {pod_cidr} {ip} daddr != {pod_cidr} oifname != \"lo\" oifname != \"{CLIENTS}\" masquerade
  }}
}}
"
    )
}

/// The script that replaces the elements of a set or a map.
pub(crate) fn fill(
    kind: &str,
    table: &str,
    name: &str,
    elements: impl Iterator<Item = impl std::fmt::Display>,
) -> String {
    let additions = elements.map(|element| format!("add element {table} {name} {{ {element} }}\n"));
    format!("flush {kind} {table} {name}\n{}", String::from_iter(additions))
}

type Wanted = BTreeMap<String, (Dual<IpAddr>, Vec<PortMapping>)>;

/// Pairs each host port with each pod IP that it forwards to. Only a loopback host IP may forward to the other IP
/// family.
fn pairs(wanted: &Wanted) -> impl Iterator<Item = (IpAddr, &PortMapping)> {
    let ports = wanted.values().flat_map(|(ips, ports)| ports.iter().map(move |port| (ips, port)));
    ports.flat_map(|(ips, port)| {
        let fits = |pod: &IpAddr| {
            port.host_ip.is_none_or(|ip| ip.is_loopback() || ip.family() == pod.family())
        };
        ips.iter().filter(fits).map(move |ip| (ip, port))
    })
}

/// The script that empties the maps.
fn flush_script(family: Family) -> String {
    let table = family.table(NAME);
    format!("flush map {table} hostports\nflush map {table} hostports_ip\n")
}

/// The script that fills the maps. If two pods want the same port, which the scheduler prevents, the one with the lower
/// UID gets it.
fn element_script(wanted: &Wanted, family: Family) -> String {
    let table = family.table(NAME);
    let mut any = BTreeMap::new();
    let mut by_ip = BTreeMap::new();
    for (pod_ip, port) in pairs(wanted).filter(|(ip, _)| ip.family() == family) {
        let to = format!("{pod_ip} . {}", port.container_port);
        let key = format!("{} . {}", port.protocol.name(), port.host_port);
        match port.host_ip {
            None => any.entry(key).or_insert(to),
            Some(ip) if ip.is_loopback() => continue,
            Some(ip) => by_ip.entry(format!("{ip} . {key}")).or_insert(to),
        };
    }
    let mut script = String::new();
    for (map, elements) in [("hostports", any), ("hostports_ip", by_ip)] {
        if !elements.is_empty() {
            let list: Vec<String> = elements.iter().map(|(k, v)| format!("{k} : {v}")).collect();
            let _ = writeln!(script, "add element {table} {map} {{ {} }}", list.join(", "));
        }
    }
    script
}

/// Host ports, each with the pod IP that it forwards to.
pub type HostPortList = Vec<(IpAddr, PortMapping)>;

/// The host ports of a node's pods.
#[derive(Default)]
pub struct HostPorts {
    state: Mutex<State>,
    published: watch::Sender<HostPortList>,
}

#[derive(Default)]
struct State {
    wanted: Wanted,
    /// Whether the kernel has the desired state.
    is_written: bool,
}

impl HostPorts {
    /// Subscribes to the list of all host ports, for [`crate::loopback`].
    pub fn watch(&self) -> watch::Receiver<HostPortList> {
        self.published.subscribe()
    }

    async fn write(&self, state: &mut State, families: Dual<Family>) -> Result<(), NetError> {
        self.published
            .send_replace(pairs(&state.wanted).map(|(ip, port)| (ip, port.clone())).collect());
        state.is_written = false;
        let script = |family| flush_script(family) + &element_script(&state.wanted, family);
        let script: String = families.iter().map(script).collect();
        nft(&script).await?;
        state.is_written = true;
        Ok(())
    }

    /// Replaces a pod's host ports.
    pub async fn set(
        &self,
        pod_uid: &str,
        pod_ips: Dual<IpAddr>,
        ports: Vec<PortMapping>,
    ) -> Result<(), NetError> {
        let mut state = self.state.lock().await;
        let new = (pod_ips, ports);
        let is_known = match state.wanted.get(pod_uid) {
            Some(old) => state.is_written && *old == new,
            None => new.1.is_empty(),
        };
        if is_known {
            return Ok(());
        }
        state.wanted.insert(pod_uid.into(), new);
        self.write(&mut state, pod_ips.families()).await
    }

    /// Removes a pod's host ports.
    pub async fn clear(&self, pod_uid: &str) -> Result<(), NetError> {
        let mut state = self.state.lock().await;
        match state.wanted.remove(pod_uid) {
            Some((ips, _)) => self.write(&mut state, ips.families()).await,
            None => Ok(()),
        }
    }

    /// Replaces the host ports of a table that another process has written.
    pub async fn rewrite(&self, families: Dual<Family>) -> Result<(), NetError> {
        let mut state = self.state.lock().await;
        self.write(&mut state, families).await
    }

    /// Writes the host ports into a table that may be new. An existing table keeps its other elements, because after a
    /// restart it has more than this process knows.
    pub async fn restore(&self) -> Result<(), NetError> {
        let state = self.state.lock().await;
        match Family::ALL.map(|family| element_script(&state.wanted, family)).concat().as_str() {
            "" => Ok(()),
            script => nft(script).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(host_ip: Option<&str>, host_port: u16, container_port: u16) -> PortMapping {
        let host_ip = host_ip.map(|ip| ip.parse().unwrap());
        PortMapping { protocol: Protocol::Tcp, host_ip, host_port, container_port }
    }

    #[test]
    fn element_script_adds_all_host_port_mappings() {
        let mut wanted = Wanted::new();
        assert_eq!(element_script(&wanted, Family::V4), "");
        let ip = "10.42.0.5".parse().unwrap();
        wanted.insert("b".into(), (ip, vec![mapping(None, 8080, 80)]));
        wanted.insert("a".into(), (ip, vec![mapping(Some("10.0.0.1"), 8080, 81)]));
        assert_eq!(
            element_script(&wanted, Family::V4),
            "add element ip rkube hostports { tcp . 8080 : 10.42.0.5 . 80 }\n\
             add element ip rkube hostports_ip { 10.0.0.1 . tcp . 8080 : 10.42.0.5 . 81 }\n"
        );
    }

    #[test]
    fn first_pod_wins_a_host_port_conflict() {
        let mut wanted = Wanted::new();
        wanted.insert("a".into(), ("10.42.0.5".parse().unwrap(), vec![mapping(None, 80, 1)]));
        wanted.insert("b".into(), ("10.42.0.6".parse().unwrap(), vec![mapping(None, 80, 2)]));
        let script = element_script(&wanted, Family::V4);
        assert!(script.contains("10.42.0.5 . 1") && !script.contains("10.42.0.6"));
    }

    #[test]
    fn host_ip_limits_a_port_to_its_family() {
        let ports = vec![mapping(Some("fd00::1"), 80, 81)];
        let wanted = Wanted::from([("a".into(), ("10.42.0.5,fd42::5".parse().unwrap(), ports))]);
        assert_eq!(
            Family::ALL.map(|family| element_script(&wanted, family)),
            ["", "add element ip6 rkube hostports_ip { fd00::1 . tcp . 80 : fd42::5 . 81 }\n"]
        );
    }
}
