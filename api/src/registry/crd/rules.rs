//! Validates a CustomResourceDefinition: its names, its versions and their contents.

use super::super::access::{equivalent, flag, get, items, text};
use super::super::field::{ErrorList, Path};
use super::super::{Target, metadata, names as shape};
use super::names::{APPROVAL_ANNOTATION, established, is_protected};
use super::{SPEC, columns, conversion, schema_rules, selectable, storage_version};
use crate::error::FieldError;
use crate::object;
use serde_json::Value;

const STATUS: Path<'static> = Path::root("status");

/// Validates a new definition.
pub(super) fn validate_create(object: &Value) -> Vec<FieldError> {
    let found = metadata::validate(object, shape::dns_subdomain);
    let mut errors = metadata::with_any_finalizers(found);
    name(&mut errors, object);
    let spec = object.get("spec").unwrap_or(&Value::Null);
    self::spec(&mut errors, object, spec, None);
    errors.0
}

/// Validates an update.
pub(super) fn validate_update(target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = metadata::with_any_finalizers(metadata::validate_update(new, old));
    let spec = new.get("spec").unwrap_or(&Value::Null);
    let before = old.get("spec").unwrap_or(&Value::Null);
    if target != Target::Status {
        if !equivalent(spec, before) {
            self::spec(&mut errors, new, spec, Some(before));
        }
        immutable(&mut errors, spec, before, established(old));
    }
    stored_versions(&mut errors, new, spec);
    let accepted = STATUS.field("acceptedNames");
    if let Some(names) = new.get("status").and_then(|s| get(s, "acceptedNames")) {
        name_formats(&mut errors, &accepted, names);
    }
    errors.0
}

fn name(errors: &mut ErrorList, object: &Value) {
    let spec = &object["spec"];
    let wanted = format!("{}.{}", text(&spec["names"], "plural"), text(spec, "group"));
    let name = object::name(object);
    if name != wanted {
        let metadata = Path::root("metadata");
        let detail = "must be spec.names.plural+\".\"+spec.group";
        errors.invalid(&metadata.field("name"), name, detail);
    }
}

fn spec(errors: &mut ErrorList, object: &Value, spec: &Value, old: Option<&Value>) {
    group(errors, object, text(spec, "group"));
    let scope = text(spec, "scope");
    errors.one_of(&SPEC.field("scope"), scope, &["Cluster", "Namespaced"]);
    versions(errors, spec);
    if flag(spec, "preserveUnknownFields") {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&SPEC.field("preserveUnknownFields"), true, detail);
    }
    let names = spec.get("names").unwrap_or(&Value::Null);
    let path = SPEC.field("names");
    for key in ["plural", "singular", "kind", "listKind"] {
        if text(names, key).is_empty() {
            errors.required(&path.field(key), "");
        }
    }
    name_formats(errors, &path, names);
    conversion::check(errors, spec, old);
    let list = SPEC.field("versions");
    for (index, version) in items(spec, "versions") {
        let path = list.index(index);
        let before = old.and_then(|old| {
            let same = |v: &&Value| text(v, "name") == text(version, "name");
            items(old, "versions").map(|(_, v)| v).find(same)
        });
        if before.is_some_and(|before| before == version) {
            // The version is unchanged, so stricter validation must not block other updates.
            continue;
        }
        one_version(errors, &path, version);
    }
}

fn group(errors: &mut ErrorList, object: &Value, group: &str) {
    let path = SPEC.field("group");
    let wrong = shape::dns_subdomain(group);
    if group.is_empty() {
        errors.required(&path, "");
    } else if !wrong.is_empty() {
        errors.invalid(&path, group, wrong.join(","));
    } else if !group.contains('.') {
        errors.invalid(&path, group, "should be a domain with at least one dot");
    }
    if is_protected(group) {
        let note = text(&object["metadata"]["annotations"], APPROVAL_ANNOTATION);
        let metadata = Path::root("metadata");
        let annotations = metadata.field("annotations");
        let help = "see https://github.com/kubernetes/enhancements/pull/1111";
        if note.is_empty() {
            let detail = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}, {help}"
            );
            errors.required(&annotations.key(APPROVAL_ANNOTATION), &detail);
        } else if !note.starts_with("http") && !note.starts_with("unapproved") {
            let detail = format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?} with either a URL or a reason starting with \"unapproved\", {help}"
            );
            errors.invalid(&annotations.key(APPROVAL_ANNOTATION), note, detail);
        }
    }
}

fn versions(errors: &mut ErrorList, spec: &Value) {
    let list = SPEC.field("versions");
    let mut seen: Vec<&str> = Vec::new();
    let mut unique = true;
    let mut storage = 0;
    for (index, version) in items(spec, "versions") {
        let name = text(version, "name");
        unique &= !seen.contains(&name);
        seen.push(name);
        storage += usize::from(flag(version, "storage"));
        let wrong = shape::dns_1035_label(name);
        if !wrong.is_empty() {
            let path = list.index(index);
            errors.invalid(&path.field("name"), name, wrong.join(","));
        }
    }
    let all = || spec.get("versions").cloned().unwrap_or_default();
    if !unique {
        errors.invalid(&list, all(), "must contain unique version names");
    }
    if storage != 1 {
        errors.invalid(&list, all(), "must have exactly one version marked as storage version");
    }
}

fn one_version(errors: &mut ErrorList, path: &Path<'_>, version: &Value) {
    const MAX_WARNING_LEN: usize = 256;
    let schema_path = path.field("schema");
    let open_path = schema_path.field("openAPIV3Schema");
    let schema = version.get("schema").and_then(|s| get(s, "openAPIV3Schema"));
    match schema {
        Some(schema) => schema_rules::check(errors, &open_path, schema),
        None => errors.required(&open_path, "schemas are required"),
    }
    let warning = text(version, "deprecationWarning");
    let warning_path = path.field("deprecationWarning");
    if !warning.is_empty() {
        if !flag(version, "deprecated") {
            errors.invalid(&warning_path, warning, "can only be set for deprecated versions");
        }
        if warning.len() > MAX_WARNING_LEN {
            errors.too_long(&warning_path, MAX_WARNING_LEN);
        }
        if warning.chars().any(char::is_control) {
            let detail =
                "must only contain printable UTF-8 characters; non-printable characters found";
            errors.invalid(&warning_path, warning, detail);
        }
    }
    columns::check(errors, path, version);
    columns::check_scale(errors, path, version);
    selectable::check(errors, path, version, schema.unwrap_or(&Value::Null));
}

/// Validates the format of names, in the spec or the status.
fn name_formats(errors: &mut ErrorList, path: &Path<'_>, names: &Value) {
    for (key, mixed) in [("plural", false), ("singular", false), ("kind", true), ("listKind", true)]
    {
        let name = text(names, key);
        let lower = if mixed { name.to_lowercase() } else { name.to_owned() };
        let wrong = shape::dns_1035_label(&lower);
        if !name.is_empty() && !wrong.is_empty() {
            let head = if mixed { "may have mixed case, but should otherwise match: " } else { "" };
            errors.invalid(&path.field(key), name, format!("{head}{}", wrong.join(",")));
        }
    }
    for key in ["shortNames", "categories"] {
        let list = path.field(key);
        for (index, name) in items(names, key) {
            let name = name.as_str().unwrap_or("");
            let wrong = shape::dns_1035_label(name);
            if !wrong.is_empty() {
                errors.invalid(&list.index(index), name, wrong.join(","));
            }
        }
    }
    let list_kind = text(names, "listKind");
    if !list_kind.is_empty() && list_kind == text(names, "kind") {
        let detail = "kind and listKind may not be the same";
        errors.invalid(&path.field("listKind"), list_kind, detail);
    }
}

fn immutable(errors: &mut ErrorList, new: &Value, old: &Value, established: bool) {
    let names = SPEC.field("names");
    let name = |spec: &Value, key: &str| spec.get("names").and_then(|n| n.get(key)).cloned();
    if established {
        errors.immutable(&SPEC.field("scope"), new.get("scope"), old.get("scope"));
        let now = name(new, "kind");
        let was = name(old, "kind");
        errors.immutable(&names.field("kind"), now.as_ref(), was.as_ref());
    }
    errors.immutable(&SPEC.field("group"), new.get("group"), old.get("group"));
    let now = name(new, "plural");
    let was = name(old, "plural");
    errors.immutable(&names.field("plural"), now.as_ref(), was.as_ref());
}

fn stored_versions(errors: &mut ErrorList, object: &Value, spec: &Value) {
    let path = STATUS.field("storedVersions");
    let status = object.get("status").unwrap_or(&Value::Null);
    let stored: Vec<&str> =
        items(status, "storedVersions").filter_map(|(_, v)| v.as_str()).collect();
    let list = || status.get("storedVersions").cloned().unwrap_or_default();
    if stored.is_empty() {
        errors.invalid(&path, list(), "must have at least one stored version");
    }
    for (index, version) in stored.iter().enumerate() {
        if !items(spec, "versions").any(|(_, v)| text(v, "name") == *version) {
            let detail = format!(
                "missing from spec.versions; {version} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {version} and removes {version} from status.storedVersions"
            );
            errors.invalid(&path.index(index), *version, detail);
        }
    }
    let storage = storage_version(object);
    if !stored.is_empty() && !storage.is_empty() && !stored.contains(&storage) {
        errors.invalid(&path, list(), format!("must have the storage version {storage}"));
    }
}
