//! A node's view of the cluster's Services. It is the input for the rules of [`proxy`], the records of [`crate::dns`]
//! and the ports for local processes ([`node_ports`]).
//!
//! Services and EndpointSlices are reduced to the fields that these need.

mod chains;
pub mod departure;
pub mod frontends;
mod local_proxy;
pub mod node_ports;
mod object;
pub mod proxy;
pub mod ruleset;
mod selection;
mod slots;
mod table;
pub mod unreachable;

pub use local_proxy::LocalProxy;

use crate::nft::Protocol;
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use object::{service, slice};
use rkube_api::extensions::docker::{NetworkAliases, ReplicaNames};
use rkube_api::family::{Dual, Family};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use unreachable::Unreachable;

/// The label that names a slice's Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// Namespace and name.
pub type Name = (String, String);

/// The properties of this Node that Services depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub name: String,
    pub zone: Option<String>,
    /// The node's internal and external addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether the node is excluded from external load balancers.
    pub is_excluded: bool,
    /// The cluster's pod ranges, each with the source address of the Ingress proxy's connections into it.
    pub proxy_sources: Vec<(ipnet::IpNet, IpAddr)>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// May be empty if the Service has only one port.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub node_port: Option<u16>,
}

/// What a Service's name resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A cluster IP for each of the Service's IP families.
    Address(Dual<IpAddr>),
    /// The IPs of the endpoints.
    Headless,
    /// An ExternalName.
    External(String),
}

/// The fields of a Service that the proxy and cluster DNS use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The creation timestamp.
    pub since: Option<Time>,
    pub target: Target,
    /// The primary IP family.
    pub family: Family,
    /// `spec.externalIPs`.
    pub external: Vec<IpAddr>,
    /// The load balancer IPs in VIP mode, which every node translates to the Service.
    pub balancer: Vec<IpAddr>,
    /// The Service's virtual IPs among them, which one node at a time claims.
    pub own_addresses: Option<Dual<IpAddr>>,
    /// The IPs of the nodes that act as the Service's load balancer.
    pub nodes: Vec<IpAddr>,
    /// `loadBalancerSourceRanges`; empty allows all sources.
    pub sources: Vec<IpNet>,
    /// `healthCheckNodePort`
    pub health_port: Option<u16>,
    pub ports: Vec<Port>,
    /// The session affinity timeout in seconds.
    pub affinity: Option<u32>,
    /// `internalTrafficPolicy: Local`
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`
    pub external_local: bool,
    /// Whether outside clients reach other nodes' endpoints through the [tunnel](crate::client_tunnel).
    pub keeps_client_addresses: bool,
    /// See [`rkube_api::extensions::balancer::can_share_ports`].
    pub can_share_ports: bool,
    /// `publishNotReadyAddresses`
    pub publishes_unready: bool,
    /// Another service proxy implements this Service.
    pub foreign_proxy: bool,
    /// The names that a headless Service has on Docker networks.
    pub aliases: Option<Box<Aliases>>,
}

/// The annotation [`rkube_api::extensions::docker::NETWORK_ALIASES`] of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aliases {
    pub by_network: NetworkAliases,
    /// The annotation [`rkube_api::extensions::docker::REPLICA_NAMES`].
    pub replicas: Vec<ReplicaNames>,
    /// `spec.selector`, by which a pod is recognized before it is listed as an endpoint.
    pub selector: BTreeMap<String, String>,
}

impl Service {
    /// Whether this node is one of the Service's load balancers.
    pub fn is_balanced_by(&self, here: &NodeInfo) -> bool {
        self.nodes.iter().any(|address| here.addresses.contains(address))
    }
}

/// An endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub ip: IpAddr,
    /// The endpoint's hostname under a headless Service's name.
    pub hostname: Option<String>,
    /// The name of the endpoint's pod.
    pub pod_name: Option<Box<str>>,
    /// Whether the endpoint is on this node.
    pub is_local: bool,
    /// The UID of the endpoint's pod, if that is on this node.
    pub local_pod: Option<Box<str>>,
    /// Whether the endpoint accepts new connections.
    pub ready: bool,
    /// Whether the endpoint can serve, even while it is terminating.
    pub serving: bool,
    pub terminating: bool,
    /// The node hints; empty if there are none.
    pub for_nodes: Vec<String>,
    /// The zone hints; empty if there are none.
    pub for_zones: Vec<String>,
}

/// The application protocol of a port, as far as it matters to a proxy (KEP-3726).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize,
)]
pub enum AppProtocol {
    /// HTTP/1.1, or an unknown protocol.
    #[default]
    Plain,
    /// HTTP/2 without TLS, including gRPC.
    Http2,
    /// HTTP over TLS.
    Tls,
    /// HTTP/1.1 over TLS, without offering HTTP/2.
    TlsHttp1,
}

impl AppProtocol {
    /// Parses a port's `appProtocol`.
    pub fn of(app_protocol: Option<&str>) -> Self {
        match app_protocol.map(str::to_ascii_lowercase).as_deref() {
            Some("kubernetes.io/h2c" | "h2c" | "http2" | "grpc") => AppProtocol::Http2,
            Some("https" | "kubernetes.io/wss" | "wss") => AppProtocol::Tls,
            _ => AppProtocol::Plain,
        }
    }
}

/// A port of a slice's endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPort {
    /// The name of the Service's port.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub app_protocol: AppProtocol,
}

/// An EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The IP family of the endpoints' addresses.
    pub family: Family,
    /// Whether the slice has the label `service.kubernetes.io/headless` and is therefore used only for DNS.
    pub is_headless: bool,
    /// The ports of all its endpoints.
    pub ports: Vec<EndpointPort>,
    pub endpoints: Vec<Endpoint>,
}

/// All Services with their endpoints.
#[derive(Debug, Default)]
pub struct Services {
    services: BTreeMap<Name, Service>,
    /// EndpointSlices by Service, then by slice name.
    slices: BTreeMap<Name, BTreeMap<String, Slice>>,
    /// The Service of each slice, because the label may have changed by the time the slice is deleted.
    owners: BTreeMap<Name, Name>,
    /// Whether the Services and the slices have been listed once.
    listed: (bool, bool),
    /// The Services that were written, or whose slices were, since [`Services::take_changed`].
    changed: BTreeSet<Name>,
    unreachable: Unreachable,
    pub local_proxy: LocalProxy,
}

impl Services {
    /// Replaces the known Services with a list, except those that `keep` selects.
    pub fn set_services(&mut self, all: &[core::Service], keep: impl Fn(&Name) -> bool) {
        self.listed.0 = true;
        self.changed.extend(self.services.keys().cloned());
        self.services.retain(|name, _| keep(name));
        all.iter().for_each(|service| self.apply_service(service));
    }

    /// Adds or updates a Service.
    pub fn apply_service(&mut self, object: &core::Service) {
        let Some(name) = name_of(&object.metadata) else { return };
        self.changed.insert(name.clone());
        match service(object) {
            Some(service) => self.services.insert(name, service),
            None => self.services.remove(&name),
        };
    }

    /// Removes a Service.
    pub fn delete_service(&mut self, object: &core::Service) {
        let Some(name) = name_of(&object.metadata) else { return };
        self.services.remove(&name);
        self.changed.insert(name);
    }

    /// Replaces the known slices with a list, except those that `keep` selects; `node` is this node's name.
    pub fn set_slices(
        &mut self,
        all: &[discovery::EndpointSlice],
        node: &str,
        keep: impl Fn(&Name) -> bool,
    ) {
        self.listed.1 = true;
        self.changed.extend(self.slices.keys().cloned());
        self.owners.retain(|name, _| keep(name));
        self.slices.retain(|(namespace, _), slices| {
            slices.retain(|name, _| keep(&(namespace.clone(), name.clone())));
            !slices.is_empty()
        });
        all.iter().for_each(|slice| self.apply_slice(slice, node));
    }

    /// Adds or updates a slice. `node` is this node's name.
    pub fn apply_slice(&mut self, object: &discovery::EndpointSlice, node: &str) {
        self.delete_slice(object);
        let Some((name, service)) = slice_names(object) else { return };
        let Some(slice) = slice(object, node) else { return };
        self.owners.insert((service.0.clone(), name.clone()), service.clone());
        self.changed.insert(service.clone());
        self.slices.entry(service).or_default().insert(name, slice);
    }

    /// Removes a slice.
    pub fn delete_slice(&mut self, object: &discovery::EndpointSlice) {
        let Some(name) = name_of(&object.metadata) else { return };
        let Some(service) = self.owners.remove(&name) else { return };
        let Some(slices) = self.slices.get_mut(&service) else { return };
        slices.remove(&name.1);
        if slices.is_empty() {
            self.slices.remove(&service);
        }
        self.changed.insert(service);
    }

    /// Returns the Services that may have changed since the last call, including deleted ones.
    pub fn take_changed(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.changed)
    }

    /// Whether both initial lists have arrived.
    pub fn are_complete(&self) -> bool {
        self.listed == (true, true)
    }

    /// The Services by namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Service)> {
        self.services.iter()
    }

    pub fn get(&self, name: &Name) -> Option<&Service> {
        self.services.get(name)
    }

    /// The Services of one namespace.
    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = (&Name, &Service)> {
        let from = (namespace.to_owned(), String::new());
        self.services.range(from..).take_while(move |((own, _), _)| own == namespace)
    }

    /// Whether there is a Service in the namespace.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.in_namespace(namespace).next().is_some()
    }

    /// How many ready endpoints a Service has on this node.
    pub fn local_endpoints(&self, service: &Name) -> usize {
        let endpoints = self.primary_slices(service).flat_map(|slice| &slice.endpoints);
        let local: BTreeSet<_> =
            endpoints.filter(|e| e.is_local && e.ready).map(|e| e.ip).collect();
        local.len()
    }

    /// Whether a Service with this cluster IP has an endpoint at another address.
    pub fn redirects(&self, ip: IpAddr) -> bool {
        let has_address = |service: &Service| match service.target {
            Target::Address(ips) => ips.iter().any(|own| own == ip),
            Target::Headless | Target::External(_) => false,
        };
        let at_address = self.iter().filter(|(_, service)| has_address(service));
        let slices = at_address.flat_map(|(name, _)| self.slices(name));
        slices.flat_map(|slice| &slice.endpoints).any(|endpoint| endpoint.ip != ip)
    }

    /// The slices of a Service's primary IP family, in which each pod appears once.
    pub fn primary_slices(&self, service: &Name) -> impl Iterator<Item = &Slice> {
        let family = self.get(service).map(|service| service.family);
        self.slices(service).filter(move |slice| Some(slice.family) == family)
    }

    /// The slices of a Service, of both IP families.
    pub fn slices(&self, service: &Name) -> impl Iterator<Item = &Slice> {
        self.slices.get(service).into_iter().flat_map(BTreeMap::values)
    }
}

fn name_of(metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> Option<Name> {
    Some((metadata.namespace.clone()?, metadata.name.clone()?))
}

/// Returns the names of the slice and of its Service.
fn slice_names(object: &discovery::EndpointSlice) -> Option<(String, Name)> {
    let (namespace, name) = name_of(&object.metadata)?;
    let service = object.metadata.labels.as_ref()?.get(SERVICE_NAME_LABEL)?;
    Some((name, (namespace, service.clone())))
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use serde_json::{Value, json};

    /// Name and spec of a Service, and its endpoints: `ready`, `ending`, `local` or `local-ending`, and an address.
    type Fixture<'a> = (&'a str, Value, &'a [(&'a str, &'a str)]);

    /// These Services in the namespace `shop`, each with a slice of its endpoints.
    pub fn services(all: &[Fixture]) -> Services {
        let mut services = Services::default();
        services.set_services(&[], |_| false);
        services.set_slices(&[], "n1", |_| false);
        for (name, spec, endpoints) in all {
            let metadata = json!({"namespace": "shop", "name": name});
            let service = json!({"metadata": metadata, "spec": spec});
            services.apply_service(&serde_json::from_value(service).unwrap());
            let endpoint = |(how, ip): &(&str, &str)| {
                let ready = !how.ends_with("ending");
                json!({"addresses": [ip], "nodeName": if how.starts_with("local") { "n1" } else { "n2" },
                    "targetRef": {"uid": ip},
                    "conditions": {"ready": ready, "serving": true, "terminating": !ready}})
            };
            for family in Family::ALL {
                let endpoints =
                    endpoints.iter().filter(|(_, ip)| ip.parse().map(Family::of) == Ok(family));
                let slice = json!({
                    "metadata": {"namespace": "shop", "name": format!("{name}-{family}"),
                        "labels": {SERVICE_NAME_LABEL: name}},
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
    fn slice_moves_to_the_service_in_its_label() {
        let mut services = Services::default();
        let slice = |service: &str| {
            let slice = json!({"metadata": {"namespace": "shop", "name": "web-x",
                "labels": {SERVICE_NAME_LABEL: service}}, "addressType": "IPv4", "endpoints": []});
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
