//! Converts Services and EndpointSlices from the API to the reduced form that nodes keep.

use super::{Aliases, AppProtocol, Endpoint, EndpointPort, Port, Service, Slice, Target};
use crate::nft::Protocol;
use k8s_openapi::api::core::v1::{self as core, LoadBalancerIngress as Ingress};
use k8s_openapi::api::discovery::v1 as discovery;
use rkube_api::extensions::{balancer, docker};
use rkube_api::family::{Dual, Family};
use std::str::FromStr;

/// The label of Services that another proxy implements (KEP-2447).
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// The default session affinity timeout, in seconds.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// Parses the valid values and skips the rest.
fn parsed<'a, T: FromStr>(texts: impl IntoIterator<Item = &'a String>) -> Vec<T> {
    texts.into_iter().filter_map(|text| text.trim().parse().ok()).collect()
}

/// `None` for a Service that has no cluster IP yet.
pub(super) fn service(object: &core::Service) -> Option<Service> {
    let spec = object.spec.as_ref()?;
    let target = match (spec.type_.as_deref(), spec.cluster_ip.as_deref()) {
        (Some("ExternalName"), _) => Target::External(spec.external_name.clone()?),
        (_, Some("None")) => Target::Headless,
        _ => Target::Address(Dual::first_of(parsed(
            spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten()),
        ))?),
    };
    // Traffic to an IP with `ipMode: Proxy` must reach that machine, so other nodes do not translate it.
    let (nodes, everywhere): (Vec<&Ingress>, Vec<&Ingress>) = balancer::ingress(object)
        .iter()
        .partition(|entry| entry.ip_mode.as_deref() == Some("Proxy"));
    let port = |port: &core::ServicePort| {
        Some(Port {
            name: port.name.clone().unwrap_or_default(),
            protocol: Protocol::of(port.protocol.as_deref())?,
            port: port.port.try_into().ok()?,
            node_port: port.node_port.and_then(|p| p.try_into().ok()).filter(|p| *p > 0),
        })
    };
    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let config = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref());
        config.and_then(|c| c.timeout_seconds?.try_into().ok()).unwrap_or(DEFAULT_AFFINITY_SECONDS)
    });
    let labels = object.metadata.labels.as_ref();
    Some(Service {
        since: object.metadata.creation_timestamp.clone(),
        target,
        family: spec
            .ip_families
            .iter()
            .flatten()
            .find_map(|name| Family::named(name))
            .unwrap_or(Family::V4),
        external: parsed(spec.external_ips.iter().flatten()),
        balancer: parsed(everywhere.into_iter().filter_map(|entry| entry.ip.as_ref())),
        own_addresses: balancer::own_addresses(object),
        nodes: parsed(nodes.into_iter().filter_map(|entry| entry.ip.as_ref())),
        sources: parsed(spec.load_balancer_source_ranges.iter().flatten()),
        health_port: spec.health_check_node_port.and_then(|port| port.try_into().ok()),
        ports: spec.ports.iter().flatten().filter_map(port).collect(),
        affinity,
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
        keeps_client_addresses: balancer::client_addresses(object).is_some(),
        can_share_ports: balancer::can_share_ports(object),
        publishes_unready: spec.publish_not_ready_addresses == Some(true),
        foreign_proxy: labels.is_some_and(|l| l.contains_key(PROXY_NAME_LABEL)),
        aliases: aliases(object),
    })
}

fn aliases(object: &core::Service) -> Option<Box<Aliases>> {
    let warn = |error: &docker::MalformedAnnotation| {
        tracing::warn!(%error, service = object.metadata.name, "cannot resolve a Service's aliases");
    };
    let by_network = docker::network_aliases(&object.metadata).inspect_err(warn).ok()?;
    if by_network.is_empty() {
        return None;
    }
    let replicas = docker::replica_names(&object.metadata).inspect_err(warn).unwrap_or_default();
    let selector = object.spec.as_ref()?.selector.clone().unwrap_or_default();
    Some(Box::new(Aliases { by_network, replicas, selector }))
}

/// `None` for a slice of the address type FQDN.
pub(super) fn slice(object: &discovery::EndpointSlice, node: &str) -> Option<Slice> {
    let port = |port: &discovery::EndpointPort| {
        Some(EndpointPort {
            name: port.name.clone().unwrap_or_default(),
            protocol: Protocol::of(port.protocol.as_deref())?,
            port: port.port?.try_into().ok()?,
            app_protocol: AppProtocol::of(port.app_protocol.as_deref()),
        })
    };
    let labels = object.metadata.labels.as_ref();
    let is_headless = labels.is_some_and(|labels| labels.contains_key(HEADLESS_LABEL));
    let endpoint = |endpoint: &discovery::Endpoint| {
        let conditions = endpoint.conditions.as_ref();
        // An unset `ready` means true, and an unset `serving` follows `ready`.
        let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
        let hints = endpoint.hints.as_ref();
        let nodes = hints.and_then(|h| h.for_nodes.as_ref()).into_iter().flatten();
        let zones = hints.and_then(|h| h.for_zones.as_ref()).into_iter().flatten();
        let is_local = endpoint.node_name.as_deref() == Some(node);
        let pod = endpoint.target_ref.as_ref().and_then(|pod| pod.uid.as_deref());
        let pod_name = endpoint.target_ref.as_ref().and_then(|pod| pod.name.as_deref());
        Some(Endpoint {
            ip: endpoint.addresses.first()?.parse().ok()?,
            hostname: endpoint.hostname.clone(),
            pod_name: pod_name.map(Into::into),
            is_local,
            local_pod: if is_local { pod.map(Into::into) } else { None },
            ready,
            serving: conditions.and_then(|c| c.serving).unwrap_or(ready),
            terminating: conditions.and_then(|c| c.terminating) == Some(true),
            for_nodes: nodes.map(|node| node.name.clone()).collect(),
            for_zones: zones.map(|zone| zone.name.clone()).collect(),
        })
    };
    Some(Slice {
        family: Family::named(&object.address_type)?,
        is_headless,
        ports: object.ports.iter().flatten().filter_map(port).collect(),
        endpoints: object.endpoints.iter().flatten().filter_map(endpoint).collect(),
    })
}
