//! APIService: whether an API group version is served locally or by an aggregated server behind a Service.

use super::access::{carry_over, default_to, flag, get, int, items, name_cell, remove, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::object;
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<APIService>()
            .needs_revision()
            .categories(&["api-extensions"])
            .columns(&[
                ("Name", "string", 0),
                ("Service", "string", 0),
                ("Available", "string", 0),
                ("Age", "string", 0),
            ])
            .status_ignoring(&["metadata", "spec"])
            .build(ApiServiceRules),
    ]
}

struct ApiServiceRules;

fn body(errors: &mut ErrorList, object: &Value) {
    let spec = get(object, "spec").cloned().unwrap_or_default();
    let group = text(&spec, "group");
    let version = text(&spec, "version");
    let required = format!("{version}.{group}");
    let name = object::name(object);
    if name != required {
        let root = Path::root("metadata");
        let detail = format!("must be `spec.version+\".\"+spec.group`: {required:?}");
        errors.invalid(&root.field("name"), name, detail);
    }
    if !group.is_empty() {
        errors.each(&SPEC.field("group"), group, names::dns_subdomain(group));
    } else if version != "v1" {
        let detail = "only v1 may have an empty group and it better be legacy kube";
        errors.required(&SPEC.field("group"), detail);
    }
    errors.each(&SPEC.field("version"), version, names::dns_label(version));
    for (key, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let number = int(&spec, key).unwrap_or(0);
        if !(1..=most).contains(&number) {
            let detail = format!("must be positive and less than {most}");
            errors.invalid(&SPEC.field(key), number, detail);
        }
    }
    let ca = text(&spec, "caBundle");
    let insecure = flag(&spec, "insecureSkipTLSVerify");
    let Some(service) = get(&spec, "service") else {
        if !ca.is_empty() {
            let shown = format!("{} bytes", ca.len() / 4 * 3);
            let detail = "local APIServices may not have a caBundle";
            errors.invalid(&SPEC.field("caBundle"), shown, detail);
        }
        if insecure {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.invalid(&SPEC.field("insecureSkipTLSVerify"), true, detail);
        }
        return;
    };
    let path = SPEC.field("service");
    for key in ["namespace", "name"] {
        if text(service, key).is_empty() {
            errors.required(&path.field(key), "");
        }
    }
    let port = int(service, "port").unwrap_or(443);
    if !(1..=65535).contains(&port) {
        let why = format!("port is not valid: {}", names::port_number(port).join(","));
        errors.invalid(&path.field("port"), port, why);
    }
    if insecure && !ca.is_empty() {
        let detail = "may not be true if caBundle is present";
        errors.invalid(&SPEC.field("insecureSkipTLSVerify"), true, detail);
    }
}

impl Strategy for ApiServiceRules {
    fn default(&self, object: &mut Value) {
        if let Some(service) = object.pointer_mut("/spec/service").filter(|s| s.is_object()) {
            default_to(service, "port", 443);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        remove(object, "status");
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        carry_over(new, old, if target == Target::Status { "spec" } else { "status" });
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        // The name for the core group ends with a dot, and the valid name is determined by the spec alone.
        errors.0.retain(|error| error.path() != "metadata.name");
        body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if target == Target::Main {
            body(&mut errors, new);
        }
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let service = match object.pointer("/spec/service") {
            Some(service) => format!("{}/{}", text(service, "namespace"), text(service, "name")),
            None => "Local".into(),
        };
        let none = Value::Null;
        let mut conditions = items(get(object, "status").unwrap_or(&none), "conditions");
        let available = match conditions.find(|(_, c)| text(c, "type") == "Available") {
            None => String::new(),
            Some((_, c)) if text(c, "status") == "True" => "True".into(),
            Some((_, c)) => format!("{} ({})", text(c, "status"), text(c, "reason")),
        };
        vec![name_cell(object), service.into(), available.into(), age_cell(object, now)]
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::json;

    #[test]
    fn name_must_be_version_dot_group() {
        let group = "apiregistration.k8s.io";
        let kind = builtin().resource(group, "v1", "apiservices").unwrap();
        let service = |name: &str, group: &str| {
            json!({"metadata": {"name": name}, "spec": {"group": group, "version": "v1",
                "groupPriorityMinimum": 100, "versionPriority": 100}})
        };
        assert!(kind.strategy.validate(&service("v1.a.b", "a.b")).is_empty());
        assert!(kind.strategy.validate(&service("v1.", "")).is_empty());
        let errors = kind.strategy.validate(&service("x", "a.b"));
        assert_eq!(
            errors[0].to_string(),
            "metadata.name: Invalid value: \"x\": must be `spec.version+\".\"+spec.group`: \"v1.a.b\""
        );
    }
}
