//! Computes an object's quota usage and which ResourceQuotas apply to it. Pure.

use crate::amounts::{Amounts, add, amounts};
use crate::object::{self, is_finished, is_sidecar, peak, text};
use crate::quantity::Quantity;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Quantities by quota resource name.
pub type Usage = Amounts;

/// The resources that are also counted under their plain name, without `count/`.
const PLAIN_COUNTS: [&str; 7] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];
/// The compute resources of a container that quotas track.
const MEASURES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";
const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// The storage resource name of ResourceClaims.
pub const RESOURCE_CLAIMS: &str = "resourceclaims.resource.k8s.io";
/// The count for `allocationMode: All`: the maximum number of devices in a claim.
const MAX_DEVICES: i64 = 32;

fn one() -> Quantity {
    Quantity::from_i64(1)
}

/// Whether the quota resource is an object count.
pub fn is_count(name: &str) -> bool {
    PLAIN_COUNTS.contains(&name) || is_of_services(name)
}

/// Whether this quota resource counts node ports or load balancers.
fn is_of_services(name: &str) -> bool {
    matches!(name, "services.nodeports" | "services.loadbalancers")
}

/// The storage resource whose objects consume the quota resource `name`; None if it is not tracked.
pub fn source(name: &str) -> Option<&str> {
    if let Some(counted) = name.strip_prefix("count/") {
        return Some(counted);
    }
    if let Some(plain) = PLAIN_COUNTS.iter().find(|plain| **plain == name) {
        return Some(plain);
    }
    if is_of_services(name) {
        return Some("services");
    }
    if name == "requests.storage" || name.contains(STORAGE_CLASS_INFIX) {
        return Some("persistentvolumeclaims");
    }
    if name.ends_with(DEVICE_CLASS_SUFFIX) {
        return Some(RESOURCE_CLAIMS);
    }
    let measured = MEASURES.contains(&name)
        || name.starts_with("requests.")
        || name.starts_with("limits.")
        || name.starts_with("hugepages-");
    measured.then_some("pods")
}

/// Whether the usage of a resource depends on the content of its objects, not only on their number.
pub fn is_measured(resource: &str) -> bool {
    matches!(resource, "pods" | "services" | "persistentvolumeclaims" | RESOURCE_CLAIMS)
}

/// The quota usage of one object.
pub fn of(resource: &str, object: &Value) -> Usage {
    let mut usage = Usage::from([(format!("count/{resource}"), one())]);
    match resource {
        "pods" if is_finished(object) => return usage,
        "pods" => pod(&mut usage, &object["spec"]),
        "services" => service(&mut usage, &object["spec"]),
        "persistentvolumeclaims" => claim(&mut usage, object),
        RESOURCE_CLAIMS => devices(&mut usage, &object["spec"]["devices"]),
        _ => {}
    }
    if PLAIN_COUNTS.contains(&resource) {
        usage.insert(resource.into(), one());
    }
    usage
}

fn pod(usage: &mut Usage, spec: &Value) {
    for (name, amount) in total(spec, "requests") {
        if MEASURES.contains(&name.as_str()) || name.starts_with("hugepages-") {
            usage.insert(name.clone(), amount);
        }
        usage.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in total(spec, "limits") {
        if MEASURES.contains(&name.as_str()) {
            usage.insert(format!("limits.{name}"), amount);
        }
    }
}

/// The `requests` or `limits` of a pod's containers: the sum of all that run at once, or the peak
/// during initialization if that is higher.
pub fn container_total(spec: &Value, list: &str) -> Usage {
    let own = |container: &Value| amounts(&container["resources"][list]);
    let init = object::list(&spec["initContainers"]).iter().map(|c| (own(c), is_sidecar(c)));
    peak(object::list(&spec["containers"]).iter().map(own), init, add, |to, other| {
        raise(to, other.clone())
    })
}

/// The `requests` or `limits` of a pod with its overhead. Pod-level values replace the containers'.
pub fn total(spec: &Value, list: &str) -> Usage {
    let mut sum = container_total(spec, list);
    sum.extend(amounts(&spec["resources"][list]));
    let overhead = amounts(&spec["overhead"]);
    // Overhead is added only to limits that are already set.
    let counted = overhead.into_iter().filter(|(k, _)| list == "requests" || sum.contains_key(k));
    let counted: Usage = counted.collect();
    add(&mut sum, &counted);
    sum
}

fn raise(to: &mut Usage, other: Usage) {
    for (name, amount) in other {
        let had = to.get(&name).copied();
        if had.is_none_or(|had| had < amount) {
            to.insert(name, amount);
        }
    }
}

fn service(usage: &mut Usage, spec: &Value) {
    let ports = spec["ports"].as_array().map_or(0, Vec::len);
    let held = spec["ports"].as_array().into_iter().flatten();
    let held = held.filter(|p| p["nodePort"].as_i64().unwrap_or(0) > 0).count();
    let (node_ports, balancers) = match spec["type"].as_str() {
        Some("NodePort") => (ports, 0),
        Some("LoadBalancer") if spec["allocateLoadBalancerNodePorts"] == Value::Bool(false) => {
            (held, 1)
        }
        Some("LoadBalancer") => (ports, 1),
        _ => (0, 0),
    };
    usage.insert("services.nodeports".into(), Quantity::from_i64(node_ports as i64));
    usage.insert("services.loadbalancers".into(), Quantity::from_i64(balancers));
}

fn claim(usage: &mut Usage, object: &Value) {
    let spec = &object["spec"];
    let class = text(&spec["storageClassName"]);
    if !class.is_empty() {
        usage.insert(format!("{class}{STORAGE_CLASS_INFIX}persistentvolumeclaims"), one());
    }
    let requested = Quantity::from_value(&spec["resources"]["requests"]["storage"]).ok();
    // After a failed expansion, the allocated size can exceed the reduced request.
    let allocated = Quantity::from_value(&object["status"]["allocatedResources"]["storage"]).ok();
    if let Some(amount) = requested.map(|amount| allocated.into_iter().fold(amount, Quantity::max))
    {
        usage.insert("requests.storage".into(), amount);
        if !class.is_empty() {
            usage.insert(format!("{class}{STORAGE_CLASS_INFIX}requests.storage"), amount);
        }
    }
}

/// Counts devices by class. Among a request's alternatives, the largest count for each class is used.
fn devices(usage: &mut Usage, spec: &Value) {
    for request in spec["requests"].as_array().into_iter().flatten() {
        let alternatives = request["firstAvailable"].as_array().into_iter().flatten();
        let mut most = Usage::new();
        for one in alternatives.chain(request.get("exactly")) {
            let name = format!("{}{DEVICE_CLASS_SUFFIX}", text(&one["deviceClassName"]));
            let count = if one["allocationMode"] == "All" {
                Some(MAX_DEVICES)
            } else {
                one["count"].as_i64()
            };
            raise(&mut most, Usage::from([(name, Quantity::from_i64(count.unwrap_or(1)))]));
        }
        add(usage, &most);
    }
}

/// Whether an object matches all scopes of a quota.
pub fn in_scope(quota_spec: &Value, resource: &str, object: &Value) -> bool {
    let scopes = quota_spec["scopes"].as_array().into_iter().flatten();
    let all_named =
        scopes.filter_map(Value::as_str).all(|s| has_scope(s, "Exists", &[], resource, object));
    let requirements = quota_spec["scopeSelector"]["matchExpressions"].as_array();
    all_named
        && requirements.into_iter().flatten().all(|r| {
            let values: Vec<&str> =
                r["values"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
            let scope = text(&r["scopeName"]);
            let operator = text(&r["operator"]);
            has_scope(scope, operator, &values, resource, object)
        })
}

fn has_scope(scope: &str, operator: &str, values: &[&str], resource: &str, object: &Value) -> bool {
    let spec = &object["spec"];
    if scope == "VolumeAttributesClass" && resource == "persistentvolumeclaims" {
        // While its class changes, a claim counts for both the old and the new one.
        let status = &object["status"];
        let classes = [
            &spec["volumeAttributesClassName"],
            &status["currentVolumeAttributesClassName"],
            &status["modifyVolumeStatus"]["targetVolumeAttributesClassName"],
        ];
        let mut classes =
            classes.into_iter().filter_map(Value::as_str).filter(|c| !c.is_empty()).peekable();
        return match classes.peek() {
            None => of_class(operator, values, ""),
            Some(_) => classes.any(|class| of_class(operator, values, class)),
        };
    }
    if resource != "pods" {
        return false;
    }
    let ends = spec["activeDeadlineSeconds"].as_i64().is_some_and(|s| s >= 0);
    match scope {
        "Terminating" => ends,
        "NotTerminating" => !ends,
        "BestEffort" => is_best_effort(spec),
        "NotBestEffort" => !is_best_effort(spec),
        "PriorityClass" => of_class(operator, values, text(&spec["priorityClassName"])),
        "CrossNamespacePodAffinity" => is_cross_namespace(&spec["affinity"]),
        _ => false,
    }
}

fn of_class(operator: &str, values: &[&str], class: &str) -> bool {
    match operator {
        "In" => values.contains(&class),
        "NotIn" => !values.contains(&class),
        "DoesNotExist" => class.is_empty(),
        _ => !class.is_empty(),
    }
}

fn is_best_effort(spec: &Value) -> bool {
    let has_resources = |resources: &Value| {
        ["requests", "limits"].iter().any(|list| {
            amounts(&resources[*list]).iter().any(|(name, amount)| {
                matches!(name.as_str(), "cpu" | "memory") && !amount.is_zero()
            })
        })
    };
    let containers = ["containers", "initContainers"];
    let mut all = containers.iter().flat_map(|f| spec[*f].as_array().into_iter().flatten());
    !has_resources(&spec["resources"]) && !all.any(|c| has_resources(&c["resources"]))
}

/// Whether a pod affinity term refers to other namespaces.
fn is_cross_namespace(affinity: &Value) -> bool {
    match affinity {
        Value::Object(map) => {
            map.get("namespaces").and_then(Value::as_array).is_some_and(|l| !l.is_empty())
                || map.get("namespaceSelector").is_some_and(Value::is_object)
                || map.values().any(is_cross_namespace)
        }
        Value::Array(list) => list.iter().any(is_cross_namespace),
        _ => false,
    }
}

/// The error message for requests and limits that a quota requires but containers omit; None if none is missing.
pub fn missing_resources(names: &BTreeSet<String>, spec: &Value) -> Option<String> {
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let fields = ["containers", "initContainers"];
    for container in fields.iter().flat_map(|f| spec[*f].as_array().into_iter().flatten()) {
        let has = |list: &str, name: &str| !container["resources"][list][name].is_null();
        for name in names {
            let is_set = match name.split_once('.') {
                Some(("limits", what)) => has("limits", what),
                Some(("requests", what)) if MEASURES.contains(&what) => has("requests", what),
                None if MEASURES.contains(&name.as_str()) => has("requests", name),
                _ => continue,
            };
            if !is_set {
                let container = text(&container["name"]);
                missing.entry(name.as_str()).or_default().insert(container);
            }
        }
    }
    let list = |set: &BTreeSet<&str>| set.iter().copied().collect::<Vec<_>>().join(",");
    let parts: Vec<String> =
        missing.iter().map(|(name, who)| format!("{name} for: {}", list(who))).collect();
    (!parts.is_empty()).then(|| format!("must specify {}", parts.join("; ")))
}

/// Sums a namespace's usage of the resources that a quota limits. `objects` lists the objects of a resource.
pub fn measure<O: AsRef<[Value]>>(quota_spec: &Value, objects: impl Fn(&str) -> O) -> Usage {
    let names = quota_spec["hard"].as_object().into_iter().flatten().map(|(name, _)| name);
    let sources: BTreeSet<&str> = names.clone().filter_map(|name| source(name)).collect();
    let mut sum = Usage::new();
    for resource in sources {
        let objects = objects(resource);
        for object in objects.as_ref().iter().filter(|o| in_scope(quota_spec, resource, o)) {
            add(&mut sum, &of(resource, object));
        }
    }
    names.map(|n| (n.clone(), sum.get(n).copied().unwrap_or(Quantity::ZERO))).collect()
}

/// Builds a quota's status from its usage.
pub fn status(quota_spec: &Value, used: &Usage) -> Value {
    let Some(hard) = quota_spec["hard"].as_object() else { return json!({}) };
    let used: Map<String, Value> = hard
        .keys()
        .map(|name| {
            let amount = used.get(name).copied().unwrap_or(Quantity::ZERO);
            (name.clone(), amount.to_string().into())
        })
        .collect();
    json!({"hard": hard, "used": used})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(usage: &Usage) -> String {
        let parts: Vec<String> = usage.iter().map(|(k, v)| format!("{k}={v}")).collect();
        parts.join(",")
    }

    #[test]
    fn pod_usage_is_the_peak_of_concurrent_containers() {
        let pod = json!({"spec": {
            "containers": [
                {"resources": {"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"cpu": "1"}}},
                {"resources": {"requests": {"cpu": "200m"}}}],
            "initContainers": [{"resources": {"requests": {"cpu": "1"}}}]}});
        assert_eq!(
            shown(&of("pods", &pod)),
            "count/pods=1,cpu=1,limits.cpu=1,memory=1Gi,pods=1,requests.cpu=1,requests.memory=1Gi"
        );
        let over = json!({"spec": pod["spec"], "status": {"phase": "Succeeded"}});
        assert_eq!(shown(&of("pods", &over)), "count/pods=1");
    }

    #[test]
    fn services_and_claims_count_toward_usage() {
        let service = json!({"spec": {"type": "NodePort", "ports": [{}, {}]}});
        assert_eq!(
            shown(&of("services", &service)),
            "count/services=1,services=1,services.loadbalancers=0,services.nodeports=2"
        );
        let claim = json!({"spec": {"storageClassName": "gold",
            "resources": {"requests": {"storage": "2Gi"}}}});
        let usage = of("persistentvolumeclaims", &claim);
        assert_eq!(usage["gold.storageclass.storage.k8s.io/requests.storage"].to_string(), "2Gi");
        let mut grown = claim.clone();
        grown["status"] = json!({"allocatedResources": {"storage": "3Gi"}});
        assert_eq!(of("persistentvolumeclaims", &grown)["requests.storage"].to_string(), "3Gi");
        assert_eq!(shown(&of("deployments.apps", &json!({}))), "count/deployments.apps=1");
        for (name, from) in [
            ("count/deployments.apps", Some("deployments.apps")),
            ("requests.storage", Some("persistentvolumeclaims")),
            ("limits.cpu", Some("pods")),
            ("services.nodeports", Some("services")),
            ("example.com/foo", None),
        ] {
            assert_eq!(source(name), from, "{name}");
        }
    }

    #[test]
    fn scopes_select_matching_pods() {
        let plain = json!({"spec": {"containers": [{"resources": {}}]}});
        let ends = json!({"spec": {"activeDeadlineSeconds": 5, "priorityClassName": "high",
            "containers": [{"resources": {"requests": {"cpu": "1"}}}]}});
        let scoped = |scope: &str| json!({"scopes": [scope]});
        for (scope, of_plain, of_ends) in [
            ("BestEffort", true, false),
            ("NotBestEffort", false, true),
            ("Terminating", false, true),
            ("NotTerminating", true, false),
        ] {
            assert_eq!(in_scope(&scoped(scope), "pods", &plain), of_plain, "{scope}");
            assert_eq!(in_scope(&scoped(scope), "pods", &ends), of_ends, "{scope}");
        }
        let high = json!({"scopeSelector": {"matchExpressions": [
            {"scopeName": "PriorityClass", "operator": "In", "values": ["high"]}]}});
        assert!(in_scope(&high, "pods", &ends) && !in_scope(&high, "pods", &plain));
        assert!(!in_scope(&scoped("BestEffort"), "services", &json!({})));
    }

    #[test]
    fn containers_must_specify_limited_resources() {
        let names = BTreeSet::from(["limits.cpu", "requests.memory", "pods"].map(String::from));
        let spec = json!({"containers": [
            {"name": "b", "resources": {"limits": {"cpu": "1"}}}, {"name": "a", "resources": {}}]});
        assert_eq!(
            missing_resources(&names, &spec).unwrap(),
            "must specify limits.cpu for: a; requests.memory for: a,b"
        );
    }

    #[test]
    fn a_claim_is_in_the_scope_of_each_attributes_class_that_it_names() {
        let claim = json!({"spec": {"volumeAttributesClassName": "wanted"}, "status": {
            "currentVolumeAttributesClassName": "current",
            "modifyVolumeStatus": {"targetVolumeAttributesClassName": "target"}}});
        let matches = |class| {
            has_scope("VolumeAttributesClass", "In", &[class], "persistentvolumeclaims", &claim)
        };
        assert_eq!(
            ["wanted", "current", "target", "other"].map(matches),
            [true, true, true, false]
        );
    }
}
