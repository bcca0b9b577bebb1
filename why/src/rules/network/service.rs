//! Why a Service does not reach its pods.

use super::backend::Backend;
use super::selection::{affecting, cluster_name, has_selector, pods, samples, selects, slices};
use super::{balancer, policy, ports};
use crate::cluster::Cluster;
use crate::object::{counted, shown};
use crate::rules::labels::{Correction, labels_text, of_pods, workloads};
use crate::{Diagnosis, Finding, Remedy, Severity, rules};
use rkube_api::kinds;
use rkube_api::object::{is_ready, list, name, namespace, text};
use serde_json::{Value, json};

/// The number of workloads behind one Service whose ports are examined.
const MAX_WORKLOADS: usize = 5;

pub fn diagnose<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Diagnosis {
    if service["spec"]["type"] == "ExternalName" {
        return external_name(cluster, service);
    }
    let mut diagnosis = match pods(cluster, service) {
        _ if !has_selector(service) => without_selector(cluster, service),
        None => Diagnosis::new(format!("selects {}", labels_text(&service["spec"]["selector"]))),
        Some(pods) if pods.is_empty() => without_pods(cluster, service),
        Some(pods) => with_pods(cluster, service, &pods),
    };
    let is_explained = !diagnosis.findings.is_empty();
    let external = balancer::diagnose(cluster, service, is_explained);
    diagnosis.details.extend(external.details.iter().cloned());
    diagnosis.absorb(external);
    diagnosis
}

/// Examines the reference of an Ingress or a route, and the Service behind it.
pub(super) fn of_backend<'a>(
    cluster: &Cluster<'a>,
    backend: &Backend<'a>,
    is_proxied_by_nodes: bool,
) -> Diagnosis {
    let mut diagnosis = backend.reference_faults(cluster, is_proxied_by_nodes);
    let found = cluster.get(kinds::SERVICE, namespace(backend.owner), backend.service).found();
    if let Some(service) = found.filter(|service| backend.port_of(service).is_some()) {
        let symptom = format!("requests for {} may fail", backend.requests);
        diagnosis.absorb(affecting(diagnose(cluster, service), backend.owner, &symptom));
    }
    diagnosis
}

/// The faults between a Service and its pods, without those of the pods themselves.
pub(super) fn path_faults<'a>(
    cluster: &Cluster<'a>,
    service: &'a Value,
    pods: &[&'a Value],
) -> Diagnosis {
    let samples = samples(cluster, pods, MAX_WORKLOADS);
    let mut diagnosis = ports::diagnose(cluster, service, &samples);
    if diagnosis.findings.is_empty() {
        let blocked = samples.iter().flat_map(|pod| policy::of_service(cluster, service, pod));
        diagnosis.findings.extend(blocked);
    }
    diagnosis
}

fn with_pods<'a>(cluster: &Cluster<'a>, service: &'a Value, pods: &[&'a Value]) -> Diagnosis {
    let unready = Vec::from_iter(pods.iter().copied().filter(|pod| !is_ready(pod)));
    let ready = pods.len() - unready.len();
    let mut diagnosis =
        Diagnosis::new(format!("{ready} of {} ready", counted(pods.len(), "selected pod")));
    let symptom = if ready == 0 { "no ready endpoints" } else { "some endpoints are not ready" };
    diagnosis.absorb(affecting(
        rules::pods::pod::diagnose_all(cluster, &unready),
        service,
        symptom,
    ));
    diagnosis.absorb(path_faults(cluster, service, pods));
    diagnosis
}

fn without_pods<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Diagnosis {
    let selector = labels_text(&service["spec"]["selector"]);
    let mut diagnosis = Diagnosis::new(format!("no pod has the labels {selector}"));
    let Some(workloads) = workloads(cluster, namespace(service)) else { return diagnosis };
    let selected = Vec::from_iter(workloads.iter().filter(|workload| selects(service, workload)));
    if selected.is_empty() {
        diagnosis.findings.push(selector_mismatch(service, &workloads).0);
    }
    for workload in selected.into_iter().filter(|w| w["kind"] != "Pod").take(MAX_WORKLOADS) {
        let mut behind = rules::workload::of_any_kind(cluster, workload);
        behind.findings.retain(|finding| finding.severity != Severity::Info);
        diagnosis.details.push(format!("{}: {}", shown(workload), behind.summary));
        diagnosis.absorb(affecting(behind, service, "no endpoints"));
    }
    diagnosis
}

/// Reports a selector that matches none of the workloads. Also returns the workload that it most likely means.
pub(super) fn selector_mismatch<'a>(
    service: &Value,
    workloads: &[&'a Value],
) -> (Finding, Option<&'a Value>) {
    let selector = &service["spec"]["selector"];
    let cause = format!("its selector {} matches no pod", labels_text(selector));
    let namesake = workloads.iter().copied().find(|workload| name(workload) == name(service));
    let nearest = Correction::nearest(selector, workloads.iter().copied(), of_pods);
    let (corrected, meant) = match (nearest, namesake) {
        (Some((correction, meant)), _) if correction.is_typo() => (correction.selector, meant),
        (_, Some(meant)) if of_pods(meant).is_object() => {
            let correction = Correction::of(selector, of_pods(meant));
            (correction.map_or_else(|| of_pods(meant).clone(), |c| c.selector), meant)
        }
        (nearest, _) => {
            // The pods may be created later, as for the replicas of a database.
            let finding = Finding::warning("SelectorMatchesNoPods", service, cause);
            let create = Remedy::new("create pods with these labels, or delete the Service");
            return match nearest {
                Some((correction, meant)) => {
                    (suggest(finding, &correction.selector, meant).remedy(create), Some(meant))
                }
                None => (finding.remedy(create), None),
            };
        }
    };
    let finding = Finding::error("SelectorMatchesNoPods", service, cause);
    (suggest(finding, &corrected, meant), Some(meant))
}

fn suggest(finding: Finding, selector: &Value, meant: &Value) -> Finding {
    let target = finding.object.clone();
    let labels = labels_text(selector);
    let patch = json!([{"op": "replace", "path": "/spec/selector", "value": selector}]);
    finding
        .evidence(format!("the nearest labels are {labels}, of {}", shown(meant)))
        .remedy(Remedy::new(format!("select {labels}")).patch(target, &patch))
}

fn without_selector<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Diagnosis {
    let Some(slices) = slices(cluster, service) else { return Diagnosis::new("has no selector") };
    let endpoints: usize = slices.iter().map(|slice| list(&slice["endpoints"]).len()).sum();
    let mut diagnosis =
        Diagnosis::new(format!("has no selector, and {}", counted(endpoints, "endpoint")));
    // A controller that owns the Service also manages its endpoints.
    // The API server publishes no endpoint if it listens only on a loopback address.
    let is_api = (namespace(service), name(service)) == ("default", "kubernetes");
    if !is_api && slices.is_empty() && list(&service["metadata"]["ownerReferences"]).is_empty() {
        let workloads = workloads(cluster, namespace(service)).unwrap_or_default();
        let namesake =
            workloads.into_iter().find(|w| name(w) == name(service) && of_pods(w).is_object());
        let select = namesake.map(|workload| {
            let patch = json!({"spec": {"selector": of_pods(workload)}});
            Remedy::new(format!("select the pods of {}", shown(workload))).patch(service, &patch)
        });
        let cause = "it has no endpoints, because it has neither a selector nor an EndpointSlice";
        let finding = Finding::warning("SelectorMissing", service, cause)
            .remedy(select.unwrap_or_else(|| Remedy::new("set spec.selector")))
            .remedy(Remedy::new("create an EndpointSlice for a server outside the cluster"));
        diagnosis.findings.push(finding);
    }
    diagnosis
}

fn external_name<'a>(cluster: &Cluster<'a>, service: &'a Value) -> Diagnosis {
    let host = text(&service["spec"]["externalName"]);
    let mut diagnosis = Diagnosis::new(format!("an alias for {host}"));
    let Some((target, within)) = cluster_name(host) else { return diagnosis };
    if cluster.get(kinds::SERVICE, within, target).is_absent() {
        let meant = match cluster.nearest(kinds::SERVICE, within, target) {
            Some(near) => Some(format!("{near}.{within}.svc")),
            None if cluster.get(kinds::NAMESPACE, "", within).is_absent() => cluster
                .nearest(kinds::NAMESPACE, "", within)
                .map(|near| format!("{target}.{near}.svc")),
            None => None,
        };
        let change = meant.map(|meant| {
            let host = host.replacen(&format!("{target}.{within}.svc"), &meant, 1);
            let patch = json!({"spec": {"externalName": host}});
            Remedy::new(format!("use the nearest existing name, {host}")).patch(service, &patch)
        });
        let cause = format!("it is an alias for {host}, but that Service does not exist");
        let create = Remedy::new(format!("create the Service {target} in the namespace {within}"));
        let finding = Finding::error("ExternalNameNotFound", service, cause);
        diagnosis.findings.push(finding.remedy(change).remedy(create));
    }
    diagnosis
}
