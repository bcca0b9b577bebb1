//! Converts a pod to an endpoint of a Service.

use crate::common::{is_ready, is_terminal};
use k8s_openapi::{
    api::{
        core::v1::{Node, ObjectReference, Service, ServicePort},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use rkube_api::extensions::compose::{CONFIG_HASH, TARGET_PORTS, TargetPorts};
use rkube_api::object::typed::{find_annotation, is_sidecar};
use rkube_runtime::Pod;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Whether the pod can be an endpoint: it has an IP and is not terminal.
pub(crate) fn is_candidate(pod: &Pod) -> bool {
    !is_terminal(pod) && !addresses(pod).is_empty()
}

fn addresses(pod: &Pod) -> Vec<&str> {
    let Some(status) = &pod.status else { return Vec::new() };
    let all: Vec<&str> = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str()).collect();
    if all.is_empty() {
        status.pod_ip.as_deref().filter(|ip| !ip.is_empty()).into_iter().collect()
    } else {
        all
    }
}

/// The pod's endpoint in one IP family (`IPv4`, `IPv6`); `None` if it has no such address.
pub(crate) fn endpoint(
    pod: &Pod,
    service: &Service,
    node: Option<&Node>,
    family: &str,
) -> Option<Endpoint> {
    let of_family =
        |ip: &&str| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv4() == (family == "IPv4"));
    let address = addresses(pod).into_iter().find(of_family)?;
    let spec = pod.spec.as_ref()?;
    let publish =
        service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false);
    let serving = is_ready(pod);
    let terminating = pod.metadata.deletion_timestamp.is_some();
    let labels = node.and_then(|n| n.metadata.labels.as_ref());
    let in_subdomain = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    Some(Endpoint {
        addresses: vec![address.into()],
        conditions: Some(EndpointConditions {
            ready: Some(publish || (serving && !terminating)),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: if in_subdomain { spec.hostname.clone() } else { None },
        node_name: spec.node_name.clone(),
        zone: labels.and_then(|l| l.get("topology.kubernetes.io/zone").cloned()),
        target_ref: Some(ObjectReference {
            kind: Some("Pod".into()),
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
            ..Default::default()
        }),
        ..Default::default()
    })
}

/// The Service's ports, resolved for this pod. Named ports that the pod lacks are omitted.
pub(crate) fn ports(pod: &Pod, service: &Service) -> Vec<EndpointPort> {
    let ports = service.spec.iter().flat_map(|s| s.ports.iter().flatten());
    let of_version = ports_of_version(pod, service).unwrap_or_default();
    ports
        .filter_map(|port| {
            let name = port.name.clone().unwrap_or_default();
            let number = match of_version.get(&name) {
                Some(number) => number.filter(|number| *number > 0)?.into(),
                None => number(pod, port)?,
            };
            Some(EndpointPort {
                name: Some(name),
                port: Some(number),
                protocol: Some(protocol(&port.protocol).into()),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

/// The ports that a Compose release has assigned to the pods of this one's version.
fn ports_of_version(pod: &Pod, service: &Service) -> Option<BTreeMap<String, Option<u16>>> {
    let annotation = find_annotation(&service.metadata, TARGET_PORTS)?;
    let mut by_version: TargetPorts = serde_json::from_str(annotation).ok()?;
    by_version.remove(find_annotation(&pod.metadata, CONFIG_HASH)?)
}

fn protocol(protocol: &Option<String>) -> &str {
    protocol.as_deref().unwrap_or("TCP")
}

fn number(pod: &Pod, port: &ServicePort) -> Option<i32> {
    let name = match &port.target_port {
        None | Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let spec = pod.spec.as_ref()?;
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|c| is_sidecar(c));
    let mut ports = spec.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    let named = ports.find(|p| {
        p.name.as_deref() == Some(name) && protocol(&p.protocol) == protocol(&port.protocol)
    })?;
    Some(named.container_port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn pods_of_a_compose_version_have_their_own_target_ports() {
        let by_version = json!({"new": {"http": 8081, "admin": null}}).to_string();
        let service: Service = from_value(json!({
            "metadata": {"annotations": {TARGET_PORTS: by_version}},
            "spec": {"ports": [{"name": "http", "port": 8080}, {"name": "admin", "port": 90}]},
        }))
        .unwrap();
        for (version, expected) in [("old", vec![8080, 90]), ("new", vec![8081])] {
            let pod: Pod =
                from_value(json!({"metadata": {"annotations": {CONFIG_HASH: version}}})).unwrap();
            let numbers = ports(&pod, &service).into_iter().filter_map(|port| port.port);
            assert_eq!(Vec::from_iter(numbers), expected);
        }
    }
}
