//! The Services, Ingresses and routes in front of a workload. A workload with a fault there looks healthy.

use super::backend::{Backend, backends};
use super::{balancer, gateway, ingress, service};
use crate::cluster::Cluster;
use crate::nearest::nearest;
use crate::object::{ObjectRef, name, namespace, shown, text};
use crate::rules::labels::{Correction, labels_text, of_pods, workloads};
use crate::{Diagnosis, Finding, Remedy, kinds};
use serde_json::{Value, json};

pub fn of_workload<'a>(cluster: &Cluster<'a>, workload: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    diagnosis.findings.extend(governing_service(cluster, workload));
    // A survey examines each Service and Ingress itself.
    if cluster.is_survey() {
        return diagnosis;
    }
    let Some(services) = cluster.list(kinds::SERVICE, namespace(workload)) else {
        return diagnosis;
    };
    let is_exposed =
        services.iter().any(|s| service::selects(s, workload) && !service::is_headless(s));
    for service in services.iter().filter(|service| service::has_selector(service)) {
        if service::selects(service, workload) {
            let pods = service::pods(cluster, service).unwrap_or_default();
            diagnosis.absorb(service::path_faults(cluster, service, &pods));
            diagnosis.findings.extend(balancer::diagnose(cluster, service, true).findings);
            diagnosis.findings.extend(routes_to(cluster, service));
        } else if name(service) == name(workload)
            || (!is_exposed
                && Correction::of(&service["spec"]["selector"], of_pods(workload)).is_some())
        {
            diagnosis.findings.extend(meant_for(cluster, service, workload));
        }
    }
    diagnosis
}

/// Reports a Service that selects nothing, if it is meant to select this workload.
fn meant_for<'a>(cluster: &Cluster<'a>, service: &'a Value, workload: &Value) -> Option<Finding> {
    service::pods(cluster, service).filter(Vec::is_empty)?;
    let all = workloads(cluster, namespace(service))?;
    if all.iter().any(|other| service::selects(service, other)) {
        return None;
    }
    let (finding, meant) = service::selector_mismatch(service, &all);
    (ObjectRef::from(meant?) == ObjectRef::from(workload)).then_some(finding)
}

/// The Ingresses and routes of a namespace.
fn routers<'a>(cluster: &Cluster<'a>, namespace: &str) -> impl Iterator<Item = &'a Value> {
    let kinds = [kinds::INGRESS, kinds::HTTP_ROUTE, kinds::GRPC_ROUTE];
    kinds.map(|kind| cluster.list(kind, namespace).unwrap_or_default()).into_iter().flatten()
}

fn is_served_by_nodes(cluster: &Cluster<'_>, router: &Value) -> bool {
    match text(&router["kind"]) {
        "Ingress" => ingress::is_served_by_nodes(cluster, router),
        _ => gateway::is_served_by_nodes(router),
    }
}

/// Whether the nodes' proxy forwards requests to a port of a Service.
pub(super) fn is_proxied(cluster: &Cluster<'_>, service: &Value, port: &Value) -> bool {
    let is_target =
        |to: &Backend<'_>| to.service == name(service) && to.port_of(service) == Some(port);
    routers(cluster, namespace(service))
        .any(|router| backends(router).iter().any(is_target) && is_served_by_nodes(cluster, router))
}

/// The faults of the Ingresses and routes that forward to a Service, or are meant to.
fn routes_to<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Vec<Finding> {
    let (within, mut findings) = (namespace(service), Vec::new());
    for router in routers(cluster, within) {
        let mut backends = backends(router);
        backends.retain(|to| {
            to.service == name(service)
                || (cluster.get(kinds::SERVICE, within, to.service).is_absent()
                    && to.meant(cluster) == Some(name(service)))
        });
        for backend in &backends {
            let is_ours = is_served_by_nodes(cluster, router);
            findings.extend(backend.reference_faults(cluster, is_ours).findings);
        }
        if !backends.is_empty() && router["kind"] == "Ingress" {
            findings.extend(ingress::own_faults(cluster, router).findings);
        }
    }
    findings
}

/// Reports a StatefulSet whose pods have no DNS names of their own.
fn governing_service(cluster: &Cluster<'_>, set: &Value) -> Option<Finding> {
    let (wanted, within) = (text(&set["spec"]["serviceName"]), namespace(set));
    if set["kind"] != "StatefulSet"
        || wanted.is_empty()
        || !cluster.get(kinds::SERVICE, within, wanted).is_absent()
    {
        return None;
    }
    let headless = cluster.list(kinds::SERVICE, within).unwrap_or_default().iter();
    let headless = headless.filter(|s| service::is_headless(s) && service::selects(s, set));
    let near = nearest(wanted, headless.map(name));
    let selector = &set["spec"]["selector"]["matchLabels"];
    let selector = if selector.is_object() { selector } else { of_pods(set) };
    let service = ObjectRef::new(kinds::SERVICE, within, wanted);
    let patch = json!([{"op": "replace", "path": "/spec/selector", "value": selector}]);
    let create =
        Remedy::new(format!("create a headless Service that selects {}", labels_text(selector)))
            .run(within, &["create", "service", "clusterip", wanted, "--clusterip=None"])
            .patch(&service, &patch);
    let cause = format!(
        "names such as {}-0.{wanted} do not resolve, because {service} does not exist",
        name(set)
    );
    let finding =
        Finding::warning("HeadlessServiceNotFound", set, cause).all_evidence(near.map(|near| {
            format!(
                "service/{near} has the nearest name, but serviceName of {} is immutable",
                shown(set)
            )
        }));
    Some(finding.remedy(create))
}
