//! APIServices and admission webhooks whose server is unreachable.

use super::network::service;
use super::webhooks::is_down;
use crate::cluster::Cluster;
use crate::object::{condition_text, counted, joined, shown, time};
use crate::{Diagnosis, Finding, Remedy, Severity};
use rkube_api::kinds;
use rkube_api::object::{condition, list, text};
use serde_json::{Value, json};

/// Why a Service cannot receive the API server's requests.
enum Unreachable {
    Missing,
    /// With the findings behind it.
    NoEndpoints(Vec<Finding>),
}

fn unreachable(cluster: &Cluster<'_>, reference: &Value) -> Option<Unreachable> {
    if !is_down(cluster, reference) {
        return None;
    }
    let within = text(&reference["namespace"]);
    let wanted = text(&reference["name"]);
    let Some(found) = cluster.get(kinds::SERVICE, within, wanted).found() else {
        return Some(Unreachable::Missing);
    };
    let mut findings = service::diagnose(cluster, found).findings;
    findings.retain(|finding| finding.severity == Severity::Error);
    Some(Unreachable::NoEndpoints(findings))
}

fn service_name(reference: &Value) -> String {
    format!("Service {}/{}", text(&reference["namespace"]), text(&reference["name"]))
}

/// A remedy that corrects the name of a missing Service. `pointer` is the place of the reference.
fn rename(cluster: &Cluster<'_>, object: &Value, pointer: &str) -> Option<Remedy> {
    let reference = object.pointer(pointer)?;
    let near =
        cluster.nearest(kinds::SERVICE, text(&reference["namespace"]), text(&reference["name"]))?;
    let patch = json!([{"op": "replace", "path": format!("{pointer}/name"), "value": near}]);
    Some(Remedy::new(format!("use the nearest existing Service, {near}")).patch(object, &patch))
}

/// Completes the finding for an object whose Service is unreachable, or returns the faults behind that Service.
fn explain(
    cluster: &Cluster<'_>,
    object: &Value,
    pointer: &str,
    why: Unreachable,
    mut finding: Finding,
) -> Vec<Finding> {
    let service = service_name(object.pointer(pointer).unwrap_or(&Value::Null));
    let (state, remedy) = match why {
        Unreachable::NoEndpoints(causes) if !causes.is_empty() => {
            return causes.into_iter().map(|cause| cause.affects(object, &finding.cause)).collect();
        }
        Unreachable::NoEndpoints(_) => {
            ("has no ready endpoints", Some(Remedy::new(format!("start the pods of {service}"))))
        }
        Unreachable::Missing => ("does not exist", rename(cluster, object, pointer)),
    };
    finding.cause = format!("{}, because {service} {state}", finding.cause);
    vec![finding.remedy(remedy).remedy(delete(object))]
}

fn delete(object: &Value) -> Remedy {
    Remedy::new("if its server was uninstalled, delete it").run("", "delete {}", &[&shown(object)])
}

pub fn api_service<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    let available = condition(object, "Available");
    if available["status"] != "False" {
        return Diagnosis::new(if available.is_null() { "not checked yet" } else { "available" });
    }
    let cause = "its API is unavailable and namespaces cannot be deleted";
    let finding = Finding::error("ApiServiceUnavailable", object, cause)
        .since(time(&available["lastTransitionTime"]));
    let findings = match unreachable(cluster, &object["spec"]["service"]) {
        Some(why) => explain(cluster, object, "/spec/service", why, finding),
        None => {
            let check = Remedy::new(format!(
                "check the port and the certificate of {}",
                service_name(&object["spec"]["service"])
            ));
            vec![finding.evidence(condition_text(available)).remedy(check).remedy(delete(object))]
        }
    };
    Diagnosis { findings, ..Diagnosis::new("unavailable") }
}

pub fn webhooks<'a>(cluster: &Cluster<'a>, configuration: &'a Value) -> Diagnosis {
    let webhooks = list(&configuration["webhooks"]);
    let mut diagnosis = Diagnosis::new(counted(webhooks.len(), "webhook"));
    for (index, webhook) in webhooks.iter().enumerate() {
        let Some(why) = unreachable(cluster, &webhook["clientConfig"]["service"]) else { continue };
        let resources = list(&webhook["rules"]).iter().flat_map(|rule| list(&rule["resources"]));
        let name = text(&webhook["name"]);
        let resources = joined(resources.map(text));
        let finding = if webhook["failurePolicy"] == "Ignore" {
            Finding::warning(
                "WebhookUnreachable",
                configuration,
                format!("requests for {resources} skip webhook {name}"),
            )
        } else {
            Finding::error(
                "WebhookUnreachable",
                configuration,
                format!("webhook {name} rejects all requests for {resources}"),
            )
        };
        let pointer = format!("/webhooks/{index}/clientConfig/service");
        diagnosis.findings.extend(explain(
            cluster,
            configuration,
            &pointer,
            why,
            finding.part(name),
        ));
    }
    diagnosis
}
