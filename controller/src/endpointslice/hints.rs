//! Topology hints: an endpoint serves clients of its own node or zone or, with `topology-mode: Auto`, of a zone that
//! has too few endpoints for its CPU capacity.

use crate::node::condition;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::{Endpoint, EndpointHints, ForNode, ForZone},
};
use rkube_api::object::typed::find_annotation;
use rkube_api::quantity::Quantity;
use std::collections::BTreeMap;

/// The annotation that enables Topology Aware Routing, and its older name.
const TOPOLOGY_MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"];
/// The node label that names the zone.
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";
/// How far an endpoint's share of the traffic may exceed its fair share.
const OVERLOAD_THRESHOLD: f64 = 0.2;

/// Allocatable millicores by zone.
pub type Capacity = BTreeMap<String, i64>;

/// A Service's traffic distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preference {
    /// No topology preference.
    None,
    /// An endpoint in the client's zone.
    Zone,
    /// An endpoint on the client's node, or else in its zone.
    Node,
    /// Each zone gets endpoints in proportion to its CPU.
    Proportional,
}

pub(super) fn preference(service: &Service) -> Preference {
    let mode =
        TOPOLOGY_MODE_ANNOTATIONS.iter().find_map(|key| find_annotation(&service.metadata, key));
    if mode.is_some_and(|mode| mode == "Auto" || mode == "auto") {
        return Preference::Proportional;
    }
    match service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()) {
        Some("PreferClose" | "PreferSameZone") => Preference::Zone,
        Some("PreferSameNode") => Preference::Node,
        _ => Preference::None,
    }
}

/// The CPU of each zone; empty if a ready node lacks a zone or allocatable CPU.
pub(super) fn capacity<'a>(nodes: impl Iterator<Item = &'a Node>) -> Capacity {
    let mut all = Capacity::new();
    for node in nodes.filter(|node| condition(node, "Ready") == "True") {
        let Some((zone, cpu)) = share(node) else { return Capacity::new() };
        *all.entry(zone).or_default() += cpu;
    }
    all
}

/// A node's zone and allocatable millicores.
fn share(node: &Node) -> Option<(String, i64)> {
    let zone = node.metadata.labels.as_ref()?.get(ZONE)?;
    let cpu = node.status.as_ref()?.allocatable.as_ref()?.get("cpu")?;
    let cpu = Quantity::parse(&cpu.0).ok()?.as_milli();
    (cpu > 0).then(|| (zone.clone(), cpu))
}

/// Sets the hints of the endpoints of one IP family.
pub(super) fn set(preference: Preference, capacity: &Capacity, endpoints: &mut [&mut Endpoint]) {
    let is_ready =
        |e: &Endpoint| e.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true);
    let mut ready: Vec<&mut Endpoint> =
        endpoints.iter_mut().map(|e| &mut **e).filter(|e| is_ready(e)).collect();
    match preference {
        Preference::None => {}
        Preference::Zone | Preference::Node => ready.iter_mut().for_each(|endpoint| {
            let node =
                if preference == Preference::Node { endpoint.node_name.clone() } else { None };
            endpoint.hints = hints(endpoint.zone.clone(), node);
        }),
        Preference::Proportional => {
            let zones: Option<Vec<String>> = ready.iter().map(|e| e.zone.clone()).collect();
            let zones = zones.and_then(|zones| assigned(&zones, capacity)).unwrap_or_default();
            for (endpoint, zone) in ready.iter_mut().zip(zones) {
                endpoint.hints = hints(Some(zone), None);
            }
        }
    }
}

fn hints(zone: Option<String>, node: Option<String>) -> Option<EndpointHints> {
    (zone.is_some() || node.is_some()).then(|| EndpointHints {
        for_zones: zone.map(|name| vec![ForZone { name }]),
        for_nodes: node.map(|name| vec![ForNode { name }]),
    })
}

/// The zone that each endpoint serves: the zone it is in, until that zone has its share.
fn assigned(own: &[String], capacity: &Capacity) -> Option<Vec<String>> {
    let mut remaining = shares(own.len(), capacity)?;
    let mut take = |zone: &str| {
        let left = remaining.get_mut(zone).filter(|left| **left > 0)?;
        *left -= 1;
        Some(zone.to_owned())
    };
    let mut zones: Vec<Option<String>> = own.iter().map(|zone| take(zone)).collect();
    for zone in zones.iter_mut().filter(|zone| zone.is_none()) {
        *zone = capacity.keys().find_map(|other| take(other));
    }
    zones.into_iter().collect()
}

/// How many of the endpoints each zone gets; `None` if an endpoint would be overloaded.
fn shares(endpoints: usize, capacity: &Capacity) -> Option<BTreeMap<&str, usize>> {
    let all: i64 = capacity.values().sum();
    if capacity.len() < 2 || capacity.len() > endpoints {
        return None;
    }
    let fair = |cpu: i64| cpu as f64 / all as f64 * endpoints as f64;
    let least = |cpu: i64| (fair(cpu) / (1.0 + OVERLOAD_THRESHOLD)).ceil() as usize;
    let mut shares: BTreeMap<&str, usize> =
        capacity.iter().map(|(zone, cpu)| (zone.as_str(), least(*cpu))).collect();
    let left = endpoints.checked_sub(shares.values().sum())?;
    for _ in 0..left {
        let lacks = |zone: &str| fair(capacity[zone]) - shares[zone] as f64;
        let most = shares.keys().copied().max_by(|a, b| lacks(a).total_cmp(&lacks(b)))?;
        *shares.entry(most).or_default() += 1;
    }
    Some(shares)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn capacity_of(zones: &[(&str, i64)]) -> Capacity {
        zones.iter().map(|(zone, cpu)| ((*zone).to_owned(), *cpu)).collect()
    }

    fn assigned_to(own: &str, zones: &[(&str, i64)]) -> Option<String> {
        let own: Vec<String> = own.chars().map(String::from).collect();
        assigned(&own, &capacity_of(zones)).map(|zones| zones.concat())
    }

    #[test]
    fn zones_get_endpoints_in_proportion_to_cpu() {
        assert_eq!(assigned_to("aabb", &[("a", 4), ("b", 4)]).as_deref(), Some("aabb"));
        assert_eq!(assigned_to("aaab", &[("a", 4), ("b", 4)]).as_deref(), Some("aabb"));
        assert_eq!(assigned_to("aaaaab", &[("a", 8), ("b", 4)]).as_deref(), Some("aaaabb"));
        // No hints with one zone, with fewer endpoints than zones, or if an endpoint would be overloaded (three for two
        // equal zones).
        assert_eq!(assigned_to("aa", &[("a", 4)]), None);
        assert_eq!(assigned_to("ab", &[("a", 4), ("b", 4), ("c", 4)]), None);
        assert_eq!(assigned_to("aab", &[("a", 4), ("b", 4)]), None);
    }

    #[test]
    fn topology_preference_sets_hints_on_ready_endpoints() {
        let endpoint = |ready: bool| -> Endpoint {
            let endpoint = json!({"addresses": ["10.42.0.5"], "nodeName": "n1", "zone": "a",
                "conditions": {"ready": ready}});
            serde_json::from_value(endpoint).unwrap()
        };
        let hinted = |service: Value, ready: bool| {
            let service: Service = serde_json::from_value(service).unwrap();
            let mut endpoint = endpoint(ready);
            set(preference(&service), &Capacity::new(), &mut [&mut endpoint]);
            json!(endpoint)["hints"].clone()
        };
        let distribution = |what: &str| json!({"spec": {"trafficDistribution": what}});
        let zone = json!([{"name": "a"}]);
        assert_eq!(hinted(distribution("PreferClose"), true), json!({"forZones": zone}));
        assert_eq!(hinted(distribution("PreferSameZone"), true), json!({"forZones": zone}));
        let node = json!({"forZones": zone, "forNodes": [{"name": "n1"}]});
        assert_eq!(hinted(distribution("PreferSameNode"), true), node);
        assert_eq!(hinted(distribution("PreferSameNode"), false), Value::Null);
        assert_eq!(hinted(json!({}), true), Value::Null);
    }

    #[test]
    fn ready_node_without_zone_disables_proportional_hints() {
        let node = |zone: &str, ready: &str| -> Node {
            let node = json!({"metadata": {"labels": {ZONE: zone}}, "status": {
                "allocatable": {"cpu": "2"}, "conditions": [{"type": "Ready", "status": ready}]}});
            serde_json::from_value(node).unwrap()
        };
        let mut nodes = vec![node("a", "True"), node("b", "True"), node("a", "True")];
        assert_eq!(capacity(nodes.iter()), capacity_of(&[("a", 4000), ("b", 2000)]));
        nodes.push(Node::default());
        assert_eq!(capacity(nodes.iter()).len(), 2, "a node that is not ready is ignored");
        nodes[1].metadata.labels = None;
        assert_eq!(capacity(nodes.iter()), Capacity::new());
    }
}
