//! ResourceQuota.

use super::access::{carry_over, fields, get, items, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::fault::{Faults, Path};
use super::rules::spec;
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::quantity::Quantity;
use crate::quota::is_count;
use crate::selector::qualified_name_fault;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use serde_json::{Map, Value};
use std::collections::HashSet;

const SPEC: Path<'static> = Path::root("spec");
const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
const MEASURED: [&str; 10] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<ResourceQuota>()
            .comes_back_deleted()
            .short_names(&["quota"])
            .columns(&[
                ("Name", "string", 0),
                ("Request", "string", 0),
                ("Limit", "string", 0),
                ("Age", "string", 0),
            ])
            .status()
            .build(QuotaRules),
    ]
}

struct QuotaRules;

impl QuotaRules {
    fn body(faults: &mut Faults, object: &Value) {
        let spec = get(object, "spec").cloned().unwrap_or_default();
        amounts(faults, &SPEC.field("hard"), &spec["hard"]);
        scopes(faults, &spec);
        selector(faults, &spec);
    }
}

fn amounts(faults: &mut Faults, path: &Path<'_>, map: &Value) {
    for (name, amount) in fields(map) {
        let place = path.key(name);
        if let Some(why) = qualified_name_fault(name) {
            faults.invalid(&place, name.as_str(), why);
        } else if !name.contains('/') && !is_standard(name) {
            faults.invalid(
                &place,
                name.as_str(),
                "must be a standard resource type or fully qualified",
            );
            faults.invalid(&place, name.as_str(), "must be a standard resource for quota");
        }
        let Ok(quantity) = Quantity::from_value(amount) else { continue };
        if quantity.is_negative() {
            let detail = "must be greater than or equal to 0";
            faults.invalid(&place, amount.clone(), detail);
        }
        if (is_count(name) || name.starts_with("count/")) && !quantity.is_integer() {
            faults.invalid(&place, amount.clone(), "must be an integer");
        }
    }
}

fn is_standard(name: &str) -> bool {
    is_count(name)
        || MEASURED.contains(&name)
        || name.starts_with("requests.hugepages-")
        || name.starts_with("hugepages-")
}

fn scopes(faults: &mut Faults, spec: &Value) {
    let list: Vec<&str> = items(spec, "scopes").filter_map(|(_, s)| s.as_str()).collect();
    let path = SPEC.field("scopes");
    let shown = || spec["scopes"].clone();
    for scope in &list {
        if !SCOPES.contains(scope) {
            faults.invalid(&path, shown(), "unsupported scope");
        } else if fields(&spec["hard"]).any(|(name, _)| !fits(scope, name)) {
            faults.invalid(&path, shown(), "unsupported scope applied to resource");
        }
    }
    for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if pair.iter().all(|scope| list.contains(scope)) {
            faults.invalid(&path, shown(), "conflicting scopes");
        }
    }
}

/// Whether a scope can limit a resource.
fn fits(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => matches!(resource, "pods" | "count/pods"),
        "VolumeAttributesClass" => {
            matches!(resource, "persistentvolumeclaims" | "requests.storage")
                || resource.starts_with("count/persistentvolumeclaims")
        }
        _ => {
            matches!(resource, "pods" | "count/pods")
                || MEASURED.contains(&resource) && resource != "requests.storage"
                || resource.starts_with("requests.")
                || resource.starts_with("limits.")
        }
    }
}

fn selector(faults: &mut Faults, spec: &Value) {
    let Some(selector) = get(spec, "scopeSelector") else { return };
    let (root, list) = (SPEC.field("scopeSelector"), "matchExpressions");
    let list_path = root.field(list);
    for (index, requirement) in items(selector, list) {
        let path = list_path.index(index);
        let (scope, operator) = (text(requirement, "scopeName"), text(requirement, "operator"));
        let values = items(requirement, "values").count();
        if !SCOPES.contains(&scope) {
            faults.invalid(&path.field("scopeName"), scope, "unsupported scope");
        } else if fields(&spec["hard"]).any(|(name, _)| !fits(scope, name)) {
            let detail = "unsupported scope applied to resource";
            faults.invalid(&path.field("scopeName"), scope, detail);
        }
        let by_value = matches!(scope, "PriorityClass" | "VolumeAttributesClass");
        if !by_value && operator != "Exists" {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            faults.invalid(&path.field("operator"), operator, detail);
        }
        match operator {
            "In" | "NotIn" if values == 0 => faults.required(
                &path.field("values"),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if values > 0 => faults.invalid(
                &path.field("values"),
                requirement["values"].clone(),
                "must be no value when `operator` is 'Exists' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                faults.invalid(&path.field("operator"), other, "not a valid selector operator")
            }
        }
    }
}

impl Strategy for QuotaRules {
    fn prepare_create(&self, object: &mut Value) {
        if let Some(object) = object.as_object_mut() {
            object.insert("status".into(), Map::new().into());
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        carry_over(new, old, if target == Target::Status { "spec" } else { "status" });
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut faults = metadata::validate(object, names::dns_subdomain);
        Self::body(&mut faults, object);
        faults.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut faults = metadata::validate_update(new, old);
        if target == Target::Status {
            let root = Path::root("status");
            for key in ["hard", "used"] {
                amounts(&mut faults, &root.field(key), &new["status"][key]);
            }
            return faults.0;
        }
        Self::body(&mut faults, new);
        let scopes = |quota| items(spec(quota), "scopes").map(|(_, s)| s).collect::<HashSet<_>>();
        if scopes(new) != scopes(old) {
            faults.invalid(
                &SPEC.field("scopes"),
                new["spec"]["scopes"].clone(),
                "field is immutable",
            );
        }
        faults.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let status = get(object, "status").cloned().unwrap_or_default();
        let mut names: Vec<&String> = fields(&status["hard"]).map(|(name, _)| name).collect();
        names.sort();
        let shown = |limits: bool| -> Value {
            let of_column = names.iter().filter(|name| name.starts_with("limits.") == limits);
            let part = |name: &&&String| {
                let text =
                    |map: &str| status[map][name.as_str()].as_str().unwrap_or("0").to_owned();
                format!("{name}: {}/{}", text("used"), text("hard"))
            };
            of_column.collect::<Vec<_>>().iter().map(part).collect::<Vec<_>>().join(", ").into()
        };
        vec![name_cell(object), shown(false), shown(true), age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::{Value, json};

    fn faults(spec: Value) -> Vec<String> {
        let kind = builtin().resource("", "v1", "resourcequotas").unwrap();
        let object = json!({"metadata": {"name": "q"}, "spec": spec});
        kind.strategy.validate(&object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn resources_and_scopes() {
        let fine = json!({"hard": {"pods": "5", "requests.cpu": "1", "count/deployments.apps": "2",
            "requests.nvidia.com/gpu": "1"}});
        assert_eq!(faults(fine), Vec::<String>::new());
        assert_eq!(
            faults(json!({"hard": {"pods": "1.5"}})),
            ["spec.hard[pods]: Invalid value: \"1.5\": must be an integer"]
        );
        assert_eq!(faults(json!({"hard": {"nonsense": "1"}})).len(), 2);
        let scoped = json!({"hard": {"services": "1"}, "scopes": ["BestEffort"]});
        assert_eq!(faults(scoped).len(), 1);
        let both = json!({"hard": {"pods": "1"}, "scopes": ["Terminating", "NotTerminating"]});
        assert!(faults(both)[0].ends_with("conflicting scopes"));
    }
}
