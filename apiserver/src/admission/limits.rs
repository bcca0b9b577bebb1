//! The LimitRanger plugin: applies the defaults of a namespace's LimitRanges and enforces their bounds.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::amounts::{Amounts, amounts, sum};
use rkube_api::object::text;
use rkube_api::quantity::Quantity;
use rkube_store::{Scope, View};
use serde_json::{Map, Value};

const RESOURCE: &str = "limitranges";
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

pub struct LimitRanger;

impl Plugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        match a.operation {
            Operation::Create => a.is_main("", "pods") || a.is_main("", "persistentvolumeclaims"),
            // A pod's resources change only through `resize`.
            Operation::Update => {
                a.is_main("", "persistentvolumeclaims")
                    || a.kind.group.is_empty()
                        && a.kind.plural == "pods"
                        && a.subresource == "resize"
            }
            Operation::Delete | Operation::Connect => false,
        }
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        if a.is_main("", "pods") {
            for range in ranges(&context.storage.view(), &a.namespace) {
                fill(&mut a.object, &range);
            }
        }
        Ok(())
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let mut errors = Vec::new();
        for range in ranges(&context.storage.view(), &a.namespace) {
            for limit in range["spec"]["limits"].as_array().into_iter().flatten() {
                check(limit, a.kind.plural == "pods", &a.object["spec"], &mut errors);
            }
        }
        match errors.as_slice() {
            [] => Ok(()),
            [only] => Err(a.forbidden(only)),
            many => Err(a.forbidden(format!("[{}]", many.join(", ")))),
        }
    }
}

fn ranges(view: &View, namespace: &str) -> Vec<Value> {
    let scope = Scope::namespace(RESOURCE, namespace);
    view.range(&scope, None).filter_map(|o| serde_json::from_slice(&o.json()).ok()).collect()
}

/// Sets the requests and limits that containers omit to the range's defaults, and records that in an annotation.
fn fill(pod: &mut Value, range: &Value) {
    let items = range["spec"]["limits"].as_array().into_iter().flatten();
    let Some(item) = items.into_iter().find(|i| i["type"] == "Container") else { return };
    let mut notes = Vec::new();
    for (field, word) in [("containers", "container"), ("initContainers", "init container")] {
        let list = pod["spec"].get_mut(field).and_then(Value::as_array_mut);
        for container in list.into_iter().flatten() {
            let name = text(&container["name"]).to_owned();
            for (map, from, noun) in
                [("requests", "defaultRequest", "request"), ("limits", "default", "limit")]
            {
                let set = fill_map(container, map, &item[from]);
                if !set.is_empty() {
                    notes.push(format!("{} {noun} for {word} {name}", set.join(", ")));
                }
            }
        }
    }
    if notes.is_empty() {
        return;
    }
    let note = format!("LimitRanger plugin set: {}", notes.join("; "));
    if !pod["metadata"]["annotations"].is_object() {
        pod["metadata"]["annotations"] = Map::new().into();
    }
    pod["metadata"]["annotations"][ANNOTATION] = note.into();
}

/// Adds the missing defaults to a map of resources and returns the names that were set.
fn fill_map(container: &mut Value, map: &str, defaults: &Value) -> Vec<String> {
    let missing: Vec<(String, Value)> = defaults
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| container["resources"][map][name.as_str()].is_null())
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let mut names = Vec::new();
    for (name, value) in missing {
        container["resources"][map][name.as_str()] = value;
        names.push(name);
    }
    names.sort();
    names
}

fn check(limit: &Value, is_pod: bool, spec: &Value, errors: &mut Vec<String>) {
    let resources = |list: &Value, map: &str| amounts(&list["resources"][map]);
    let containers = || spec["containers"].as_array().into_iter().flatten();
    match text(&limit["type"]) {
        "Container" if is_pod => {
            let init = spec["initContainers"].as_array().into_iter().flatten();
            for container in containers().chain(init) {
                let requests = resources(container, "requests");
                let limits = resources(container, "limits");
                check_bounds(limit, &requests, &limits, errors);
            }
        }
        "Pod" if is_pod => {
            let of = |map: &str| sum(containers().map(|c| resources(c, map)));
            check_bounds(limit, &of("requests"), &of("limits"), errors);
        }
        "PersistentVolumeClaim" if !is_pod => {
            let requests = resources(spec, "requests");
            for (name, bound) in amounts(&limit["min"]) {
                errors.extend(below("PersistentVolumeClaim", &name, bound, &requests));
            }
            for (name, bound) in amounts(&limit["max"]) {
                if let Some(requested) = requests.get(&name).filter(|asked| **asked > bound) {
                    errors.push(format!(
                        "maximum {name} usage per PersistentVolumeClaim is {bound}, but request is {requested}"
                    ));
                }
            }
        }
        _ => {}
    }
}

fn below(kind: &str, name: &str, bound: Quantity, requests: &Amounts) -> Option<String> {
    let head = format!("minimum {name} usage per {kind} is {bound}");
    match requests.get(name) {
        None => Some(format!("{head}. No request is specified")),
        Some(requested) if *requested < bound => {
            Some(format!("{head}, but request is {requested}"))
        }
        Some(_) => None,
    }
}

fn check_bounds(limit: &Value, requests: &Amounts, limits: &Amounts, errors: &mut Vec<String>) {
    let kind = text(&limit["type"]);
    for (name, bound) in amounts(&limit["min"]) {
        let error = below(kind, &name, bound, requests).or_else(|| {
            let given = limits.get(&name).filter(|given| **given < bound)?;
            Some(format!("minimum {name} usage per {kind} is {bound}, but limit is {given}"))
        });
        errors.extend(error);
    }
    for (name, bound) in amounts(&limit["max"]) {
        let head = format!("maximum {name} usage per {kind} is {bound}");
        match (limits.get(&name), requests.get(&name)) {
            (None, _) => errors.push(format!("{head}. No limit is specified")),
            (Some(given), _) if *given > bound => {
                errors.push(format!("{head}, but limit is {given}"));
            }
            (_, Some(requested)) if *requested > bound => {
                errors.push(format!("{head}, but request is {requested}"));
            }
            _ => {}
        }
    }
    for (name, bound) in amounts(&limit["maxLimitRequestRatio"]) {
        errors.extend(ratio(kind, &name, bound, requests, limits));
    }
}

fn ratio(
    kind: &str,
    name: &str,
    bound: Quantity,
    requests: &Amounts,
    limits: &Amounts,
) -> Option<String> {
    let head = format!("{name} max limit to request ratio per {kind} is {bound}");
    let above_zero = |q: &&Quantity| !q.is_zero();
    let Some(request) = requests.get(name).filter(above_zero) else {
        return Some(format!("{head}, but no request is specified or request is 0"));
    };
    let Some(given) = limits.get(name).filter(above_zero) else {
        return Some(format!("{head}, but no limit is specified or limit is 0"));
    };
    let found = given.as_milli() as f64 / request.as_milli() as f64;
    (found * 1000.0 > bound.as_milli() as f64)
        .then(|| format!("{head}, but provided ratio is {found:.6}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn default_resources_are_applied_and_recorded_in_an_annotation() {
        let range = json!({"spec": {"limits": [{"type": "Container",
            "default": {"cpu": "500m", "memory": "500Mi"}, "defaultRequest": {"cpu": "100m"}}]}});
        let mut pod = json!({"metadata": {}, "spec": {"containers": [
            {"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}}]}});
        fill(&mut pod, &range);
        assert_eq!(
            pod["spec"]["containers"][0]["resources"],
            json!({"limits": {"cpu": "500m", "memory": "500Mi"}, "requests": {"cpu": "100m"}})
        );
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; memory limit for container b"
        );
    }

    #[test]
    fn violated_bounds_are_reported_with_upstream_messages() {
        let limit = json!({"type": "Container", "min": {"memory": "500Mi"}, "max": {"cpu": "1"},
            "maxLimitRequestRatio": {"cpu": "2"}});
        let spec = json!({"containers": [{"resources": {
            "requests": {"cpu": "500m", "memory": "100Mi"}, "limits": {"cpu": "1500m"}}}]});
        let mut errors = Vec::new();
        check(&limit, true, &spec, &mut errors);
        assert_eq!(
            errors,
            [
                "minimum memory usage per Container is 500Mi, but request is 100Mi",
                "maximum cpu usage per Container is 1, but limit is 1500m",
                "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
            ]
        );
    }
}
