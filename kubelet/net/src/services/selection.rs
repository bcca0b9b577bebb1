//! Selects the endpoints that may receive a connection to a Service port.

use super::{Endpoint, EndpointPort, Name, NodeInfo, Port, Services};
use rkube_api::family::Family;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// An endpoint's address and port.
pub type EndpointAddr = (IpAddr, u16);

/// The endpoints of a Service port for this node: the nearby ones according to the topology hints, or with `local` only
/// those on this node. Terminating endpoints that still serve are used if none is ready (KEP-1669).
pub(super) fn select_endpoints(
    services: &Services,
    service: &Name,
    port: &Port,
    family: Family,
    here: &NodeInfo,
    local: bool,
) -> Vec<EndpointAddr> {
    let of_port = services
        .slices(service)
        .filter(|slice| slice.family == family && !slice.is_headless)
        .flat_map(|slice| {
            let fits = |p: &&EndpointPort| p.name == port.name && p.protocol == port.protocol;
            let port = slice.ports.iter().find(fits).map(|p| p.port);
            port.into_iter().flat_map(move |port| slice.endpoints.iter().map(move |e| (e, port)))
        });
    let mut of_port: Vec<(&Endpoint, u16)> =
        of_port.filter(|(e, _)| (e.ready || e.serving) && (!local || e.is_local)).collect();
    services.withdraw(&mut of_port, |(e, _)| e.ip);
    let mut ready: Vec<_> = of_port.iter().filter(|(e, _)| e.ready).collect();
    if !local {
        keep_near(&mut ready, here);
    }
    if ready.is_empty() {
        ready = of_port.iter().filter(|(e, _)| e.serving).collect();
    }
    let places: BTreeSet<EndpointAddr> = ready.into_iter().map(|(e, port)| (e.ip, *port)).collect();
    places.into_iter().collect()
}

/// Keeps the endpoints that are hinted for this node, or else for its zone. Hints apply only if every endpoint has one
/// and at least one matches.
fn keep_near(ready: &mut Vec<&(&Endpoint, u16)>, here: &NodeInfo) {
    let for_node = |e: &Endpoint| e.for_nodes.contains(&here.name);
    let for_zone = |e: &Endpoint| here.zone.as_ref().is_some_and(|zone| e.for_zones.contains(zone));
    let endpoints = || ready.iter().map(|(endpoint, _)| *endpoint);
    if endpoints().all(|e| !e.for_nodes.is_empty()) && endpoints().any(for_node) {
        ready.retain(|(e, _)| for_node(e));
    } else if endpoints().all(|e| !e.for_zones.is_empty()) && endpoints().any(for_zone) {
        ready.retain(|(e, _)| for_zone(e));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{services, spec};
    use super::*;
    use serde_json::json;

    /// The last octets of the endpoints that are selected for `n1` in zone `a`, given these hints.
    fn near(hints: &[(&[&str], &[&str])]) -> Vec<u8> {
        let addresses: Vec<String> = (1..=hints.len()).map(|n| format!("10.42.1.{n}")).collect();
        let endpoints: Vec<(&str, &str)> =
            addresses.iter().map(|address| ("ready", address.as_str())).collect();
        let name = ("shop".to_owned(), "web".to_owned());
        let mut all = services(&[("web", spec(json!({"clusterIP": "10.43.0.7"})), &endpoints)]);
        let slice = all.slices.get_mut(&name).unwrap().values_mut().next().unwrap();
        for (endpoint, (nodes, zones)) in slice.endpoints.iter_mut().zip(hints) {
            endpoint.for_nodes = nodes.iter().map(ToString::to_string).collect();
            endpoint.for_zones = zones.iter().map(ToString::to_string).collect();
        }
        let here = NodeInfo { name: "n1".into(), zone: Some("a".into()), ..NodeInfo::default() };
        let port = all.get(&name).unwrap().ports[0].clone();
        let places = select_endpoints(&all, &name, &port, Family::V4, &here, false);
        places
            .into_iter()
            .map(|(ip, _)| ip.to_string()["10.42.1.".len()..].parse().unwrap())
            .collect()
    }

    #[test]
    fn a_headless_slice_is_not_proxied() {
        let mut all = services(&[("web", spec(json!({"clusterIP": "10.43.0.7"})), &[])]);
        let name = ("shop".to_owned(), "web".to_owned());
        let port = all.get(&name).unwrap().ports[0].clone();
        for (label, expected) in [("example.test/other", 1), ("service.kubernetes.io/headless", 0)]
        {
            let labels = json!({"kubernetes.io/service-name": "web", label: ""});
            let slice = json!({"metadata": {"namespace": "shop", "name": "own", "labels": labels},
                "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.1.1"]}],
                "ports": [{"name": port.name, "port": 80}]});
            all.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
            assert_eq!(
                select_endpoints(&all, &name, &port, Family::V4, &NodeInfo::default(), false).len(),
                expected
            );
        }
    }

    #[test]
    fn topology_hints_apply_if_all_endpoints_have_hints_and_one_matches() {
        assert_eq!(near(&[(&[], &["a"]), (&[], &["b"])]), [1]);
        assert_eq!(near(&[(&[], &["b"]), (&[], &["c"])]), [1, 2]);
        assert_eq!(near(&[(&[], &["a"]), (&[], &[])]), [1, 2]);
        assert_eq!(near(&[(&["n1"], &["a"]), (&["n2"], &["a"])]), [1]);
        // No endpoint is hinted for this node, so the zone hints apply.
        assert_eq!(near(&[(&["n2"], &["a"]), (&["n3"], &["b"])]), [1]);
    }
}
