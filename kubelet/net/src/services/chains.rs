//! Builds the rules of one Service: what happens to a connection to each of its frontends.
//!
//! A frontend that only selects among a few endpoints uses [`super::slots`]. Any other frontend is an element of a
//! verdict map, which leads to chains of the Service.

use super::ruleset::Ruleset;
use super::selection::{EndpointAddr, select_endpoints};
use super::slots::{Frontend, SLOTS, one_of};
use super::{Name, NodeInfo, Port, Service, Services, Target};
use crate::client_tunnel::REQUEST_MARK;
use crate::family::FamilyKeywords;
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

/// The verdict map from address, protocol and port to a chain.
pub(super) const ADDRESSES: &str = "addresses";
/// The verdict map from protocol and node port to a chain.
pub(super) const NODE_PORTS: &str = "node-ports";
/// The verdict map from protocol and port to a chain, for Services that use this node as their load balancer.
pub(super) const BALANCERS: &str = "balancers";
/// Leaves a port to the local process that listens on it. Unlike `wildcard`, the key `transparent` also matches the socket
/// in TIME_WAIT that the lookup finds if a client reuses its port.
pub(super) const UNLESS_TAKEN: &str = "socket transparent <= 1 return";

/// Up to this many endpoints get one rule each in a chain. A map selects an endpoint in a single step, but the kernel
/// creates maps more slowly the more it has.
const MAX_INLINE_ENDPOINTS: usize = 16;

/// A frontend, and the verdict map for its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub map: &'static str,
    pub frontend: Frontend,
}

/// How a Service obtained a frontend, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// The control plane allocated the frontend.
    Allocated,
    /// The frontend is at an external IP or a load balancer IP, which any Service may name.
    External,
}

/// What happens to a connection to a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The connection goes to one of at most [`SLOTS`] endpoints.
    Slots(Vec<EndpointAddr>),
    /// A chain of the Service decides.
    Goto(String),
}

/// The rules of one Service.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceRules {
    /// The Service's chains and sets.
    pub own: Ruleset,
    pub actions: BTreeMap<(Key, Claim), Action>,
}

impl ServiceRules {
    /// Whether the Service uses this node as its load balancer.
    pub fn has_balancer(&self) -> bool {
        self.actions.keys().any(|(key, _)| key.map == BALANCERS)
    }

    pub fn remove_balancer(&mut self) {
        self.actions.retain(|(key, _), _| key.map != BALANCERS);
        self.own.chains.retain(|_, rules| !rules.starts_with(UNLESS_TAKEN));
    }
}

/// The next step for a connection.
#[derive(Clone)]
enum Step<'a> {
    /// One of these endpoints is selected. The text is the prefix of the chain's name, if a chain is needed.
    Select(&'static str, &'a [EndpointAddr]),
    Goto(String),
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

    /// The chain that executes a step, which is added if necessary.
    fn chain_for(&self, rules: &mut Ruleset, step: &Step) -> String {
        match step {
            Step::Goto(chain) => chain.clone(),
            Step::Select(prefix, places) => {
                let chain = self.chain(prefix);
                if !rules.chains.contains_key(&chain) {
                    self.add(rules, &chain, String::new(), places);
                }
                chain
            }
        }
    }

    /// Makes `step` the first step for a frontend, unless the Service has one already.
    fn serve(&self, rules: &mut ServiceRules, key: Key, claim: Claim, step: &Step) {
        rules.actions.entry((key, claim)).or_insert_with(|| match step {
            Step::Select(_, places) if self.service.affinity.is_none() && places.len() <= SLOTS => {
                Action::Slots(places.to_vec())
            }
            _ => Action::Goto(self.chain_for(&mut rules.own, step)),
        });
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
        let protocol = self.port.protocol.name();
        let ip = self.family.word();
        let count = places.len();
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
        let mut known = String::new();
        let mut choices = Vec::new();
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

    /// The step for external traffic. Traffic from pods and from the node itself counts as internal at any address, so
    /// `externalTrafficPolicy: Local` does not apply to it.
    fn outside<'a>(&self, rules: &mut Ruleset, all: &'a [EndpointAddr]) -> Step<'a> {
        let Service { internal_local, external_local, keeps_client_addresses, .. } = self.service;
        let everywhere = Step::Select(if *internal_local { "cluster" } else { "service" }, all);
        if !external_local && !keeps_client_addresses {
            return everywhere;
        }
        let everywhere = self.chain_for(rules, &everywhere);
        let ip = self.family.word();
        let inside =
            format!("{ip} saddr @pods goto {everywhere}\nfib saddr type local goto {everywhere}\n");
        let external = self.chain("external");
        if *external_local {
            self.add(rules, &external, inside, &self.endpoints(true));
        } else {
            let tunneled = format!("ct mark set {REQUEST_MARK} goto {everywhere}\n");
            rules.chains.insert(external.clone(), inside + &tunneled);
        }
        Step::Goto(external)
    }

    /// The step for load balancer traffic: it continues to `to` for the allowed source ranges.
    fn balanced<'a>(&self, rules: &mut Ruleset, to: Step<'a>) -> Step<'a> {
        if self.service.sources.is_empty() {
            return to;
        }
        let chain = self.chain("allowed");
        let ranges = self.service.sources.iter().copied().filter(|r| r.family() == self.family);
        // The kernel rejects overlapping ranges.
        let ranges = IpNet::aggregate(&ranges.collect());
        let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
        let text = if ranges.is_empty() {
            "drop\n".into()
        } else {
            format!(
                "{} saddr != {{ {} }} drop\ngoto {}\n",
                self.family.word(),
                ranges.join(", "),
                self.chain_for(rules, &to)
            )
        };
        rules.chains.insert(chain.clone(), text);
        Step::Goto(chain)
    }
}

fn add_port(rules: &mut ServiceRules, builder: &PortBuilder) {
    let PortBuilder { service, port, family, .. } = builder;
    let Target::Address(own) = service.target else { return };
    let Some(address) = own.get(*family) else { return };
    let is_ours = |address: &&IpAddr| address.family() == *family;
    let protocol = port.protocol;
    let key = |map, address, port| Key { map, frontend: Frontend { address, protocol, port } };
    let at = |address: IpAddr| key(ADDRESSES, Some(address), port.port);
    let all = builder.endpoints(false);
    let inside = if service.internal_local { builder.endpoints(true) } else { all.clone() };
    if !inside.is_empty() {
        builder.serve(rules, at(address), Claim::Allocated, &Step::Select("service", &inside));
    }
    if all.is_empty() || !builder.is_exposed() {
        return;
    }
    let outside = builder.outside(&mut rules.own, &all);
    if let Some(node_port) = port.node_port {
        builder.serve(rules, key(NODE_PORTS, None, node_port), Claim::Allocated, &outside);
    }
    for address in service.external.iter().filter(is_ours) {
        builder.serve(rules, at(*address), Claim::External, &outside);
    }
    let is_balanced = service.is_balanced_by(builder.here);
    if service.balancer.is_empty() && !is_balanced {
        return;
    }
    let balanced = builder.balanced(&mut rules.own, outside);
    for address in service.balancer.iter().filter(is_ours) {
        builder.serve(rules, at(*address), Claim::External, &balanced);
    }
    if is_balanced {
        let chain = builder.chain("balancer");
        let text =
            format!("{UNLESS_TAKEN}\ngoto {}\n", builder.chain_for(&mut rules.own, &balanced));
        rules.own.chains.insert(chain.clone(), text);
        builder.serve(rules, key(BALANCERS, None, port.port), Claim::Allocated, &Step::Goto(chain));
    }
}

/// The rules that a Service needs on this node, for one IP family. A Service that does not exist needs none.
pub(super) fn rules(
    services: &Services,
    name: &Name,
    here: &NodeInfo,
    family: Family,
) -> ServiceRules {
    let mut rules = ServiceRules::default();
    if let Some(service) = services.get(name).filter(|service| !service.foreign_proxy) {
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

    fn of(spec: Value, endpoints: &[(&str, &str)]) -> ServiceRules {
        of_web(&services(&[("web", spec, endpoints)]), Family::V4)
    }

    fn of_web(all: &Services, family: Family) -> ServiceRules {
        rules(all, &("shop".into(), "web".into()), &here(), family)
    }

    /// The endpoints or the chain of a frontend.
    fn action(rules: &ServiceRules, map: &str, frontend: &str) -> Option<String> {
        let is_wanted = |key: &Key| key.map == map && key.frontend.to_string() == frontend;
        Some(match rules.actions.iter().find(|((key, _), _)| is_wanted(key))?.1 {
            Action::Goto(chain) => chain.clone(),
            Action::Slots(all) => {
                Vec::from_iter(all.iter().map(|to| SocketAddr::from(*to).to_string())).join(" ")
            }
        })
    }

    fn here() -> NodeInfo {
        NodeInfo {
            name: "n1".into(),
            addresses: vec!["10.0.0.1".parse().unwrap()],
            ..NodeInfo::default()
        }
    }

    #[test]
    fn service_with_few_endpoints_needs_no_chain() {
        let rules = of(
            spec(json!({"clusterIP": "10.43.0.7", "nodePort": 30080})),
            &[("ready", "10.42.1.5"), ("local", "10.42.0.5"), ("ending", "10.42.1.6")],
        );
        let ready = "10.42.0.5:8080 10.42.1.5:8080";
        assert_eq!(action(&rules, ADDRESSES, "10.43.0.7 . tcp . 80").unwrap(), ready);
        assert_eq!(action(&rules, NODE_PORTS, "tcp . 30080").unwrap(), ready);
        assert_eq!(rules.own, Ruleset::default());
    }

    #[test]
    fn service_without_endpoints_has_no_rules() {
        let spec = spec(json!({"clusterIP": "10.43.0.7", "nodePort": 30080}));
        assert_eq!(of(spec, &[]), ServiceRules::default());
    }

    #[test]
    fn terminating_endpoint_is_used_if_none_is_ready() {
        let rules = of(spec(json!({"clusterIP": "10.43.0.7"})), &[("ending", "10.42.1.6")]);
        assert_eq!(action(&rules, ADDRESSES, "10.43.0.7 . tcp . 80").unwrap(), "10.42.1.6:8080");
    }

    #[test]
    fn local_traffic_policy_uses_only_local_endpoints() {
        let fields = json!({"clusterIP": "10.43.0.7", "nodePort": 30080, "type": "NodePort",
            "externalTrafficPolicy": "Local"});
        let rules = of(spec(fields), &[("ready", "10.42.1.5"), ("local", "10.42.0.5")]);
        let outside = &rules.own.chains[&action(&rules, NODE_PORTS, "tcp . 30080").unwrap()];
        // Traffic from pods and from the node itself goes to all endpoints.
        let everywhere = "service/shop/web/tcp/80";
        assert_eq!(
            *outside,
            format!(
                "ip saddr @pods goto {everywhere}\nfib saddr type local goto {everywhere}\n\
                 meta l4proto tcp dnat to 10.42.0.5:8080\n"
            )
        );
        assert_eq!(
            rules.own.chains[everywhere],
            "numgen random mod 2 0 meta l4proto tcp dnat to 10.42.0.5:8080\n\
             meta l4proto tcp dnat to 10.42.1.5:8080\n"
        );
    }

    #[test]
    fn affinity_remembers_clients_for_each_endpoint() {
        let fields = json!({"clusterIP": "10.43.0.7", "sessionAffinity": "ClientIP"});
        let rules = of(spec(fields), &[("ready", "10.42.1.5"), ("ready", "10.42.1.6")]).own;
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
        assert_eq!(action(&rules, ADDRESSES, "192.0.2.1 . tcp . 80").unwrap(), "10.42.1.5:8080");
        assert_eq!(
            of(spec(json!({"clusterIP": "None"})), &[("ready", "10.42.1.5")]),
            ServiceRules::default()
        );
    }

    /// The rules for a LoadBalancer Service with this entry in its status.
    fn balanced(fields: Value, entry: Value) -> ServiceRules {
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
        of_web(&all, Family::V4)
    }

    #[test]
    fn balancer_port_is_forwarded_unless_a_process_listens() {
        let rules = balanced(json!({}), json!({"ip": "10.0.0.1", "ipMode": "Proxy"}));
        let chain = &action(&rules, BALANCERS, "tcp . 80").unwrap();
        assert_eq!(
            rules.own.chains[chain],
            "socket transparent <= 1 return\ngoto service/shop/web/tcp/80\n"
        );
        // The address itself gets no rule: each node handles its own port.
        assert_eq!(action(&rules, ADDRESSES, "10.0.0.1 . tcp . 80"), None);
        let other = balanced(json!({}), json!({"ip": "10.0.0.2", "ipMode": "Proxy"}));
        assert!(!other.has_balancer());
    }

    #[test]
    fn balancer_enforces_source_ranges() {
        let ranges =
            json!({"loadBalancerSourceRanges": ["192.0.2.0/25", "192.0.2.0/24", "2001:db8::/32"]});
        let rules = balanced(ranges, json!({"ip": "198.51.100.1"}));
        let chain = &action(&rules, ADDRESSES, "198.51.100.1 . tcp . 80").unwrap();
        assert_eq!(
            rules.own.chains[chain],
            "ip saddr != { 192.0.2.0/24 } drop\ngoto service/shop/web/tcp/80\n"
        );
        let others = json!({"loadBalancerSourceRanges": ["2001:db8::/32"]});
        let rules = balanced(others, json!({"ip": "10.0.0.1", "ipMode": "Proxy"})).own;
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
        let rules = of_web(&all, Family::V6);
        assert_eq!(action(&rules, ADDRESSES, "fd43::7 . tcp . 80").unwrap(), "[fd42::5]:8080");
        assert_eq!(rules.actions.len(), 1);
    }
}
