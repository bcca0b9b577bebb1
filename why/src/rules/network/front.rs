//! The Services, Ingresses and routes in front of a workload. A workload with a fault there looks healthy.

use super::backend::backends;
use super::proxy::{is_served_by_nodes, routers};
use super::{balancer, ingress, selection, service};
use crate::cluster::Cluster;
use crate::nearest::nearest;
use crate::object::{ObjectRef, shown};
use crate::rules::labels::{Correction, labels_text, of_pods, workloads};
use crate::{Diagnosis, Finding, Remedy};
use rkube_api::kinds;
use rkube_api::object::{name, namespace, text};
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
        services.iter().any(|s| selection::selects(s, workload) && !selection::is_headless(s));
    for service in services.iter().filter(|service| selection::has_selector(service)) {
        if selection::selects(service, workload) {
            let pods = selection::pods(cluster, service).unwrap_or_default();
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
    selection::pods(cluster, service).filter(Vec::is_empty)?;
    let all = workloads(cluster, namespace(service))?;
    if all.iter().any(|other| selection::selects(service, other)) {
        return None;
    }
    let (finding, meant) = service::selector_mismatch(service, &all);
    (ObjectRef::from(meant?) == ObjectRef::from(workload)).then_some(finding)
}

/// The faults of the Ingresses and routes that forward to a Service, or are meant to.
fn routes_to<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Vec<Finding> {
    let within = namespace(service);
    let mut findings = Vec::new();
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
    let wanted = text(&set["spec"]["serviceName"]);
    let within = namespace(set);
    if set["kind"] != "StatefulSet"
        || wanted.is_empty()
        || !cluster.get(kinds::SERVICE, within, wanted).is_absent()
    {
        return None;
    }
    let headless = cluster.list(kinds::SERVICE, within).unwrap_or_default().iter();
    let headless = headless.filter(|s| selection::is_headless(s) && selection::selects(s, set));
    let near = nearest(wanted, headless.map(name));
    let selector = &set["spec"]["selector"]["matchLabels"];
    let selector = if selector.is_object() { selector } else { of_pods(set) };
    let service = ObjectRef::new(kinds::SERVICE, within, wanted);
    let patch = json!([{"op": "replace", "path": "/spec/selector", "value": selector}]);
    let create =
        Remedy::new(format!("create a headless Service that selects {}", labels_text(selector)))
            .run(within, "create service clusterip {} --clusterip=None", &[wanted])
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
