//! Explains how a Service is reached from outside the cluster, and what prevents it.

use super::{Evidence, Finding};
use crate::describe::{last_seen, list, number, text};
use rkube_api::balancer::CONDITION;
use serde_json::Value;
use std::collections::BTreeMap;

/// Reasons of the events that repeat the Service's condition.
const CONDITION_REASONS: [&str; 7] =
    ["PortInUse", "NoNodes", "NoEndpoints", "NoAddress", "AddressInUse", "NotInPool", "BadPool"];
/// The reason of the event that a node emits when it claims the Service's virtual IP.
const REASON_ADDRESS_TAKEN: &str = "AddressTaken";
/// The reasons of the events that a node emits when a local process takes or releases a port.
const REASON_PORT_TAKEN: &str = "PortTakenOnNode";
const REASON_PORT_SERVED: &str = "PortServedOnNode";

/// Whether [`outside`] already covers an event.
pub fn is_covered(event: &Value) -> bool {
    let reason = text(&event["reason"]);
    event["involvedObject"]["kind"] == "Service"
        && (reason == REASON_PORT_TAKEN
            || reason == REASON_ADDRESS_TAKEN
            || CONDITION_REASONS.contains(&reason))
}

/// Explains the external state of a Service of type LoadBalancer.
pub fn outside(object: &Value, evidence: &Evidence) -> Vec<Finding> {
    let spec = &object["spec"];
    if object["kind"] != "Service" || spec["type"] != "LoadBalancer" {
        return Vec::new();
    }
    let ports: Vec<String> = list(&spec["ports"])
        .iter()
        .map(|port| format!("{}/{}", number(&port["port"]), text(&port["protocol"])))
        .collect();
    let ingress = list(&object["status"]["loadBalancer"]["ingress"]).iter();
    let places = ingress.map(|entry| match text(&entry["ip"]) {
        "" => text(&entry["hostname"]),
        ip => ip,
    });
    let places: Vec<&str> = places.collect();
    let mut findings = vec![Finding::new(match places.is_empty() {
        true => format!("no external address: {}", why_no_address(object)),
        false => format!("external: {} at {}", ports.join(", "), places.join(", ")),
    })];
    findings.extend(places.iter().filter_map(|ip| at_node(object, ip, evidence)).map(Finding::new));
    findings.extend(taken(object, evidence).into_iter().map(Finding::new));
    findings
}

fn why_no_address(service: &Value) -> String {
    let conditions = list(&service["status"]["conditions"]);
    if let Some(condition) = conditions.iter().find(|c| c["type"] == CONDITION) {
        return text(&condition["message"]).into();
    }
    match text(&service["spec"]["loadBalancerClass"]) {
        "" => "no controller has assigned one; rkube does unless the servers run with --load-balancer none"
            .into(),
        class => format!("the controller of the class {class} has not assigned one"),
    }
}

/// The Service's events with one of these reasons, oldest first.
fn events<'a>(service: &Value, evidence: &'a Evidence, reasons: &[&str]) -> Vec<&'a Value> {
    let about = |event: &&Value| {
        let object = &event["involvedObject"];
        object["kind"] == "Service"
            && object["uid"] == service["metadata"]["uid"]
            && reasons.contains(&text(&event["reason"]))
    };
    let mut events: Vec<&Value> = evidence.events.iter().filter(about).collect();
    events.sort_by_key(|event| last_seen(event));
    events
}

/// Which node announces a virtual IP, as long as the event is retained.
fn at_node(service: &Value, address: &str, evidence: &Evidence) -> Option<String> {
    let mut messages =
        events(service, evidence, &[REASON_ADDRESS_TAKEN]).into_iter().map(|e| text(&e["message"]));
    messages.rfind(|message| message.split(' ').next() == Some(address)).map(Into::into)
}

/// The ports that a local process is using, according to each node's latest event.
fn taken(service: &Value, evidence: &Evidence) -> Vec<String> {
    let events = events(service, evidence, &[REASON_PORT_TAKEN, REASON_PORT_SERVED]);
    // Both messages begin with `port 80/TCP of node-1 …`.
    let subject = |event: &Value| {
        let words = text(&event["message"]).split(' ').take(4);
        words.collect::<Vec<_>>().join(" ")
    };
    let last: BTreeMap<String, &Value> =
        events.into_iter().map(|event| (subject(event), event)).collect();
    let taken = last.into_values().filter(|event| event["reason"] == REASON_PORT_TAKEN);
    taken.map(|event| text(&event["message"]).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn service(status: Value) -> Value {
        json!({"kind": "Service", "metadata": {"name": "web", "uid": "s"}, "status": status,
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}]}})
    }

    fn texts(service: &Value, events: Vec<Value>) -> Vec<String> {
        let evidence = Evidence { events, ..Default::default() };
        outside(service, &evidence).into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn reports_external_addresses_or_why_there_are_none() {
        let served =
            service(json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]}}));
        assert_eq!(texts(&served, vec![]), ["external: 80/TCP at 10.0.0.1, 10.0.0.2"]);
        let condition = json!({"type": CONDITION, "status": "False", "message": "it waits"});
        let waits = service(json!({"conditions": [condition]}));
        assert_eq!(texts(&waits, vec![]), ["no external address: it waits"]);
        let mut other = service(json!({}));
        other["spec"]["loadBalancerClass"] = "a.example/b".into();
        assert!(texts(&other, vec![])[0].ends_with("the class a.example/b has not assigned one"));
    }

    #[test]
    fn reports_the_node_that_announces_the_address() {
        let event = |ip: &str, node: &str, minute: u8| {
            json!({"reason": REASON_ADDRESS_TAKEN, "lastTimestamp": format!("2026-01-02T03:{minute:02}:00Z"),
                "involvedObject": {"kind": "Service", "uid": "s"},
                "message": format!("{ip} is now announced by node {node}")})
        };
        let service = service(json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.7"}]}}));
        let moved = vec![event("10.0.0.7", "n2", 2), event("10.0.0.7", "n1", 1)];
        assert_eq!(texts(&service, moved)[1..], ["10.0.0.7 is now announced by node n2"]);
        assert!(texts(&service, vec![event("10.0.0.8", "n2", 2)])[1..].is_empty());
    }

    #[test]
    fn latest_port_event_of_each_node_wins() {
        let event = |reason: &str, node: &str, minute: u8| {
            json!({"reason": reason, "type": "Warning", "lastTimestamp": format!("2026-01-02T03:{minute:02}:00Z"),
                "involvedObject": {"kind": "Service", "uid": "s"},
                "message": format!("port 80/TCP of {node} is in use")})
        };
        let served = service(json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}));
        let events = vec![
            event(REASON_PORT_SERVED, "n1", 2),
            event(REASON_PORT_TAKEN, "n1", 1),
            event(REASON_PORT_TAKEN, "n2", 3),
            event(REASON_PORT_SERVED, "n2", 1),
        ];
        assert_eq!(texts(&served, events)[1..], ["port 80/TCP of n2 is in use"]);
    }
}
