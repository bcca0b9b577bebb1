//! ReplicationController, PodTemplate and ControllerRevision.

use super::access::{child, default_to, existing, get, int, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::{containers, labels as shown_labels};
use super::rules::{Rules, spec, status};
use super::workload::{
    REPLICA_COLUMNS, check_status_counts, default_template, named_template_warnings,
    replica_bounds, selects_template,
};
use super::{Kind, pod};
use crate::meta::split_api_version;
use crate::selector::LabelSelector;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::{PodTemplate, ReplicationController};
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");

pub(super) fn entries() -> Vec<Kind> {
    vec![replication_controller(), pod_template(), controller_revision()]
}

fn replication_controller() -> Kind {
    define::<ReplicationController>()
        .short_names(&["rc"])
        .categories(&["all"])
        .columns(&REPLICA_COLUMNS)
        .selectable(&["status.replicas"])
        .generation()
        .orphans()
        .scale()
        .status()
        .rules(Rules {
            default: default_controller,
            status: |_| json!({"replicas": 0}),
            check: check_controller,
            check_status: |errors, new, _| {
                let counts =
                    ["replicas", "fullyLabeledReplicas", "readyReplicas", "availableReplicas"];
                check_status_counts(errors, new, &counts, &replica_bounds("fullyLabeledReplicas"));
            },
            cells: controller_cells,
            selectable: |object| vec![int(status(object), "replicas").unwrap_or(0).to_string()],
            warnings: named_template_warnings,
            ..Rules::default()
        })
}

/// An empty selector and empty object labels default to the template's labels.
fn default_controller(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    default_to(spec, "replicas", 1);
    if existing(spec, "template").is_none() {
        return;
    }
    default_template(spec);
    let labels = spec.pointer("/template/metadata/labels").cloned().unwrap_or_default();
    if labels.as_object().is_none_or(|l| l.is_empty()) {
        return;
    }
    if len(spec, "selector") == 0 {
        spec["selector"] = labels.clone();
    }
    if let Some(metadata) = child(object, "metadata")
        && len(metadata, "labels") == 0
    {
        metadata["labels"] = labels;
    }
}

fn check_controller(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    errors.non_negative(&SPEC.field("minReadySeconds"), int(spec, "minReadySeconds"));
    let selector = get(spec, "selector").unwrap_or(&Value::Null);
    if len(spec, "selector") == 0 {
        errors.required(&SPEC.field("selector"), "");
    }
    match get(spec, "replicas") {
        None => errors.required(&SPEC.field("replicas"), ""),
        Some(replicas) => errors.non_negative(&SPEC.field("replicas"), replicas.as_i64()),
    }
    let path = SPEC.field("template");
    let Some(template) = get(spec, "template") else { return errors.required(&path, "") };
    if let Ok(parsed) = LabelSelector::from_value(&json!({"matchLabels": selector}))
        && !parsed.selects_everything()
    {
        selects_template(errors, &path, &parsed, template);
    }
    pod::validate_template(errors, &path, template);
    let pod_spec = template.get("spec").unwrap_or(&Value::Null);
    if get(pod_spec, "activeDeadlineSeconds").is_some() {
        let path = path.field("spec");
        let detail = "activeDeadlineSeconds in ReplicationController is not Supported";
        errors.forbidden(&path.field("activeDeadlineSeconds"), detail);
    }
}

fn controller_cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let status = status(object);
    let (names, images) = containers(spec.pointer("/template/spec").unwrap_or(&Value::Null));
    vec![
        int(spec, "replicas").unwrap_or(0).into(),
        int(status, "replicas").unwrap_or(0).into(),
        int(status, "readyReplicas").unwrap_or(0).into(),
        names.into(),
        images.into(),
        shown_labels(get(spec, "selector")).into(),
    ]
}

fn pod_template() -> Kind {
    define::<PodTemplate>()
        .returns_deleted_object()
        .columns(&[
            ("Name", "string", 0),
            ("Containers", "string", 0),
            ("Images", "string", 0),
            ("Pod Labels", "string", 0),
        ])
        .generation()
        .rules(Rules {
            default: default_template,
            check: |errors, object| {
                let template = get(object, "template").unwrap_or(&Value::Null);
                pod::validate_any_template(errors, &Path::root("template"), template);
            },
            cells: |object, _| {
                let none = Value::Null;
                let (names, images) = containers(object.pointer("/template/spec").unwrap_or(&none));
                let labels = shown_labels(object.pointer("/template/metadata/labels"));
                vec![names.into(), images.into(), labels.into()]
            },
            warnings: |object| {
                let mut warnings = Vec::new();
                if let Some(spec) = object.pointer("/template/spec") {
                    pod::template_warnings(&mut warnings, "template.spec", spec);
                }
                warnings
            },
            ..Rules::default()
        })
}

fn controller_revision() -> Kind {
    define::<ControllerRevision>()
        .columns(&[
            ("Name", "string", 0),
            ("Controller", "string", 0),
            ("Revision", "string", 0),
            ("Age", "string", 0),
        ])
        .rules(Rules {
            check: |errors, object| {
                if get(object, "data").is_none() {
                    errors.required(&Path::root("data"), "data is mandatory");
                }
                errors.non_negative(&Path::root("revision"), int(object, "revision"));
            },
            check_change: |errors, new, old| {
                errors.immutable(&Path::root("data"), get(new, "data"), get(old, "data"));
            },
            cells: |object, _| {
                vec![owner(object).into(), int(object, "revision").unwrap_or(0).into()]
            },
            ..Rules::default()
        })
}

/// The controlling owner, as in `statefulset.apps/web`.
fn owner(object: &Value) -> String {
    let Some(owner) = crate::object::controller(object) else { return "<none>".into() };
    let (group, _) = split_api_version(text(owner, "apiVersion"));
    let kind = text(owner, "kind").to_lowercase();
    let dot = if group.is_empty() { "" } else { "." };
    format!("{kind}{dot}{group}/{}", text(owner, "name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_named_with_their_group() {
        let owned = |api: &str| {
            json!({"metadata": {"ownerReferences": [
            {"apiVersion": api, "kind": "StatefulSet", "name": "web", "controller": true}]}})
        };
        assert_eq!(owner(&owned("apps/v1")), "statefulset.apps/web");
        assert_eq!(owner(&owned("v1")), "statefulset/web");
        assert_eq!(owner(&json!({})), "<none>");
    }
}
