//! Validates the `selectableFields` of a CRD version.

use super::super::access::{get, items, text};
use super::super::field::{ErrorList, Path};
use serde_json::Value;

const MAX_SELECTABLE_FIELDS: usize = 8;

pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, version: &Value, schema: &Value) {
    let list = path.field("selectableFields");
    let count = items(version, "selectableFields").count();
    if count > MAX_SELECTABLE_FIELDS {
        errors.0.push(crate::error::FieldError::TooMany {
            path: list.to_string(),
            actual: count,
            max: MAX_SELECTABLE_FIELDS,
        });
    }
    let mut seen = Vec::new();
    for (index, entry) in items(version, "selectableFields") {
        let path = list.index(index);
        let path = path.field("jsonPath");
        let place = text(entry, "jsonPath");
        if place.is_empty() {
            errors.required(&path, "");
            continue;
        }
        if seen.contains(&place) {
            errors.duplicate(&path, place);
        }
        seen.push(place);
        if let Err(detail) = scalar_at(schema, place) {
            errors.invalid(&path, place, detail);
        }
    }
}

fn scalar_at(schema: &Value, place: &str) -> Result<(), &'static str> {
    let Some(rest) = place.strip_prefix('.') else { return Err("must begin with '.'") };
    if rest == "metadata" || rest.starts_with("metadata.") {
        return Err("must not point to fields in metadata");
    }
    if rest.contains(['[', ']', '*', '?', '@']) || rest.split('.').any(str::is_empty) {
        return Err("is an invalid path: must be a simple path of field names");
    }
    let mut here = schema;
    for name in rest.split('.') {
        here = get(here, "properties")
            .and_then(|p| get(p, name))
            .ok_or("is an invalid path: does not refer to a valid field")?;
    }
    match text(here, "type") {
        "string" | "boolean" | "integer" => Ok(()),
        _ => Err(
            "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.",
        ),
    }
}
