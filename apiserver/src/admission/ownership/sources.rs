//! The kinds of objects that claim hosts and networks.

use crate::admission::Attributes;
use crate::storage::graph::Graph;
use k8s_openapi::api::core::v1::Service;
use rkube_api::extensions::balancer;
use rkube_api::extensions::compose::{PROJECT, SHARED_NETWORK};
use rkube_api::extensions::docker::{NETWORK_ALIASES, NetworkAliases};
use rkube_api::extensions::ownership::{
    ADMISSIONS, ALL_HOSTS, Claim, NETWORK_PREFIX, STORED_NETWORK,
};
use rkube_api::gateway::{self, Kind};
use rkube_api::object::{annotation, fields, list, name, text};
use rkube_store::{Key, Object, View};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Admissions,
    Ingress,
    /// A Gateway or a route.
    Gateway(Kind),
    /// The ConfigMap of `docker network create`.
    StoredNetwork,
    Policy,
    Pod,
    /// A Service with names on a network. The network may be a private one, whose name other namespaces can have too.
    Aliases,
    /// A load balancer that would take a port from the proxy.
    ExclusivePort,
    /// A project's own proxy. It gets the hosts that no rule names, so any new rule can take one of its sites.
    SharedPort,
}

impl Source {
    const OF_HOSTS: [Source; 7] = [
        Source::SharedPort,
        Source::Admissions,
        Source::Ingress,
        Source::Gateway(Kind::Gateway),
        Source::Gateway(Kind::HTTPRoute),
        Source::Gateway(Kind::GRPCRoute),
        Source::Gateway(Kind::TLSRoute),
    ];
    const OF_NETWORKS: [Source; 5] =
        [Source::Admissions, Source::StoredNetwork, Source::Policy, Source::Pod, Source::Aliases];

    pub fn of_request(a: &Attributes<'_>) -> Option<Self> {
        // A client can change labels and annotations through the status.
        if !matches!(a.subresource, "" | "status") {
            return None;
        }
        match (a.kind.group.as_str(), a.kind.plural.as_str()) {
            ("", "pods") => Some(Source::Pod),
            ("", "services") => Some(Source::Aliases),
            ("", "configmaps") if a.name == ADMISSIONS => Some(Source::Admissions),
            ("", "configmaps") => Some(Source::StoredNetwork),
            ("networking.k8s.io", "ingresses") => Some(Source::Ingress),
            ("networking.k8s.io", "networkpolicies") => Some(Source::Policy),
            (gateway::GROUP, plural) => Self::OF_HOSTS
                .into_iter()
                .find(|source| matches!(source, Source::Gateway(kind) if kind.plural() == plural)),
            _ => None,
        }
    }

    /// The kinds that can make any of these claims.
    pub(super) fn of_claims(claims: &[Claim]) -> Vec<Source> {
        let mut sources = Vec::new();
        if claims.iter().any(|claim| matches!(claim, Claim::Host(_))) {
            sources.extend(Self::OF_HOSTS);
        }
        if claims.iter().any(|claim| matches!(claim, Claim::Network(_))) {
            let is_listed = |source: &Source| sources.contains(source);
            sources.extend(Vec::from_iter(
                Self::OF_NETWORKS.into_iter().filter(|source| !is_listed(source)),
            ));
        }
        sources
    }

    /// The resource in the store.
    pub(super) fn resource(self) -> String {
        match self {
            Source::Admissions | Source::StoredNetwork => "configmaps".into(),
            Source::Ingress => "ingresses.networking.k8s.io".into(),
            Source::Gateway(kind) => kind.definition(),
            Source::Policy => "networkpolicies.networking.k8s.io".into(),
            Source::Pod => "pods".into(),
            Source::Aliases | Source::ExclusivePort | Source::SharedPort => "services".into(),
        }
    }

    /// Whether a stored object is worth parsing.
    pub(super) fn may_claim(self, object: &Object) -> bool {
        let mut labels = object.header.labels.iter().map(|(key, _)| &**key);
        match self {
            Source::Admissions => &*object.key.name == ADMISSIONS,
            Source::StoredNetwork => labels.any(|key| key == STORED_NETWORK),
            Source::Pod => labels.any(|key| key.starts_with(SHARED_NETWORK)),
            Source::SharedPort => labels.any(|key| key == PROJECT),
            _ => true,
        }
    }

    pub(super) fn is_gateway(self) -> bool {
        self == Source::Gateway(Kind::Gateway)
    }

    pub(super) fn competes_with(self, other: Source) -> bool {
        (self, other) != (Source::Aliases, Source::Aliases)
    }

    pub fn claims(self, view: &View, object: &Value) -> Vec<Claim> {
        let spec = &object["spec"];
        let host = |value: &Value| Claim::Host(text(value).to_ascii_lowercase());
        let claims: BTreeSet<Claim> = match self {
            Source::Admissions => {
                fields(&object["data"]).filter_map(|(key, _)| Claim::of_key(key)).collect()
            }
            Source::Ingress if !Graph::new(view.clone()).serves_class(object) => BTreeSet::new(),
            Source::Ingress => ingress_hosts(spec).map(host).collect(),
            Source::Gateway(Kind::Gateway) => list(&spec["listeners"])
                .iter()
                .map(|listener| host(&listener["hostname"]))
                .collect(),
            Source::Gateway(_) => list(&spec["hostnames"]).iter().map(host).collect(),
            Source::StoredNetwork if object["metadata"]["labels"][STORED_NETWORK].is_null() => {
                BTreeSet::new()
            }
            Source::StoredNetwork => {
                name(object).strip_prefix(NETWORK_PREFIX).map(Claim::network).into_iter().collect()
            }
            Source::Policy => networks(&spec["podSelector"]["matchLabels"]),
            Source::Pod => networks(&object["metadata"]["labels"]),
            Source::ExclusivePort | Source::SharedPort => {
                let shares = shares_proxy_port(view, object);
                let is_claimed = shares == Some(self == Source::SharedPort);
                is_claimed.then(|| Claim::Host(ALL_HOSTS.into())).into_iter().collect()
            }
            Source::Aliases => {
                // The nodes ignore a malformed annotation.
                let aliases: NetworkAliases =
                    serde_json::from_str(annotation(object, NETWORK_ALIASES)).unwrap_or_default();
                aliases.keys().map(|network| Claim::network(network)).collect()
            }
        };
        claims.into_iter().collect()
    }
}

/// Whether the proxy may share the port; `None` unless the Service is a load balancer for port 80 or 443 of the nodes.
fn shares_proxy_port(view: &View, object: &Value) -> Option<bool> {
    let spec = &object["spec"];
    let is_of_proxy =
        |port: &Value| port["protocol"] == "TCP" && (port["port"] == 80 || port["port"] == 443);
    if spec["type"] != "LoadBalancer"
        || !spec["loadBalancerClass"].is_null()
        || !list(&spec["ports"]).iter().any(is_of_proxy)
    {
        return None;
    }
    let (namespace, name) = balancer::SETTINGS;
    let settings = view.get(&Key::new("configmaps", namespace, name));
    let settings = settings.and_then(|stored| serde_json::from_slice(&stored.json()).ok());
    let uses_nodes = balancer::Settings::read(settings.as_ref()).pool.is_none();
    uses_nodes.then(|| {
        Service::deserialize(object).is_ok_and(|service| balancer::can_share_ports(&service))
    })
}

fn networks(labels: &Value) -> BTreeSet<Claim> {
    let names = fields(labels).filter_map(|(key, _)| key.strip_prefix(SHARED_NETWORK));
    names.map(|name| Claim::Network(name.into())).collect()
}

/// Null stands for all hosts, to which a default backend and a certificate without hosts apply.
fn ingress_hosts(spec: &Value) -> impl Iterator<Item = &Value> {
    const ALL: &[Value] = &[Value::Null];
    let of_rules = list(&spec["rules"]).iter().map(|rule| &rule["host"]);
    let of_certificates = list(&spec["tls"]).iter().flat_map(|tls| match list(&tls["hosts"]) {
        [] if !text(&tls["secretName"]).is_empty() => ALL,
        hosts => hosts,
    });
    let of_default = spec["defaultBackend"].is_object().then_some(&Value::Null);
    of_rules.chain(of_certificates).chain(of_default)
}
