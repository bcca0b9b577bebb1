//! Why a Gateway or a route does not serve traffic. Its controller reports most reasons in conditions that are nested
//! deep in the status.

use super::backend::backends;
use super::proxy::is_served_by_nodes;
use super::selection::affecting;
use super::{certificates, service};
use crate::cluster::{Cluster, Read};
use crate::object::{condition_text, counted, event_text, joined, shown, time};
use crate::{Diagnosis, Finding, Remedy};
use rkube_api::extensions::acme;
use rkube_api::gateway::{GROUP, parent_gateway};
use rkube_api::kinds;
use rkube_api::object::{list, name, namespace, number, text};
use serde_json::{Value, json};

pub fn diagnose<'a>(cluster: &Cluster<'a>, gateway: &'a Value) -> Diagnosis {
    let status = &gateway["status"];
    let addresses = Vec::from_iter(list(&status["addresses"]).iter().map(|a| text(&a["value"])));
    let mut diagnosis = Diagnosis::new(match (list(&status["listeners"]), &addresses[..]) {
        ([], []) => "no controller has accepted it".to_owned(),
        (_, []) => "no address".to_owned(),
        (_, addresses) => format!("reachable at {}", addresses.join(", ")),
    });
    let class = text(&gateway["spec"]["gatewayClassName"]);
    if cluster.get(kinds::GATEWAY_CLASS, "", class).is_absent() {
        diagnosis.findings.push(missing_class(cluster, gateway, class));
        return diagnosis;
    }
    certificates::examine(cluster, gateway, &mut diagnosis);
    let awaits_certificate =
        rkube_api::extensions::acme::automatic(gateway).values().any(|one| one.expires.is_none());
    for listener in list(&status["listeners"]) {
        let part = format!("listener {}", text(&listener["name"]));
        let routes = counted(number(&listener["attachedRoutes"]), "route");
        diagnosis.details.push(format!("{part}: {routes}"));
        let mut conditions = failing(listener);
        conditions.retain(|c| !(awaits_certificate && c["reason"] == "InvalidCertificateRef"));
        diagnosis.findings.extend(conditions.into_iter().map(|c| rejected(gateway, &part, c)));
    }
    for condition in failing(status) {
        match text(&condition["reason"]) {
            "Pending" => diagnosis.in_progress = true,
            "ListenersNotValid" if awaits_certificate || !diagnosis.findings.is_empty() => {}
            _ => diagnosis.findings.push(rejected(gateway, "it", condition)),
        }
    }
    let events = cluster
        .warnings(gateway)
        .into_iter()
        .filter(|event| event["reason"] != acme::FAILED_REASON);
    diagnosis.details.extend(events.map(event_text));
    diagnosis
}

fn missing_class(cluster: &Cluster<'_>, gateway: &Value, class: &str) -> Finding {
    let classes = cluster.list(kinds::GATEWAY_CLASS, "").unwrap_or_default();
    let meant = cluster.nearest(kinds::GATEWAY_CLASS, "", class).or(classes.first().map(name));
    let remedy = meant.map(|meant| {
        let patch = json!({"spec": {"gatewayClassName": meant}});
        Remedy::new(format!("use the class {meant}")).patch(gateway, &patch)
    });
    let cause = format!("its class {class} does not exist, so no controller serves it");
    Finding::error("GatewayClassNotFound", gateway, cause)
        .all_evidence(
            meant.map(|_| format!("existing classes: {}", joined(classes.iter().map(name)))),
        )
        .remedy(remedy.unwrap_or_else(|| Remedy::new("install a controller with that class")))
}

pub fn is_route(object: &Value) -> bool {
    kinds::group(text(&object["apiVersion"])) == GROUP && text(&object["kind"]).ends_with("Route")
}

pub fn diagnose_route<'a>(cluster: &Cluster<'a>, route: &'a Value) -> Diagnosis {
    let parents = list(&route["spec"]["parentRefs"]);
    let statuses = list(&route["status"]["parents"]);
    let conditions = statuses.iter().flat_map(|parent| list(&parent["conditions"]));
    let accepted = conditions.filter(|c| c["type"] == "Accepted" && c["status"] == "True").count();
    let mut diagnosis =
        Diagnosis::new(format!("accepted by {accepted} of {}", counted(parents.len(), "parent")));
    for (index, parent) in parents.iter().enumerate() {
        let Some((within, wanted)) = parent_gateway(parent, namespace(route)) else { continue };
        match cluster.get(kinds::GATEWAY, &within, &wanted) {
            Read::Found(gateway) => {
                let own = diagnose(cluster, gateway);
                diagnosis.details.push(format!("{}: {}", shown(gateway), own.summary));
                diagnosis.details.extend(own.details.iter().cloned());
                diagnosis.absorb(affecting(own, route, ""));
            }
            Read::Absent => {
                let change = cluster.nearest(kinds::GATEWAY, &within, &wanted).map(|near| {
                    let path = format!("/spec/parentRefs/{index}/name");
                    Remedy::new(format!("attach it to the nearest existing Gateway, {near}"))
                        .patch(route, &json!([{"op": "replace", "path": path, "value": near}]))
                });
                let cause = format!("its parent gateway/{wanted} does not exist in {within}");
                let finding = Finding::error("GatewayNotFound", route, cause).part(wanted);
                let create = Remedy::new("create the Gateway, or set the namespace in parentRefs");
                diagnosis.findings.push(finding.remedy(change).remedy(create));
            }
            Read::Unknown => {}
        }
    }
    for backend in backends(route) {
        let behind = service::of_backend(cluster, &backend, is_served_by_nodes(cluster, route));
        diagnosis.details.extend(behind.details.iter().cloned());
        diagnosis.absorb(behind);
    }
    let names_backend = diagnosis.findings.iter().any(|f| f.code.starts_with("Backend"));
    let mut conditions = Vec::from_iter(statuses.iter().flat_map(failing));
    conditions.retain(|condition| !(names_backend && condition["reason"] == "BackendNotFound"));
    diagnosis.findings.extend(conditions.into_iter().map(|c| rejected(route, "it", c)));
    diagnosis.findings.extend(super::requests::failing(cluster, route));
    diagnosis
}

/// The failing conditions in one part of a status, without duplicate messages.
fn failing(part: &Value) -> Vec<&Value> {
    let is_bad = |condition: &&Value| match text(&condition["type"]) {
        "Accepted" | "ResolvedRefs" | "Programmed" => condition["status"] == "False",
        "Conflicted" | "PartiallyInvalid" => condition["status"] == "True",
        _ => false,
    };
    let mut bad = Vec::from_iter(list(&part["conditions"]).iter().filter(is_bad));
    bad.dedup_by_key(|condition| &condition["message"]);
    bad
}

fn rejected(object: &Value, subject: &str, condition: &Value) -> Finding {
    let action = match text(&condition["reason"]) {
        "RefNotPermitted" => "create a ReferenceGrant in the namespace of the referenced object",
        "NotAllowedByListeners" => {
            "allow the route's namespace and kind in the listener's allowedRoutes"
        }
        "NoMatchingListenerHostname" => "use a hostname that a listener accepts",
        "NoMatchingParent" => "name an existing listener in sectionName and port",
        "InvalidCertificateRef" => "name a Secret with a valid certificate in certificateRefs",
        "PortUnavailable" | "ProtocolConflict" | "HostnameConflict" => {
            "use another port or hostname"
        }
        _ => "correct the field that the condition names",
    };
    let cause = format!("{subject} is not fully served: {}", condition_text(condition));
    Finding::error("GatewayConditionFailed", object, cause)
        .part(format!("{subject}: {}", text(&condition["message"])))
        .since(time(&condition["lastTransitionTime"]))
        .remedy(Remedy::new(action).run(namespace(object), "edit {}", &[&shown(object)]))
}
