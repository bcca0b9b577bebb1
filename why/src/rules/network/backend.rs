//! The Services to which an Ingress or a route forwards requests.

use super::{policy, selection};
use crate::cluster::{Cluster, Read};
use crate::nearest::nearest;
use crate::object::{counted, joined, plain, shown};
use crate::rules::compose;
use crate::{Diagnosis, Finding, Remedy};
use rkube_api::ingress::Annotations;
use rkube_api::kinds;
use rkube_api::object::{list, name, namespace, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A Service port that an Ingress or a route refers to.
pub struct Backend<'a> {
    pub owner: &'a Value,
    pub service: &'a str,
    /// A number or a name.
    port: &'a Value,
    /// The requests that it receives: `a.example/shop`.
    pub requests: String,
    /// The JSON pointers of all references to it.
    pointers: Vec<String>,
}

/// The distinct backends in the object's own namespace. The conditions of a route cover the others. An
/// Ingress that redirects all requests uses none.
pub fn backends<'a>(owner: &'a Value) -> Vec<Backend<'a>> {
    let annotations =
        (owner["kind"] == kinds::INGRESS.name).then(|| Annotations::of_json(owner)).flatten();
    if annotations
        .is_some_and(|annotations| annotations.options.redirects.of_all_requests().is_some())
    {
        return Vec::new();
    }
    let mut found: Vec<Backend<'a>> = Vec::new();
    let mut add = |reference: &'a Value, requests: String, pointer: String| {
        let Some(service) = reference["name"].as_str() else { return };
        let port = &reference["port"];
        let port = port.get("number").or(port.get("name")).unwrap_or(port);
        match found.iter_mut().find(|known| (known.service, known.port) == (service, port)) {
            Some(known) => known.pointers.push(pointer),
            None => found.push(Backend { owner, service, port, requests, pointers: vec![pointer] }),
        }
    };
    for (i, rule) in list(&owner["spec"]["rules"]).iter().enumerate() {
        for (j, path) in list(&rule["http"]["paths"]).iter().enumerate() {
            let requests =
                format!("{}{}", text(&rule["host"]), path["path"].as_str().unwrap_or("/"));
            let pointer = format!("/spec/rules/{i}/http/paths/{j}/backend/service");
            add(&path["backend"]["service"], requests, pointer);
        }
        for (j, to) in list(&rule["backendRefs"]).iter().enumerate() {
            let is_local = to["namespace"].is_null() || to["namespace"] == namespace(owner);
            if is_local && matches!(text(&to["kind"]), "" | "Service") {
                add(to, format!("rule {}", i + 1), format!("/spec/rules/{i}/backendRefs/{j}"));
            }
        }
    }
    let fallback = &owner["spec"]["defaultBackend"]["service"];
    add(fallback, "the default backend".into(), "/spec/defaultBackend/service".into());
    found
}

impl<'a> Backend<'a> {
    /// Examines only the reference, and the path from the proxy to the pods.
    pub fn reference_faults(&self, cluster: &Cluster<'a>, is_proxied_by_nodes: bool) -> Diagnosis {
        let mut diagnosis = Diagnosis::default();
        let service = match cluster.get(kinds::SERVICE, namespace(self.owner), self.service) {
            Read::Found(service) => service,
            Read::Absent => {
                return Diagnosis { findings: vec![self.missing(cluster)], ..diagnosis };
            }
            Read::Unknown => return diagnosis,
        };
        if service["spec"]["type"] == "ExternalName" {
            diagnosis.findings.extend(is_proxied_by_nodes.then(|| self.external_name(service)));
            return diagnosis;
        }
        let Some(port) = self.port_of(service) else {
            return Diagnosis { findings: vec![self.missing_port(service)], ..diagnosis };
        };
        if let Some((ready, all)) = endpoints(cluster, service, text(&port["name"])) {
            let state = match all {
                0 => "it has no endpoints".into(),
                _ => format!("{ready} of {} ready", counted(all, "endpoint")),
            };
            diagnosis.details.push(format!(
                "{} port {}: {state}",
                shown(service),
                plain(self.port)
            ));
        }
        if is_proxied_by_nodes
            && let Some(pod) =
                selection::pods(cluster, service).and_then(|all| all.first().copied())
        {
            let admitted = policy::of_proxy(cluster, service, port, pod);
            diagnosis.details.extend(admitted.details.iter().cloned());
            diagnosis.absorb(selection::affecting(admitted, self.owner, "requests get 502"));
        }
        diagnosis
    }

    pub fn port_of<'s>(&self, service: &'s Value) -> Option<&'s Value> {
        let field = if self.port.is_number() { "port" } else { "name" };
        list(&service["spec"]["ports"]).iter().find(|port| port[field] == *self.port)
    }

    /// The existing Service that a reference to a missing one most likely means.
    pub fn meant(&self, cluster: &Cluster<'a>) -> Option<&'a str> {
        let services = cluster.list(kinds::SERVICE, namespace(self.owner))?;
        let only = match services {
            [only] if self.port_of(only).is_some() => Some(name(only)),
            _ => None,
        };
        nearest(self.service, services.iter().map(name)).or(only)
    }

    fn change(&self, action: String, field: &str, value: &Value) -> Remedy {
        let operation =
            |pointer| json!({"op": "add", "path": format!("{pointer}/{field}"), "value": value});
        Remedy::new(action).patch(self.owner, &self.pointers.iter().map(operation).collect())
    }

    fn missing(&self, cluster: &Cluster<'a>) -> Finding {
        let requests = &self.requests;
        let wanted = self.service;
        let change = self.meant(cluster).map(|near| {
            self.change(
                format!("route to the nearest existing Service, {near}"),
                "name",
                &near.into(),
            )
        });
        let cause = format!("{requests} routes to service/{wanted}, which does not exist");
        Finding::error("BackendNotFound", self.owner, cause)
            .part(format!("service/{wanted}"))
            .remedy(change)
            .remedy(Remedy::new(format!("create the Service {wanted} in this namespace")))
    }

    fn external_name(&self, service: &Value) -> Finding {
        let cause = format!(
            "{} routes to {}, an ExternalName for {}, but the nodes forward only to endpoints",
            self.requests,
            shown(service),
            text(&service["spec"]["externalName"])
        );
        let action =
            "route to a Service with a selector, or to one with an EndpointSlice of the server";
        let finding = Finding::error("BackendUnsupported", self.owner, cause);
        finding.part(shown(service)).remedy(Remedy::new(action))
    }

    fn missing_port(&self, service: &Value) -> Finding {
        let ports = list(&service["spec"]["ports"]);
        let near = nearest(text(self.port), ports.iter().map(|port| text(&port["name"])));
        let is_meant = |port: &&Value| {
            port["targetPort"] == *self.port || near.is_some_and(|near| port["name"] == near)
        };
        let change = ports.iter().find(is_meant).or(ports.first()).map(|port| {
            let number = &port["port"];
            let is_ingress = self.owner["kind"] == "Ingress";
            let value = if is_ingress { json!({"number": number}) } else { number.clone() };
            self.change(format!("route to the Service's port {number}"), "port", &value)
        });
        let change =
            if ports.is_empty() { compose::open_port(service, &plain(self.port)) } else { change };
        let existing = joined(ports.iter().map(|port| match port["name"].as_str() {
            Some(name) => format!("{} ({name})", port["port"]),
            None => port["port"].to_string(),
        }));
        let service = shown(service);
        let wanted = plain(self.port);
        let cause =
            format!("{} routes to port {wanted}, which {service} does not have", self.requests);
        Finding::error("BackendPortNotFound", self.owner, cause)
            .part(format!("{service} port {wanted}"))
            .all_evidence((!ports.is_empty()).then(|| format!("the Service's ports: {existing}")))
            .remedy(change.unwrap_or_else(|| Remedy::new(format!("add that port to {service}"))))
    }
}

/// Counts the ready endpoints and all endpoints of a Service port. Like the proxy, it uses only the primary IP family.
fn endpoints(cluster: &Cluster<'_>, service: &Value, port: &str) -> Option<(usize, usize)> {
    let mut ready = BTreeSet::new();
    let mut all = BTreeSet::new();
    let mut slices = selection::slices(cluster, service)?;
    slices.retain(|slice| {
        slice["addressType"] == service["spec"]["ipFamilies"][0]
            && list(&slice["ports"]).iter().any(|own| text(&own["name"]) == port)
    });
    for endpoint in slices.into_iter().flat_map(|slice| list(&slice["endpoints"])) {
        let address = text(&endpoint["addresses"][0]);
        all.insert(address);
        if endpoint["conditions"]["ready"] != false {
            ready.insert(address);
        }
    }
    Some((ready.len(), all.len()))
}
