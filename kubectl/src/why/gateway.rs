//! Explains why a Gateway or a route does not serve traffic. Its controller reports most reasons in conditions that are
//! nested deep in the status.

use super::ingress::backend;
use super::{Evidence, Finding, counted, shown, warnings};
use crate::describe::{list, number, text};
use rkube_api::gateway::{GROUP, parent_gateway};
use rkube_api::meta::{metadata_str, split_api_version};
use serde_json::{Value, json};

/// Whether the object is a Gateway or a route.
pub fn concerns(object: &Value) -> bool {
    let kind = text(&object["kind"]);
    split_api_version(text(&object["apiVersion"])).0 == GROUP
        && (kind == "Gateway" || kind.ends_with("Route"))
}

/// Explains where traffic is routed and what prevents it.
pub fn explain(object: &Value, evidence: &Evidence) -> Finding {
    if object["kind"] == "Gateway" { gateway(object, evidence) } else { route(object, evidence) }
}

fn gateway(object: &Value, evidence: &Evidence) -> Finding {
    let status = &object["status"];
    let addresses: Vec<_> = list(&status["addresses"]).iter().map(|a| text(&a["value"])).collect();
    let class = text(&object["spec"]["gatewayClassName"]);
    let state = match (list(&status["listeners"]), &addresses[..]) {
        ([], []) => format!("no controller has accepted it: does gatewayclass/{class} exist?"),
        (_, []) => "no address".to_owned(),
        (_, addresses) => format!("reachable at {}", addresses.join(", ")),
    };
    let mut below = bad_conditions(status);
    below.extend(list(&status["listeners"]).iter().map(|listener| {
        let routes = number(&listener["attachedRoutes"]).try_into().unwrap_or(0);
        let text = format!("listener {}: {}", text(&listener["name"]), counted(routes, "route"));
        Finding { text, below: bad_conditions(listener) }
    }));
    below.extend(warnings(object, evidence));
    Finding { text: format!("{}: {state}", shown(object)), below }
}

fn route(object: &Value, evidence: &Evidence) -> Finding {
    let (parents, statuses) =
        (list(&object["spec"]["parentRefs"]), list(&object["status"]["parents"]));
    let accepts =
        |condition: &&Value| condition["type"] == "Accepted" && condition["status"] == "True";
    let accepted =
        statuses.iter().flat_map(|entry| list(&entry["conditions"])).filter(accepts).count();
    let state = format!("accepted by {accepted} of {}", counted(parents.len(), "parent"));
    let mut below: Vec<_> = statuses.iter().flat_map(bad_conditions).collect();
    below.dedup();
    below.extend(parents.iter().filter_map(|reference| parent(object, reference, evidence)));
    below.extend(backends(object, evidence));
    Finding { text: format!("{}: {state}", shown(object)), below }
}

fn parent(route: &Value, reference: &Value, evidence: &Evidence) -> Option<Finding> {
    let key = parent_gateway(reference, metadata_str(route, "namespace"))?;
    Some(match evidence.ingress.gateways.get(&key)? {
        Value::Null => Finding::new(format!("gateway/{} does not exist in {}", key.1, key.0)),
        object => gateway(object, evidence),
    })
}

/// Explains the backend Services in the route's namespace. The route's conditions cover the others.
fn backends(route: &Value, evidence: &Evidence) -> Vec<Finding> {
    let mut services = Vec::new();
    for to in list(&route["spec"]["rules"]).iter().flat_map(|rule| list(&rule["backendRefs"])) {
        let is_near =
            to["namespace"].is_null() || to["namespace"] == route["metadata"]["namespace"];
        let service = json!({"service": {"name": to["name"], "port": {"number": to["port"]}}});
        if is_near && matches!(text(&to["kind"]), "" | "Service") && !services.contains(&service) {
            services.push(service);
        }
    }
    let services = services.into_iter().filter_map(|service| serde_json::from_value(service).ok());
    services.map(|service| backend(&service, "a rule", evidence)).collect()
}

/// Reports the failing conditions in one part of a status, without duplicate messages.
fn bad_conditions(part: &Value) -> Vec<Finding> {
    let is_bad = |condition: &&Value| match text(&condition["type"]) {
        "Accepted" | "ResolvedRefs" | "Programmed" => condition["status"] == "False",
        "Conflicted" | "PartiallyInvalid" => condition["status"] == "True",
        _ => false,
    };
    let mut bad: Vec<&Value> = list(&part["conditions"]).iter().filter(is_bad).collect();
    bad.dedup_by_key(|condition| condition["message"].clone());
    bad.into_iter().map(super::condition_finding).collect()
}
