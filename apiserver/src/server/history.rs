//! Authorizes and routes the requests of the history API.

use crate::audit::AuditContext;
use crate::context::Cx;
use crate::core::Core;
use crate::history::{self, Access, Target};
use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::http::{gzip, response};
use crate::identity::Identity;
use crate::object::key_of;
use crate::{aggregation, rest};
use http::request::Parts;
use http::{Response, StatusCode, header};
use jiff::Timestamp;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Reason};
use serde::Serialize;
use std::sync::Arc;

pub async fn route(
    api: &Arc<Core>,
    identity: &Identity,
    target: Result<Target, ApiError>,
    query: Query,
    parts: Parts,
) -> Result<Response<Body>, ApiError> {
    let target = target?;
    let access = Access::new(api, identity).await?;
    let authorized = match &target {
        Target::Timeline => access.authorize_timeline(query.text("namespace")),
        Target::At(_, info) if !info.is_resource => access.authorize_present(info),
        Target::Object(info) | Target::At(_, info) => access.authorize(info),
    };
    if let Some(audit) = parts.extensions.get::<AuditContext>() {
        let decision = if authorized.is_ok() { "allow" } else { "forbid" };
        audit.annotate("authorization.k8s.io/decision", decision);
    }
    authorized?;
    let mut response = match target {
        Target::Timeline => json(&history::changes(&access, None, &query).await?)?,
        Target::Object(info) => object(api, &access, &info, &query).await?,
        // Discovery is that of the present, because only the present kinds can be read.
        Target::At(time, info) if !info.is_resource => {
            history::check_time(&access, time).await?;
            let response = aggregation::discovery(api, &info.path, &parts.headers).await;
            response.ok_or_else(ApiError::no_route)?
        }
        Target::At(time, info) => {
            let kind = kind_of(api, &info).await?;
            let now = time.min(Timestamp::now());
            let cx = Cx::new(info, identity.clone(), query, parts.headers.clone(), now)?;
            let cx = cx.of_kind(Some(Arc::clone(&kind)))?;
            let mut response = rest::past::read(api, &cx, &kind, &access, time).await?;
            response::add_warnings(&mut response, &cx.take_warnings());
            response
        }
    };
    let encodings = parts.headers.get(header::ACCEPT_ENCODING).and_then(|v| v.to_str().ok());
    gzip::compress(&mut response, encodings.unwrap_or(""));
    Ok(response)
}

async fn object(
    api: &Core,
    access: &Access,
    info: &RequestInfo,
    query: &Query,
) -> Result<Response<Body>, ApiError> {
    let kind = kind_of(api, info).await?;
    // The stored objects may have fields that this resource hides.
    if kind.stored_as.is_some() {
        let resource = format!("{}.{}", kind.plural, kind.group);
        let stored = kind.store_resource();
        return Err(ApiError::bad_request(format!(
            "the history of {resource} is that of {stored}"
        )));
    }
    let key = key_of(&kind, &info.namespace, &info.name);
    match query.get("revision") {
        Some(revision) => json(&history::versions(api, access, &kind, key, revision).await?),
        None => json(&history::changes(access, Some(key), query).await?),
    }
}

async fn kind_of(api: &Core, info: &RequestInfo) -> Result<Arc<Kind>, ApiError> {
    let kind = api.served.resource_linearizable(&api.storage, info).await;
    let Some(kind) = kind.filter(|kind| !kind.computed) else {
        let why = format!("the server does not store {:?}, so it has no history", info.resource);
        return Err(ApiError::new(Reason::NotFound, why));
    };
    rest::check_scope(&kind, info)?;
    if kind.verbs.iter().any(|verb| verb == info.verb) {
        Ok(kind)
    } else {
        Err(response::method_not_allowed())
    }
}

fn json(body: &impl Serialize) -> Result<Response<Body>, ApiError> {
    let body = serde_json::to_vec(body).map_err(ApiError::internal)?;
    Ok(response::bytes(StatusCode::OK, "application/json", body))
}
