//! Validates object metadata, labels and label selectors.

use super::access::{fields, flag, get, items, text};
use super::field::{ErrorList, NameRule, Path};
use super::names;
use crate::error::FieldError;
use serde_json::Value;

/// The maximum total size of annotation keys and values.
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;

const METADATA: Path<'static> = Path::root("metadata");

/// Validates a new object's metadata. Whether a namespace is required depends on the URL.
pub(super) fn validate(object: &Value, rule: NameRule) -> ErrorList {
    let mut errors = ErrorList::default();
    let unset = Value::Null;
    let metadata = object.get("metadata").unwrap_or(&unset);
    validate_name(&mut errors, metadata, rule);
    common(&mut errors, metadata);
    errors
}

fn validate_name(errors: &mut ErrorList, metadata: &Value, rule: NameRule) {
    let name = text(metadata, "name");
    let prefix = text(metadata, "generateName");
    if !prefix.is_empty() {
        // A trailing dash is valid, because a suffix is appended.
        let shown = prefix.strip_suffix('-').filter(|p| !p.is_empty()).unwrap_or(prefix);
        errors.each(&METADATA.field("generateName"), prefix, rule(shown));
    }
    if name.is_empty() {
        errors.required(&METADATA.field("name"), "name or generateName is required");
    } else {
        errors.each(&METADATA.field("name"), name, rule(name));
    }
    let generation = metadata.get("generation").and_then(Value::as_i64);
    errors.non_negative(&METADATA.field("generation"), generation);
}

fn common(errors: &mut ErrorList, metadata: &Value) {
    labels(errors, &METADATA.field("labels"), metadata.get("labels"));
    annotations(errors, &METADATA.field("annotations"), metadata);
    owners(errors, metadata);
    finalizers(errors, metadata);
}

/// Validates the metadata of a template from which a controller creates objects: labels and annotations only.
pub(super) fn template(errors: &mut ErrorList, path: &Path<'_>, template: &Value) {
    let path = path.field("metadata");
    let metadata = &template["metadata"];
    labels(errors, &path.field("labels"), metadata.get("labels"));
    annotations(errors, &path.field("annotations"), metadata);
    for (key, _) in fields(metadata).filter(|(key, _)| *key != "labels" && *key != "annotations") {
        errors.forbidden(&path.field(key), "cannot be set");
    }
}

/// Validates the keys and values of a label map.
pub(super) fn labels(errors: &mut ErrorList, path: &Path<'_>, labels: Option<&Value>) {
    for (key, value) in labels.into_iter().flat_map(fields) {
        let value = value.as_str().unwrap_or("");
        errors.each(path, key, names::label_key(key));
        errors.each(path, value, names::label_value(value));
    }
}

/// Validates the keys and the total size of annotations.
pub(super) fn annotations(errors: &mut ErrorList, path: &Path<'_>, metadata: &Value) {
    let mut bytes = 0;
    for (key, value) in metadata.get("annotations").into_iter().flat_map(fields) {
        // Annotation keys are validated case-insensitively.
        let wrong = if key.bytes().any(|b| b.is_ascii_uppercase()) {
            names::label_key(&key.to_lowercase())
        } else {
            names::label_key(key)
        };
        errors.each(path, key, wrong);
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > MAX_ANNOTATION_BYTES {
        errors.too_long(path, MAX_ANNOTATION_BYTES);
    }
}

fn owners(errors: &mut ErrorList, metadata: &Value) {
    let path = METADATA.field("ownerReferences");
    let mut controller = "";
    for (index, owner) in items(metadata, "ownerReferences") {
        let path = path.index(index);
        for (key, detail) in [
            ("apiVersion", "version must not be empty"),
            ("kind", "must not be empty"),
            ("name", "must not be empty"),
            ("uid", "must not be empty"),
        ] {
            if text(owner, key).is_empty() {
                errors.invalid(&path.field(key), text(owner, key), detail);
            }
        }
        if text(owner, "apiVersion") == "v1" && text(owner, "kind") == "Event" {
            errors.invalid(
                &path,
                owner.clone(),
                "/v1, Kind=Event is disallowed from being an owner",
            );
        }
        if flag(owner, "controller") {
            let name = text(owner, "name");
            if !controller.is_empty() {
                let detail = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {controller} and {name}"
                );
                errors.invalid(&METADATA.field("ownerReferences"), owner.clone(), detail);
            }
            controller = name;
        }
    }
}

fn finalizers(errors: &mut ErrorList, metadata: &Value) {
    let path = METADATA.field("finalizers");
    let has = |name: &str| items(metadata, "finalizers").any(|(_, f)| f == name);
    for (index, finalizer) in items(metadata, "finalizers") {
        finalizer_name(errors, &path.index(index), finalizer.as_str().unwrap_or(""), &path);
    }
    if has("orphan") && has("foregroundDeletion") {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        let all = metadata.get("finalizers").cloned().unwrap_or_default();
        errors.invalid(&path, all, detail);
    }
}

const UNQUALIFIED: &str = "name is neither a standard finalizer name nor is it fully qualified";

/// Drops the errors about unqualified finalizers, which CRDs and custom kinds allow.
pub(super) fn with_any_finalizers(mut errors: ErrorList) -> ErrorList {
    let harmless =
        |f: &FieldError| matches!(f, FieldError::Invalid { detail, .. } if detail == UNQUALIFIED);
    errors.0.retain(|error| !harmless(error));
    errors
}

/// Validates a finalizer name, which must be a standard name or fully qualified.
pub(super) fn finalizer_name(errors: &mut ErrorList, item: &Path<'_>, name: &str, list: &Path<'_>) {
    errors.each(list, name, names::label_key(name));
    let standard = matches!(name, "kubernetes" | "orphan" | "foregroundDeletion");
    if !name.contains('/') && !standard {
        errors.invalid(item, name, UNQUALIFIED);
    }
}

/// Validates an update of metadata.
pub(super) fn validate_update(new: &Value, old: &Value) -> ErrorList {
    let mut errors = ErrorList::default();
    let unset = Value::Null;
    let new = new.get("metadata").unwrap_or(&unset);
    let old = old.get("metadata").unwrap_or(&unset);
    if get(old, "deletionTimestamp").is_some() {
        no_new_finalizers(&mut errors, new, old);
    }
    for key in ["name", "namespace", "uid", "creationTimestamp"] {
        errors.immutable(&METADATA.field(key), get(new, key), get(old, key));
    }
    common(&mut errors, new);
    errors
}

fn no_new_finalizers(errors: &mut ErrorList, new: &Value, old: &Value) {
    let before: Vec<&Value> = items(old, "finalizers").map(|(_, f)| f).collect();
    let added: Vec<&str> = items(new, "finalizers")
        .filter(|(_, f)| !before.contains(f))
        .filter_map(|(_, f)| f.as_str())
        .collect();
    if !added.is_empty() {
        let list: Vec<String> = added.iter().map(|f| format!("{f:?}")).collect();
        let detail = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            list.join(", ")
        );
        errors.forbidden(&METADATA.field("finalizers"), detail);
    }
}

/// Validates a label selector's `matchLabels` and `matchExpressions`.
pub(super) fn label_selector(errors: &mut ErrorList, path: &Path<'_>, selector: &Value) {
    labels(errors, &path.field("matchLabels"), selector.get("matchLabels"));
    let list = path.field("matchExpressions");
    for (index, requirement) in items(selector, "matchExpressions") {
        selector_requirement(errors, &list.index(index), requirement);
    }
}

fn selector_requirement(errors: &mut ErrorList, path: &Path<'_>, requirement: &Value) {
    let values = items(requirement, "values").count();
    match text(requirement, "operator") {
        "In" | "NotIn" if values == 0 => errors.required(
            &path.field("values"),
            "must be specified when `operator` is 'In' or 'NotIn'",
        ),
        "Exists" | "DoesNotExist" if values > 0 => errors.forbidden(
            &path.field("values"),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => {
            errors.invalid(&path.field("operator"), other, "not a valid selector operator");
        }
    }
    let key = text(requirement, "key");
    errors.each(&path.field("key"), key, names::label_key(key));
    for (index, value) in items(requirement, "values") {
        let value = value.as_str().unwrap_or("");
        let list = path.field("values");
        errors.each(&list.index(index), value, names::label_value(value));
    }
}
