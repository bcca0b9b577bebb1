//! Validates an autoscaling/v2 HorizontalPodAutoscaler.

use crate::registry::access::{get, int, items, len, text};
use crate::registry::field::{ErrorList, Path};
use crate::registry::rules::spec;
use crate::registry::{metadata, names, pod};
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const POLICY_TYPES: &[&str] = &["Percent", "Pods"];
const SELECT_POLICIES: &[&str] = &["Disabled", "Max", "Min"];
const TARGET_TYPES: &[&str] = &["AverageValue", "Utilization", "Value"];
const MAX_PERIOD_SECONDS: i64 = 1800;
const MAX_WINDOW_SECONDS: i64 = 3600;
/// Each metric type with the field of its source.
const SOURCES: &[(&str, &str)] = &[
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];

/// Validates the spec.
pub(super) fn check(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let least = int(spec, "minReplicas").unwrap_or(1);
    if least < 0 {
        let detail = "must be greater than or equal to 0";
        errors.invalid(&SPEC.field("minReplicas"), least, detail);
    }
    let most = int(spec, "maxReplicas").unwrap_or(0);
    if most < 1 {
        errors.invalid(&SPEC.field("maxReplicas"), most, "must be greater than 0");
    }
    if most < least {
        let detail = "must be greater than or equal to `minReplicas`";
        errors.invalid(&SPEC.field("maxReplicas"), most, detail);
    }
    let target = get(spec, "scaleTargetRef").unwrap_or(&Value::Null);
    reference(errors, &SPEC.field("scaleTargetRef"), target);
    let version = text(target, "apiVersion");
    if !version.contains('/') && target["kind"] != "ReplicationController" {
        let path = SPEC.field("scaleTargetRef");
        errors.invalid(&path.field("apiVersion"), version, "apiVersion must specify API group");
    }
    let list = SPEC.field("metrics");
    for (index, metric) in items(spec, "metrics") {
        self::metric(errors, &list.index(index), metric);
    }
    let needs_no_pods = |metric: &Value| matches!(text(metric, "type"), "External" | "Object");
    if least == 0 && !items(spec, "metrics").any(|(_, metric)| needs_no_pods(metric)) {
        let detail = "must specify at least one Object or External metric to support scaling to \
                      zero replicas";
        errors.forbidden(&list, detail);
    }
    if let Some(behavior) = get(spec, "behavior") {
        let path = SPEC.field("behavior");
        for way in ["scaleUp", "scaleDown"] {
            if let Some(rules) = get(behavior, way) {
                scaling_rules(errors, &path.field(way), rules);
            }
        }
    }
}

/// Validates a status update.
pub(super) fn check_status(errors: &mut ErrorList, new: &Value, _old: &Value) {
    let status = crate::registry::rules::status(new);
    let root = Path::root("status");
    for key in ["currentReplicas", "desiredReplicas"] {
        errors.non_negative(&root.field(key), int(status, key));
    }
}

/// Validates a name that is used as a URL path segment.
fn segment(errors: &mut ErrorList, path: &Path<'_>, value: &str) {
    if value.is_empty() {
        return errors.required(path, "");
    }
    for problem in names::path_segment(value) {
        errors.invalid(path, value, problem);
    }
}

fn reference(errors: &mut ErrorList, path: &Path<'_>, reference: &Value) {
    segment(errors, &path.field("kind"), text(reference, "kind"));
    segment(errors, &path.field("name"), text(reference, "name"));
    let version = text(reference, "apiVersion");
    if version.matches('/').count() > 1 {
        let detail = format!("unexpected GroupVersion string: {version}");
        errors.invalid(&path.field("apiVersion"), version, detail);
    }
}

fn metric(errors: &mut ErrorList, path: &Path<'_>, metric: &Value) {
    let kind = text(metric, "type");
    if kind.is_empty() {
        errors.required(&path.field("type"), "must specify a metric source type");
    }
    let expected = SOURCES.iter().find(|(name, _)| *name == kind).map(|(_, key)| *key);
    if expected.is_none() {
        let known: Vec<&str> = SOURCES.iter().map(|(name, _)| *name).collect();
        errors.not_supported(&path.field("type"), kind, &known);
    }
    for (_, key) in SOURCES {
        let Some(source) = get(metric, key) else { continue };
        if Some(*key) == expected {
            self::source(errors, &path.field(key), key, source);
        } else {
            let detail = "must populate the given metric source only";
            errors.forbidden(&path.field(key), detail);
        }
    }
    if let Some(key) = expected
        && get(metric, key).is_none()
    {
        let detail = "must populate information for the given metric source";
        errors.required(&path.field(key), detail);
    }
}

fn source(errors: &mut ErrorList, path: &Path<'_>, key: &str, source: &Value) {
    let none = Value::Null;
    let target = get(source, "target").unwrap_or(&none);
    match key {
        "resource" | "containerResource" => {
            if text(source, "name").is_empty() {
                errors.required(&path.field("name"), "must specify a resource name");
            }
            if key == "containerResource" && text(source, "container").is_empty() {
                errors.required(&path.field("container"), "must specify a container");
            }
        }
        _ => {
            if key == "object" {
                let described = get(source, "describedObject").unwrap_or(&none);
                reference(errors, &path.field("describedObject"), described);
            }
            let metric = get(source, "metric").unwrap_or(&none);
            let metric_path = path.field("metric");
            segment(errors, &metric_path.field("name"), text(metric, "name"));
            if let Some(selector) = get(metric, "selector") {
                metadata::label_selector(errors, &metric_path.field("selector"), selector);
            }
        }
    }
    self::target(errors, &path.field("target"), key, target);
}

fn target(errors: &mut ErrorList, path: &Path<'_>, key: &str, target: &Value) {
    let kind = text(target, "type");
    if kind.is_empty() {
        errors.required(&path.field("type"), "must specify a metric target type");
    }
    if !TARGET_TYPES.contains(&kind) {
        let detail = "must be either Utilization, Value, or AverageValue";
        errors.invalid(&path.field("type"), kind, detail);
    }
    for amount in ["value", "averageValue"] {
        let quantity = get(target, amount).and_then(pod::quantity);
        if quantity.is_some_and(|q| q.is_negative() || q.is_zero()) {
            errors.invalid(&path.field(amount), target[amount].clone(), "must be positive");
        }
    }
    let utilization = int(target, "averageUtilization");
    if let Some(percent) = utilization.filter(|p| *p < 1) {
        errors.invalid(&path.field("averageUtilization"), percent, "must be greater than 0");
    }
    let average = get(target, "averageValue").is_some();
    match key {
        "resource" | "containerResource" if utilization.is_none() && !average => {
            let detail = "must set either a target raw value or a target utilization";
            errors.required(&path.field("averageUtilization"), detail);
        }
        "resource" | "containerResource" if utilization.is_some() && average => {
            let detail = "may not set both a target raw value and a target utilization";
            errors.forbidden(&path.field("averageValue"), detail);
        }
        "pods" if !average => {
            let detail = "must specify a positive target averageValue";
            errors.required(&path.field("averageValue"), detail);
        }
        "external" if get(target, "value").is_some() && average => {
            let detail = "may not set both a target value for metric and a per-pod target";
            errors.forbidden(&path.field("value"), detail);
        }
        "object" | "external" if get(target, "value").is_none() && !average => {
            let detail = "must set either a target value for metric or a per-pod target";
            errors.required(&path.field("averageValue"), detail);
        }
        _ => {}
    }
}

fn scaling_rules(errors: &mut ErrorList, path: &Path<'_>, rules: &Value) {
    if let Some(window) = int(rules, "stabilizationWindowSeconds") {
        let path = path.field("stabilizationWindowSeconds");
        errors.non_negative(&path, Some(window));
        if window > MAX_WINDOW_SECONDS {
            errors.invalid(
                &path,
                window,
                format!("must be less than or equal to {MAX_WINDOW_SECONDS}"),
            );
        }
    }
    let select = text(rules, "selectPolicy");
    if !select.is_empty() && !SELECT_POLICIES.contains(&select) {
        errors.not_supported(&path.field("selectPolicy"), select, SELECT_POLICIES);
    }
    let list = path.field("policies");
    if len(rules, "policies") == 0 {
        errors.required(&list, "must specify at least one Policy");
    }
    for (index, policy) in items(rules, "policies") {
        let path = list.index(index);
        let kind = text(policy, "type");
        if !POLICY_TYPES.contains(&kind) {
            errors.not_supported(&path.field("type"), kind, POLICY_TYPES);
        }
        for key in ["value", "periodSeconds"] {
            let value = int(policy, key).unwrap_or(0);
            if value <= 0 {
                errors.invalid(&path.field(key), value, "must be greater than zero");
            }
        }
        let period = int(policy, "periodSeconds").unwrap_or(0);
        if period > MAX_PERIOD_SECONDS {
            let detail = format!("must be less than or equal to {MAX_PERIOD_SECONDS}");
            errors.invalid(&path.field("periodSeconds"), period, detail);
        }
    }
}
