//! `/scale`: the replicas of a workload, as autoscaling/v1 Scale.

use super::metadata;
use super::patch::{Patch, body_encoding, check_duplicates, field_manager, patched};
use super::update::{Change, Changed, modify_value};
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::http::body::Body;
use crate::http::{codec, response};
use crate::object::{key_of, value_of};
use crate::rest::scale_object::{API_VERSION, TYPE, scale_of, set_replicas};
use bytes::Bytes;
use http::{Response, StatusCode, header};
use rkube_api::patch::{Writer, apply};
use rkube_api::registry::{Kind, Target};
use rkube_api::schema::{self, FieldValidation, TypeId};
use rkube_api::{ApiError, FieldError, GroupVersionKind};
use serde_json::{Value, json};
use std::sync::Arc;

fn respond(cx: &Cx, kind: &Kind, value: &Value) -> Result<Response<Body>, ApiError> {
    let scale = scale_of(kind, value);
    let custom = kind.custom.as_ref().and_then(|c| c.scale.as_ref());
    if let Some(paths) = custom
        && scale["spec"]["replicas"].is_null()
    {
        let path = paths.spec_replicas.join(".");
        let why = format!("the spec replicas field \".{path}\" does not exist");
        return Err(ApiError::internal(why));
    }
    Ok(response::encoded(StatusCode::OK, &scale, cx.accepted.encoding))
}

/// Handles a GET.
pub async fn get(api: &Arc<Core>, cx: &Cx, kind: &Arc<Kind>) -> Result<Response<Body>, ApiError> {
    let view = api.storage.fresh_view().await?;
    let object = view
        .get(&key_of(kind, &cx.info.namespace, &cx.info.name))
        .ok_or_else(|| ApiError::not_found(&kind.group, &kind.plural, &cx.info.name))?;
    let object = versions::to_served_one(&api.webhooks, kind, object).await?;
    respond(cx, kind, &value_of(kind, &object)?)
}

/// Handles a PUT.
pub async fn put(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let id = codec::type_named(api.schema, TYPE)?;
    let mode = cx.field_validation("UpdateOptions")?;
    let decoded = codec::decode(api.schema, id, body_encoding(cx)?, body, mode)?;
    cx.warn(decoded.warnings);
    let mut scale = decoded.value;
    schema::decode::expect_kind(&mut scale, &GroupVersionKind::new(API_VERSION, "Scale"))?;
    change(api, cx, kind, "UpdateOptions", |_| Ok(scale.clone())).await
}

/// Handles a PATCH.
pub async fn patch(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let patch = Patch::read(api.schema, cx.header(header::CONTENT_TYPE), body)?;
    let id = codec::type_named(api.schema, TYPE)?;
    if let Patch::Apply { config, duplicates: twice } = &patch {
        return apply_patch(api, cx, kind, id, (config, twice.as_deref())).await;
    }
    change(api, cx, kind, "PatchOptions", |old| {
        let scale = patched(api.schema, id, &patch, old)?;
        Ok(schema::check(api.schema, id, scale, FieldValidation::Ignore)?.value)
    })
    .await
}

/// Applies a Scale by applying only the workload's replicas.
async fn apply_patch(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    id: TypeId,
    (config, twice): (&Value, Option<&str>),
) -> Result<Response<Body>, ApiError> {
    let dry = cx.dry_run("PatchOptions")?;
    let manager = field_manager(cx)?;
    let force = cx.query.flag("force").unwrap_or(false);
    apply::check_version(API_VERSION, config)?;
    apply::check_types(api.schema, id, "Scale", config)?;
    check_duplicates(cx, twice)?;
    let replicas = config["spec"]["replicas"].as_i64();
    check_replicas(cx, replicas.unwrap_or(0))?;
    let api_version = kind.api_version();
    let mut part = json!({"apiVersion": api_version, "kind": kind.kind, "metadata": {}});
    for key in ["resourceVersion", "uid"] {
        if let Some(text) = config["metadata"][key].as_str() {
            part["metadata"][key] = text.into();
        }
    }
    if let Some(replicas) = replicas {
        set_replicas(kind, &mut part, replicas);
    }
    let workload = codec::type_of(kind.schema(), kind)?;
    let writer = Writer {
        manager,
        api_version: &api_version,
        subresource: "scale",
        ignored: &[],
        now: cx.now,
    };
    let change = Change { managed: true, ..Change::plain(Target::Main, "scale", dry) };
    let changed = modify_value(api, cx, kind, &change, |old| {
        let merged = apply::apply(kind.schema(), workload, Some(old), &part, &writer, force)?;
        Ok(schema::check(kind.schema(), workload, merged, FieldValidation::Ignore)?.value)
    });
    respond_changed(cx, kind, changed.await?)
}

fn check_replicas(cx: &Cx, replicas: i64) -> Result<(), ApiError> {
    if replicas >= 0 {
        return Ok(());
    }
    let error = FieldError::Invalid {
        path: "spec.replicas".into(),
        value: replicas.into(),
        detail: "must be greater than or equal to 0".into(),
    };
    Err(ApiError::invalid("autoscaling", "Scale", &cx.info.name, &[error]))
}

fn respond_changed(cx: &Cx, kind: &Kind, changed: Changed) -> Result<Response<Body>, ApiError> {
    match changed {
        Changed::Stored(object) | Changed::Removed(object) => {
            respond(cx, kind, &value_of(kind, &object)?)
        }
        Changed::Dry(value) => respond(cx, kind, &value),
    }
}

async fn change(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    options: &str,
    make: impl Fn(Value) -> Result<Value, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let dry = cx.dry_run(options)?;
    let change = Change::plain(Target::Main, "scale", dry);
    let changed = modify_value(api, cx, kind, &change, |old| {
        let scale = make(scale_of(kind, old))?;
        let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
        check_replicas(cx, replicas)?;
        let mut new = old.clone();
        set_replicas(kind, &mut new, replicas);
        let sent = &scale["metadata"];
        for key in ["resourceVersion", "uid"] {
            match sent[key].as_str().filter(|t| !t.is_empty()) {
                Some(text) => metadata::of(&mut new).insert(key.into(), text.into()),
                None => metadata::of(&mut new).remove(key),
            };
        }
        Ok(new)
    })
    .await?;
    respond_changed(cx, kind, changed)
}
