//! The registry entry of CustomResourceDefinition.

mod columns;
mod conversion;
mod names;
mod rules;
mod schema_rules;
mod selectable;
mod structural;
#[cfg(test)]
mod tests;

pub use names::{Names, accepted, condition, conditions_of, established, set_condition};

use super::access::{carry_over, child, default_to, existing, items, name_cell, text};
use super::builder::define;
use super::field::Path;
use super::{Kind, Strategy, Target};
use crate::error::FieldError;
use crate::meta::metadata_str;
use jiff::Timestamp;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

/// The API group of CustomResourceDefinitions.
pub const GROUP: &str = "apiextensions.k8s.io";
/// The resource name of CustomResourceDefinitions.
pub const PLURAL: &str = "customresourcedefinitions";
/// The finalizer that keeps a terminating definition until its objects are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

pub(super) fn entries() -> Vec<Kind> {
    let definition = define::<CustomResourceDefinition>()
        .needs_revision()
        .short_names(&["crd", "crds"])
        .categories(&["api-extensions"])
        .columns(&[("Name", "string", 0), ("Created At", "date", 0)])
        .generation()
        .status_ignoring(&["metadata", "spec"])
        .build(Rules);
    vec![definition]
}

/// The storage version of a CRD; empty if no version is marked as such.
pub fn storage_version(definition: &Value) -> &str {
    let versions = definition.get("spec").into_iter().flat_map(|s| items(s, "versions"));
    let mut storage = versions.filter(|(_, v)| v.get("storage") == Some(&Value::Bool(true)));
    storage.next().map_or("", |(_, v)| text(v, "name"))
}

/// Adds the storage version to `status.storedVersions`.
fn note_storage_version(definition: &mut Value) {
    let version = storage_version(definition).to_owned();
    let Some(status) = child(definition, "status") else { return };
    if !version.is_empty() && !items(status, "storedVersions").any(|(_, v)| *v == *version) {
        match status.get_mut("storedVersions").and_then(Value::as_array_mut) {
            Some(list) => list.push(version.into()),
            None => status["storedVersions"] = json!([version]),
        }
    }
}

/// Marks a definition as terminating, so that its objects are deleted first.
pub fn mark_deleted(definition: &mut Value, now: &str) {
    let held = definition["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !held.iter().any(|f| f == CLEANUP_FINALIZER) {
        let mut held = held;
        held.push(CLEANUP_FINALIZER.into());
        definition["metadata"]["finalizers"] = held.into();
    }
    let message =
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    let pending = condition("Terminating", true, "InstanceDeletionPending", message);
    set_condition(definition, pending, now);
}

struct Rules;

impl Strategy for Rules {
    fn default(&self, object: &mut Value) {
        let Some(spec) = existing(object, "spec") else { return };
        if let Some(names) = existing(spec, "names") {
            let kind = text(names, "kind").to_owned();
            if !kind.is_empty() {
                default_to(names, "singular", kind.to_lowercase());
                default_to(names, "listKind", format!("{kind}List"));
            }
        }
        let Some(conversion) = child(spec, "conversion") else { return };
        default_to(conversion, "strategy", "None");
        let service = existing(conversion, "webhook")
            .and_then(|w| existing(w, "clientConfig"))
            .and_then(|c| existing(c, "service"));
        if let Some(service) = service {
            default_to(service, "port", 443);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object["status"] = json!({"acceptedNames": {"kind": "", "plural": ""}});
        note_storage_version(object);
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        if target == Target::Status {
            carry_over(new, old, "spec");
            if new.pointer("/status/storedVersions").is_none() {
                note_storage_version(new);
            }
        } else {
            carry_over(new, old, "status");
            note_storage_version(new);
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        rules::validate_create(object)
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        rules::validate_update(target, new, old)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), metadata_str(object, "creationTimestamp").into()]
    }
}

const SPEC: Path<'static> = Path::root("spec");
