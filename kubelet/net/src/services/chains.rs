//! Builds the nftables chains for each Service port, and the map elements that jump to them.

use super::ruleset::Ruleset;
use super::selection::{EndpointAddr, select_endpoints};
use super::{Name, NodeInfo, Port, Service, Services, Target};
use crate::family::FamilyKeywords;
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

/// The verdict map from address, protocol and port to a chain.
pub(super) const ADDRESSES: &str = "addresses";
/// The verdict map from protocol and node port to a chain.
pub(super) const NODE_PORTS: &str = "node-ports";
/// The verdict map from protocol and port to a chain, for Services that use this node as their load balancer.
pub(super) const BALANCERS: &str = "balancers";
/// Leaves a port to the local process that listens on it.
pub(super) const UNLESS_TAKEN: &str = "socket wildcard <= 1 return";

/// Up to this many endpoints get one rule each. A map selects an endpoint in a single step, but the kernel creates maps
/// more slowly the more it has: with one for each of 10,000 Services, loading a table takes ten times as long.
const MAX_INLINE_ENDPOINTS: usize = 16;

/// The rules that execute one of these actions, each with the same probability.
fn one_of(actions: impl ExactSizeIterator<Item = String>) -> String {
    let rules = (1..=actions.len()).rev().zip(actions).map(|(left, action)| match left {
        1 => format!("{action}\n"),
        _ => format!("numgen random mod {left} 0 {action}\n"),
    });
    rules.collect()
}

/// Builds the rules for one Service port.
struct PortBuilder<'a> {
    services: &'a Services,
    here: &'a NodeInfo,
    name: &'a Name,
    service: &'a Service,
    port: &'a Port,
    family: Family,
}

impl PortBuilder<'_> {
    fn chain(&self, prefix: &str) -> String {
        let (namespace, name) = self.name;
        format!("{prefix}/{namespace}/{name}/{}/{}", self.port.protocol.name(), self.port.port)
    }

    fn endpoints(&self, local: bool) -> Vec<EndpointAddr> {
        select_endpoints(self.services, self.name, self.port, self.family, self.here, local)
    }

    /// Adds a chain that selects one of these endpoints, after the rules in `first`.
    fn add(&self, rules: &mut Ruleset, chain: &str, first: String, places: &[EndpointAddr]) {
        let choice = match self.service.affinity {
            Some(seconds) => self.sticky(rules, chain, places, seconds),
            None if places.len() <= MAX_INLINE_ENDPOINTS => {
                one_of(places.iter().map(|place| self.dnat(*place)))
            }
            None => self.by_map(places),
        };
        rules.chains.insert(chain.into(), first + &choice);
    }

    fn dnat(&self, place: EndpointAddr) -> String {
        format!("meta l4proto {} dnat to {}", self.port.protocol.name(), SocketAddr::from(place))
    }

    fn by_map(&self, places: &[EndpointAddr]) -> String {
        let (protocol, ip, count) = (self.port.protocol.name(), self.family.word(), places.len());
        let places =
            places.iter().enumerate().map(|(i, (ip, port))| format!("{i} : {ip} . {port}"));
        let places = places.collect::<Vec<_>>().join(", ");
        format!(
            "meta l4proto {protocol} dnat {ip} to numgen random mod {count} map {{ {places} }}\n"
        )
    }

    /// The rules for session affinity. Each endpoint gets a chain and a set of its clients.
    fn sticky(
        &self,
        rules: &mut Ruleset,
        chain: &str,
        places: &[EndpointAddr],
        seconds: u32,
    ) -> String {
        let ip = self.family.word();
        let (mut known, mut choices) = (String::new(), Vec::new());
        for place @ (address, port) in places {
            // Names must not contain colons.
            let own = format!("{chain}/{address}/{port}").replace(':', "_");
            let clients = format!("clients-{own}");
            let _ = writeln!(known, "{ip} saddr @{clients} goto {own}");
            choices.push(format!("goto {own}"));
            let lead = format!("update @{clients} {{ {ip} saddr }}\n{}\n", self.dnat(*place));
            rules.chains.insert(own, lead);
            rules.sets.insert(clients, (self.family, seconds));
        }
        known + &one_of(choices.into_iter())
    }

    fn is_exposed(&self) -> bool {
        let Service { external, balancer, .. } = self.service;
        self.port.node_port.is_some()
            || !external.is_empty()
            || !balancer.is_empty()
            || self.service.is_balanced_by(self.here)
    }

    /// The chain for external traffic. Traffic from pods and from the node itself counts as internal at any address, so
    /// `externalTrafficPolicy: Local` does not apply to it.
    fn outside(&self, rules: &mut Ruleset, all: &[EndpointAddr]) -> String {
        let Service { internal_local, external_local, .. } = self.service;
        if !external_local && !internal_local {
            return self.chain("service");
        }
        let external = self.chain("external");
        if !external_local {
            self.add(rules, &external, String::new(), all);
            return external;
        }
        let everywhere = match internal_local {
            true => self.chain("cluster"),
            false => self.chain("service"),
        };
        if *internal_local {
            self.add(rules, &everywhere, String::new(), all);
        }
        let ip = self.family.word();
        let inside =
            format!("{ip} saddr @pods goto {everywhere}\nfib saddr type local goto {everywhere}\n");
        self.add(rules, &external, inside, &self.endpoints(true));
        external
    }

    /// The chain for load balancer traffic: it continues to `to` for the allowed source ranges.
    fn balanced(&self, rules: &mut Ruleset, to: String) -> String {
        if self.service.sources.is_empty() {
            return to;
        }
        let chain = self.chain("allowed");
        let ranges = self.service.sources.iter().copied().filter(|r| r.family() == self.family);
        // The kernel rejects overlapping ranges.
        let ranges = IpNet::aggregate(&ranges.collect());
        let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
        let text = match ranges.is_empty() {
            true => "drop\n".into(),
            false => format!(
                "{} saddr != {{ {} }} drop\ngoto {to}\n",
                self.family.word(),
                ranges.join(", ")
            ),
        };
        rules.chains.insert(chain.clone(), text);
        chain
    }
}

fn add_port(rules: &mut Ruleset, builder: &PortBuilder) {
    let PortBuilder { service, port, family, .. } = builder;
    let Target::Address(own) = service.target else { return };
    let Some(address) = own.get(*family) else { return };
    let is_ours = |address: &&IpAddr| address.family() == *family;
    let protocol = port.protocol.name();
    let all = builder.endpoints(false);
    let inside = if service.internal_local { builder.endpoints(true) } else { all.clone() };
    let at = |address: IpAddr| (ADDRESSES, format!("{address} . {protocol} . {}", port.port));
    if !inside.is_empty() {
        let chain = builder.chain("service");
        builder.add(rules, &chain, String::new(), &inside);
        rules.elements.insert(at(address), chain);
    }
    if all.is_empty() || !builder.is_exposed() {
        return;
    }
    let outside = builder.outside(rules, &all);
    if let Some(node_port) = port.node_port {
        let key = format!("{protocol} . {node_port}");
        rules.elements.insert((NODE_PORTS, key), outside.clone());
    }
    for address in service.external.iter().filter(is_ours) {
        rules.elements.entry(at(*address)).or_insert_with(|| outside.clone());
    }
    let is_balanced = service.is_balanced_by(builder.here);
    if service.balancer.is_empty() && !is_balanced {
        return;
    }
    let balanced = builder.balanced(rules, outside);
    for address in service.balancer.iter().filter(is_ours) {
        rules.elements.entry(at(*address)).or_insert_with(|| balanced.clone());
    }
    if is_balanced {
        let chain = builder.chain("balancer");
        let text = format!("{UNLESS_TAKEN}\ngoto {balanced}\n");
        rules.chains.insert(chain.clone(), text);
        rules.elements.insert((BALANCERS, format!("{protocol} . {}", port.port)), chain);
    }
}

/// The rules that these Services need on this node, for one IP family.
pub fn rules(services: &Services, here: &NodeInfo, family: Family) -> Ruleset {
    let mut rules = Ruleset::default();
    for (name, service) in services.iter().filter(|(_, service)| !service.foreign_proxy) {
        for port in &service.ports {
            add_port(&mut rules, &PortBuilder { services, here, name, service, port, family });
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::super::testing::{services, spec};
    use super::*;
    use serde_json::{Value, json};

    fn of(spec: Value, endpoints: &[(&str, &str)]) -> Ruleset {
        rules(&services(&[("web", spec, endpoints)]), &here(), Family::V4)
    }

    fn here() -> NodeInfo {
        NodeInfo {
            name: "n1".into(),
            addresses: vec!["10.0.0.1".parse().unwrap()],
            ..NodeInfo::default()
        }
    }

    #[test]
    fn connection_goes_to_a_random_endpoint() {
        let rules = of(
            spec(json!({"clusterIP": "10.43.0.7", "nodePort": 30080})),
            &[("ready", "10.42.1.5"), ("local", "10.42.0.5"), ("ending", "10.42.1.6")],
        );
        let chain = "service/shop/web/tcp/80";
        assert_eq!(
            rules.chains[chain],
            "numgen random mod 2 0 meta l4proto tcp dnat to 10.42.0.5:8080\n\
             meta l4proto tcp dnat to 10.42.1.5:8080\n"
        );
        let element = |map, key: &str| rules.elements[&(map, key.to_owned())].as_str();
        assert_eq!(element(ADDRESSES, "10.43.0.7 . tcp . 80"), chain);
        assert_eq!(element(NODE_PORTS, "tcp . 30080"), chain);
    }

    #[test]
    fn service_without_endpoints_has_no_rules() {
        let spec = spec(json!({"clusterIP": "10.43.0.7", "nodePort": 30080}));
        assert_eq!(of(spec, &[]), Ruleset::default());
    }

    #[test]
    fn terminating_endpoint_is_used_if_none_is_ready() {
        let rules = of(spec(json!({"clusterIP": "10.43.0.7"})), &[("ending", "10.42.1.6")]);
        assert!(rules.chains["service/shop/web/tcp/80"].contains("10.42.1.6:8080"));
    }

    #[test]
    fn local_traffic_policy_uses_only_local_endpoints() {
        let fields = json!({"clusterIP": "10.43.0.7", "nodePort": 30080, "type": "NodePort",
            "externalTrafficPolicy": "Local"});
        let rules = of(spec(fields), &[("ready", "10.42.1.5"), ("local", "10.42.0.5")]);
        let outside = &rules.chains["external/shop/web/tcp/80"];
        // Traffic from pods and from the node itself goes to all endpoints.
        let everywhere = "service/shop/web/tcp/80";
        assert_eq!(
            *outside,
            format!(
                "ip saddr @pods goto {everywhere}\nfib saddr type local goto {everywhere}\n\
                 meta l4proto tcp dnat to 10.42.0.5:8080\n"
            )
        );
        assert!(rules.chains["service/shop/web/tcp/80"].contains("mod 2"));
    }

    #[test]
    fn affinity_remembers_clients_for_each_endpoint() {
        let fields = json!({"clusterIP": "10.43.0.7", "sessionAffinity": "ClientIP"});
        let rules = of(spec(fields), &[("ready", "10.42.1.5"), ("ready", "10.42.1.6")]);
        let chain = "service/shop/web/tcp/80";
        let text = &rules.chains[chain];
        assert!(text.starts_with(&format!("ip saddr @clients-{chain}/10.42.1.5/8080 goto ")));
        assert!(
            rules.chains[&format!("{chain}/10.42.1.6/8080")].ends_with("dnat to 10.42.1.6:8080\n")
        );
        assert_eq!(rules.sets.len(), 2);
        assert!(rules.sets.values().all(|(_, seconds)| *seconds == 10_800));
    }

    #[test]
    fn external_ips_get_rules_and_headless_services_do_not() {
        let fields = json!({"clusterIP": "10.43.0.7", "externalIPs": ["192.0.2.1"]});
        let rules = of(spec(fields), &[("ready", "10.42.1.5")]);
        assert!(rules.elements.contains_key(&(ADDRESSES, "192.0.2.1 . tcp . 80".into())));
        assert_eq!(
            of(spec(json!({"clusterIP": "None"})), &[("ready", "10.42.1.5")]),
            Ruleset::default()
        );
    }

    /// The rules for a LoadBalancer Service with this entry in its status.
    fn balanced(fields: Value, entry: Value) -> Ruleset {
        let mut all = services(&[(
            "web",
            spec(json!({"clusterIP": "10.43.0.7"})),
            &[("ready", "10.42.1.5")],
        )]);
        let mut fields = spec(fields);
        fields["clusterIP"] = "10.43.0.7".into();
        let service = json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": fields,
            "status": {"loadBalancer": {"ingress": [entry]}}});
        all.apply_service(&serde_json::from_value(service).unwrap());
        rules(&all, &here(), Family::V4)
    }

    #[test]
    fn balancer_port_is_forwarded_unless_a_process_listens() {
        let rules = balanced(json!({}), json!({"ip": "10.0.0.1", "ipMode": "Proxy"}));
        let chain = &rules.elements[&(BALANCERS, "tcp . 80".into())];
        assert_eq!(
            rules.chains[chain],
            "socket wildcard <= 1 return\ngoto service/shop/web/tcp/80\n"
        );
        // The address itself gets no rule: each node handles its own port.
        assert!(!rules.elements.contains_key(&(ADDRESSES, "10.0.0.1 . tcp . 80".into())));
        let other = balanced(json!({}), json!({"ip": "10.0.0.2", "ipMode": "Proxy"}));
        assert!(other.elements.keys().all(|(map, _)| *map != BALANCERS));
    }

    #[test]
    fn balancer_enforces_source_ranges() {
        let ranges =
            json!({"loadBalancerSourceRanges": ["192.0.2.0/25", "192.0.2.0/24", "2001:db8::/32"]});
        let rules = balanced(ranges, json!({"ip": "198.51.100.1"}));
        let chain = &rules.elements[&(ADDRESSES, "198.51.100.1 . tcp . 80".into())];
        assert_eq!(
            rules.chains[chain],
            "ip saddr != { 192.0.2.0/24 } drop\ngoto service/shop/web/tcp/80\n"
        );
        let others = json!({"loadBalancerSourceRanges": ["2001:db8::/32"]});
        let rules = balanced(others, json!({"ip": "10.0.0.1", "ipMode": "Proxy"}));
        assert_eq!(rules.chains["allowed/shop/web/tcp/80"], "drop\n");
        assert!(
            rules.chains["balancer/shop/web/tcp/80"].ends_with("goto allowed/shop/web/tcp/80\n")
        );
    }

    #[test]
    fn each_ip_family_uses_its_own_endpoints() {
        let fields = json!({"clusterIPs": ["10.43.0.7", "fd43::7"], "externalIPs": ["192.0.2.1"]});
        let all =
            services(&[("web", spec(fields), &[("ready", "10.42.1.5"), ("ready", "fd42::5")])]);
        let rules = rules(&all, &here(), Family::V6);
        assert_eq!(
            rules.chains["service/shop/web/tcp/80"],
            "meta l4proto tcp dnat to [fd42::5]:8080\n"
        );
        assert_eq!(
            Vec::from_iter(rules.elements.into_keys()),
            [(ADDRESSES, "fd43::7 . tcp . 80".into())]
        );
    }
}
