//! Published ports. A port on all addresses belongs to a load balancer. A port on one address is a host port, so that
//! `127.0.0.1` is never reachable from elsewhere.

use crate::labels::PublishedPort;
use crate::model::{NetworkMode, Port, Protocol};
use crate::names;
use crate::object::{Metadata, compact};
use crate::planner::{Member, Planner};
use crate::report::Key;
use rkube_api::extensions::balancer::{ALWAYS, CLIENT_ADDRESSES, UNLESS_SHARED};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The ports that are chosen when the file names none. They are above the node ports of Kubernetes, and above the ports
/// from which Linux makes outgoing connections.
const CHOSEN_PORTS: RangeInclusive<u16> = 61000..=65535;

/// The limit for one service, which keeps its objects and the rules of each node small.
const MAX_PORTS: usize = 1024;

/// A published port with its entry in the file.
pub(crate) struct Binding {
    pub port: PublishedPort,
    entry: Port,
    is_shared: bool,
}

/// An entry of `ports`, parsed.
struct Request<'a> {
    service: &'a str,
    key: Key<'a>,
    entry: &'a Port,
    host_ip: Option<IpAddr>,
    range: RangeInclusive<u16>,
}

impl Planner<'_> {
    /// The published ports of all services, by service.
    pub fn publish_all(&self) -> BTreeMap<String, Vec<Binding>> {
        let members = Vec::from_iter(self.model.services.keys().map(|name| self.member(name)));
        self.publish(&members, &BTreeSet::new())
    }

    /// Assigns ports, none of them from `avoided` unless the file names it.
    pub fn publish(
        &self,
        members: &[Member],
        avoided: &BTreeSet<(u16, Protocol)>,
    ) -> BTreeMap<String, Vec<Binding>> {
        let mut requests = Vec::from_iter(members.iter().flat_map(|member| self.requests(member)));
        let earlier = |request: &Request| {
            let ports = self.inputs.allocated_ports.get(request.service).into_iter().flatten();
            let fitting = ports.filter(|p| {
                **p == request.port(p.published) && request.range.contains(&p.published)
            });
            Vec::from_iter(
                fitting
                    .map(|port| port.published)
                    .filter(|n| !avoided.contains(&(*n, request.entry.protocol))),
            )
        };
        // Fixed ports come first, then those that were chosen before, so that a new choice displaces neither.
        requests.sort_by_key(|request| (request.range.len() > 1, earlier(request).is_empty()));

        let mut users = BTreeMap::<(u16, Protocol), Vec<(PublishedPort, &str)>>::new();
        let mut by_service = BTreeMap::<String, Vec<Binding>>::new();
        for request in requests {
            let protocol = request.entry.protocol;
            let is_unused = |number: &u16| !users.contains_key(&(*number, protocol));
            let is_free = |number: &u16| {
                [avoided, &self.inputs.taken_ports]
                    .iter()
                    .all(|set| !set.contains(&(*number, protocol)))
            };
            let fresh = request.candidates(&self.model.name).filter(is_free);
            let number = match request.range.len() {
                1 => Some(*request.range.start()),
                _ => earlier(&request).into_iter().chain(fresh).find(is_unused),
            };
            let Some(port) = number.map(|number| request.port(number)) else {
                request.key.reject("every port of the range is in use");
                continue;
            };
            let others = users.entry((port.published, protocol)).or_default();
            let conflicts = |(other, service): &&(PublishedPort, &str)| {
                let is_own = *service == request.service;
                other.overlaps(&port)
                    && (is_own || self.inputs.starts_both(service, request.service))
            };
            match others.iter().find(conflicts) {
                // One entry for `0.0.0.0` and one for `::`.
                Some(same) if *same == (port, request.service) => {}
                Some((_, service)) => request.key.reject(format!(
                    "the service {service:?} also publishes port {}/{protocol}; choose another",
                    port.published
                )),
                None => {
                    others.push((port, request.service));
                    let is_shared = self.model.services[request.service].extension.share_ports;
                    let binding = Binding { port, entry: request.entry.clone(), is_shared };
                    by_service.entry(request.service.into()).or_default().push(binding);
                }
            }
        }
        by_service.values_mut().for_each(|bindings| bindings.sort_by_key(|binding| binding.port));
        by_service
    }

    fn requests<'m>(&self, member: &Member<'m>) -> Vec<Request<'m>> {
        let key = member.key.at("ports");
        match member.service.network_mode() {
            _ if member.service.ports.is_empty() => {}
            NetworkMode::Host => {
                key.warn("with `network_mode: host`, the service is reachable at its target ports")
            }
            NetworkMode::Service(owner) => {
                key.reject(format!(
                    "the service has no network of its own; publish the ports on {owner:?}"
                ));
            }
            _ if self.model.is_isolated(member.service) => {
                key.warn("ignored, as in Docker: the service has no network that is not internal");
            }
            _ if member.service.ports.len() > MAX_PORTS => key.reject(format!(
                "a service can publish at most {MAX_PORTS} ports; use `network_mode: host`"
            )),
            _ => {
                let balanced = member.service.ports.iter().filter(|port| port.host_ip.is_none());
                if BTreeSet::from_iter(balanced.map(is_host_mode)).len() > 1 {
                    key.warn("`mode: host` applies to all ports of the service");
                }
                let entries = member.key.items("ports", &member.service.ports).into_iter();
                return entries
                    .filter_map(|(key, entry)| Request::parse(member.name, key, entry))
                    .collect();
            }
        }
        Vec::new()
    }

    /// The load balancer for the pods with the label `selector`, and the policy that admits every client to its ports.
    pub fn publishing_objects(
        &self,
        name: &str,
        metadata: &Metadata,
        selector: (&str, &str),
        bindings: &[Binding],
    ) -> Vec<Value> {
        let name = names::published(name);
        let selector = json!({selector.0: selector.1});
        let mut objects = Vec::new();
        let mut port_names = BTreeSet::new();
        let balanced = bindings.iter().filter(|binding| binding.port.host_ip.is_none());
        let is_shared = balanced.clone().any(|binding| binding.is_shared);
        let is_local = balanced.clone().any(|binding| is_host_mode(&binding.entry));
        let ports = Vec::from_iter(balanced.map(|Binding { port, entry, .. }| {
            let given = entry
                .name
                .clone()
                .filter(|n| names::label_value(n) == *n && port_names.insert(n.clone()));
            compact(json!({
                "name": given.unwrap_or_else(|| format!("{}-{}", port.protocol, port.published)),
                "port": port.published,
                "targetPort": port.target,
                "protocol": port.protocol.as_str(),
                "appProtocol": entry.app_protocol,
            }))
        }));
        if !ports.is_empty() {
            let mut spec = json!({
                "type": "LoadBalancer",
                "allocateLoadBalancerNodePorts": false,
                "publishNotReadyAddresses": true,
                "selector": selector,
                "ports": ports,
            });
            if is_local {
                spec["externalTrafficPolicy"] = "Local".into();
            }
            let addresses = if is_shared { UNLESS_SHARED } else { ALWAYS };
            let metadata = metadata.clone().annotation(CLIENT_ADDRESSES, addresses);
            objects.push(self.object("Service", &name, &metadata, json!({"spec": spec})));
        }
        // Connections to a loopback address come from the pod's node, which no policy blocks.
        let public = bindings
            .iter()
            .map(|b| b.port)
            .filter(|p| !p.host_ip.is_some_and(|ip| ip.is_loopback()));
        let targets = BTreeSet::from_iter(public.map(|port| (port.target, port.protocol.as_str())));
        if !targets.is_empty() {
            let ports =
                targets.iter().map(|(port, protocol)| json!({"port": port, "protocol": protocol}));
            let spec = json!({
                "podSelector": {"matchLabels": selector},
                "policyTypes": ["Ingress"],
                "ingress": [{"ports": Vec::from_iter(ports)}],
            });
            objects.push(self.object("NetworkPolicy", &name, metadata, json!({"spec": spec})));
        }
        objects
    }
}

impl<'a> Request<'a> {
    fn parse(service: &'a str, key: Key<'a>, entry: &'a Port) -> Option<Self> {
        if !matches!(entry.mode.as_deref(), None | Some("ingress" | "host")) {
            key.at("mode").reject("expected `ingress` or `host`");
        }
        let range = match entry.published.as_deref() {
            None | Some("" | "0") => Some(CHOSEN_PORTS),
            Some(text) => parse_range(text),
        };
        let range = match range {
            Some(range) if entry.target > 0 => range,
            _ => {
                key.reject("expected ports between 1 and 65535");
                return None;
            }
        };
        let Ok(host_ip) = entry.address() else {
            key.reject("`host_ip` is not an IP address");
            return None;
        };
        Some(Request { service, key, entry, host_ip, range })
    }

    fn port(&self, published: u16) -> PublishedPort {
        let Port { target, protocol, .. } = *self.entry;
        PublishedPort { target, published, protocol, host_ip: self.host_ip }
    }

    /// The ports of the range. Without a range in the file, a hash selects the first, so that projects rarely collide.
    fn candidates(&self, project: &str) -> impl Iterator<Item = u16> + use<> {
        let hash = names::digest(format!("{project} {} {}", self.service, self.entry.target), 4);
        let offset = usize::from_str_radix(&hash, 16).unwrap_or_default() % CHOSEN_PORTS.len();
        let skipped = if self.range == CHOSEN_PORTS { offset } else { 0 };
        self.range.clone().cycle().skip(skipped).take(self.range.len())
    }
}

fn is_host_mode(entry: &Port) -> bool {
    entry.mode.as_deref() == Some("host")
}

/// Parses `PORT[-PORT]`.
fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
        .filter(|range| !range.is_empty() && *range.start() > 0)
}

/// A container's `ports`: its host ports, and for the reader, its other declared ports. On the host's network these
/// are host ports as well, which the scheduler reserves and `rkube up` forwards.
pub(crate) fn container_ports(member: &Member, bindings: &[Binding]) -> Vec<Value> {
    let service = member.service;
    let mut declared =
        BTreeSet::from_iter(service.ports.iter().map(|port| (port.target, port.protocol)));
    for (key, entry) in member.key.items("expose", &service.expose) {
        let (range, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
        match (parse_range(range), Protocol::deserialize(json!(protocol))) {
            (Some(range), Ok(protocol)) => {
                declared.extend(range.take(MAX_PORTS).map(|port| (port, protocol)))
            }
            _ => key.reject("expected PORT[-PORT][/PROTOCOL]"),
        }
    }
    if member.is_one_off {
        declared.clear();
    }
    let mut ports = Vec::new();
    for port in bindings.iter().map(|binding| binding.port).filter(|port| port.host_ip.is_some()) {
        declared.remove(&(port.target, port.protocol));
        ports.push(json!({
            "containerPort": port.target,
            "protocol": port.protocol.as_str(),
            "hostPort": port.published,
            "hostIP": port.host_ip,
        }));
    }
    let plain = |(port, protocol): (u16, Protocol)| json!({"containerPort": port, "protocol": protocol.as_str()});
    ports.extend(declared.into_iter().map(plain));
    ports
}
