//! Networks and names. A network is a label on its pods, a NetworkPolicy for that label, and a scope for DNS aliases.

use crate::model::{Model, Network, NetworkMode, Service};
use crate::object::{Metadata, compact, flag};
use crate::planner::{Member, Planner};
use crate::routes::service_ports;
use crate::{labels, names, network_options};
use rkube_api::extensions::compose::DOCKER_PROJECT;
use rkube_api::extensions::docker::{
    self, NetworkAliases, NetworkScope, PodNetworks, ReplicaNames,
};
use rkube_api::extensions::ownership;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// What follows the name of a project in that of its default network.
const DEFAULT_SUFFIX: &str = "_default";

/// The values of [`labels::ISOLATION`]: the pod reaches only its networks, or nothing.
const INTERNAL: &str = "internal";
const NONE: &str = "none";

/// The prefix of the policy for a network that another project declares `internal`, and may stop declaring so.
const INHERITED_INTERNAL_PREFIX: &str = "joined-internal.";

/// The network of `network_mode: bridge`. No key of a file can have this name.
const BRIDGE: &str = "default bridge";

/// The limit of Kubernetes for a pod's name servers.
const MAX_NAMESERVERS: usize = 3;

/// A network as the cluster sees it.
struct Segment {
    /// The name in the annotations for DNS.
    name: String,
    label: String,
    scope: NetworkScope,
    is_internal: bool,
}

impl Segment {
    /// The peer of a NetworkPolicy that matches the network's pods.
    fn peer(&self) -> Value {
        let mut peer = json!({"podSelector": {"matchLabels": {&self.label: "true"}}});
        if self.scope == NetworkScope::Cluster {
            peer["namespaceSelector"] = json!({});
        }
        peer
    }
}

impl Model {
    /// The networks in use that other projects can join.
    pub fn shared_networks(&self) -> Vec<&Network> {
        let used = BTreeSet::from_iter(self.services.values().flat_map(network_keys));
        let networks = used.into_iter().filter_map(|key| self.networks.get_key_value(key));
        networks
            .filter(|(key, network)| self.is_shared(key, network))
            .map(|(_, network)| network)
            .collect()
    }

    fn is_shared(&self, key: &str, network: &Network) -> bool {
        self.private_key(key, network).is_none()
    }

    /// The key of a network that only one project has, in that project. A container of `docker run` joins such a network
    /// by declaring it with the name and the labels that Docker Compose gives it.
    fn private_key<'a>(&self, key: &'a str, network: &'a Network) -> Option<&'a str> {
        let label = |name: &str| network.labels.get(name).map(String::as_str);
        let of_labels = label(labels::DOCKER_PROJECT).zip(label(labels::DOCKER_NETWORK));
        let (project, key) = match of_labels {
            Some(origin) if self.name == DOCKER_PROJECT => origin,
            _ => (self.name.as_str(), key),
        };
        (!network.external && network.name == format!("{project}_{key}")).then_some(key)
    }

    /// Whether a service's pod has no route to anything but its networks.
    pub(crate) fn is_isolated(&self, service: &Service) -> bool {
        let is_internal = |key: &&str| self.networks.get(*key).is_some_and(Network::is_internal);
        service.network_mode() != NetworkMode::Host && network_keys(service).iter().all(is_internal)
    }
}

impl Planner<'_> {
    fn segment(&self, key: &str) -> Segment {
        let default = Network { name: format!("{}_{key}", self.model.name), ..Network::default() };
        let network = self.model.networks.get(key).unwrap_or(&default);
        let (scope, label) = match self.model.private_key(key, network) {
            Some(key) => (NetworkScope::Namespace, labels::private_network(key)),
            None => (NetworkScope::Cluster, labels::shared_network(&network.name)),
        };
        let is_valid = docker::is_host_name(&network.name);
        let name = if is_valid { network.name.clone() } else { names::hashed(&network.name) };
        Segment { name, label, scope, is_internal: network.is_internal() }
    }

    /// See [`Plan::joined_projects`](crate::Plan::joined_projects).
    pub fn joined_projects(&self) -> Vec<String> {
        let used = BTreeSet::from_iter(
            self.owners().flat_map(|owner| network_keys(&self.model.services[owner])),
        );
        let networks = used.into_iter().filter_map(|key| self.model.networks.get(key));
        let external = networks.filter(|network| network.external);
        let projects = external.filter_map(|network| network.name.strip_suffix(DEFAULT_SUFFIX));
        projects.filter(|project| *project != self.model.name).map(Into::into).collect()
    }

    /// The policies of all networks that a service uses.
    pub fn network_policies(&self) -> Vec<Value> {
        let mut policies = Vec::new();
        let services = Vec::from_iter(self.owners().map(|owner| &self.model.services[owner]));
        for name in BTreeSet::from_iter(services.iter().flat_map(|service| network_keys(service))) {
            let key = self.root.at("networks").at(name);
            let network = self.model.networks.get(name).cloned().unwrap_or_default();
            if !matches!(network.driver.as_deref(), None | Some("default" | "bridge" | "overlay")) {
                key.at("driver").reject("pods have only the cluster's network; remove the key, or use `network_mode: host`");
            }
            network_options::check(&network, &key);
            if network.external && network.name.ends_with(DEFAULT_SUFFIX) {
                key.warn("another project's default network is private; give it another `name` in both projects");
            }
            let mut metadata = self.metadata().with_user_labels(&network.labels, &key.at("labels"));
            let segment = self.segment(name);
            if let Some(address) = network_options::host_binding(&network) {
                metadata = metadata.annotation(ownership::HOST_BINDING, &address.to_string());
            }
            let mut add = |prefix: &str, spec: Value| {
                let name = format!("{prefix}{}", names::label_value(name));
                policies.push(self.object(
                    "NetworkPolicy",
                    &name,
                    &metadata,
                    json!({"spec": spec}),
                ));
            };
            add(
                ownership::NETWORK_PREFIX,
                json!({
                    "podSelector": {"matchLabels": {&segment.label: "true"}},
                    "policyTypes": ["Ingress"],
                    "ingress": [{"from": [segment.peer()]}],
                }),
            );
            if segment.is_internal {
                // There is no rule for DNS: the agent resolves the names of services inside the pod.
                add(
                    if network.internal {
                        ownership::INTERNAL_PREFIX
                    } else {
                        INHERITED_INTERNAL_PREFIX
                    },
                    json!({
                        "podSelector": {"matchLabels": {&segment.label: "true", labels::ISOLATION: INTERNAL}},
                        "policyTypes": ["Egress"],
                        "egress": [{"to": [segment.peer()]}],
                    }),
                );
            }
        }
        if services
            .iter()
            .any(|service| self.model.is_isolated(service) && network_keys(service).is_empty())
        {
            let spec = json!({
                "podSelector": {"matchLabels": {labels::ISOLATION: NONE}},
                "policyTypes": ["Ingress", "Egress"],
            });
            policies.push(self.object(
                "NetworkPolicy",
                "no-network",
                &self.metadata(),
                json!({"spec": spec}),
            ));
        }
        policies
    }

    /// Attaches a pod to the networks of its owner, and returns the fields of its spec for networking and names.
    pub fn connect(&self, members: &[Member], metadata: &mut Metadata) -> Value {
        let owner = &members[0];
        let mode = owner.service.network_mode();
        if let NetworkMode::Service(_) | NetworkMode::Unsupported(_) = mode {
            let expected = "expected `host`, `none`, `bridge`, or `service:NAME` with a service of the project";
            owner.key.at("network_mode").reject(expected);
        }
        let mut networks = PodNetworks::new();
        for segment in network_keys(owner.service).into_iter().map(|key| self.segment(key)) {
            metadata.labels.insert(segment.label, "true".into());
            networks.insert(segment.name, segment.scope);
        }
        if self.model.is_isolated(owner.service) {
            let isolation = if networks.is_empty() { NONE } else { INTERNAL };
            metadata.labels.insert(labels::ISOLATION.into(), isolation.into());
        }
        if !networks.is_empty() {
            metadata.set_json(docker::NETWORKS, &networks);
        }
        for member in &members[1..] {
            let Service { hostname, domainname, dns, dns_search, dns_opt, .. } = member.service;
            let has_dns = [dns, dns_search, dns_opt].iter().any(|list| !list.is_empty());
            if hostname.is_some() || domainname.is_some() || has_dns {
                let ignored = "the host name and DNS settings are ignored: they are those of the other service";
                member.key.at("network_mode").warn(ignored);
            }
        }
        let is_host = mode == NetworkMode::Host;
        json!({
            "hostNetwork": flag(is_host),
            "hostnameOverride": hostname(owner),
            "hostAliases": host_aliases(members, metadata),
            "dnsPolicy": (is_host && !owner.service.dns.is_empty()).then_some("None"),
            "dnsConfig": dns_config(owner),
        })
    }

    /// The Service whose endpoints a service's names resolve to, on any port, and also before it is healthy. It lists
    /// `x-rkube.port`, so that a user's own Ingress can name the service.
    pub fn headless_service(
        &self,
        members: &[Member],
        metadata: &Metadata,
        replicas: &[ReplicaNames],
    ) -> Option<Value> {
        let owner = &members[0];
        let service = owner.service;
        if service.network_mode() != NetworkMode::Networks || service.is_scheduled() {
            return None;
        }
        let mut common_names = vec![(owner.key.clone(), owner.name.to_owned())];
        common_names.extend(service.hostname.clone().map(|name| (owner.key.at("hostname"), name)));
        common_names.extend(full_hostname(owner).map(|name| (owner.key.at("hostname"), name)));
        let numbered = || names::container(&self.model.name, owner.name, 1);
        common_names.push((
            owner.key.at("container_name"),
            service.container_name.clone().unwrap_or_else(numbered),
        ));

        let mut aliases = NetworkAliases::new();
        for (network, attachment) in &service.networks {
            let mut names_in_network = common_names.clone();
            let key = owner.key.at("networks").at(network).at("aliases");
            names_in_network.extend(
                attachment
                    .iter()
                    .flat_map(|a| &a.aliases)
                    .map(|alias| (key.clone(), alias.clone())),
            );
            for (name, other) in
                self.linking.iter().filter(|(_, s)| s.networks.contains_key(network))
            {
                let links = other.links.iter().filter_map(|link| link.split_once(':'));
                let key = self.root.at("services").at(name).at("links");
                names_in_network.extend(
                    links
                        .filter(|(to, _)| *to == owner.name)
                        .map(|(_, alias)| (key.clone(), alias.into())),
                );
            }
            for (key, name) in
                names_in_network.iter().filter(|(_, name)| !docker::is_host_name(name))
            {
                key.reject(format!(
                    "{name:?} is not a DNS name; use letters, digits, `-`, `_` and `.`"
                ));
            }
            let unique = BTreeSet::from_iter(names_in_network.into_iter().map(|(_, name)| name));
            aliases.insert(self.segment(network).name, unique.into_iter().collect());
        }
        let mut metadata = metadata.clone();
        metadata.set_json(docker::NETWORK_ALIASES, &aliases);
        if !replicas.is_empty() {
            metadata.set_json(docker::REPLICA_NAMES, &replicas);
        }
        let ports =
            members.iter().filter_map(|member| member.service.extension.route.port).collect();
        let spec = json!({
            "ports": service_ports(&ports),
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": {labels::SERVICE: owner.object_name},
        });
        Some(self.object("Service", owner.object_name, &metadata, json!({"spec": compact(spec)})))
    }
}

/// The keys of the networks to which a service's own pod is attached.
pub(crate) fn network_keys(service: &Service) -> Vec<&str> {
    match service.network_mode() {
        NetworkMode::Networks => service.networks.keys().map(String::as_str).collect(),
        NetworkMode::Bridge => vec![BRIDGE],
        _ => Vec::new(),
    }
}

fn full_hostname(member: &Member) -> Option<String> {
    let given = |name: &Option<String>| name.clone().filter(|name| !name.is_empty());
    match (given(&member.service.hostname), given(&member.service.domainname)) {
        (host, None) => host,
        (host, Some(domain)) => {
            Some(format!("{}.{domain}", host.as_deref().unwrap_or(member.object_name)))
        }
    }
}

fn hostname(member: &Member) -> Option<String> {
    let requested = full_hostname(member)?;
    let key = member.key.at("hostname");
    if member.service.network_mode() == NetworkMode::Host {
        key.warn("ignored: with `network_mode: host`, a pod has the node's host name");
        return None;
    }
    let valid = names::external(&requested);
    if valid != requested {
        key.warn(format!(
            "the host name is {valid:?}, because Kubernetes rejects {requested:?}; both resolve"
        ));
    }
    Some(valid)
}

/// `hostAliases`. The names for `host-gateway` go into an annotation, because only the node knows its address.
fn host_aliases(members: &[Member], metadata: &mut Metadata) -> Vec<Value> {
    let mut by_address = BTreeMap::<IpAddr, Vec<String>>::new();
    let mut gateway = BTreeSet::new();
    for (key, entry) in
        members.iter().flat_map(|m| m.key.items("extra_hosts", &m.service.extra_hosts))
    {
        let (host, address) = entry.split_once(['=', ':']).unwrap_or((entry, ""));
        match address.trim_matches(['[', ']']).parse() {
            Ok(address) => by_address.entry(address).or_default().push(host.to_ascii_lowercase()),
            Err(_) if address == "host-gateway" => gateway.extend([host]),
            Err(_) => {
                key.reject(format!("{address:?} is neither an IP address nor `host-gateway`"))
            }
        }
    }
    if !gateway.is_empty() {
        metadata.set_json(docker::HOST_GATEWAY, &gateway);
    }
    by_address.into_iter().map(|(ip, hosts)| json!({"ip": ip, "hostnames": hosts})).collect()
}

fn dns_config(member: &Member) -> Value {
    let service = member.service;
    if service.dns.len() > MAX_NAMESERVERS {
        member.key.at("dns").warn(format!("only the first {MAX_NAMESERVERS} servers are used"));
    }
    let option = |text: &String| match text.split_once(':') {
        Some((name, value)) => json!({"name": name, "value": value}),
        None => json!({"name": text}),
    };
    compact(json!({
        "nameservers": Vec::from_iter(service.dns.iter().take(MAX_NAMESERVERS)),
        "searches": Vec::from_iter(service.dns_search.iter().filter(|domain| *domain != ".")),
        "options": Vec::from_iter(service.dns_opt.iter().map(option)),
    }))
}
