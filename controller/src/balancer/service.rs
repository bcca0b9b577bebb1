//! Accessors for the load balancer fields of a Service.

use crate::common::uid;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service, ServiceSpec};
use rkube_api::extensions::balancer::{
    INGRESS_PORTS, PORTS_IN_USE, condition, ingress, own_addresses,
};
use rkube_api::family::Family;
use rkube_api::object::typed::find_annotation;
use std::collections::BTreeSet;

/// The `loadBalancerClass` of the built-in load balancer, which also serves Services without a class.
const LOAD_BALANCER_CLASS: &str = "rkube.dev/nodes";
/// The condition reason for a Service whose port is in use.
pub(super) const PORT_IN_USE: &str = "PortInUse";

fn spec(service: &Service) -> Option<&ServiceSpec> {
    service.spec.as_ref()
}

pub(super) fn is_balanced(service: &Service) -> bool {
    spec(service).and_then(|s| s.type_.as_deref()) == Some("LoadBalancer")
}

/// Whether `externalTrafficPolicy` is `Local`.
pub(super) fn keeps_local(service: &Service) -> bool {
    spec(service).and_then(|s| s.external_traffic_policy.as_deref()) == Some("Local")
}

/// The Service's IP families.
pub(super) fn families(service: &Service) -> Vec<Family> {
    crate::endpointslice::families(service).iter().filter_map(|name| Family::named(name)).collect()
}

fn class(service: &Service) -> Option<&str> {
    spec(service)?.load_balancer_class.as_deref()
}

/// Whether the Service requests the node addresses even if there is a pool.
pub(super) fn prefers_nodes(service: &Service) -> bool {
    class(service) == Some(LOAD_BALANCER_CLASS)
}

/// Whether the Service's addresses, if any, are all node addresses.
fn is_at_nodes(service: &Service) -> bool {
    ingress(service).iter().all(|entry| entry.ip_mode.as_deref() == Some("Proxy"))
}

/// Whether this controller serves the Service: it has this class or none, and no other controller has assigned an
/// address.
pub(super) fn is_ours(service: &Service) -> bool {
    is_balanced(service)
        && class(service).is_none_or(|class| class == LOAD_BALANCER_CLASS)
        && (is_at_nodes(service) || own_addresses(service).is_some())
}

/// The ports that the Service occupies on every node, with their protocols.
pub(super) fn ports(service: &Service) -> BTreeSet<(String, i32)> {
    let ports = spec(service).and_then(|s| s.ports.as_ref()).into_iter().flatten();
    ports.map(|p| (p.protocol.clone().unwrap_or_else(|| "TCP".into()), p.port)).collect()
}

/// The TCP ports on which a node serves Ingresses.
pub(super) fn ingress_ports(node: &Node) -> Vec<i32> {
    let ports = find_annotation(&node.metadata, INGRESS_PORTS).unwrap_or("80,443");
    ports.split(',').filter_map(|port| port.parse().ok()).collect()
}

/// The ports of load balancers on which a process of the node listens, by protocol.
pub(super) fn ports_in_use(node: &Node) -> BTreeSet<(String, i32)> {
    let ports = find_annotation(&node.metadata, PORTS_IN_USE).unwrap_or_default().split(',');
    let ports = ports.filter_map(|port| port.split_once('/'));
    ports.filter_map(|(port, protocol)| Some((protocol.into(), port.parse().ok()?))).collect()
}

/// Priority in a port conflict; the lowest wins. The current holder comes first, then a new Service, then one that is
/// already waiting; the older one breaks ties.
pub(super) fn rank(service: &Service) -> (u8, Timestamp, &str) {
    let turn = match condition(service) {
        Some(condition) if condition.reason == PORT_IN_USE => 2,
        Some(_) => 0,
        None => 1,
    };
    let created = service.metadata.creation_timestamp.as_ref().map_or(Timestamp::MAX, |t| t.0);
    (turn, created, uid(&service.metadata))
}
