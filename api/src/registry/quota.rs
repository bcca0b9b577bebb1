//! The registry entry of ResourceQuota.

use super::access::{carry_over, fields, get, items, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::spec;
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::quantity::Quantity;
use crate::quota::is_count;
use crate::selector::qualified_name_error;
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
            .returns_deleted_object()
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
    fn body(errors: &mut ErrorList, object: &Value) {
        let spec = get(object, "spec").cloned().unwrap_or_default();
        amounts(errors, &SPEC.field("hard"), &spec["hard"]);
        scopes(errors, &spec);
        selector(errors, &spec);
    }
}

fn amounts(errors: &mut ErrorList, path: &Path<'_>, map: &Value) {
    for (name, amount) in fields(map) {
        let place = path.key(name);
        if let Some(why) = qualified_name_error(name) {
            errors.invalid(&place, name.as_str(), why);
        } else if !name.contains('/') && !is_standard(name) {
            errors.invalid(
                &place,
                name.as_str(),
                "must be a standard resource type or fully qualified",
            );
            errors.invalid(&place, name.as_str(), "must be a standard resource for quota");
        }
        let Ok(quantity) = Quantity::from_value(amount) else { continue };
        if quantity.is_negative() {
            let detail = "must be greater than or equal to 0";
            errors.invalid(&place, amount.clone(), detail);
        }
        if (is_count(name) || name.starts_with("count/")) && !quantity.is_integer() {
            errors.invalid(&place, amount.clone(), "must be an integer");
        }
    }
}

fn is_standard(name: &str) -> bool {
    is_count(name)
        || MEASURED.contains(&name)
        || name.starts_with("requests.hugepages-")
        || name.starts_with("hugepages-")
}

fn scopes(errors: &mut ErrorList, spec: &Value) {
    let list: Vec<&str> = items(spec, "scopes").filter_map(|(_, s)| s.as_str()).collect();
    let path = SPEC.field("scopes");
    let shown = || spec["scopes"].clone();
    for scope in &list {
        if !SCOPES.contains(scope) {
            errors.invalid(&path, shown(), "unsupported scope");
        } else if fields(&spec["hard"]).any(|(name, _)| !fits(scope, name)) {
            errors.invalid(&path, shown(), "unsupported scope applied to resource");
        }
    }
    for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if pair.iter().all(|scope| list.contains(scope)) {
            errors.invalid(&path, shown(), "conflicting scopes");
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

fn selector(errors: &mut ErrorList, spec: &Value) {
    let Some(selector) = get(spec, "scopeSelector") else { return };
    let root = SPEC.field("scopeSelector");
    let list = "matchExpressions";
    let list_path = root.field(list);
    for (index, requirement) in items(selector, list) {
        let path = list_path.index(index);
        let scope = text(requirement, "scopeName");
        let operator = text(requirement, "operator");
        let values = items(requirement, "values").count();
        if !SCOPES.contains(&scope) {
            errors.invalid(&path.field("scopeName"), scope, "unsupported scope");
        } else if fields(&spec["hard"]).any(|(name, _)| !fits(scope, name)) {
            let detail = "unsupported scope applied to resource";
            errors.invalid(&path.field("scopeName"), scope, detail);
        }
        let by_value = matches!(scope, "PriorityClass" | "VolumeAttributesClass");
        if !by_value && operator != "Exists" {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(&path.field("operator"), operator, detail);
        }
        match operator {
            "In" | "NotIn" if values == 0 => errors.required(
                &path.field("values"),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if values > 0 => errors.invalid(
                &path.field("values"),
                requirement["values"].clone(),
                "must be no value when `operator` is 'Exists' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                errors.invalid(&path.field("operator"), other, "not a valid selector operator")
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
        let mut errors = metadata::validate(object, names::dns_subdomain);
        Self::body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if target == Target::Status {
            let root = Path::root("status");
            for key in ["hard", "used"] {
                amounts(&mut errors, &root.field(key), &new["status"][key]);
            }
            return errors.0;
        }
        Self::body(&mut errors, new);
        let scopes = |quota| items(spec(quota), "scopes").map(|(_, s)| s).collect::<HashSet<_>>();
        if scopes(new) != scopes(old) {
            errors.invalid(
                &SPEC.field("scopes"),
                new["spec"]["scopes"].clone(),
                "field is immutable",
            );
        }
        errors.0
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

    fn validation_errors(spec: Value) -> Vec<String> {
        let kind = builtin().resource("", "v1", "resourcequotas").unwrap();
        let object = json!({"metadata": {"name": "q"}, "spec": spec});
        kind.strategy.validate(&object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn resources_and_scopes_are_validated() {
        let fine = json!({"hard": {"pods": "5", "requests.cpu": "1", "count/deployments.apps": "2",
            "requests.nvidia.com/gpu": "1"}});
        assert_eq!(validation_errors(fine), Vec::<String>::new());
        assert_eq!(
            validation_errors(json!({"hard": {"pods": "1.5"}})),
            ["spec.hard[pods]: Invalid value: \"1.5\": must be an integer"]
        );
        assert_eq!(validation_errors(json!({"hard": {"nonsense": "1"}})).len(), 2);
        let scoped = json!({"hard": {"services": "1"}, "scopes": ["BestEffort"]});
        assert_eq!(validation_errors(scoped).len(), 1);
        let both = json!({"hard": {"pods": "1"}, "scopes": ["Terminating", "NotTerminating"]});
        assert!(validation_errors(both)[0].ends_with("conflicting scopes"));
    }
}
