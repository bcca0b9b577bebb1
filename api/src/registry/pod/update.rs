//! Validates pod updates: which fields of the spec are mutable.

use super::default::CONTAINER_LISTS;
use crate::object::list;
use crate::registry::access::{
    child, equivalent, fields, int, items, items_mut, len, remove, same_field, text,
};
use crate::registry::field::{ErrorList, Path};
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const OTHER_FIELDS: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates an update of a pod's spec.
pub(super) fn spec(errors: &mut ErrorList, new: &Value, old: &Value) {
    for list in ["containers", "initContainers"] {
        let path = SPEC.field(list);
        if len(new, list) != len(old, list) {
            return errors.forbidden(&path, "pod updates may not add or remove containers");
        }
    }
    deadline(errors, new, old);
    tolerations(errors, new, old);
    let gates_only_removed = gates(errors, new, old);
    let mut compared = new.clone();
    let mut before = old.clone();
    for spec in [&mut compared, &mut before] {
        blank(spec);
    }
    if gates_only_removed {
        remove(&mut compared, "schedulingGates");
        remove(&mut before, "schedulingGates");
    }
    if !text(old, "nodeName").is_empty() || len(old, "schedulingGates") == 0 {
        if !equivalent(&compared, &before) {
            let detail = format!("{OTHER_FIELDS}\n{}", difference(&compared, &before));
            errors.forbidden(&SPEC, detail);
        }
    } else {
        gated(errors, compared, before);
    }
}

/// Removes the mutable fields, so that the rest can be compared.
fn blank(spec: &mut Value) {
    for list in CONTAINER_LISTS {
        for container in items_mut(spec, list) {
            remove(container, "image");
        }
    }
    for key in ["activeDeadlineSeconds", "tolerations"] {
        remove(spec, key);
    }
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|s| s < 0) {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    if let Some(map) = spec.as_object_mut() {
        map.retain(|_, value| !value.is_null());
    }
}

/// A pod with scheduling gates may narrow its node selector and node affinity.
fn gated(errors: &mut ErrorList, mut new: Value, mut old: Value) {
    for (key, value) in old.get("nodeSelector").into_iter().flat_map(fields) {
        if new.get("nodeSelector").and_then(|n| n.get(key)) != Some(value) {
            let detail = "may only be extended while the pod has scheduling gates";
            errors.invalid(&SPEC.field("nodeSelector"), new["nodeSelector"].clone(), detail);
            break;
        }
    }
    required_node_affinity(errors, &new, &old);
    for spec in [&mut new, &mut old] {
        remove(spec, "nodeSelector");
        if let Some(affinity) = child(spec, "affinity") {
            remove(affinity, "nodeAffinity");
        }
    }
    if !equivalent(&new, &old) {
        let detail = format!("{OTHER_FIELDS}\n{}", difference(&new, &old));
        errors.forbidden(&SPEC, detail);
    }
}

/// Checks that the existing terms of a gated pod only gain requirements.
fn required_node_affinity(errors: &mut ErrorList, new: &Value, old: &Value) {
    const TERMS: &str =
        "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    let now = list(new.pointer(TERMS).unwrap_or(&Value::Null));
    let before = list(old.pointer(TERMS).unwrap_or(&Value::Null));
    let extends = |(now, before): (&Value, &Value)| {
        let keys = ["matchExpressions", "matchFields"];
        keys.iter().all(|key| list(&now[key]).starts_with(list(&before[key])))
    };
    if !before.is_empty() && (now.len() != before.len() || !now.iter().zip(before).all(extends)) {
        let detail = "only additions to the existing node selector terms are allowed";
        errors.invalid(&SPEC.field("affinity").field("nodeAffinity"), now, detail);
    }
}

fn deadline(errors: &mut ErrorList, new: &Value, old: &Value) {
    let path = SPEC.field("activeDeadlineSeconds");
    match (int(new, "activeDeadlineSeconds"), int(old, "activeDeadlineSeconds")) {
        (Some(now), Some(before)) if now > before => {
            errors.invalid(&path, now, "must be less than or equal to previous value");
        }
        (None, Some(_)) => {
            errors.invalid(
                &path,
                Value::Null,
                "must not update from a positive integer to nil value",
            );
        }
        _ => {}
    }
}

fn tolerations(errors: &mut ErrorList, new: &Value, old: &Value) {
    let without_time = |toleration: &Value| {
        let mut toleration = toleration.clone();
        remove(&mut toleration, "tolerationSeconds");
        toleration
    };
    let now: Vec<Value> = items(new, "tolerations").map(|(_, t)| without_time(t)).collect();
    if items(old, "tolerations").any(|(_, t)| !now.contains(&without_time(t))) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(&SPEC.field("tolerations"), detail);
    }
}

/// Scheduling gates may only be removed. Returns whether none was added.
fn gates(errors: &mut ErrorList, new: &Value, old: &Value) -> bool {
    let before: Vec<&Value> = items(old, "schedulingGates").map(|(_, g)| g).collect();
    let added: Vec<&str> = items(new, "schedulingGates")
        .filter(|(_, g)| !before.contains(g))
        .map(|(_, g)| text(g, "name"))
        .collect();
    for name in &added {
        let list = SPEC.field("schedulingGates");
        let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
        errors.forbidden(&list, detail);
    }
    added.is_empty()
}

/// A diff of the changed fields, with their old and new values.
fn difference(new: &Value, old: &Value) -> String {
    let mut lines = Vec::new();
    let unset = Value::Null;
    for (key, value) in fields(new) {
        let before = old.get(key).unwrap_or(&unset);
        if !same_field(new, old, key) {
            lines.push(format!("- {key}: {before}\n+ {key}: {value}"));
        }
    }
    let gone = fields(old).filter(|(key, _)| new.get(*key).is_none());
    lines.extend(gone.map(|(key, value)| format!("- {key}: {value}")));
    lines.join("\n")
}

/// Validates an update of ephemeral containers: existing ones may not be changed or removed.
pub(super) fn ephemeral(errors: &mut ErrorList, new: &Value, old: &Value) {
    let path = SPEC.field("ephemeralContainers");
    for (_, before) in items(old, "ephemeralContainers") {
        let name = text(before, "name");
        let found = items(new, "ephemeralContainers").find(|(_, c)| text(c, "name") == name);
        match found {
            None => {
                let detail = format!("existing ephemeral containers {name:?} may not be removed\n");
                errors.forbidden(&path, detail);
            }
            Some((_, now)) if !equivalent(now, before) => {
                let detail = format!("existing ephemeral containers {name:?} may not be changed\n");
                errors.forbidden(&path, detail);
            }
            Some(_) => {}
        }
    }
}
