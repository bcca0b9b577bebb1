//! Validates the printer columns and the scale subresource of a CRD version.

use super::super::access::{get, items, text};
use super::super::field::{ErrorList, Path};
use serde_json::Value;

const TYPES: &[&str] = &["integer", "number", "string", "boolean", "date"];
const FORMATS: &[&str] =
    &["int32", "int64", "float", "double", "byte", "date", "date-time", "password"];
const NO_DOT: &str = "must be a simple json path starting with .";

/// Validates a version's printer columns.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, version: &Value) {
    let list = path.field("additionalPrinterColumns");
    for (index, column) in items(version, "additionalPrinterColumns") {
        let path = list.index(index);
        if text(column, "name").is_empty() {
            errors.required(&path.field("name"), "");
        }
        let ty = text(column, "type");
        if ty.is_empty() {
            let detail = format!("must be one of {}", TYPES.join(","));
            errors.required(&path.field("type"), &detail);
        } else if !TYPES.contains(&ty) {
            errors.invalid(&path.field("type"), ty, format!("must be one of {}", TYPES.join(",")));
        }
        let format = text(column, "format");
        if !format.is_empty() && !FORMATS.contains(&format) {
            let detail = format!("must be one of {}", FORMATS.join(","));
            errors.invalid(&path.field("format"), format, detail);
        }
        let json_path = text(column, "jsonPath");
        // As upstream, other invalid paths are accepted and yield no column: the kind is usable without it.
        if json_path.is_empty() {
            errors.required(&path.field("JSONPath"), "");
        } else if !json_path.starts_with('.') {
            errors.invalid(&path.field("JSONPath"), json_path, NO_DOT);
        }
    }
}

/// Validates a version's scale subresource.
pub(super) fn check_scale(errors: &mut ErrorList, path: &Path<'_>, version: &Value) {
    let Some(scale) = version.get("subresources").and_then(|s| get(s, "scale")) else { return };
    let path = path.field("subresources");
    let path = path.field("scale");
    for (key, roots, detail) in [
        ("specReplicasPath", &[".spec."][..], "should be a json path under .spec"),
        ("statusReplicasPath", &[".status."], "should be a json path under .status"),
        (
            "labelSelectorPath",
            &[".spec.", ".status."],
            "should be a json path under either .spec or .status",
        ),
    ] {
        let place = text(scale, key);
        let path = path.field(key);
        if place.is_empty() {
            if key != "labelSelectorPath" {
                errors.required(&path, "");
            }
            continue;
        }
        let before = errors.0.len();
        simple_path(errors, &path, place);
        let under = roots.iter().any(|root| place.starts_with(root));
        if errors.0.len() == before && (!under || place.contains(['[', ']'])) {
            errors.invalid(&path, place, detail);
        }
    }
}

fn simple_path(errors: &mut ErrorList, path: &Path<'_>, text: &str) {
    if !text.starts_with('.') {
        errors.invalid(path, text, NO_DOT);
    } else if let Err(error) = crate::jsonpath::Template::parse(&format!("{{{text}}}")) {
        errors.invalid(path, text, format!("is an invalid jsonpath: {error}"));
    }
}
