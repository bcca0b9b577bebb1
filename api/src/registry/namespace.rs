//! The registry entry of Namespace.

use super::access::{carry_over, child, default_to, existing, get, items, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::meta::str_at;
use crate::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::{Value, json};

/// The label that lets a selector match a namespace by name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

pub(super) fn entries() -> Vec<Kind> {
    let namespace = define::<Namespace>()
        .short_names(&["ns"])
        .without_verbs(&["deletecollection"])
        .columns(&[("Name", "string", 0), ("Status", "string", 0), ("Age", "string", 0)])
        .selectable(&["status.phase"])
        .subresource("finalize", &["update"])
        .status()
        .build(NamespaceRules);
    vec![namespace]
}

fn finalizer_names(errors: &mut ErrorList, object: &Value) {
    let root = Path::root("spec");
    let path = root.field("finalizers");
    for (_, name) in object.get("spec").into_iter().flat_map(|s| items(s, "finalizers")) {
        metadata::finalizer_name(errors, &path, name.as_str().unwrap_or(""), &path);
    }
}

struct NamespaceRules;

impl Strategy for NamespaceRules {
    fn default(&self, object: &mut Value) {
        if let Some(status) = existing(object, "status") {
            default_to(status, "phase", "Active");
        }
        let name = object::name(object).to_owned();
        if name.is_empty() {
            return;
        }
        let metadata = existing(object, "metadata");
        if let Some(labels) = metadata.and_then(|m| child(m, "labels")) {
            labels[NAME_LABEL] = name.into();
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object["status"] = json!({"phase": "Active"});
        let Some(spec) = child(object, "spec") else { return };
        let mut finalizers: Vec<Value> =
            items(spec, "finalizers").map(|(_, f)| f.clone()).collect();
        if !finalizers.iter().any(|f| f == "kubernetes") {
            finalizers.push("kubernetes".into());
        }
        spec["finalizers"] = finalizers.into();
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        if target != Target::Finalize {
            carry_over(new, old, "spec");
        }
        if target != Target::Status {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_label);
        finalizer_names(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if target == Target::Finalize {
            finalizer_names(&mut errors, new);
        }
        if target == Target::Status {
            let root = Path::root("status");
            let path = root.field("Phase");
            let phase = str_at(new, &["status", "phase"]);
            let deleted =
                new.get("metadata").is_some_and(|m| get(m, "deletionTimestamp").is_some());
            if !deleted && phase != "Active" {
                let detail = "may only be 'Active' if `deletionTimestamp` is empty";
                errors.invalid(&path, phase, detail);
            } else if deleted && phase != "Terminating" {
                let detail = "may only be 'Terminating' if `deletionTimestamp` is not empty";
                errors.invalid(&path, phase, detail);
            }
        }
        errors.0
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        vec![str_at(object, &["status", "phase"]).into()]
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let phase = object.get("status").map_or("", |s| text(s, "phase"));
        vec![name_cell(object), phase.into(), age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_label(name))
    }
}
