//! The ports and virtual IPs that this node serves for Services, and their forwarding rules for local processes: see
//! [`crate::loopback`].

use super::selection::select_endpoints;
use super::{Name, NodeInfo, Service, Services, Target};
use crate::loopback::{Forward, Forwards};
use crate::nft::Protocol;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// This node's load balancer ports, with their Services.
pub fn balanced(services: &Services, here: &NodeInfo) -> BTreeMap<(Protocol, u16), Name> {
    let served = services.iter().filter(|(_, service)| service.is_balanced_by(here));
    let ports = served.flat_map(|(name, service)| {
        service.ports.iter().map(|port| ((port.protocol, port.port), name.clone()))
    });
    ports.collect()
}

/// The Services on whose behalf the node's Ingress proxy may listen, each with the port. They need not list this node,
/// because a conflict removes it from them.
pub fn shared(services: &Services) -> BTreeSet<(Name, (Protocol, u16))> {
    let mut shared = BTreeSet::new();
    for (name, service) in services.iter().filter(|(_, service)| service.can_share_ports) {
        let ports = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let ports = ports.filter(|port| services.local_proxy.shared_ports.contains(&port.port));
        shared.extend(ports.map(|port| (name.clone(), (port.protocol, port.port))));
    }
    shared
}

/// The virtual IPs that this node may claim, with their Services.
pub fn own_addresses(services: &Services, here: &NodeInfo) -> BTreeMap<IpAddr, Name> {
    let serves = |name: &Name, service: &Service| {
        !here.is_excluded && (!service.external_local || services.local_endpoints(name) > 0)
    };
    let all = services.iter().filter(|(name, service)| serves(name, service));
    let own = all.filter_map(|(name, service)| Some((service.own_addresses?, name)));
    own.flat_map(|(ips, name)| ips.iter().map(|ip| (ip, name.clone()))).collect()
}

/// The LoadBalancer Service that uses this TCP port of the node.
pub fn balancer_of<'a>(
    services: &'a Services,
    here: &NodeInfo,
    port: u16,
) -> Option<(&'a Name, &'a Service)> {
    services.iter().find(|(_, service)| {
        service.is_balanced_by(here)
            && service.ports.iter().any(|p| (p.protocol, p.port) == (Protocol::Tcp, port))
    })
}

/// The forwarding rules for node ports and load balancer ports.
pub fn forwards(services: &Services, here: &NodeInfo) -> Forwards {
    let mut all = Forwards::new();
    let own =
        |service: &&Service| matches!(service.target, Target::Address(_)) && !service.foreign_proxy;
    for (name, service) in services.iter().filter(|(_, service)| own(service)) {
        let is_balanced = service.is_balanced_by(here);
        for port in &service.ports {
            let numbers = port.node_port.into_iter().chain(is_balanced.then_some(port.port));
            let numbers: Vec<u16> = numbers.collect();
            if numbers.is_empty() {
                continue;
            }
            let places = select_endpoints(services, name, port, service.family, here, false);
            let to: Vec<SocketAddr> = places.into_iter().map(SocketAddr::from).collect();
            if to.is_empty() {
                continue;
            }
            let way = Forward { at: None, to, is_sticky: service.affinity.is_some() };
            for number in numbers {
                all.entry((port.protocol, number)).or_default().push(way.clone());
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::testing::{services, spec};
    use super::*;
    use rkube_api::extensions::balancer::{CONDITION, OWN_ADDRESS};
    use serde_json::json;

    #[test]
    fn node_claims_only_load_balancer_ips_it_can_serve() {
        let mut all = services(&[("local", spec(json!({})), &[("local", "10.42.0.5")][..])]);
        let mut add = |name: &str, ip: &str, spec| {
            let condition = json!({"type": CONDITION, "status": "True", "reason": OWN_ADDRESS,
                "lastTransitionTime": "2026-01-02T03:04:05Z", "message": format!("{ip} is its own")});
            let status = json!({"loadBalancer": {"ingress": [{"ip": ip, "ipMode": "VIP"}]},
                "conditions": [condition]});
            let service = json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec, "status": status});
            all.apply_service(&serde_json::from_value(service).unwrap());
        };
        let near = json!({"clusterIP": "10.43.0.7", "externalTrafficPolicy": "Local"});
        add("any", "192.0.2.1", json!({"clusterIP": "10.43.0.8"}));
        add("local", "192.0.2.2", near.clone());
        add("elsewhere", "192.0.2.3", near);
        let taken = |is_excluded| -> Vec<String> {
            let here = NodeInfo { is_excluded, ..NodeInfo::default() };
            own_addresses(&all, &here).into_values().map(|(_, name)| name).collect()
        };
        assert_eq!(taken(false), ["any", "local"]);
        assert!(taken(true).is_empty());
    }

    #[test]
    fn node_ports_forward_to_all_endpoints_and_cluster_ips_are_skipped() {
        let fields = json!({"clusterIP": "10.43.0.7", "nodePort": 30080, "type": "NodePort",
            "externalTrafficPolicy": "Local"});
        let web = ("web", spec(fields), &[("ready", "10.42.1.5"), ("local", "10.42.0.5")][..]);
        let inner =
            ("inner", spec(json!({"clusterIP": "10.43.0.8"})), &[("ready", "10.42.1.6")][..]);
        let empty = ("empty", spec(json!({"clusterIP": "10.43.0.9", "nodePort": 30081})), &[][..]);
        let ways = forwards(&services(&[web, inner, empty]), &NodeInfo::default());
        let to = ["10.42.0.5:8080", "10.42.1.5:8080"].map(|to| to.parse().unwrap()).to_vec();
        let way = Forward { at: None, to, is_sticky: false };
        assert_eq!(ways, Forwards::from([((Protocol::Tcp, 30080), vec![way])]));
    }
}
