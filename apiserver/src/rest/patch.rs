//! The patch handler: JSON patch, merge patch, strategic merge patch and server-side apply.

use super::create::{Created, create_value, is_already_exists};
use super::respond::{respond, respond_value};
use super::update::{self, Change, authorize_create, check_names, modify_value};
use crate::context::{Cx, invalid_option};
use crate::core::Core;
use crate::http::body::Body;
use crate::http::codec;
use crate::http::negotiate::{self, Encoding};
use crate::object::key_of;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use rkube_api::object::{self};
use rkube_api::patch::{Writer, apply, go_shown, json, managed, merge, twins};
use rkube_api::registry::{Kind, Target};
use rkube_api::schema::{self, CheckError, FieldValidation, Schema, TypeId};
use rkube_api::{ApiError, FieldError, Reason, yaml};
use serde_json::Value;
use std::sync::Arc;

/// A parsed patch. `strict` lists the patch's own unknown and duplicate fields.
pub enum Patch {
    /// JSON Patch (RFC 6902).
    Json(json::Operations),
    /// JSON Merge Patch (RFC 7386).
    Merge {
        value: Value,
        /// The strict decoding errors.
        strict: Vec<String>,
    },
    /// A strategic merge patch.
    Strategic {
        value: Value,
        /// The strict decoding errors.
        strict: Vec<String>,
    },
    /// Server-side apply.
    Apply {
        /// The applied configuration.
        config: Value,
        /// A message that lists the duplicate keys.
        duplicates: Option<String>,
    },
}

impl Patch {
    /// Parses a patch according to its content type.
    ///
    /// # Errors
    ///
    /// 415 for an unsupported type, 400 for an invalid body.
    pub fn read(schema: &Schema, content_type: &str, body: &Bytes) -> Result<Self, ApiError> {
        match negotiate::media_type(Some(content_type)) {
            "application/json-patch+json" => Ok(Patch::Json(json::read(schema, body)?)),
            "application/merge-patch+json" => {
                let bad = |why| ApiError::bad_request(format!("error decoding patch: {why}"));
                let (value, strict) = schema::read_any(schema, body).map_err(bad)?;
                match value {
                    Value::Object(_) => Ok(Patch::Merge { value, strict }),
                    Value::Null => Err(ApiError::bad_request("Invalid JSON Patch")),
                    other => Err(bad(no_map(&other))),
                }
            }
            "application/strategic-merge-patch+json" => {
                let (value, strict) =
                    schema::read_any(schema, body).map_err(ApiError::bad_request)?;
                Ok(Patch::Strategic { value, strict })
            }
            "application/apply-patch+yaml" => read_config(schema, body),
            _ => Err(negotiate::unsupported(
                "application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, application/apply-patch+yaml",
            )),
        }
    }

    fn strict(&self) -> &[String] {
        match self {
            Patch::Json(operations) => &operations.strict,
            Patch::Merge { strict, .. } | Patch::Strategic { strict, .. } => strict,
            Patch::Apply { .. } => &[],
        }
    }
}

fn no_map(value: &Value) -> String {
    let kind = match value {
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Bool(_) => "bool",
        _ => "number",
    };
    format!("json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}")
}

/// Parses an apply configuration. Tries JSON first, which is valid YAML and faster to parse.
fn read_config(schema: &Schema, body: &Bytes) -> Result<Patch, ApiError> {
    if let Ok((config @ Value::Object(_), strict)) = schema::read_any(schema, body)
        && strict.is_empty()
    {
        return Ok(Patch::Apply { config, duplicates: None });
    }
    let wrong = |why| ApiError::bad_request(format!("error decoding YAML: {why}"));
    let text = rkube_api::text::decode(body).map_err(|e| wrong(e.to_string()))?;
    let (config, duplicates) = yaml::parse_last(&text).map_err(|e| {
        wrong(format!("error converting YAML to JSON: yaml: line {}: {}", e.line, e.message))
    })?;
    if !config.is_object() && !config.is_null() {
        return Err(wrong(format!(
            "error unmarshaling JSON: while decoding JSON: {}",
            no_map(&config)
        )));
    }
    let duplicates = yaml::unmarshal_errors(&duplicates);
    let twice = duplicates.map(|text| format!("error converting YAML to JSON: {text}"));
    Ok(Patch::Apply { config, duplicates: twice })
}

/// Handles a PATCH.
pub async fn patch(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    target: Target,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let patch = Patch::read(api.schema, cx.header(header::CONTENT_TYPE), body);
    // An unsupported content type is reported first, and an invalid body last.
    let patch = match patch {
        Err(error) if error.reason == Reason::UnsupportedMediaType => return Err(error),
        patch => patch,
    };
    let dry = cx.dry_run("PatchOptions")?;
    let mode = cx.field_validation("PatchOptions")?;
    let patch = patch?;
    if kind.custom.is_some() && matches!(patch, Patch::Strategic { .. }) {
        return Err(negotiate::unsupported(
            "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml",
        ));
    }
    let subresource = target.subresource();
    if let Patch::Apply { config, duplicates: twice } = &patch {
        let change = Change { managed: true, ..Change::plain(target, subresource, dry) };
        return apply_patch(api, cx, kind, &change, (config, twice.as_deref())).await;
    }
    forbid_force(cx)?;
    let id = codec::type_of(kind.schema(), kind)?;
    let change = Change::plain(target, subresource, dry);
    let changed = modify_value(api, cx, kind, &change, |old| {
        let mut patched = patched(kind.schema(), id, &patch, old.clone())?;
        check_kind(kind, &patch, &mut patched)?;
        let untouched = take_untouched(kind, &patch, &mut patched);
        let fitted = schema::check_value(kind.schema(), id, patched, mode, patch.strict().to_vec());
        let decoded = fitted.map_err(|misfit| {
            match self::patched(kind.schema(), id, &patch, old.clone()) {
                Ok(again) => invalid_patch(&patch, again, misfit),
                Err(error) => error,
            }
        })?;
        cx.warn(decoded.warnings);
        let mut value = decoded.value;
        untouched.into_iter().for_each(|(name, part)| value[name] = part);
        check_names(cx, &value)?;
        managed::pack(&mut value);
        Ok(value)
    })
    .await?;
    update::respond_changed(cx, kind, changed)
}

/// Removes the top-level parts that a patch does not touch, because they matched the schema when they were stored. Does
/// not apply to custom kinds, whose schema may have changed since.
fn take_untouched(kind: &Kind, patch: &Patch, object: &mut Value) -> Vec<(String, Value)> {
    match (patch, object) {
        (Patch::Merge { value, .. } | Patch::Strategic { value, .. }, Value::Object(object))
            if kind.custom.is_none() && kind.stored_as.is_none() =>
        {
            let parts = ["metadata", "spec", "status"].into_iter();
            parts
                .filter(|part| value.get(part).is_none())
                .filter_map(|part| object.remove_entry(part))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Only an apply can force ownership of fields.
///
/// # Errors
///
/// 422 if another type of patch sets `force`.
fn forbid_force(cx: &Cx) -> Result<(), ApiError> {
    match cx.query.flag("force") {
        None => Ok(()),
        Some(_) => Err(invalid_option(
            "PatchOptions",
            FieldError::Forbidden {
                path: "force".into(),
                detail: "may not be specified for non-apply patch".into(),
            },
        )),
    }
}

/// Applies a patch to a value.
///
/// # Errors
///
/// 400, 422 or 500 with upstream's messages.
pub fn patched(schema: &Schema, id: TypeId, patch: &Patch, old: Value) -> Result<Value, ApiError> {
    match patch {
        Patch::Json(operations) => {
            // A JSON patch may point into the managed fields.
            let mut old = old;
            managed::unpack(&mut old);
            schema::make_explicit(schema, id, &mut old);
            json::apply(old, operations)
        }
        Patch::Merge { value: patch, .. } => {
            let mut value = old;
            merge(&mut value, patch);
            Ok(value)
        }
        Patch::Strategic { value: patch, .. } => twins::apply(schema, id, old, patch),
        Patch::Apply { .. } => {
            Err(ApiError::internal("an apply patch cannot be handled as a regular patch"))
        }
    }
}

/// Rejects a patch that changes `kind` or `apiVersion`. A strategic merge patch ignores these two fields.
fn check_kind(kind: &Kind, patch: &Patch, value: &mut Value) -> Result<(), ApiError> {
    let api_version = kind.api_version();
    if value["kind"] == kind.kind.as_str() && value["apiVersion"] == api_version.as_str() {
        return Ok(());
    }
    if matches!(patch, Patch::Strategic { .. }) && value.is_object() {
        value["kind"] = kind.kind.clone().into();
        value["apiVersion"] = api_version.into();
        return Ok(());
    }
    let text = |key: &str| value[key].as_str().unwrap_or("").to_owned();
    let why =
        format!("no kind {:?} is registered for version {:?}", text("kind"), text("apiVersion"));
    Err(invalid_patch(patch, value.take(), CheckError::Content(why)))
}

/// 422 for a patch whose result cannot be decoded.
fn invalid_patch(patch: &Patch, patched: Value, misfit: CheckError) -> ApiError {
    let (value, detail) = match (patch, misfit) {
        (Patch::Strategic { value, .. }, CheckError::Content(text)) => {
            (go_shown(value), converter_message(&text))
        }
        (Patch::Strategic { value, .. }, CheckError::Strict(texts)) => {
            (go_shown(value), strict(&texts))
        }
        (_, CheckError::Content(text)) => (to_text(patched), text),
        (_, CheckError::Strict(texts)) => (to_text(patched), strict(&texts)),
    };
    let error = FieldError::Invalid { path: "patch".into(), value: value.into(), detail };
    ApiError::invalid("", "", "", &[error])
}

fn strict(texts: &[String]) -> String {
    format!("strict decoding error: {}", texts.join(", "))
}

fn to_text(mut value: Value) -> String {
    managed::unpack(&mut value);
    value.to_string()
}

/// Rewords a decoding error like upstream's unstructured converter, which decodes the result of a strategic merge.
fn converter_message(text: &str) -> String {
    let parts = text.strip_prefix("json: cannot unmarshal ").and_then(|rest| {
        let (found, rest) = rest.split_once(' ')?;
        Some((found, rest.rsplit_once(" of type ")?.1))
    });
    let Some((found, wanted)) = parts else { return text.to_owned() };
    let found = match found {
        "object" => "map",
        "array" => "slice",
        "number" => "int64",
        other => other,
    };
    match wanted {
        _ if wanted.starts_with("[]") => format!("cannot restore slice from {found}"),
        _ if wanted.starts_with("map[") => format!("cannot restore map from {found}"),
        "string" | "int32" | "int64" | "float64" | "bool" => format!("unrecognized type: {wanted}"),
        _ if matches!(found, "map" | "slice") => "unrecognized type: string".into(),
        _ => format!("cannot restore struct from: {found}"),
    }
}

async fn apply_patch(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    change: &Change<'_>,
    (config, twice): (&Value, Option<&str>),
) -> Result<Response<Body>, ApiError> {
    let manager = field_manager(cx)?;
    let force = cx.query.flag("force").unwrap_or(false);
    let api_version = kind.api_version();
    let writer = Writer {
        manager,
        api_version: &api_version,
        subresource: change.subresource,
        ignored: kind.ignored_fields(change.target),
        now: cx.now,
    };
    let id = codec::type_of(kind.schema(), kind)?;
    check_config(cx, kind, id, config)?;
    check_duplicates(cx, twice)?;
    let applied = |live: Option<&Value>| {
        let merged = apply::apply(kind.schema(), id, live, config, &writer, force)?;
        let decoded = schema::check(kind.schema(), id, merged, FieldValidation::Warn)?;
        cx.warn(decoded.warnings);
        Ok::<_, ApiError>(decoded.value)
    };
    for _ in 0..5 {
        let key = key_of(kind, &cx.info.namespace, &cx.info.name);
        if api.storage.view().get(&key).is_some() {
            let changed = modify_value(api, cx, kind, change, |old| {
                let new = applied(Some(old))?;
                check_names(cx, &new)?;
                Ok(new)
            });
            match changed.await {
                // Deleted concurrently. The next attempt creates it.
                Err(error) if error.reason == Reason::NotFound => {}
                changed => return update::respond_changed(cx, kind, changed?),
            }
            continue;
        }
        if change.target != Target::Main {
            return Err(ApiError::not_found(&kind.group, &kind.plural, &cx.info.name));
        }
        check_absent(cx, kind, config)?;
        let value = applied(None)?;
        authorize_create(api, cx).await?;
        let created = create_value(api, cx, kind, value, change.dry, true).await;
        return match created {
            Ok(Created::Stored(object)) => respond(cx, kind, StatusCode::CREATED, &object),
            Ok(Created::Dry(value)) => respond_value(cx, kind, StatusCode::CREATED, &value),
            // Created concurrently. The next attempt updates it.
            Err(error) if is_already_exists(&error) => continue,
            Err(error) => Err(error),
        };
    }
    Err(ApiError::modified(&kind.group, &kind.plural, &cx.info.name))
}

/// The `fieldManager` of an apply.
///
/// # Errors
///
/// 422 if it is missing.
pub fn field_manager(cx: &Cx) -> Result<&str, ApiError> {
    cx.query.text("fieldManager").ok_or_else(|| {
        invalid_option(
            "PatchOptions",
            FieldError::Required {
                path: "fieldManager".into(),
                detail: "is required for apply patch".into(),
            },
        )
    })
}

/// Reports the duplicate keys of an apply configuration.
///
/// # Errors
///
/// 400 if field validation is strict.
pub fn check_duplicates(cx: &Cx, twice: Option<&str>) -> Result<(), ApiError> {
    let Some(text) = twice else { return Ok(()) };
    match cx.field_validation("PatchOptions")? {
        FieldValidation::Strict => {
            return Err(ApiError::bad_request(format!("error strict decoding YAML: {text}")));
        }
        FieldValidation::Warn => cx.warn([text.to_owned()]),
        FieldValidation::Ignore => {}
    }
    Ok(())
}

/// Checks the version, the field types and the name of an apply configuration.
fn check_config(cx: &Cx, kind: &Kind, id: TypeId, config: &Value) -> Result<(), ApiError> {
    apply::check_version(&kind.api_version(), config)?;
    apply::check_types(kind.schema(), id, &kind.kind, config)?;
    match object::name(config) {
        name if name == cx.info.name || name.is_empty() => Ok(()),
        name => Err(update::name_mismatch(cx, name)),
    }
}

/// Rejects a configuration with a UID or resource version for an object that does not exist.
fn check_absent(cx: &Cx, kind: &Kind, config: &Value) -> Result<(), ApiError> {
    let text = |key: &str| rkube_api::meta::metadata_str(config, key);
    if !text("uid").is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {}, and no existing object was found",
            text("uid")
        );
        return Err(ApiError::conflict(&kind.group, &kind.plural, &cx.info.name, why));
    }
    if !text("resourceVersion").is_empty() {
        return Err(ApiError::modified(&kind.group, &kind.plural, &cx.info.name));
    }
    check_names(cx, config)
}

/// The encoding of a request body that is not a patch.
///
/// # Errors
///
/// 415 for an unsupported media type.
pub fn body_encoding(cx: &Cx) -> Result<Encoding, ApiError> {
    negotiate::content_encoding(Some(cx.header(header::CONTENT_TYPE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_errors_are_reworded_like_the_upstream_converter() {
        let place = "into Go struct field PodSpec.spec.containers";
        for (text, words) in [
            (
                format!("json: cannot unmarshal object {place} of type []v1.Container"),
                "cannot restore slice from map",
            ),
            (
                format!("json: cannot unmarshal string {place} of type int32"),
                "unrecognized type: int32",
            ),
            (
                format!("json: cannot unmarshal array {place} of type map[string]string"),
                "cannot restore map from slice",
            ),
            (
                format!("json: cannot unmarshal string {place} of type v1.PodSpec"),
                "cannot restore struct from: string",
            ),
            ("quantities must match".into(), "quantities must match"),
        ] {
            assert_eq!(converter_message(&text), words);
        }
    }
}
