//! The `eviction` subresource: a pod deletion that respects PodDisruptionBudgets.

use super::budget::{self, Allowed};
use super::delete::{Deletion, delete_key};
use super::metadata;
use super::update::{Change, Changed, modify_value};
use crate::context::{Cx, check_dry_run};
use crate::core::Core;
use crate::http::body::Body;
use crate::http::{codec, response};
use crate::object::{key_of, value_of};
use crate::rest::patch::body_encoding;
use bytes::Bytes;
use http::{Response, StatusCode};
use rkube_api::meta::metadata_str;
use rkube_api::object::{self};
use rkube_api::registry::{Kind, Target};
use rkube_api::schema::FieldValidation;
use rkube_api::{ApiError, Reason};
use serde_json::{Value, json};
use std::sync::Arc;

/// The maximum number of attempts when the pod changes concurrently.
const MAX_ATTEMPTS: u32 = 20;

/// Handles a POST to a pod's `eviction`.
///
/// # Errors
///
/// 404 without the pod, 400 for a different name in the body, 429 if its budget is exhausted.
pub async fn create(api: &Arc<Core>, cx: &Cx, body: &Bytes) -> Result<Response<Body>, ApiError> {
    let id = codec::type_named(api.schema, "policy.v1.Eviction")?;
    let eviction =
        codec::decode(api.schema, id, body_encoding(cx)?, body, FieldValidation::Ignore)?.value;
    let named = object::name(&eviction);
    if !named.is_empty() && named != cx.info.name {
        return Err(ApiError::new(
            Reason::BadRequest,
            "name in URL does not match name in Eviction object",
        ));
    }
    let subresource = (cx.info.name.as_str(), "eviction");
    let eviction = super::binding::admit(api, cx, subresource, "Eviction", eviction).await?;
    let options = &eviction["deleteOptions"];
    let listed = options["dryRun"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let deletion = Deletion {
        grace_seconds: options["gracePeriodSeconds"].as_i64(),
        propagation: None,
        uid: options["preconditions"]["uid"].as_str().map(str::to_owned),
        revision: options["preconditions"]["resourceVersion"].as_str().map(str::to_owned),
        dry: check_dry_run(listed, "DeleteOptions")? || cx.dry_run("CreateOptions")?,
    };
    let kind = api.kind(("", "v1", "pods"))?;
    evict(api, cx, kind, &deletion).await?;
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201,
    });
    Ok(response::encoded(StatusCode::CREATED, &status, cx.accepted.encoding))
}

/// Checks the pod's budget, sets its `DisruptionTarget` condition, and deletes it.
async fn evict(api: &Arc<Core>, cx: &Cx, kind: &Kind, deletion: &Deletion) -> Result<(), ApiError> {
    let key = key_of(kind, &cx.info.namespace, &cx.info.name);
    let not_found = || ApiError::not_found("", "pods", &cx.info.name);
    let mut attempt = 1;
    loop {
        let pod = api.storage.fresh_view().await?.get(&key).ok_or_else(not_found)?;
        let pod = value_of(kind, &pod)?;
        let allowed = budget::spend(api, cx, &pod, deletion.dry).await?;
        let mut guarded = deletion.clone();
        if allowed == Allowed::IfUnchanged && guarded.revision.is_none() {
            guarded.revision = Some(metadata_str(&pod, "resourceVersion").into());
        }
        let done = async {
            mark_disruption_target(api, cx, kind, &mut guarded).await?;
            delete_key(api, cx, kind, &key, &guarded).await?.ok_or_else(not_found)
        };
        match done.await {
            Ok(_) => return Ok(()),
            // The pod has changed, so check its budget again.
            Err(error)
                if error.reason == Reason::Conflict
                    && allowed == Allowed::IfUnchanged
                    && deletion.revision.is_none()
                    && attempt < MAX_ATTEMPTS =>
            {
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Sets the pod's `DisruptionTarget` condition. A resource version precondition of the deletion is updated to the
/// revision of this write.
async fn mark_disruption_target(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    deletion: &mut Deletion,
) -> Result<(), ApiError> {
    if deletion.dry {
        return Ok(());
    }
    let change = Change { trusted: true, ..Change::plain(Target::Status, "status", false) };
    let changed = modify_value(api, cx, kind, &change, |old| {
        for (precondition, field, word) in [
            (&deletion.uid, "uid", "UID"),
            (&deletion.revision, "resourceVersion", "ResourceVersion"),
        ] {
            let found = metadata_str(old, field);
            if let Some(expected) = precondition.as_ref().filter(|required| *required != found) {
                let why = format!(
                    "the {word} in the precondition ({expected}) does not match the {word} in record ({found}). The object might have been deleted and then recreated"
                );
                return Err(ApiError::conflict("", "Pod", &cx.info.name, why));
            }
        }
        let mut new = old.clone();
        set_condition(&mut new, &metadata::time(cx.now));
        Ok(new)
    });
    if let (Changed::Stored(object), Some(revision)) = (changed.await?, &mut deletion.revision) {
        *revision = object.revision.to_string();
    }
    Ok(())
}

fn set_condition(pod: &mut Value, time: &str) {
    let list = &mut pod["status"]["conditions"];
    if !list.is_array() {
        *list = json!([]);
    }
    let Some(list) = list.as_array_mut() else { return };
    let new = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting",
        "lastProbeTime": null,
        "lastTransitionTime": time,
    });
    match list.iter_mut().find(|c| c["type"] == new["type"]) {
        Some(had) if had["status"] == "True" && had["reason"] == new["reason"] => {}
        Some(had) => *had = new,
        None => list.push(new),
    }
}
