//! Kinds whose objects are computed on each request. The objects have the same form as stored ones, so that lists,
//! tables and selectors work unchanged.

use super::delete::Deletion;
use crate::context::Cx;
use crate::core::Core;
use crate::http::body::Body;
use crate::http::response;
use crate::membership::{members, requests};
use crate::object::{encode, key_of};
use crate::rest::{components, resource_metrics};
use bytes::Bytes;
use http::Response;
use rkube_api::ApiError;
use rkube_api::meta::metadata_str;
use rkube_api::registry::Kind;
use rkube_store::Object;
use serde_json::Value;
use std::sync::Arc;

/// The objects of a computed kind, ordered by name. Waits only for the responses of other members and of kubelets.
///
/// # Errors
///
/// 500 if an object cannot be encoded, 404 if the requested one cannot exist.
pub async fn objects(api: &Core, cx: &Cx, kind: &Kind) -> Result<Vec<Arc<Object>>, ApiError> {
    let info = &cx.info;
    // A list may have a name too, from its field selector.
    let name = if info.verb == "list" { "" } else { info.name.as_str() };
    let values = match kind.kind.as_str() {
        "Member" => members::list(api).await,
        "ComponentStatus" => components::list(api).await,
        "NodeMetrics" => resource_metrics::nodes(api, name).await?,
        "PodMetrics" => resource_metrics::pods(api, &info.namespace, name).await?,
        _ => Vec::new(),
    };
    // Computed objects have no revision, so use the store's current one.
    let revision = api.storage.view().revision();
    let place = |value: Value| {
        let [namespace, name] = ["namespace", "name"].map(|key| metadata_str(&value, key));
        let new = encode(kind, &value, cx.now, api.config.event_ttl)?;
        Ok(Arc::new(Object::place(key_of(kind, namespace, name), &new, revision, revision)))
    };
    values.into_iter().map(place).collect()
}

/// Returns one object of a computed kind.
///
/// # Errors
/// 404 if it does not exist.
pub async fn object(api: &Core, cx: &Cx, kind: &Kind) -> Result<Arc<Object>, ApiError> {
    let name = cx.info.name.as_str();
    let missing = if kind.namespaced {
        // The same format as upstream's metrics-server.
        format!("{}/{name}", cx.info.namespace)
    } else {
        name.to_owned()
    };
    let mut computed = objects(api, cx, kind).await?.into_iter();
    computed
        .find(|o| *o.key.name == *name)
        .ok_or_else(|| ApiError::not_found(&kind.group, &kind.plural, &missing))
}

/// Handles a DELETE, which removes a member.
pub async fn delete(
    api: &Core,
    cx: &Cx,
    kind: &Kind,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let deletion = Deletion::parse(api, cx, body)?;
    let object = object(api, cx, kind).await?;
    deletion.check_preconditions(kind, &object)?;
    if !deletion.dry {
        requests::remove(api, &cx.identity, &object.key.name, false).await?;
    }
    let name = &object.key.name;
    let status = response::deleted(&kind.group, &kind.plural, name, &object.header.uid);
    Ok(response::encoded(http::StatusCode::OK, &status, cx.accepted.encoding))
}
