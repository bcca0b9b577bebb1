//! What a node knows of the cluster's Services: the rules of [`proxy`], the answers of
//! [`crate::dns`] and what the node's own programs find on its ports ([`ways`]) follow from it.
//!
//! Services and EndpointSlices are kept in the few fields that both need.

mod chains;
pub mod fronts;
mod object;
mod places;
pub mod proxy;
pub mod ruleset;
pub mod ways;

pub use chains::rules;

use crate::nft::Protocol;
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use object::{service, slice};
use rkube_api::family::{Dual, Family};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The label that names a slice's Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Namespace and name.
pub type Name = (String, String);

/// What the cluster knows of this node, as far as Services depend on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Here {
    /// Its name.
    pub name: String,
    /// Its zone, if it has one.
    pub zone: Option<String>,
    /// Its addresses, those outside of a cloud's network too.
    pub addresses: Vec<IpAddr>,
    /// It takes no traffic from outside.
    pub is_excluded: bool,
    /// The cluster's pod ranges, each with the source address of the Ingress proxy's connections into it.
    pub proxy_sources: Vec<(ipnet::IpNet, IpAddr)>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Empty if the Service has just one.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port at the Service's addresses.
    pub port: u16,
    /// The port at every node's addresses.
    pub node_port: Option<u16>,
}

/// What a Service's name leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// An address of its own for each of its families.
    Address(Dual<IpAddr>),
    /// Its endpoints.
    Headless,
    /// Another name.
    External(String),
}

/// A Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Since when it is there.
    pub since: Option<Time>,
    /// What its name leads to.
    pub target: Target,
    /// The first of its families.
    pub family: Family,
    /// Its `externalIPs`.
    pub external: Vec<IpAddr>,
    /// Addresses of a load balancer that deliver to every node: they lead to it from anywhere.
    pub balancer: Vec<IpAddr>,
    /// Those of them that are the Service's own, for one node at a time to take.
    pub own_addresses: Option<Dual<IpAddr>>,
    /// The addresses of nodes that are its load balancer, each for itself.
    pub nodes: Vec<IpAddr>,
    /// From where its load balancer takes connections; from anywhere if there are none.
    pub sources: Vec<IpNet>,
    /// The port at which a load balancer asks whether this node has endpoints.
    pub health_port: Option<u16>,
    /// Its ports.
    pub ports: Vec<Port>,
    /// Seconds for which a client stays with an endpoint.
    pub affinity: Option<u32>,
    /// `internalTrafficPolicy: Local`
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`
    pub external_local: bool,
    /// Rules are somebody else's business.
    pub foreign_proxy: bool,
}

impl Service {
    /// Whether this node is its load balancer, beside others.
    pub fn is_balanced_by(&self, here: &Here) -> bool {
        self.nodes.iter().any(|address| here.addresses.contains(address))
    }
}

/// One address behind a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Where.
    pub ip: IpAddr,
    /// Its name below a headless Service's, if it has one.
    pub hostname: Option<String>,
    /// On this node.
    pub is_local: bool,
    /// Takes new connections.
    pub ready: bool,
    /// Still answers while it ends.
    pub serving: bool,
    /// The nodes whose connections it is meant for; all if there are none.
    pub for_nodes: Vec<String>,
    /// The zones whose connections it is meant for; all if there are none.
    pub for_zones: Vec<String>,
}

/// What is spoken at a port, as far as it makes a difference to who speaks for others (KEP-3726).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Speech {
    /// HTTP/1.1, or something that is nobody's business.
    #[default]
    Plain,
    /// HTTP/2 without TLS, gRPC among it.
    Http2,
    /// HTTP in TLS.
    Tls,
    /// HTTP/1.1 in TLS, without an offer of HTTP/2.
    TlsHttp1,
}

impl Speech {
    /// By a port's `appProtocol`.
    pub fn of(app_protocol: Option<&str>) -> Self {
        match app_protocol.map(str::to_ascii_lowercase).as_deref() {
            Some("kubernetes.io/h2c" | "h2c" | "http2" | "grpc") => Speech::Http2,
            Some("https" | "kubernetes.io/wss" | "wss") => Speech::Tls,
            _ => Speech::Plain,
        }
    }
}

/// A port of a slice's endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPort {
    /// As the Service's port.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The endpoints' port.
    pub port: u16,
    /// What is spoken there.
    pub speech: Speech,
}

/// An EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    /// That of its endpoints' addresses.
    pub family: Family,
    /// It has the label `service.kubernetes.io/headless`, so it is used for DNS only.
    pub is_headless: bool,
    /// The ports of all its endpoints.
    pub ports: Vec<EndpointPort>,
    /// Its endpoints.
    pub endpoints: Vec<Endpoint>,
}

/// All Services with their endpoints.
#[derive(Debug, Default)]
pub struct Services {
    services: BTreeMap<Name, Service>,
    /// By Service, then by the slice's own name.
    slices: BTreeMap<Name, BTreeMap<String, Slice>>,
    /// Whose each slice is: its label may say something else by the time it goes.
    owners: BTreeMap<Name, Name>,
    /// Whether all Services, and all slices, have been told once.
    listed: (bool, bool),
}

impl Services {
    /// Replaces the known Services with a list, except those that `keep` selects.
    pub fn set_services(&mut self, all: &[core::Service], keep: impl Fn(&Name) -> bool) {
        self.listed.0 = true;
        self.services.retain(|name, _| keep(name));
        all.iter().for_each(|service| self.apply_service(service));
    }

    /// A Service is new or has changed.
    pub fn apply_service(&mut self, object: &core::Service) {
        let Some(name) = name_of(&object.metadata) else { return };
        match service(object) {
            Some(service) => self.services.insert(name, service),
            None => self.services.remove(&name),
        };
    }

    /// A Service is gone.
    pub fn delete_service(&mut self, object: &core::Service) {
        name_of(&object.metadata).and_then(|name| self.services.remove(&name));
    }

    /// Replaces the known slices with a list, except those that `keep` selects; `node` is this node's name.
    pub fn set_slices(
        &mut self,
        all: &[discovery::EndpointSlice],
        node: &str,
        keep: impl Fn(&Name) -> bool,
    ) {
        self.listed.1 = true;
        self.owners.retain(|name, _| keep(name));
        self.slices.retain(|(namespace, _), slices| {
            slices.retain(|name, _| keep(&(namespace.clone(), name.clone())));
            !slices.is_empty()
        });
        all.iter().for_each(|slice| self.apply_slice(slice, node));
    }

    /// A slice is new or has changed; `node` is this node's name.
    pub fn apply_slice(&mut self, object: &discovery::EndpointSlice, node: &str) {
        self.delete_slice(object);
        let Some((name, service)) = slice_names(object) else { return };
        let Some(slice) = slice(object, node) else { return };
        self.owners.insert((service.0.clone(), name.clone()), service.clone());
        self.slices.entry(service).or_default().insert(name, slice);
    }

    /// A slice is gone.
    pub fn delete_slice(&mut self, object: &discovery::EndpointSlice) {
        let Some(name) = name_of(&object.metadata) else { return };
        let Some(service) = self.owners.remove(&name) else { return };
        let Some(slices) = self.slices.get_mut(&service) else { return };
        slices.remove(&name.1);
        if slices.is_empty() {
            self.slices.remove(&service);
        }
    }

    /// Whether this is all there is: not yet while one of the first lists is missing.
    pub fn are_complete(&self) -> bool {
        self.listed == (true, true)
    }

    /// The Services by namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Service)> {
        self.services.iter()
    }

    /// One Service.
    pub fn get(&self, name: &Name) -> Option<&Service> {
        self.services.get(name)
    }

    /// Whether there is a Service in the namespace.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        let from = (namespace.to_owned(), String::new());
        self.services.range(from..).next().is_some_and(|((first, _), _)| first == namespace)
    }

    /// How many ready endpoints a Service has on this node.
    pub fn local_endpoints(&self, service: &Name) -> usize {
        let endpoints = self.primary_slices(service).flat_map(|slice| &slice.endpoints);
        let local: std::collections::BTreeSet<_> =
            endpoints.filter(|e| e.is_local && e.ready).map(|e| e.ip).collect();
        local.len()
    }

    /// The slices of a Service's first family, in which each of its pods stands once.
    pub fn primary_slices(&self, service: &Name) -> impl Iterator<Item = &Slice> {
        let family = self.get(service).map(|service| service.family);
        self.slices(service).filter(move |slice| Some(slice.family) == family)
    }

    /// The slices of a Service, of both families.
    pub fn slices(&self, service: &Name) -> impl Iterator<Item = &Slice> {
        self.slices.get(service).into_iter().flat_map(BTreeMap::values)
    }
}

fn name_of(metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> Option<Name> {
    Some((metadata.namespace.clone()?, metadata.name.clone()?))
}

/// The slice's name, and its Service.
fn slice_names(object: &discovery::EndpointSlice) -> Option<(String, Name)> {
    let (namespace, name) = name_of(&object.metadata)?;
    let service = object.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some((name, (namespace, service.clone())))
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use serde_json::{Value, json};

    /// Name and spec of a Service, and its endpoints: `ready`, `ending` or `local`, and an address.
    type Told<'a> = (&'a str, Value, &'a [(&'a str, &'a str)]);

    /// These Services in the namespace `shop`, each with a slice of its endpoints.
    pub fn services(all: &[Told]) -> Services {
        let mut services = Services::default();
        services.set_services(&[], |_| false);
        services.set_slices(&[], "n1", |_| false);
        for (name, spec, endpoints) in all {
            let metadata = json!({"namespace": "shop", "name": name});
            let service = json!({"metadata": metadata, "spec": spec});
            services.apply_service(&serde_json::from_value(service).unwrap());
            let endpoint = |(how, ip): &(&str, &str)| {
                let ready = *how != "ending";
                json!({"addresses": [ip], "nodeName": if *how == "local" { "n1" } else { "n2" },
                    "conditions": {"ready": ready, "serving": true, "terminating": !ready}})
            };
            for family in Family::ALL {
                let endpoints =
                    endpoints.iter().filter(|(_, ip)| ip.parse().map(Family::of) == Ok(family));
                let slice = json!({
                    "metadata": {"namespace": "shop", "name": format!("{name}-{family}"),
                        "labels": {SERVICE_NAME: name}},
                    "addressType": family.name(),
                    "endpoints": endpoints.map(endpoint).collect::<Vec<_>>(),
                    "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
                });
                services.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
            }
        }
        services
    }

    /// A spec with the port `http` and these fields.
    pub fn spec(mut fields: Value) -> Value {
        fields["ports"] = json!([{"name": "http", "port": 80, "protocol": "TCP",
            "nodePort": fields["nodePort"].clone()}]);
        fields.as_object_mut().unwrap().remove("nodePort");
        fields
    }

    #[test]
    fn a_slice_follows_its_label() {
        let mut services = Services::default();
        let slice = |service: &str| {
            let slice = json!({"metadata": {"namespace": "shop", "name": "web-x",
                "labels": {SERVICE_NAME: service}}, "addressType": "IPv4", "endpoints": []});
            serde_json::from_value::<discovery::EndpointSlice>(slice).unwrap()
        };
        let count = |s: &Services, name: &str| s.slices(&("shop".into(), name.into())).count();
        services.apply_slice(&slice("web"), "n1");
        services.apply_slice(&slice("other"), "n1");
        assert_eq!((count(&services, "web"), count(&services, "other")), (0, 1));
        services.delete_slice(&slice("third"));
        assert_eq!(count(&services, "other"), 0);
    }
}
