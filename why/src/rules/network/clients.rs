//! The Services that a pod's environment names, and whether the pod can reach them.

use super::policy::{self, Denied};
use super::selection;
use super::traffic::{Direction, Isolation, NAMESPACE_NAME, Peer, Port};
use crate::cluster::Cluster;
use crate::object::shown;
use crate::remedy::Workload;
use crate::rules::labels::of_pods;
use crate::{Finding, Remedy};
use regex::Regex;
use rkube_api::kinds;
use rkube_api::object::{containers, list, name, namespace, text};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// A value that is a URL, a host and a port, or only a host.
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"^([a-z0-9+:]+://(?:[^/\s]*@)?)?([a-z][a-z0-9.-]*)(?::([0-9]{1,5}))?(?:[/?]\S*)?$";
    Regex::new(pattern).expect("a valid pattern")
});
/// The names of variables that hold a host even without a scheme or a port.
const HOST_SUFFIXES: [&str; 5] = ["HOST", "HOSTNAME", "ADDR", "ADDRESS", "ENDPOINT"];

/// A variable that may name a Service.
struct Reference<'a> {
    container: &'a str,
    variable: &'a Value,
    service: &'a str,
    namespace: &'a str,
    port: Option<i64>,
}

impl<'a> Reference<'a> {
    fn parse(pod: &'a Value, container: &'a Value, variable: &'a Value) -> Option<Self> {
        let parts = ADDRESS.captures(variable["value"].as_str()?)?;
        let host = parts.get(2)?;
        let port = parts.get(3).and_then(|port| port.as_str().parse().ok());
        let key = text(&variable["name"]).to_uppercase();
        let is_host = parts.get(1).is_some()
            || port.is_some()
            || HOST_SUFFIXES.iter().any(|s| key.ends_with(s));
        if !is_host || host.as_str() == "localhost" {
            return None;
        }
        let qualified = selection::cluster_name(host.as_str());
        let local = (!host.as_str().contains('.')).then(|| (host.as_str(), namespace(pod)));
        let (service, namespace) = qualified.or(local)?;
        Some(Reference { container: text(&container["name"]), variable, service, namespace, port })
    }

    /// The value is left out, because a URL can contain a password.
    fn text(&self) -> String {
        format!("the variable {} of container {}", text(&self.variable["name"]), self.container)
    }
}

fn references(pod: &Value) -> impl Iterator<Item = Reference<'_>> {
    containers(&pod["spec"]).flat_map(move |container| {
        let variables = list(&container["env"]).iter();
        variables.filter_map(move |variable| Reference::parse(pod, container, variable))
    })
}

pub fn of_pod<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Vec<Finding> {
    references(pod).flat_map(|reference| blocked(cluster, pod, &reference)).collect()
}

/// Reports the variables that name the pods' port where the Service has another one, as is right under Docker, or the
/// Service's port although it is headless.
pub fn wrong_ports<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Vec<Finding> {
    let wrong_port = |reference: Reference<'a>| {
        let used = reference.port?;
        let service = cluster
            .quietly(|| cluster.get(kinds::SERVICE, reference.namespace, reference.service))
            .found()?;
        let server = server_of(cluster, service, pod)?;
        let is_headless = selection::is_headless(service);
        let mut ports = Vec::new();
        for own in list(&service["spec"]["ports"]) {
            let outer = own["port"].as_i64()?;
            let inner = Port::behind(own, server)?.number;
            ports.push(if is_headless { (inner, outer) } else { (outer, inner) });
        }
        let is_right = ports.iter().any(|(right, _)| *right == used);
        let (right, _) = ports.into_iter().find(|(_, other)| *other == used && !is_right)?;
        let fact =
            if is_headless { "is headless, so clients need the pods' port" } else { "has port" };
        let cause = format!(
            "{} names port {used}, but {} {fact} {right}",
            reference.text(),
            shown(service)
        );
        let workload = Workload::of(cluster, pod);
        let variable = text(&reference.variable["name"]);
        // A patch would print the value, which can contain a password.
        let remedy = workload.edit(format!("use port {right} in {variable}"));
        Some(Finding::error("ServicePortMismatch", &workload, cause).part(variable).remedy(remedy))
    };
    references(pod).filter_map(wrong_port).collect()
}

/// A pod behind a Service that a client's variable names.
fn server_of<'a>(cluster: &Cluster<'a>, service: &Value, client: &Value) -> Option<&'a Value> {
    // A variable that names the pod's own Service is usually its public address.
    if selection::selects(service, client) {
        return None;
    }
    selection::pods(cluster, service)?.first().copied()
}

fn blocked<'a>(
    cluster: &Cluster<'a>,
    client: &'a Value,
    reference: &Reference<'a>,
) -> Vec<Finding> {
    let has_policies = |namespace| {
        cluster.list(kinds::NETWORK_POLICY, namespace).is_some_and(|all| !all.is_empty())
    };
    if client["spec"]["hostNetwork"] == true
        || ![namespace(client), reference.namespace].into_iter().any(has_policies)
    {
        return Vec::new();
    }
    let service = cluster.get(kinds::SERVICE, reference.namespace, reference.service).found();
    let Some(service) = service else { return Vec::new() };
    let Some(server) = server_of(cluster, service, client) else { return Vec::new() };
    let ports = list(&service["spec"]["ports"]).iter();
    let ports = ports.filter(|own| reference.port.is_none_or(|port| own["port"] == port));
    let ports = Vec::from_iter(ports.filter_map(|own| Some((own, Port::behind(own, server)?))));
    let Some(&(service_port, port)) = ports.first() else { return Vec::new() };
    let workload = Workload::of(cluster, client);
    let mut findings = Vec::new();
    let ends = [
        (Direction::Egress, client, server, &service["spec"]["selector"]),
        (Direction::Ingress, server, client, of_pods(workload.object)),
    ];
    for (direction, own, other, labels) in ends {
        let Some(isolation) = Isolation::of(cluster, own, direction) else { continue };
        let peer = Peer::Pod(other);
        if ports.iter().any(|(_, port)| isolation.allowing(cluster, peer, *port).is_some()) {
            continue;
        }
        let closed = match direction {
            Direction::Ingress => policy::of_service(cluster, service, server),
            Direction::Egress => Vec::new(),
        };
        if !closed.is_empty() {
            findings.extend(closed);
            continue;
        }
        let denied = Denied { isolation: &isolation, peer, service, service_port, port };
        let mut allowed = json!({"podSelector": {"matchLabels": labels}});
        if namespace(own) != namespace(other) {
            allowed["namespaceSelector"] =
                json!({"matchLabels": {NAMESPACE_NAME: namespace(other)}});
        }
        let way = direction.rules_field();
        let source = &workload.reference;
        let target = shown(service);
        let cause = format!(
            "no {way} rule allows connections from {source} to {target} (port {})",
            port.number
        );
        let finding = Finding::error("PolicyBlocksClient", denied.policy(), cause)
            .part(format!("{way} from {source} to {target}"))
            .evidence(format!("{} names that Service", reference.text()));
        // A selector without labels would allow all pods.
        let remedy = if labels.is_object() {
            denied.allow(format!("add an {way} rule for this connection"), Some(allowed))
        } else {
            Remedy::new(format!("label pod/{}, and allow that label", name(other)))
        };
        findings.extend(denied.explain(cluster, finding.remedy(remedy)));
    }
    let symptom = format!("cannot connect to {}", shown(service));
    findings.into_iter().map(|finding| finding.affects(&workload, &symptom)).collect()
}
