//! The routes of `rkubectl build`, which [`rkube_builder::protocol`] documents.
//!
//! The API server authorizes a request by its method, and monitoring roles may `get` `nodes/proxy`. A GET request
//! therefore changes nothing.

use super::handler::{Body, Query, Shared, json, read_json, streamed, text, with_type};
use super::sharing::administrator;
use crate::build_node::BuildNode;
use crate::images::sharing::Viewer;
use crate::tenants::{BuildPod, Tenant};
use futures::{StreamExt, TryStreamExt};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rkube_builder::protocol::{BuildRequest, Event, MAX_REQUEST_BYTES};
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use tokio_util::io::StreamReader;

/// Serves a path below `/build`, for a tenant on the cache of its namespace.
pub async fn serve(
    shared: &Shared,
    tenant: Option<&Tenant>,
    path: &[&str],
    request: Request<Incoming>,
) -> Response<Body> {
    let builder = &shared.context.builds.builder;
    let owner = tenant.map(|tenant| tenant.uid.as_str());
    let response = match (path, request.method()) {
        ([], &Method::POST) if tenant.is_none() => {
            start(shared, administrator(&request), None, request.into_body()).await
        }
        (["files"], &Method::POST) => {
            let body = request.into_body().into_data_stream().map_err(io::Error::other);
            let received = builder.receive(owner, StreamReader::new(body)).await;
            received.map(|()| text(StatusCode::OK, "")).map_err(invalid)
        }
        (["export"], &Method::POST) => export(shared, tenant, request.into_body()).await,
        (["cache"], &Method::GET) => {
            builder.usage(owner).await.map(|usage| json(&usage)).map_err(failed)
        }
        (["cache"], &Method::DELETE) => {
            match Query::of(&request).get("keep").map_or(Ok(0), str::parse) {
                Ok(keep) => {
                    builder.prune(owner, keep).await.map(|removed| json(&removed)).map_err(failed)
                }
                Err(_) => Err(invalid("the parameter keep must be a number of bytes")),
            }
        }
        ([] | ["files" | "export" | "cache"], _) => {
            Err((StatusCode::METHOD_NOT_ALLOWED, "method not allowed".into()))
        }
        _ => Err((StatusCode::NOT_FOUND, "404 page not found".into())),
    };
    response.unwrap_or_else(reject)
}

/// Starts a tenant's build.
pub async fn start_in_pod(shared: &Shared, pod: BuildPod, body: Incoming) -> Response<Body> {
    start(shared, pod.tenant.viewer(), Some(pod), body).await.unwrap_or_else(reject)
}

type Rejection = (StatusCode, String);

fn reject((status, message): Rejection) -> Response<Body> {
    text(status, message + "\n")
}

async fn export(
    shared: &Shared,
    tenant: Option<&Tenant>,
    body: Incoming,
) -> Result<Response<Body>, Rejection> {
    let diff_ids: Vec<String> = read_json(body, MAX_REQUEST_BYTES).await.map_err(invalid)?;
    let tenants = &shared.context.builds.tenants;
    if tenant.is_some_and(|tenant| !tenants.has_built_layers(tenant, &diff_ids)) {
        return Err((StatusCode::FORBIDDEN, "the namespace has not just built this image".into()));
    }
    let archive = shared.context.builds.builder.export(&diff_ids).await.map_err(failed)?;
    Ok(with_type(StatusCode::OK, "application/x-tar", streamed(archive.boxed())))
}

async fn start(
    shared: &Shared,
    viewer: Viewer,
    pod: Option<BuildPod>,
    body: Incoming,
) -> Result<Response<Body>, Rejection> {
    let context = shared.context.clone();
    let request: BuildRequest = read_json(body, MAX_REQUEST_BYTES).await.map_err(invalid)?;
    let tenant = pod.as_ref().map(|pod| pod.tenant.clone());
    let owner = tenant.as_ref().map(|tenant| tenant.uid.as_str());
    let node = BuildNode::new(context.clone(), &request, viewer, pod).map_err(invalid)?;
    let builder = &shared.context.builds.builder;
    let events = builder.build(owner, request, Arc::new(node)).await.map_err(failed)?;
    let lines = events.map(move |event| {
        if let Event::Built(built) = &event
            && let Some(tenant) = &tenant
        {
            context.builds.tenants.remember(tenant, built);
        }
        Ok((serde_json::to_string(&event)? + "\n").into())
    });
    Ok(with_type(StatusCode::OK, "application/x-ndjson", streamed(lines.boxed())))
}

fn invalid(error: impl Display) -> Rejection {
    (StatusCode::BAD_REQUEST, format!("{error:#}"))
}

fn failed(error: impl Display) -> Rejection {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}
