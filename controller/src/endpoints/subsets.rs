//! Groups the addresses of an Endpoints object into subsets with common ports.

use crate::endpointslice::{
    endpoint::{endpoint, is_candidate, ports},
    families,
};
use k8s_openapi::api::{
    core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Service},
    discovery::v1 as discovery,
};
use rkube_runtime::Pod;
use std::{collections::BTreeMap, sync::Arc};

/// The maximum number of addresses in an Endpoints object.
pub(super) const CAPACITY: usize = 1000;

/// The identity of a port: name, number and protocol.
type PortKey = (String, i32, String);
/// The identity of an address: its IP, its pod's uid, and whether it is not ready.
type AddressKey = (String, String, bool);
type Addresses = BTreeMap<AddressKey, EndpointAddress>;

/// The subsets of a Service that selects these pods. Ports with the same pods share a subset. Ports and addresses are
/// sorted, so that the result is deterministic.
pub(super) fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Vec<EndpointSubset> {
    let mut by_port = BTreeMap::<Option<PortKey>, (Option<EndpointPort>, Addresses)>::new();
    for pod in pods.iter().filter(|pod| is_listed(service, pod)) {
        let Some(endpoint) = endpoint(pod, service, None, &families(service)[0]) else { continue };
        let (key, address) = address(endpoint);
        for port in ports_of(service, pod) {
            let port_key = port.as_ref().map(|port| {
                let protocol = port.protocol.clone().unwrap_or_default();
                (port.name.clone().unwrap_or_default(), port.port, protocol)
            });
            let of_port = by_port.entry(port_key).or_insert_with(|| (port, Addresses::new()));
            of_port.1.insert(key.clone(), address.clone());
        }
    }
    let mut subsets = Vec::<(Addresses, Vec<EndpointPort>)>::new();
    for (port, addresses) in by_port.into_values() {
        match subsets.iter_mut().find(|(known, _)| *known == addresses) {
            Some((_, ports)) => ports.extend(port),
            None => subsets.push((addresses, port.into_iter().collect())),
        }
    }
    subsets.into_iter().map(|(addresses, ports)| subset(addresses, ports)).collect()
}

/// A terminating pod is listed only with `publishNotReadyAddresses`.
fn is_listed(service: &Service, pod: &Pod) -> bool {
    let publish = service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses);
    is_candidate(pod) && (pod.metadata.deletion_timestamp.is_none() || publish == Some(true))
}

/// The Service's ports, resolved for this pod. A headless Service without ports lists the pod without a port.
fn ports_of(service: &Service, pod: &Pod) -> Vec<Option<EndpointPort>> {
    let spec = service.spec.as_ref();
    if spec.is_none_or(|s| s.ports.iter().flatten().next().is_none()) {
        let headless = spec.is_some_and(|s| s.cluster_ip.as_deref() == Some("None"));
        return if headless { vec![None] } else { Vec::new() };
    }
    let port = |port: discovery::EndpointPort| EndpointPort {
        name: port.name.filter(|name| !name.is_empty()),
        port: port.port.unwrap_or(0),
        protocol: port.protocol,
        app_protocol: port.app_protocol,
    };
    ports(pod, service).into_iter().map(port).map(Some).collect()
}

fn address(endpoint: discovery::Endpoint) -> (AddressKey, EndpointAddress) {
    let ready = endpoint.conditions.and_then(|c| c.ready).unwrap_or(false);
    let address = EndpointAddress {
        ip: endpoint.addresses.into_iter().next().unwrap_or_default(),
        hostname: endpoint.hostname,
        node_name: endpoint.node_name,
        target_ref: endpoint.target_ref,
    };
    ((address.ip.clone(), uid_of(&address).to_owned(), !ready), address)
}

/// The uid of the address's pod.
pub(super) fn uid_of(address: &EndpointAddress) -> &str {
    address.target_ref.as_ref().and_then(|target| target.uid.as_deref()).unwrap_or("")
}

fn subset(addresses: Addresses, ports: Vec<EndpointPort>) -> EndpointSubset {
    let mut ready = Vec::new();
    let mut others = Vec::new();
    for ((_, _, unready), address) in addresses {
        if unready { others.push(address) } else { ready.push(address) }
    }
    let some = |list: Vec<EndpointAddress>| (!list.is_empty()).then_some(list);
    EndpointSubset {
        addresses: some(ready),
        not_ready_addresses: some(others),
        ports: (!ports.is_empty()).then_some(ports),
    }
}

/// Truncates the subsets proportionally to [`CAPACITY`], dropping not-ready addresses first. Returns whether it
/// truncated.
pub(super) fn truncate(subsets: &mut Vec<EndpointSubset>) -> bool {
    let count = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
    let ready: usize = subsets.iter().map(|s| count(&s.addresses)).sum();
    let others: usize = subsets.iter().map(|s| count(&s.not_ready_addresses)).sum();
    if ready + others <= CAPACITY {
        return false;
    }
    let too_many_ready = ready > CAPACITY;
    let (available, total) =
        if too_many_ready { (CAPACITY, ready) } else { (CAPACITY - ready, others) };
    let mut left = available;
    for subset in subsets.iter_mut() {
        let list = if too_many_ready {
            subset.not_ready_addresses = None;
            &mut subset.addresses
        } else {
            &mut subset.not_ready_addresses
        };
        let share = (count(list) * available).div_ceil(total).min(left);
        left -= share;
        if share == 0 {
            *list = None;
        } else if let Some(addresses) = list {
            addresses.truncate(share);
        }
    }
    subsets.retain(|s| s.addresses.is_some() || s.not_ready_addresses.is_some());
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn service(spec: Value) -> Service {
        serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": spec})).unwrap()
    }

    fn pod(n: u8, http: i32, ready: &str) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": format!("p{n}"), "uid": format!("u{n}")},
            "spec": {"nodeName": "n1", "containers": [
                {"name": "c", "ports": [{"name": "http", "containerPort": http}]}]},
            "status": {"phase": "Running", "podIP": format!("10.0.0.{n}"),
                "conditions": [{"type": "Ready", "status": ready}]},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    /// Summarizes each subset as ready addresses, not-ready addresses and ports.
    fn short(subsets: &[EndpointSubset]) -> Vec<String> {
        let ips = |list: &Option<Vec<EndpointAddress>>| {
            let ends = list.iter().flatten().map(|a| a.ip.rsplit('.').next().unwrap().to_owned());
            ends.collect::<Vec<_>>().join(",")
        };
        let ports = |s: &EndpointSubset| {
            let ports = s.ports.iter().flatten().map(|p| p.port.to_string());
            ports.collect::<Vec<_>>().join(",")
        };
        let one = |s: &EndpointSubset| {
            format!("{}|{}|{}", ips(&s.addresses), ips(&s.not_ready_addresses), ports(s))
        };
        subsets.iter().map(one).collect()
    }

    #[test]
    fn ports_with_the_same_pods_share_a_subset() {
        let ports = json!([{"name": "a", "port": 80, "targetPort": 1}, {"name": "b", "port": 81, "targetPort": 2},
            {"name": "c", "port": 82, "targetPort": "http"}]);
        let service = service(json!({"ports": ports}));
        let pods = [pod(2, 8080, "True"), pod(1, 8080, "False"), pod(3, 9090, "True")];
        assert_eq!(short(&subsets(&service, &pods)), ["2,3|1|1,2", "2|1|8080", "3||9090"]);
        assert_eq!(short(&subsets(&service, &[])), [""; 0]);
    }

    #[test]
    fn terminating_pods_are_listed_only_with_publish_not_ready() {
        let mut going = pod(1, 8080, "True").as_ref().clone();
        going.metadata.deletion_timestamp = Some(crate::common::seconds(crate::testing::at(1)));
        let pods = [Arc::new(going), pod(2, 8080, "False")];
        let headless = json!({"clusterIP": "None"});
        assert_eq!(short(&subsets(&service(headless), &pods)), ["|2|"]);
        let published = json!({"clusterIP": "None", "publishNotReadyAddresses": true});
        assert_eq!(short(&subsets(&service(published), &pods)), ["1,2||"]);
    }

    #[test]
    fn subsets_are_truncated_proportionally() {
        let addresses = |count: usize| {
            let address = EndpointAddress { ip: "10.0.0.1".into(), ..Default::default() };
            (count > 0).then(|| vec![address; count])
        };
        let subset = |ready: usize, others: usize| EndpointSubset {
            addresses: addresses(ready),
            not_ready_addresses: addresses(others),
            ports: None,
        };
        let sizes = |subsets: Vec<EndpointSubset>| -> Vec<_> {
            let len = |list: Option<Vec<_>>| list.map_or(0, |l| l.len());
            subsets.into_iter().map(|s| (len(s.addresses), len(s.not_ready_addresses))).collect()
        };
        for (before, truncated, after) in [
            (vec![(600, 400)], false, vec![(600, 400)]),
            (vec![(300, 400), (300, 800)], true, vec![(300, 134), (300, 266)]),
            (vec![(900, 5), (900, 0), (0, 7)], true, vec![(500, 0), (500, 0)]),
        ] {
            let mut subsets = before.into_iter().map(|(a, b)| subset(a, b)).collect();
            assert_eq!(truncate(&mut subsets), truncated);
            assert_eq!(sizes(subsets), after);
        }
    }
}
