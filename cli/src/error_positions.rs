//! Adds manifest positions to a server's field errors.

use crate::error::{Error, Status};
use crate::manifest::Manifest;
use crate::resource::Info;
use rkube_api::schema::malformed::{self, Malformed};

/// Adds the manifest position of each rejected field to an error.
pub fn with_positions(e: Error, info: &Info) -> Error {
    let (Some(manifest), Some(status)) = (&info.manifest, e.status()) else { return e };
    let line = |(field, text): (String, String)| {
        // The first line is enough, since the error itself has the full message.
        let text = text.lines().next().unwrap_or_default();
        Some(format!("{}: {text}{}", manifest.place(&field)?, manifest.caret(&field)))
    };
    let mut lines = Vec::from_iter(field_errors(status, manifest).into_iter().filter_map(line));
    lines.dedup();
    if lines.is_empty() {
        return e;
    }
    Error::Plain(format!("{e}\n{}", lines.join("\n")))
}

/// The path of each field that the server rejected, and a message that names the field.
pub fn field_errors(status: &Status, manifest: &Manifest) -> Vec<(String, String)> {
    let causes = status.causes.iter().filter(|(field, _)| !field.is_empty());
    let mut errors =
        Vec::from_iter(causes.map(|(field, text)| (field.clone(), format!("{field}: {text}"))));
    for (what, field) in rejected_fields(&status.message) {
        errors.push((field.to_owned(), format!("{what} field {field:?}")));
    }
    if let Some((kind, field)) = mistyped_field(&status.message)
        && let Some((_, path)) = manifest.place_of_mistyped(field, kind)
    {
        errors.push((path.clone(), format!("{path}: this field cannot be a {kind}")));
    }
    for Malformed { path, error, advice } in malformed::find(&manifest.object) {
        if status.message.contains(&error) {
            errors.push((path.clone(), format!("{path}: {advice}")));
        }
    }
    errors
}

/// Extracts the fields from `unknown field "spec.x"` and `duplicate field "spec.y"`.
fn rejected_fields(message: &str) -> Vec<(&str, &str)> {
    let mut found = Vec::new();
    for what in ["unknown", "duplicate"] {
        let mark = format!("{what} field \"");
        for (at, _) in message.match_indices(&mark) {
            let rest = &message[at + mark.len()..];
            if let Some((field, _)) = rest.split_once('"') {
                found.push((&message[at..at + what.len()], field));
            }
        }
    }
    found
}

/// Extracts the value type and field path from `cannot unmarshal string into Go struct field
/// DeploymentSpec.spec.replicas of type int32`.
fn mistyped_field(message: &str) -> Option<(&str, &str)> {
    let (_, rest) = message.split_once("cannot unmarshal ")?;
    let (kind, rest) = rest.split_once(" into Go struct field ")?;
    let (path, _) = rest.split_once(" of type ")?;
    Some((kind, path.split_once('.')?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_field_is_located_in_the_manifest() {
        let text = "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32";
        assert_eq!(mistyped_field(text), Some(("string", "spec.replicas")));
        let text = "apiVersion: apps/v1\nkind: Deployment\nspec:\n  a:\n  - x: 1\n  - x: two\n";
        let manifest = crate::manifest::parse("d.yaml", text).unwrap().remove(0);
        let found = manifest.place_of_mistyped("spec.a.x", "string");
        assert_eq!(found, Some(("d.yaml:6:5".to_owned(), "spec.a[1].x".to_owned())));
    }

    #[test]
    fn unknown_and_duplicate_fields_are_extracted() {
        let message = "strict decoding error: unknown field \"spec.a\", unknown field \"spec.b[0].c\", duplicate field \"x\"";
        let fields: Vec<_> = rejected_fields(message);
        assert_eq!(fields, [("unknown", "spec.a"), ("unknown", "spec.b[0].c"), ("duplicate", "x")]);
    }
}
