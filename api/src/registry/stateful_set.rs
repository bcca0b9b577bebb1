//! The registry entry of StatefulSet.

use super::access::{
    carry_over, child, default_to, equivalent, existing, get, int, items, items_mut, len, text,
    unset,
};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::containers;
use super::rules::{Rules, spec, status};
use super::workload::{
    check_status_counts, count_or_percent, default_template, named_template_warnings,
    replica_bounds, selects_template,
};
use super::{Kind, metadata, names, pod, volume};
use crate::object;
use crate::percent;
use crate::selector::LabelSelector;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const RETENTION_POLICIES: &[&str] = &["Delete", "Retain"];
/// The mutable fields of the spec.
const MUTABLE_FIELDS: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];
const IMMUTABLE_SPEC: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<StatefulSet>()
            .short_names(&["sts"])
            .categories(&["all"])
            .columns(&[
                ("Name", "string", 0),
                ("Ready", "string", 0),
                ("Age", "string", 0),
                ("Containers", "string", 1),
                ("Images", "string", 1),
            ])
            .generation()
            .scale()
            .status()
            .rules(Rules {
                default,
                status: |_| json!({"availableReplicas": 0, "replicas": 0}),
                check,
                check_change,
                check_status: |errors, new, _| {
                    let counts = [
                        "replicas",
                        "readyReplicas",
                        "currentReplicas",
                        "updatedReplicas",
                        "availableReplicas",
                        "observedGeneration",
                        "collisionCount",
                    ];
                    check_status_counts(errors, new, &counts, &replica_bounds("currentReplicas"));
                    let updated =
                        [("updatedReplicas", "replicas", "cannot be greater than status.replicas")];
                    check_status_counts(errors, new, &[], &updated);
                },
                cells,
                warnings: named_template_warnings,
                ..Rules::default()
            }),
    ]
}

fn default(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    default_to(spec, "podManagementPolicy", "OrderedReady");
    if let Some(strategy) = child(spec, "updateStrategy") {
        // An explicit type gets no `rollingUpdate`, which would block a later change to OnDelete.
        if unset(strategy, "type") {
            strategy["type"] = "RollingUpdate".into();
            child(strategy, "rollingUpdate");
        }
        if text(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = existing(strategy, "rollingUpdate")
        {
            default_to(rolling, "partition", 0);
        }
    }
    if let Some(policy) = child(spec, "persistentVolumeClaimRetentionPolicy") {
        default_to(policy, "whenDeleted", "Retain");
        default_to(policy, "whenScaled", "Retain");
    }
    default_to(spec, "replicas", 1);
    default_to(spec, "revisionHistoryLimit", 10);
    default_template(spec);
    for claim in items_mut(spec, "volumeClaimTemplates") {
        claim["apiVersion"] = "v1".into();
        claim["kind"] = "PersistentVolumeClaim".into();
        if let Some(spec) = child(claim, "spec") {
            volume::default_claim_spec(spec);
        }
        if let Some(status) = child(claim, "status") {
            default_to(status, "phase", "Pending");
        }
    }
}

fn check(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    match text(spec, "podManagementPolicy") {
        "" => errors.required(&SPEC.field("podManagementPolicy"), ""),
        "OrderedReady" | "Parallel" => {}
        other => {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.invalid(&SPEC.field("podManagementPolicy"), other, detail);
        }
    }
    strategy(errors, get(spec, "updateStrategy").unwrap_or(&Value::Null));
    let path = SPEC.field("persistentVolumeClaimRetentionPolicy");
    if let Some(policy) = get(spec, "persistentVolumeClaimRetentionPolicy") {
        for key in ["whenDeleted", "whenScaled"] {
            let word = text(policy, key);
            if !RETENTION_POLICIES.contains(&word) {
                errors.not_supported(&path.field(key), word, RETENTION_POLICIES);
            }
        }
    }
    for key in ["replicas", "minReadySeconds", "revisionHistoryLimit"] {
        errors.non_negative(&SPEC.field(key), int(spec, key));
    }
    errors.optional_name(&SPEC, spec, "serviceName", names::dns_label);
    let list = SPEC.field("volumeClaimTemplates");
    for (index, claim) in items(spec, "volumeClaimTemplates") {
        let path = list.index(index);
        errors.required_fields(&path.field("metadata"), &claim["metadata"], &["name"]);
        volume::validate_claim_spec(errors, &path.field("spec"), &claim["spec"]);
    }
    let ordinals = SPEC.field("ordinals");
    let start = get(spec, "ordinals").and_then(|o| int(o, "start"));
    errors.non_negative(&ordinals.field("start"), start);
    match len(spec, "volumeClaimTemplates") {
        0 => selected_template(errors, spec, "statefulset", "StatefulSet"),
        _ => selected_template(errors, &with_claims(spec), "statefulset", "StatefulSet"),
    }
}

/// The spec with the volumes that its pods will have: one per claim template, replacing a template volume of the same
/// name.
fn with_claims(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let claims: Vec<String> = items(&spec, "volumeClaimTemplates")
        .map(|(_, claim)| object::name(claim).to_owned())
        .filter(|name| !name.is_empty())
        .collect();
    let Some(pod) = child(&mut spec, "template").and_then(|t| child(t, "spec")) else {
        return spec;
    };
    let mut volumes: Vec<Value> = items(pod, "volumes").map(|(_, own)| own.clone()).collect();
    for name in claims {
        let volume = json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        match volumes.iter_mut().find(|own| text(own, "name") == name) {
            Some(own) => *own = volume,
            None => volumes.push(volume),
        }
    }
    pod["volumes"] = volumes.into();
    spec
}

/// Validates a workload's selector and the template that it must match. `lower` and `kind` name the workload in
/// upstream's messages.
pub(super) fn selected_template(errors: &mut ErrorList, spec: &Value, lower: &str, kind: &str) {
    let none = Value::Null;
    let path = SPEC.field("selector");
    let selector = get(spec, "selector").unwrap_or(&none);
    if selector.is_null() {
        errors.required(&path, "");
    } else {
        metadata::label_selector(errors, &path, selector);
        if len(selector, "matchLabels") + len(selector, "matchExpressions") == 0 {
            let detail = format!("empty selector is invalid for {lower}");
            errors.invalid(&path, selector.clone(), detail);
        }
    }
    let path = SPEC.field("template");
    let template = get(spec, "template").unwrap_or(&none);
    match LabelSelector::from_value(selector) {
        Err(_) => {
            errors.invalid(&SPEC.field("selector"), selector.clone(), "invalid label selector")
        }
        Ok(parsed) if !parsed.selects_everything() && !selector.is_null() => {
            selects_template(errors, &path, &parsed, template);
        }
        Ok(_) => {}
    }
    pod::validate_template(errors, &path, template);
    if template.get("spec").is_some_and(|s| get(s, "activeDeadlineSeconds").is_some()) {
        let path = path.field("spec");
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden(&path.field("activeDeadlineSeconds"), detail);
    }
}

fn strategy(errors: &mut ErrorList, strategy: &Value) {
    let path = SPEC.field("updateStrategy");
    let rolling = get(strategy, "rollingUpdate");
    match text(strategy, "type") {
        "" => errors.required(&path, ""),
        "OnDelete" => {
            if let Some(rolling) = rolling {
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errors.invalid(&path.field("rollingUpdate"), rolling.clone(), detail);
            }
        }
        "RollingUpdate" => {
            let path = path.field("rollingUpdate");
            let partition = rolling.and_then(|r| int(r, "partition"));
            errors.non_negative(&path.field("partition"), partition);
            if let Some(unavailable) = rolling.and_then(|r| get(r, "maxUnavailable")) {
                max_unavailable(errors, &path.field("maxUnavailable"), unavailable);
            }
        }
        _ => {
            let detail = "must be 'RollingUpdate' or 'OnDelete'";
            errors.invalid(&path, strategy.clone(), detail);
        }
    }
}

fn max_unavailable(errors: &mut ErrorList, path: &Path<'_>, value: &Value) {
    count_or_percent(errors, path, value);
    let number = value.as_str().map_or_else(|| value.as_i64(), percent::parse).unwrap_or(0);
    if number == 0 {
        errors.invalid(path, value.clone(), "cannot be 0");
    }
    if value.is_string() && number > 100 {
        errors.invalid(path, value.clone(), "must not be greater than 100%");
    }
}

fn check_change(errors: &mut ErrorList, new: &Value, old: &Value) {
    let mut new = spec(new).clone();
    let old = spec(old);
    for key in MUTABLE_FIELDS {
        carry_over(&mut new, old, key);
    }
    let mut old = old.clone();
    // The status of a claim template is ignored.
    for spec in [&mut new, &mut old] {
        for claim in items_mut(spec, "volumeClaimTemplates") {
            if let Some(status) = existing(claim, "status") {
                *status = Value::Null;
            }
        }
    }
    if !equivalent(&new, &old) {
        errors.forbidden(&SPEC, IMMUTABLE_SPEC);
    }
}

fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let status = status(object);
    let (names, images) = containers(spec.pointer("/template/spec").unwrap_or(&Value::Null));
    let ready = int(status, "readyReplicas").unwrap_or(0);
    let wanted = int(spec, "replicas").unwrap_or(0);
    vec![format!("{ready}/{wanted}").into(), names.into(), images.into()]
}
