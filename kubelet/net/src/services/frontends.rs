//! Finds stale UDP conntrack entries of Services and host ports. Conntrack sends all datagrams of a client to the same
//! destination for as long as the client keeps sending, so entries that point to a removed endpoint, or to none, must
//! be deleted.

use super::{EndpointPort, Name, NodeInfo, Port, Service, Services, Target};
use crate::conntrack::{Flow, FlowKind};
use crate::nft::{HostPortList, Protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// A destination that clients send to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Frontend {
    /// An address and port.
    At(SocketAddr),
    /// A port of this node, at any of its addresses.
    Node(u16),
}

/// The endpoints behind each frontend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontends(BTreeMap<Frontend, BTreeSet<SocketAddr>>);

impl Frontends {
    /// Collects this node's UDP frontends.
    pub fn new(services: &Services, here: &NodeInfo, host_ports: &HostPortList) -> Self {
        let mut fronts = Frontends::default();
        for (pod, port) in host_ports.iter().filter(|(_, p)| p.protocol == Protocol::Udp) {
            let at = |ip| Frontend::At(SocketAddr::new(ip, port.host_port));
            let front = port.host_ip.map_or(Frontend::Node(port.host_port), at);
            let behind = fronts.0.entry(front).or_default();
            behind.insert(SocketAddr::new(*pod, port.container_port));
        }
        for (name, service) in services.iter().filter(|(_, service)| !service.foreign_proxy) {
            for port in service.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
                let behind = behind(services, name, port);
                for front in of_port(service, port, here) {
                    fronts.0.entry(front).or_default().extend(&behind);
                }
            }
        }
        fronts
    }

    /// These frontends, plus those that existed before and now have no endpoints.
    pub fn since(&self, before: &Frontends) -> Frontends {
        let mut all = self.clone();
        for front in before.0.keys() {
            all.0.entry(*front).or_default();
        }
        all
    }

    /// Whether a UDP flow goes to a destination that is not an endpoint of its frontend.
    pub fn is_stale(&self, flow: &Flow, here: &NodeInfo) -> bool {
        let is_here = here.addresses.contains(&flow.original.ip());
        let node = is_here.then_some(Frontend::Node(flow.original.port()));
        let behind = self.0.get(&Frontend::At(flow.original)).or_else(|| self.0.get(&node?));
        flow.kind == FlowKind::Udp
            && behind.is_some_and(|behind| !behind.contains(&flow.translated))
    }
}

/// All ready or serving endpoints, regardless of which ones new clients are sent to.
fn behind(services: &Services, name: &Name, port: &Port) -> BTreeSet<SocketAddr> {
    let fits = |p: &&EndpointPort| p.name == port.name && p.protocol == port.protocol;
    let mut behind = BTreeSet::new();
    for slice in services.slices(name) {
        let Some(port) = slice.ports.iter().find(fits) else { continue };
        let serving = slice.endpoints.iter().filter(|e| e.ready || e.serving);
        behind.extend(serving.map(|e| SocketAddr::new(e.ip, port.port)));
    }
    behind
}

fn of_port(service: &Service, port: &Port, here: &NodeInfo) -> Vec<Frontend> {
    let Target::Address(own) = service.target else { return Vec::new() };
    let addresses = own.iter().chain(service.external.iter().copied());
    let addresses = addresses.chain(service.balancer.iter().copied());
    let at = addresses.map(|ip| Frontend::At(SocketAddr::new(ip, port.port)));
    let balanced = service.is_balanced_by(here).then_some(Frontend::Node(port.port));
    at.chain(port.node_port.map(Frontend::Node)).chain(balanced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::PortMapping;
    use serde_json::json;

    fn fronts(endpoints: &[&str]) -> Frontends {
        let mut services = Services::default();
        let metadata = json!({"namespace": "shop", "name": "dns"});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": "10.43.0.7",
            "ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053}]}});
        services.apply_service(&serde_json::from_value(service).unwrap());
        let endpoints: Vec<_> = endpoints.iter().map(|ip| json!({"addresses": [ip]})).collect();
        let slice = json!({"metadata": {"namespace": "shop", "name": "dns-x",
            "labels": {"kubernetes.io/service-name": "dns"}}, "addressType": "IPv4",
            "endpoints": endpoints, "ports": [{"port": 5353, "protocol": "UDP"}]});
        services.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
        let port = PortMapping {
            protocol: Protocol::Udp,
            host_ip: None,
            host_port: 9053,
            container_port: 53,
        };
        Frontends::new(&services, &here(), &vec![("10.42.0.9".parse().unwrap(), port)])
    }

    fn here() -> NodeInfo {
        NodeInfo { addresses: vec!["10.0.0.1".parse().unwrap()], ..NodeInfo::default() }
    }

    #[test]
    fn flow_to_a_removed_endpoint_is_stale() {
        let one = fronts(&["10.42.1.5"]);
        let stale = |fronts: &Frontends, original: &str, translated: &str| {
            let flow = Flow {
                original: original.parse().unwrap(),
                translated: translated.parse().unwrap(),
                kind: FlowKind::Udp,
            };
            fronts.is_stale(&flow, &here())
        };
        assert!(!stale(&one, "10.43.0.7:53", "10.42.1.5:5353"));
        assert!(stale(&one, "10.43.0.7:53", "10.42.1.4:5353"));
        assert!(stale(&one, "10.0.0.1:30053", "10.42.1.4:5353"));
        assert!(stale(&one, "10.0.0.1:9053", "10.42.0.8:53"));
        // There was no endpoint when the flow began.
        assert!(stale(&one, "10.43.0.7:53", "10.43.0.7:53"));
        // Flows to other addresses and to other machines' ports are left alone.
        assert!(!stale(&one, "10.43.0.8:53", "10.42.1.4:5353"));
        assert!(!stale(&one, "10.0.0.2:30053", "10.42.1.4:5353"));
        // A deleted Service has no endpoints.
        let none = Frontends::default();
        assert!(!stale(&none, "10.43.0.7:53", "10.42.1.5:5353"));
        assert!(stale(&none.since(&one), "10.43.0.7:53", "10.42.1.5:5353"));
    }
}
