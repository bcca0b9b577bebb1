//! How a Service of type LoadBalancer is reached from outside the cluster, and what prevents it.

use super::ports::protocol;
use crate::cluster::Cluster;
use crate::object::{last_seen, time};
use crate::{Diagnosis, Finding, Remedy};
use jiff::SignedDuration;
use rkube_api::extensions::balancer::{CONDITION, PORT_SERVED, PORT_TAKEN, SETTINGS};
use rkube_api::object::{condition, list, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// How long a controller may take to assign an address.
pub const ADDRESS_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// The reason of the event that a node emits when it claims the Service's virtual IP.
const REASON_ADDRESS_TAKEN: &str = "AddressTaken";

/// The external addresses of a Service or an Ingress.
pub fn addresses(object: &Value) -> Vec<&str> {
    let entries = list(&object["status"]["loadBalancer"]["ingress"]).iter();
    entries.map(|entry| entry["ip"].as_str().unwrap_or(text(&entry["hostname"]))).collect()
}

/// `pods_have_faults` is whether a lack of endpoints has been explained.
pub fn diagnose(cluster: &Cluster<'_>, service: &Value, pods_have_faults: bool) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    if service["spec"]["type"] != "LoadBalancer" {
        return diagnosis;
    }
    let addresses = addresses(service);
    let events = cluster.events(service);
    let served = condition(service, CONDITION);
    if !addresses.is_empty() {
        let ports = list(&service["spec"]["ports"]).iter();
        let ports = Vec::from_iter(ports.map(|p| format!("{}/{}", p["port"], protocol(p))));
        diagnosis.details.push(format!(
            "external: {} at {}",
            ports.join(", "),
            addresses.join(", ")
        ));
    } else if served["reason"] == "NoEndpoints" {
        let detail = format!("no external address: {}", text(&served["message"]));
        diagnosis.details.extend((!pods_have_faults).then_some(detail));
    } else if served.is_null()
        && cluster.age(&service["metadata"]["creationTimestamp"]) < ADDRESS_TIMEOUT
    {
        diagnosis.details.push("no external address yet".into());
        diagnosis.in_progress = true;
    } else {
        diagnosis.findings.push(no_address(service, served));
    }
    for address in addresses {
        let announcements = events.iter().filter(|event| event["reason"] == REASON_ADDRESS_TAKEN);
        let mut messages = announcements.map(|event| text(&event["message"]));
        let latest = messages.find(|message| message.split(' ').next() == Some(address));
        diagnosis.details.extend(latest.map(Into::into));
    }
    diagnosis.findings.extend(taken_ports(service, &events));
    diagnosis
}

fn no_address(service: &Value, served: &Value) -> Finding {
    let class = text(&service["spec"]["loadBalancerClass"]);
    let (why, remedy) = match (text(&served["message"]), text(&served["reason"])) {
        ("", _) if class.is_empty() => (
            "no controller has assigned one".into(),
            Remedy::new(
                "install a load balancer controller, or run the servers without --load-balancer none",
            ),
        ),
        ("", _) => (
            format!("the controller of the class {class} has not assigned one"),
            Remedy::new("remove the class, so that rkube assigns the address")
                .recreate(service, &json!({"spec": {"loadBalancerClass": null}})),
        ),
        (message, reason) => {
            let (why, advice) = message.split_once("; ").unwrap_or((message, ""));
            (why.to_owned(), remedy(service, reason, advice))
        }
    };
    Finding::error("LoadBalancerPending", service, format!("it has no external address: {why}"))
        .since(time(&served["lastTransitionTime"]))
        .remedy(remedy)
}

/// The remedy for a reason of the Service's condition. `advice` is the end of its message.
fn remedy(service: &Value, reason: &str, advice: &str) -> Remedy {
    let action = |fallback: &str| Remedy::new(if advice.is_empty() { fallback } else { advice });
    let (namespace, settings) = SETTINGS;
    let target = crate::object::shown(service);
    let edit =
        |remedy: Remedy| remedy.run(rkube_api::object::namespace(service), "edit {}", &[&target]);
    match reason {
        "NoNodes" => {
            action("make a node ready, or remove that label from one").run("", "why nodes", &[])
        }
        "NoAddress" | "BadPool" => {
            action("correct the address pool").run(namespace, "edit configmap {}", &[settings])
        }
        "AddressInUse" | "NotInPool" => edit(action("request a free address of the pool, or none")),
        _ => edit(action("use another port")),
    }
}

/// The ports that a local process is using, according to each node's latest event.
fn taken_ports(service: &Value, newest_first: &[&Value]) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for event in newest_first {
        let reason = text(&event["reason"]);
        let message = text(&event["message"]);
        // Both messages begin with `port 80/TCP of node-1`.
        let subject = Vec::from_iter(message.split(' ').take(4)).join(" ");
        let is_latest = [PORT_TAKEN, PORT_SERVED].contains(&reason) && seen.insert(subject.clone());
        if is_latest && reason == PORT_TAKEN {
            let (cause, advice) =
                message.split_once("; ").unwrap_or((message, "stop that process"));
            let finding = Finding::warning("PortTakenOnNode", service, cause).part(subject);
            findings.push(finding.since(last_seen(event)).remedy(Remedy::new(advice)));
        }
    }
    findings
}
