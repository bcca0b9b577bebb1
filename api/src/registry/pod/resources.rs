//! Validation of the requests and limits of containers and of whole pods.

use crate::amounts::amounts;
use crate::quantity::Quantity;
use crate::quota::container_total;
use crate::registry::access::{fields, get, items};
use crate::registry::field::{ErrorList, Path};
use crate::registry::names;
use serde_json::Value;

/// Whether a resource is allowed in a pod's `spec.resources`.
pub(super) fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Validates `spec.resources`, which must cover the resources of the containers.
pub(super) fn pod_level(errors: &mut ErrorList, spec_path: &Path<'_>, spec: &Value) {
    let Some(own) = get(spec, "resources") else { return };
    let path = spec_path.field("resources");
    errors.forbidden_fields(
        &path,
        own,
        &["claims"],
        "claims may not be set for Resources at pod-level",
    );
    for side in ["limits", "requests"] {
        for (name, _) in fields(&own[side]).filter(|(name, _)| !is_pod_level(name)) {
            errors.not_supported(
                &path.field(side).key(name),
                name,
                &["cpu", "hugepages-", "memory"],
            );
        }
    }
    resources(errors, &path, own);
    let requests = amounts(&own["requests"]);
    let limits = amounts(&own["limits"]);
    for (name, total) in container_total(spec, "requests") {
        if let Some(request) = requests.get(&name).filter(|request| **request < total) {
            let detail =
                format!("must be greater than or equal to aggregate container requests of {total}");
            errors.invalid(&path.field("requests").key(&name), request.to_string(), detail);
        }
    }
    for (index, container) in items(spec, "containers") {
        for (name, limit) in amounts(&container["resources"]["limits"]) {
            if let Some(max) = limits.get(&name).filter(|max| **max < limit) {
                let detail = format!("must be less than or equal to pod limits of {max}");
                let list = path.field("containers");
                errors.invalid(
                    &list.index(index).key(&name).field("limits"),
                    limit.to_string(),
                    detail,
                );
            }
        }
    }
}

/// Validates requests and limits: valid names, no negative amounts, and no request above its limit.
pub(super) fn resources(errors: &mut ErrorList, path: &Path<'_>, resources: &Value) {
    let none = Value::Null;
    let limits = get(resources, "limits").unwrap_or(&none);
    for (side, amounts) in
        [("limits", limits), ("requests", get(resources, "requests").unwrap_or(&none))]
    {
        let side_path = path.field(side);
        for (name, amount) in fields(amounts) {
            validate_amount(errors, &side_path.key(name), name, amount);
        }
    }
    let names =
        || [limits, get(resources, "requests").unwrap_or(&none)].into_iter().flat_map(fields);
    let any = |wanted: fn(&str) -> bool| names().any(|(name, _)| wanted(name));
    if any(|name| name.starts_with("hugepages-")) && !any(|name| matches!(name, "cpu" | "memory")) {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
    let requests_path = path.field("requests");
    for (name, request) in get(resources, "requests").into_iter().flat_map(fields) {
        let limit = limits.get(name);
        let fixed = name.contains('/') || name.starts_with("hugepages-");
        match (quantity(request), limit.and_then(quantity)) {
            (Some(wanted), Some(limit)) if fixed && wanted != limit => {
                let detail = format!("must be equal to {name} limit of {limit}");
                errors.invalid(&requests_path, wanted.to_string(), detail);
            }
            (Some(wanted), Some(limit)) if wanted > limit => {
                let detail = format!("must be less than or equal to {name} limit of {limit}");
                errors.invalid(&requests_path, wanted.to_string(), detail);
            }
            (Some(_), None) if fixed => {
                errors.required(
                    &path.field("limits"),
                    "Limit must be set for non overcommitable resources",
                );
            }
            _ => {}
        }
    }
}

fn validate_amount(errors: &mut ErrorList, path: &Path<'_>, name: &str, amount: &Value) {
    errors.each(path, name, names::label_key(name));
    let standard = matches!(name, "cpu" | "memory" | "ephemeral-storage" | "storage")
        || name.starts_with("hugepages-");
    if !name.contains('/') && !standard {
        errors.invalid(path, name, "must be a standard resource type or fully qualified");
        errors.invalid(path, name, "must be a standard resource for containers");
    }
    let Some(parsed) = quantity(amount) else { return };
    if parsed.is_negative() {
        errors.invalid(path, parsed.to_string(), "must be greater than or equal to 0");
    }
    if name.contains('/') && !parsed.is_integer() {
        errors.invalid(path, parsed.to_string(), "must be an integer");
    }
}

/// Parses a quantity. The schema has already rejected invalid ones.
pub(in crate::registry) fn quantity(value: &Value) -> Option<Quantity> {
    Quantity::from_value(value).ok()
}
