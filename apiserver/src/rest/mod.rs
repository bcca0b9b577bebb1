//! The REST handlers: dispatches a parsed and authorized resource request by verb and subresource.

mod binding;
mod budget;
mod components;
mod computed;
pub mod connect;
mod create;
mod delete;
mod eviction;
#[cfg(test)]
mod kinds_tests;
mod list;
pub mod metadata;
mod options;
pub mod past;
mod patch;
pub mod resource_metrics;
mod respond;
mod review;
mod scale;
mod scale_object;
mod table;
mod token;
mod update;
mod watch;

pub use create::create_value;
pub use list::read_continue;
pub use update::store_at;

use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::discovery;
use crate::http::body::{self, Body, RequestBody};
use crate::http::negotiate;
use crate::http::request_info::RequestInfo;
use crate::http::response::method_not_allowed;
use crate::http::websocket::Socket;
use crate::object::{self, key_of, value_of};
use crate::proxy::{kubelet, resource};
use http::request::Parts;
use http::{Response, StatusCode, header};
use respond::respond;
use rkube_api::ApiError;
use rkube_api::registry::{Kind, Target};
use serde_json::Value;
use std::sync::Arc;

/// Handles a resource request, over a WebSocket if the client requests one for a stream.
pub async fn dispatch(
    api: &Arc<Core>,
    cx: &Cx,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    let socket = Socket::from_request(&cx.info, &mut parts);
    let response = serve(api, cx, parts, body).await?;
    Ok(match socket {
        Some(socket) => socket.serve(&api.stopping, response),
        None => response,
    })
}

/// Large futures are boxed, because the future of every request is as large as its largest branch and is moved several
/// times before it first runs.
async fn serve(
    api: &Arc<Core>,
    cx: &Cx,
    parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    let info = &cx.info;
    if let Some(entry) = review::find(info) {
        if info.verb != "create" {
            return Err(method_not_allowed());
        }
        // Virtual resources have no table or metadata form.
        negotiate::accepted_whole(cx.header(header::ACCEPT))?;
        let body = body::read_up_to(body, api.config.limits.body_bytes).await?;
        return match entry.plural {
            "bindings" => Box::pin(binding::create(api, cx, None, &body)).await,
            _ => review::create(api, cx, entry, &body).await,
        };
    }
    let kind = cx.kind.as_ref().ok_or_else(ApiError::no_route)?;
    check_scope(kind, info)?;
    check_verb(kind, cx)?;
    cx.warn(kind.deprecation.clone());
    check_custom(kind, cx)?;
    if !info.subresource.is_empty() {
        return Box::pin(subresource(api, cx, kind, parts, body)).await;
    }
    match info.verb {
        "get" => get(api, cx, kind).await,
        "list" => list::list(api, cx, kind).await,
        "watch" => watch::watch(api, cx, kind).await,
        _ => Box::pin(write(api, cx, kind, body)).await,
    }
}

async fn write(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    let body = body::read_up_to(body, api.config.limits.body_bytes).await?;
    match cx.info.verb {
        "create" => create::create(api, cx, kind, &body).await,
        "update" => update::put(api, cx, kind, Target::Main, &body).await,
        "patch" => patch::patch(api, cx, kind, Target::Main, &body).await,
        "delete" if kind.computed => computed::delete(api, cx, kind, &body).await,
        "delete" => delete::delete(api, cx, kind, &body).await,
        "deletecollection" => delete::delete_collection(api, cx, kind, &body).await,
        _ => Err(method_not_allowed()),
    }
}

/// Checks that the path matches the kind's scope.
///
/// # Errors
///
/// 404, or 400 for a create without a namespace.
pub fn check_scope(kind: &Kind, info: &RequestInfo) -> Result<(), ApiError> {
    let is_namespace = kind.group.is_empty() && kind.plural == "namespaces";
    let fits = if kind.namespaced {
        !info.namespace.is_empty() || matches!(info.verb, "list" | "watch") && !info.named
    } else {
        info.namespace.is_empty() || is_namespace && info.namespace == info.name
    };
    match (fits, kind.namespaced && info.verb == "create") {
        (true, _) => Ok(()),
        (false, true) => Err(ApiError::bad_request("the request must name a namespace")),
        (false, false) => Err(ApiError::no_route()),
    }
}

fn check_verb(kind: &Kind, cx: &Cx) -> Result<(), ApiError> {
    let info = &cx.info;
    let verbs: Vec<&str> = if info.subresource.is_empty() {
        kind.verbs.iter().map(String::as_str).collect()
    } else {
        let sub = kind.subresource(&info.subresource).ok_or_else(ApiError::no_route)?;
        discovery::served_verbs(kind, &sub.name, &sub.verbs)
    };
    if verbs.is_empty() {
        return Err(ApiError::no_route());
    }
    let misplaced = match info.verb {
        "update" | "patch" => !info.named,
        "create" => info.named && info.subresource.is_empty(),
        _ => false,
    };
    if misplaced {
        return Err(method_not_allowed());
    }
    // A proxy accepts methods that are not object verbs, and checks them itself.
    if verbs.contains(&info.verb) || info.subresource == "proxy" {
        Ok(())
    } else {
        Err(method_not_allowed())
    }
}

/// Rejects creates of a custom kind whose definition is terminating.
fn check_custom(kind: &Kind, cx: &Cx) -> Result<(), ApiError> {
    let Some(custom) = &kind.custom else { return Ok(()) };
    if custom.terminating && cx.info.verb == "create" { Err(create::terminating()) } else { Ok(()) }
}

async fn subresource(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    let info = &cx.info;
    match (info.resource.as_str(), info.subresource.as_str(), info.verb) {
        _ if kind.custom.is_some() && !matches!(info.subresource.as_str(), "status" | "scale") => {
            Err(ApiError::no_route())
        }
        ("pods", "log" | "exec" | "attach" | "portforward", _) => {
            connect::admit(api, cx, kind).await?;
            kubelet::to_kubelet(api, cx, parts, body).await
        }
        ("pods" | "services" | "nodes", "proxy", _) => {
            connect::admit(api, cx, kind).await?;
            resource::proxy(api, cx, parts, body).await
        }
        (_, "status" | "approval", "get") | ("pods", "ephemeralcontainers" | "resize", "get") => {
            get(api, cx, kind).await
        }
        (_, "scale", "get") => scale::get(api, cx, kind).await,
        (resource, sub, verb) => {
            let body = body::read_up_to(body, api.config.limits.body_bytes).await?;
            match (resource, sub, verb) {
                (_, "status", "update") => update::put(api, cx, kind, Target::Status, &body).await,
                (_, "status", "patch") => patch::patch(api, cx, kind, Target::Status, &body).await,
                ("pods", "ephemeralcontainers", "update") => {
                    update::put(api, cx, kind, Target::EphemeralContainers, &body).await
                }
                ("pods", "ephemeralcontainers", "patch") => {
                    patch::patch(api, cx, kind, Target::EphemeralContainers, &body).await
                }
                ("pods", "resize", "update") => {
                    update::put(api, cx, kind, Target::Resize, &body).await
                }
                ("pods", "resize", "patch") => {
                    patch::patch(api, cx, kind, Target::Resize, &body).await
                }
                (_, "approval", "update") => {
                    update::put(api, cx, kind, Target::Approval, &body).await
                }
                (_, "approval", "patch") => {
                    patch::patch(api, cx, kind, Target::Approval, &body).await
                }
                (_, "scale", "update") => scale::put(api, cx, kind, &body).await,
                (_, "scale", "patch") => scale::patch(api, cx, kind, &body).await,
                ("pods", "binding", "create") => {
                    binding::create(api, cx, Some(&info.name), &body).await
                }
                ("serviceaccounts", "token", "create") => token::create_token(api, cx, &body).await,
                ("pods", "eviction", "create") => eviction::create(api, cx, &body).await,
                ("namespaces", "finalize", "update") => {
                    update::finalize(api, cx, kind, &body).await
                }
                _ => Err(ApiError::no_route()),
            }
        }
    }
}

/// Updates the object that the context names, as this server.
pub async fn change_main(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    make: impl Fn(&serde_json::Value) -> Result<serde_json::Value, ApiError>,
) -> Result<(), ApiError> {
    change(api, cx, kind, Target::Main, make).await
}

/// Updates the given target of the object that the context names, as this server.
pub async fn change(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    target: Target,
    make: impl Fn(&serde_json::Value) -> Result<serde_json::Value, ApiError>,
) -> Result<(), ApiError> {
    let change = update::Change::plain(target, target.subresource(), false);
    update::modify_value(api, cx, kind, &change, make).await.map(|_| ())
}

/// Updates the status of the object that the context names, as this server.
pub async fn change_status(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    make: impl Fn(&serde_json::Value) -> Result<serde_json::Value, ApiError>,
) -> Result<(), ApiError> {
    change(api, cx, kind, Target::Status, make).await
}

/// Deletes an object with default options, as this server. A missing object is not an error.
pub async fn delete_if_exists(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    key: &rkube_store::Key,
) -> Result<(), ApiError> {
    delete::delete_key(api, cx, kind, key, &delete::Deletion::default()).await.map(|_| ())
}

async fn get(api: &Arc<Core>, cx: &Cx, kind: &Arc<Kind>) -> Result<Response<Body>, ApiError> {
    if kind.computed {
        let object = computed::object(api, cx, kind).await?;
        return respond(cx, kind, StatusCode::OK, &object);
    }
    let view = options::view_for_read(api, cx).await?;
    let key = key_of(kind, &cx.info.namespace, &cx.info.name);
    let object = view
        .get(&key)
        .ok_or_else(|| ApiError::not_found(&kind.group, &kind.plural, &cx.info.name))?;
    let object = versions::to_served_one(&api.webhooks, kind, object).await?;
    respond(cx, kind, StatusCode::OK, &object)
}

/// The items of an array that are strings.
fn strings(array: &Value) -> Vec<String> {
    rkube_api::object::list(array).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}
