//! Validates scheduling constraints: affinity, tolerations, taints and topology spread.

use crate::registry::access::{get, int, items, len, text};
use crate::registry::field::{ErrorList, Path};
use crate::registry::{metadata, names};
use serde_json::Value;

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Validates node affinity, pod affinity and pod anti-affinity.
pub(super) fn affinity(errors: &mut ErrorList, path: &Path<'_>, affinity: &Value) {
    if let Some(node) = get(affinity, "nodeAffinity") {
        node_affinity(errors, &path.field("nodeAffinity"), node);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(terms) = get(affinity, kind) else { continue };
        let path = path.field(kind);
        let list = path.field(REQUIRED);
        for (index, term) in items(terms, REQUIRED) {
            pod_term(errors, &list.index(index), term);
        }
        let list = path.field(PREFERRED);
        for (index, weighted) in items(terms, PREFERRED) {
            let path = list.index(index);
            weight(errors, &path, weighted);
            let term = weighted.get("podAffinityTerm").unwrap_or(&Value::Null);
            pod_term(errors, &path.field("podAffinityTerm"), term);
        }
    }
}

fn weight(errors: &mut ErrorList, path: &Path<'_>, weighted: &Value) {
    let weight = int(weighted, "weight").unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.invalid(&path.field("weight"), weight, "must be in the range 1-100");
    }
}

fn node_affinity(errors: &mut ErrorList, path: &Path<'_>, affinity: &Value) {
    if let Some(selector) = get(affinity, REQUIRED) {
        node_selector(errors, &path.field(REQUIRED), selector);
    }
    let list = path.field(PREFERRED);
    for (index, weighted) in items(affinity, PREFERRED) {
        let path = list.index(index);
        weight(errors, &path, weighted);
        let term = weighted.get("preference").unwrap_or(&Value::Null);
        node_term(errors, &path.field("preference"), term);
    }
}

/// Validates a node selector.
pub(in crate::registry) fn node_selector(
    errors: &mut ErrorList,
    path: &Path<'_>,
    selector: &Value,
) {
    let list = path.field("nodeSelectorTerms");
    if len(selector, "nodeSelectorTerms") == 0 {
        errors.required(&list, "must have at least one node selector term");
    }
    for (index, term) in items(selector, "nodeSelectorTerms") {
        node_term(errors, &list.index(index), term);
    }
}

fn node_term(errors: &mut ErrorList, path: &Path<'_>, term: &Value) {
    for key in ["matchExpressions", "matchFields"] {
        let list = path.field(key);
        for (index, requirement) in items(term, key) {
            node_requirement(errors, &list.index(index), requirement, key == "matchFields");
        }
    }
}

fn node_requirement(errors: &mut ErrorList, path: &Path<'_>, requirement: &Value, on_field: bool) {
    let values = len(requirement, "values");
    let key = text(requirement, "key");
    if on_field && key != "metadata.name" {
        errors.invalid(&path.field("key"), key, "not a valid field selector key");
    }
    match text(requirement, "operator") {
        "In" | "NotIn" if on_field && values != 1 => errors.required(
            &path.field("values"),
            "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
        ),
        other @ ("Exists" | "DoesNotExist" | "Gt" | "Lt") if on_field => {
            errors.invalid(&path.field("operator"), other, "not a valid selector operator");
        }
        "In" | "NotIn" if values == 0 => errors.required(
            &path.field("values"),
            "must be specified when `operator` is 'In' or 'NotIn'",
        ),
        "Exists" | "DoesNotExist" if values > 0 => errors.forbidden(
            &path.field("values"),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        "Gt" | "Lt" if values != 1 => errors.required(
            &path.field("values"),
            "must be specified single value when `operator` is 'Lt' or 'Gt'",
        ),
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => errors.invalid(&path.field("operator"), other, "not a valid selector operator"),
    }
    if !on_field {
        errors.each(&path.field("key"), key, names::label_key(key));
        return;
    }
    for (index, value) in items(requirement, "values") {
        let name = value.as_str().unwrap_or("");
        errors.each(&path.field("values").index(index), name, names::dns_subdomain(name));
    }
}

fn pod_term(errors: &mut ErrorList, path: &Path<'_>, term: &Value) {
    for key in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = get(term, key) {
            metadata::label_selector(errors, &path.field(key), selector);
        }
    }
    let list = path.field("namespaces");
    for (index, name) in items(term, "namespaces") {
        let name = name.as_str().unwrap_or("");
        errors.each(&list.index(index), name, names::dns_label(name));
    }
    let key = text(term, "topologyKey");
    if key.is_empty() {
        errors.required(&path.field("topologyKey"), "can not be empty");
    }
    errors.each(&path.field("topologyKey"), key, names::label_key(key));
}

/// Validates a pod's tolerations.
pub(in crate::registry) fn tolerations(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    for (index, toleration) in items(spec, "tolerations") {
        self::toleration(errors, &path.index(index), toleration);
    }
}

fn toleration(errors: &mut ErrorList, path: &Path<'_>, toleration: &Value) {
    let key = text(toleration, "key");
    let operator = text(toleration, "operator");
    let value = text(toleration, "value");
    let effect = text(toleration, "effect");
    if !key.is_empty() {
        errors.each(&path.field("key"), key, names::label_key(key));
    } else if operator != "Exists" {
        let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        errors.invalid(&path.field("operator"), operator, detail);
    }
    if int(toleration, "tolerationSeconds").is_some() && effect != "NoExecute" {
        let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.invalid(&path.field("effect"), effect, detail);
    }
    match operator {
        "Equal" | "" => {
            let wrong = names::label_value(value);
            if !wrong.is_empty() {
                errors.invalid(&path.field("operator"), value, wrong.join(";"));
            }
        }
        "Exists" if !value.is_empty() => {
            let detail = "value must be empty when `operator` is 'Exists'";
            errors.invalid(&path.field("operator"), value, detail);
        }
        "Exists" => {}
        other => errors.not_supported(&path.field("operator"), other, &["Equal", "Exists"]),
    }
    if !effect.is_empty() && !EFFECTS.contains(&effect) {
        errors.not_supported(&path.field("effect"), effect, EFFECTS);
    }
}

/// Validates a node's taints.
pub(in crate::registry) fn taints(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let mut seen = Vec::new();
    for (index, taint) in items(spec, "taints") {
        let path = path.index(index);
        let key = text(taint, "key");
        let value = text(taint, "value");
        let effect = text(taint, "effect");
        errors.each(&path.field("key"), key, names::label_key(key));
        let wrong = names::label_value(value);
        if !wrong.is_empty() {
            errors.invalid(&path.field("value"), value, wrong.join(";"));
        }
        errors.one_of(&path.field("effect"), effect, EFFECTS);
        if seen.contains(&(key, effect)) {
            errors.duplicate(&path, taint.clone());
        }
        seen.push((key, effect));
    }
}

/// Validates topology spread constraints.
pub(super) fn topology_spread(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let mut seen = Vec::new();
    for (index, constraint) in items(spec, "topologySpreadConstraints") {
        let path = path.index(index);
        let skew = int(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.invalid(&path.field("maxSkew"), skew, "must be greater than zero");
        }
        let key = text(constraint, "topologyKey");
        if key.is_empty() {
            errors.required(&path.field("topologyKey"), "can not be empty");
        }
        let action = text(constraint, "whenUnsatisfiable");
        let actions = &["DoNotSchedule", "ScheduleAnyway"];
        if !actions.contains(&action) {
            errors.not_supported(&path.field("whenUnsatisfiable"), action, actions);
        }
        if seen.contains(&(key, action)) {
            errors.duplicate(
                &path.field("{topologyKey, whenUnsatisfiable}"),
                format!("{{{key}, {action}}}"),
            );
        }
        seen.push((key, action));
        if let Some(domains) = int(constraint, "minDomains") {
            let path = path.field("minDomains");
            if domains <= 0 {
                errors.invalid(&path, domains, "must be greater than zero");
            }
            if action == "ScheduleAnyway" {
                let detail = "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not ScheduleAnyway";
                errors.invalid(&path, domains, detail);
            }
        }
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            let value = text(constraint, policy);
            if !matches!(value, "" | "Ignore" | "Honor") {
                errors.not_supported(&path.field(policy), value, &["Honor", "Ignore"]);
            }
        }
        if let Some(selector) = get(constraint, "labelSelector") {
            metadata::label_selector(errors, &path.field("labelSelector"), selector);
        }
    }
}
