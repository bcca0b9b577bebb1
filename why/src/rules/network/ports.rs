//! Compares a Service's target ports with the ports that its pods declare, and with those on which they listen.

use super::selection::is_headless;
use crate::cluster::Cluster;
use crate::nearest::nearest;
use crate::object::{joined, plain};
use crate::remedy::Workload;
use crate::rules::labels::{labels_text, of_pods};
use crate::rules::pods::sockets;
use crate::{Diagnosis, Finding, Remedy, Severity};
use jiff::SignedDuration;
use rkube_api::object::{containers, is_ready, list, number, text};
use rkube_wire::diagnostics::Socket;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// How long a container without a readiness probe may take to open its first port.
const LISTEN_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The protocol of a port of a Service, a container or a NetworkPolicy.
pub fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// The ports that a pod's containers declare.
pub fn declared(pod: &Value) -> impl Iterator<Item = &Value> {
    containers(&pod["spec"]).flat_map(|container| list(&container["ports"]))
}

/// The port of a pod to which a Service port forwards. `None` if the pod has no port of that name.
pub fn target(port: &Value, pod: &Value) -> Option<i64> {
    match &port["targetPort"] {
        Value::String(name) => declared(pod)
            .find(|own| own["name"] == **name && protocol(own) == protocol(port))
            .map(|own| number(&own["containerPort"])),
        other => other.as_i64().or(port["port"].as_i64()),
    }
}

/// A pod that stands for its workload.
struct Sample<'a> {
    pod: &'a Value,
    workload: Workload<'a>,
    /// `None` if the pod is not ready, or its node does not report them.
    sockets: Option<Vec<Socket>>,
}

enum Outcome<'s> {
    Served,
    Unknown,
    NoSuchName,
    Loopback(&'s Socket),
    Closed(i64),
}

impl Sample<'_> {
    fn outcome(&self, port: &Value) -> Outcome<'_> {
        let Some(target) = target(port, self.pod) else { return Outcome::NoSuchName };
        if protocol(port) == "SCTP" {
            return Outcome::Unknown;
        }
        let Some(sockets) = &self.sockets else { return Outcome::Unknown };
        let is_target =
            |s: &&Socket| i64::from(s.port) == target && s.protocol.as_str() == protocol(port);
        match sockets.iter().filter(is_target).min_by_key(|socket| socket.address.is_loopback()) {
            Some(socket) if socket.address.is_loopback() => Outcome::Loopback(socket),
            Some(_) => Outcome::Served,
            None => Outcome::Closed(target),
        }
    }

    fn is_starting(&self, cluster: &Cluster<'_>) -> bool {
        let mut statuses = list(&self.pod["status"]["containerStatuses"]).iter();
        self.sockets.as_ref().is_some_and(Vec::is_empty)
            && statuses.any(|s| cluster.age(&s["state"]["running"]["startedAt"]) < LISTEN_TIMEOUT)
    }
}

fn address(socket: &Socket) -> SocketAddr {
    SocketAddr::new(socket.address, socket.port)
}

/// Examines the ports of a Service for one pod of each workload behind it.
pub fn diagnose<'a>(cluster: &Cluster<'a>, service: &'a Value, pods: &[&'a Value]) -> Diagnosis {
    let ports = list(&service["spec"]["ports"]);
    let sampled_pods = if ports.is_empty() { &[] } else { pods };
    let samples = Vec::from_iter(sampled_pods.iter().map(|&pod| {
        let report = is_ready(pod).then(|| cluster.pod_diagnostics(pod)).flatten();
        let sockets = report.and_then(|report| report.sockets);
        Sample { pod, workload: Workload::of(cluster, pod), sockets }
    }));
    let serves =
        |sample: &Sample<'_>, port: &Value| matches!(sample.outcome(port), Outcome::Served);
    let works_in_part = ports.iter().any(|port| samples.iter().any(|sample| serves(sample, port)));
    let mut diagnosis = Diagnosis::default();
    for (index, port) in ports.iter().enumerate() {
        let serving = samples.iter().find(|sample| serves(sample, port));
        let is_named_somewhere = pods.iter().any(|pod| target(port, pod).is_some());
        for sample in &samples {
            let mut finding = match (sample.outcome(port), serving) {
                (Outcome::Served | Outcome::Unknown, _) => continue,
                (Outcome::Loopback(socket), _) => {
                    sockets::loopback(&sample.workload, &socket.container, address(socket))
                        .affects(service, "connections are refused")
                }
                // Clients of a headless Service choose the port themselves.
                _ if is_headless(service) => continue,
                // A pod without the name is not an endpoint of this port.
                (Outcome::NoSuchName, _) if is_named_somewhere => continue,
                (Outcome::NoSuchName, _) => no_such_name(service, index, sample),
                (Outcome::Closed(_), _) if sample.is_starting(cluster) => {
                    diagnosis.in_progress = true;
                    continue;
                }
                (Outcome::Closed(target), Some(serving)) => {
                    too_broad(service, target, sample, serving)
                }
                (Outcome::Closed(target), None) => closed(service, index, target, sample),
            };
            if works_in_part && serving.is_none() {
                finding.severity = Severity::Warning;
            }
            diagnosis.findings.push(finding);
        }
    }
    diagnosis
}

fn set_field(service: &Value, index: usize, field: &str, value: Value) -> Remedy {
    let action = format!("change {field} to {}", plain(&value));
    let path = format!("/spec/ports/{index}/{field}");
    Remedy::new(action).patch(service, &json!([{"op": "add", "path": path, "value": value}]))
}

/// The sockets that accept connections from other pods, and to which no port of the Service forwards.
fn spare<'s>(service: &Value, sample: &'s Sample<'_>) -> Vec<&'s Socket> {
    let is_used = |socket: &Socket| {
        list(&service["spec"]["ports"]).iter().any(|port| {
            target(port, sample.pod) == Some(socket.port.into())
                && protocol(port) == socket.protocol.as_str()
        })
    };
    let sockets = sample.sockets.iter().flatten();
    sockets.filter(|socket| !socket.address.is_loopback() && !is_used(socket)).collect()
}

/// The socket to which a port is most likely meant to forward.
fn meant<'s>(service: &Value, port: &Value, sample: &'s Sample<'_>) -> Option<&'s Socket> {
    let wanted = plain(&port["targetPort"]);
    let candidates = spare(service, sample).into_iter();
    candidates.filter(|socket| socket.protocol.as_str() == protocol(port)).min_by_key(|socket| {
        let own = declared(sample.pod).find(|own| own["containerPort"] == socket.port);
        let has_other_name = own.is_none_or(|own| own["name"] != port["name"]);
        (has_other_name, own.is_none(), strsim::osa_distance(&wanted, &socket.port.to_string()))
    })
}

fn listening(sample: &Sample<'_>) -> Option<String> {
    let sockets = sample.sockets.as_ref()?;
    let each = sockets.iter().map(|s| format!("{}/{}", address(s), s.protocol.as_str()));
    let places = if sockets.is_empty() { "no port".into() } else { joined(each) };
    Some(format!("{} listens on {places}", sample.workload.reference))
}

fn no_such_name(service: &Value, index: usize, sample: &Sample<'_>) -> Finding {
    let port = &service["spec"]["ports"][index];
    let wanted = text(&port["targetPort"]);
    let protocol_name = protocol(port);
    let own = Vec::from_iter(declared(sample.pod).filter(|own| protocol(own) == protocol_name));
    let namesake = declared(sample.pod).find(|own| own["name"] == wanted);
    let target = nearest(wanted, own.iter().map(|own| text(&own["name"])))
        .map(Value::from)
        .or_else(|| meant(service, port, sample).map(|socket| socket.port.into()))
        .or_else(|| own.first().map(|own| own["containerPort"].clone()));
    let remedy = match (namesake, target) {
        (Some(own), _) => set_field(service, index, "protocol", protocol(own).into()),
        (None, Some(target)) => set_field(service, index, "targetPort", target),
        (None, None) => sample.workload.edit(format!("declare a container port named {wanted}")),
    };
    let ports = joined(declared(sample.pod).map(|own| match own["name"].as_str() {
        Some(name) => format!("{name} ({}/{})", own["containerPort"], protocol(own)),
        None => format!("{}/{} without a name", own["containerPort"], protocol(own)),
    }));
    let ports = if ports.is_empty() { "no ports".into() } else { ports };
    let cause = format!(
        "port {} forwards to the {protocol_name} port named {wanted}, which its pods do not have",
        port["port"]
    );
    Finding::error("TargetPortNotFound", service, cause)
        .part(format!("port {}/{protocol_name}", port["port"]))
        .evidence(format!("{} declares {ports}", sample.workload.reference))
        .all_evidence(listening(sample))
        .remedy(remedy)
}

fn closed(service: &Value, index: usize, target: i64, sample: &Sample<'_>) -> Finding {
    let port = &service["spec"]["ports"][index];
    let other_protocol = spare(service, sample).into_iter().find(|s| i64::from(s.port) == target);
    let change = match other_protocol {
        Some(socket) => {
            Some(set_field(service, index, "protocol", socket.protocol.as_str().into()))
        }
        None => meant(service, port, sample).map(|socket| {
            if service["metadata"]["labels"][rkube_api::extensions::compose::PROJECT].is_string() {
                let is_routed = service["spec"]["type"] != "LoadBalancer";
                return sample.workload.correct_compose_port(is_routed, socket.port);
            }
            set_field(service, index, "targetPort", socket.port.into())
        }),
    };
    let listen =
        sample.workload.edit(format!("configure the application to listen on 0.0.0.0:{target}"));
    let cause = format!(
        "port {} forwards to port {target}/{}, on which its pods do not listen",
        port["port"],
        protocol(port)
    );
    Finding::error("TargetPortClosed", service, cause)
        .part(format!("port {}/{}", port["port"], protocol(port)))
        .all_evidence(listening(sample))
        .remedy(change.unwrap_or(listen))
}

/// Reports a workload that a Service selects beside the one that serves it.
fn too_broad(service: &Value, target: i64, stray: &Sample<'_>, serving: &Sample<'_>) -> Finding {
    let mut labels = of_pods(serving.workload.object).as_object().into_iter().flatten();
    let distinct = labels.find(|(key, value)| of_pods(stray.pod)[*key] != **value);
    let remedy = match distinct.map(|(key, value)| json!({key: value})) {
        Some(label) => Remedy::new(format!("add {} to the selector", labels_text(&label)))
            .patch(service, &json!({"spec": {"selector": label}})),
        None => stray.workload.edit("give the pods labels that the Service does not select"),
    };
    let stray_name = &stray.workload.reference;
    let cause = format!(
        "some connections fail, because it also selects {stray_name}, which does not listen on port {target}"
    );
    Finding::error("SelectorTooBroad", service, cause)
        .part(stray_name.to_string())
        .evidence(format!("the selector is {}", labels_text(&service["spec"]["selector"])))
        .all_evidence(listening(stray))
        .all_evidence(listening(serving))
        .remedy(remedy)
}
