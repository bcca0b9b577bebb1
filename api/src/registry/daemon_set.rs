//! The registry entry of DaemonSet.

use super::Kind;
use super::access::{child, default_to, get, int, same_field, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::labels;
use super::rules::{Rules, spec, status};
use super::stateful_set::selected_template;
use super::workload::{
    check_status_counts, count_or_percent, default_template, immutable_selector, template_cells,
    template_warnings,
};
use crate::object::annotation;
use crate::percent;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSet;
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
/// The annotation that counts template changes. It replaces a removed field, for old clients.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<DaemonSet>()
            .short_names(&["ds"])
            .categories(&["all"])
            .columns(&[
                ("Name", "string", 0),
                ("Desired", "integer", 0),
                ("Current", "integer", 0),
                ("Ready", "integer", 0),
                ("Up-to-date", "integer", 0),
                ("Available", "integer", 0),
                ("Node Selector", "string", 0),
                ("Age", "string", 0),
                ("Containers", "string", 1),
                ("Images", "string", 1),
                ("Selector", "string", 1),
            ])
            .generation()
            .status()
            .rules(Rules {
                default,
                status: |_| {
                    json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0,
                        "numberMisscheduled": 0, "numberReady": 0})
                },
                create: |object| set_template_generation(object, 1),
                update: |new, old| {
                    let before = annotation(old, TEMPLATE_GENERATION).parse().unwrap_or(1);
                    let changed = !same_field(spec(new), spec(old), "template");
                    set_template_generation(new, before + i64::from(changed));
                },
                update_status: |new, old| {
                    let before = annotation(old, TEMPLATE_GENERATION).parse().unwrap_or(1);
                    set_template_generation(new, before);
                },
                check,
                check_change: immutable_selector,
                check_status: |errors, new, _| {
                    let counts = [
                        "currentNumberScheduled",
                        "numberMisscheduled",
                        "desiredNumberScheduled",
                        "numberReady",
                        "observedGeneration",
                        "updatedNumberScheduled",
                        "numberAvailable",
                        "numberUnavailable",
                        "collisionCount",
                    ];
                    check_status_counts(errors, new, &counts, &[]);
                },
                cells,
                warnings: template_warnings,
                ..Rules::default()
            }),
    ]
}

fn set_template_generation(object: &mut Value, generation: i64) {
    let annotations = child(object, "metadata").and_then(|m| child(m, "annotations"));
    if let Some(annotations) = annotations {
        annotations[TEMPLATE_GENERATION] = generation.to_string().into();
    }
}

fn default(object: &mut Value) {
    if annotation(object, TEMPLATE_GENERATION).is_empty() {
        set_template_generation(object, 0);
    }
    let Some(spec) = child(object, "spec") else { return };
    if let Some(strategy) = child(spec, "updateStrategy") {
        default_to(strategy, "type", "RollingUpdate");
        if text(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = child(strategy, "rollingUpdate")
        {
            default_to(rolling, "maxUnavailable", 1);
            default_to(rolling, "maxSurge", 0);
        }
    }
    default_to(spec, "revisionHistoryLimit", 10);
    default_template(spec);
}

fn check(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    selected_template(errors, spec, "daemonset", "DaemonSet");
    errors.non_negative(&SPEC.field("minReadySeconds"), int(spec, "minReadySeconds"));
    strategy(errors, get(spec, "updateStrategy").unwrap_or(&Value::Null));
    errors.non_negative(&SPEC.field("revisionHistoryLimit"), int(spec, "revisionHistoryLimit"));
}

fn strategy(errors: &mut ErrorList, strategy: &Value) {
    let path = SPEC.field("updateStrategy");
    match (text(strategy, "type"), get(strategy, "rollingUpdate")) {
        ("OnDelete", _) => {}
        ("RollingUpdate", Some(rolling)) => {
            rolling_update(errors, &path.field("rollingUpdate"), rolling)
        }
        ("RollingUpdate", None) => errors.required(&path.field("rollingUpdate"), ""),
        (other, _) => errors.not_supported(&path, other, &["OnDelete", "RollingUpdate"]),
    }
}

fn rolling_update(errors: &mut ErrorList, path: &Path<'_>, rolling: &Value) {
    let number = |key: &str| match rolling.get(key) {
        Some(Value::String(text)) => percent::parse(text),
        other => other.and_then(Value::as_i64),
    };
    let none = Value::Null;
    for key in ["maxUnavailable", "maxSurge"] {
        let value = rolling.get(key).unwrap_or(&none);
        count_or_percent(errors, &path.field(key), value);
        if value.is_string() && number(key).is_some_and(|n| n > 100) {
            errors.invalid(&path.field(key), value.clone(), "must not be greater than 100%");
        }
    }
    match (number("maxUnavailable").unwrap_or(0), number("maxSurge").unwrap_or(0)) {
        (0, 0) => {
            errors.required(&path.field("maxUnavailable"), "cannot be 0 when maxSurge is 0");
        }
        (unavailable, surge) if unavailable != 0 && surge != 0 => {
            let detail = "may not be set when maxUnavailable is non-zero";
            errors.invalid(&path.field("maxSurge"), rolling["maxSurge"].clone(), detail);
        }
        _ => {}
    }
}

fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let status = status(object);
    let keys = [
        "desiredNumberScheduled",
        "currentNumberScheduled",
        "numberReady",
        "updatedNumberScheduled",
        "numberAvailable",
    ];
    let mut cells: Vec<Value> =
        keys.iter().map(|key| int(status, key).unwrap_or(0).into()).collect();
    cells.push(labels(spec.pointer("/template/spec/nodeSelector")).into());
    cells.extend(template_cells(spec));
    cells
}
