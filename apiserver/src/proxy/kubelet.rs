//! Proxies log, exec, attach and port-forward requests to the kubelet of the pod's node.
//!
//! The kubelet is reached over TLS at its node's InternalIP and must present that node's certificate, so a node that
//! reports a false address cannot direct requests to another host. An upgraded connection is relayed byte for byte in
//! both directions, unless its protocol is translated ([`crate::proxy::translation`]). If the kubelet rejects an
//! upgrade, its response is returned unchanged.
//!
//! The permission for `pods/log` also covers the extensions in [`rkube_wire::diagnostics`].

use crate::authz::{self, Attributes};
use crate::context::Cx;
use crate::core::Core;
use crate::history::last_deleted;
use crate::http::body::{self, Body, RequestBody};
use crate::http::forward::{reject_redirect, stream_response, strip_hop_headers, switch};
use crate::http::response;
use crate::outbound::kubelets::{self, Kubelet};
use crate::proxy::translation::Translation;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::upgrade::OnUpgrade;
use rkube_api::ApiError;
use rkube_api::extensions::attached_run::RUN_PARAMETER;
use rkube_api::object;
use rkube_api::uri::escape;
use rkube_store::Key;
use rkube_wire::diagnostics::{CONTAINERS_SEGMENT, DELETED_POD_PARAMETER, PodDiagnostics};
use rkube_wire::routes;
use serde_json::{Value, json};
use std::sync::Arc;

const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// The limit for the text with which a kubelet rejects a request for a log.
const MAX_REASON_BYTES: usize = 64 << 10;

/// Proxies a request to the kubelet.
///
/// # Errors
///
/// 400 without a node or container, 403 without permission, 500 or 503 if the kubelet is unreachable.
pub async fn to_kubelet(
    api: &Arc<Core>,
    cx: &Cx,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    let info = &cx.info;
    let is_log = info.subresource == "log";
    if !is_log {
        authorize_create(api, cx)?;
    }
    let is_deleted = is_log && cx.query.flag(DELETED_POD_PARAMETER) == Some(true);
    let pod = if is_deleted { last_deleted(api, cx).await? } else { pod(api, info)? };
    if is_log && info.rest == CONTAINERS_SEGMENT {
        return Ok(response::json(StatusCode::OK, &container_names(&pod)));
    }
    let Some((node, path)) = target(cx, &pod, is_deleted)? else {
        return Ok(response::text(StatusCode::OK, ""));
    };
    let kubelet = api.kubelets.find(&node)?;
    let body = body::read(body).await?;
    let on_upgrade = parts.extensions.remove::<OnUpgrade>();
    let translation = Translation::of(&parts.headers, &cx.info.subresource);
    let mut request = outgoing(&parts, &path, &kubelet, body)?;
    if let Some(translation) = &translation {
        translation.request_spdy(&mut request);
    }
    let sender = api.kubelets.connect(&kubelet).await;
    let mut sender = sender.map_err(|why| kubelets::unreachable(&kubelet, why))?;
    let backend = sender
        .send_request(request)
        .await
        .map_err(|e| kubelets::unreachable(&kubelet, format!("failed to send the request: {e}")))?;
    if backend.status() == StatusCode::SWITCHING_PROTOCOLS {
        return match translation {
            Some(translation) => translation.switch(&api.stopping, cx, on_upgrade, backend),
            None => switch(&api.stopping, on_upgrade, backend),
        };
    }
    if is_log && backend.status() == StatusCode::BAD_REQUEST {
        // kubectl shows the reason only if it is in a Status.
        let text = Limited::new(backend.into_body(), MAX_REASON_BYTES).collect().await;
        let text = text.map_err(|error| kubelets::unreachable(&kubelet, error.to_string()))?;
        return Err(ApiError::bad_request(String::from_utf8_lossy(&text.to_bytes()).trim()));
    }
    Ok(reject_redirect(&backend).unwrap_or_else(|| stream_response(backend, sender)))
}

/// Returns the target node of a request and the path on its kubelet. Returns `None` for the log of an unscheduled pod,
/// which is empty.
fn target(cx: &Cx, pod: &Value, is_deleted: bool) -> Result<Option<(String, String)>, ApiError> {
    let info = &cx.info;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or("");
    if node.is_empty() && info.subresource == "log" && info.rest.is_empty() {
        return container(cx, pod).map(|_| None);
    }
    if node.is_empty() {
        return Err(ApiError::bad_request(format!(
            "pod {} does not have a host assigned",
            info.name
        )));
    }
    let place = format!("{}/{}", info.namespace, info.name);
    let uid = escape(object::uid(pod));
    let path = match info.subresource.as_str() {
        "log" if info.rest == PodDiagnostics::SEGMENT && !is_deleted => {
            format!("/diagnostics/{uid}")
        }
        "log" if info.rest == routes::SEGMENT && !is_deleted => {
            let node = cx.query.text(routes::NODE_PARAMETER).unwrap_or(node);
            let test = cx.query.text(routes::TEST_PARAMETER).unwrap_or_default();
            let query = format!("{}={}", routes::TEST_PARAMETER, escape(test));
            return Ok(Some((node.to_owned(), format!("/routes/{}?{query}", info.namespace))));
        }
        "log" if !info.rest.is_empty() => return Err(ApiError::no_route()),
        "log" if is_deleted => {
            format!(
                "/deletedLogs/{place}/{uid}/{}{}",
                container(cx, pod)?,
                kubelet_query(cx, "log")?
            )
        }
        "portforward" => format!("/portForward/{place}{}", kubelet_query(cx, "portforward")?),
        sub => {
            let container = container(cx, pod)?;
            let root = match sub {
                "log" => "containerLogs",
                "exec" => "exec",
                _ => "attach",
            };
            format!("/{root}/{place}/{container}{}", kubelet_query(cx, sub)?)
        }
    };
    Ok(Some((node.to_owned(), path)))
}

/// A GET that upgrades has the effect of a POST, so it needs the `create` permission.
pub(crate) fn authorize_create(api: &Core, cx: &Cx) -> Result<(), ApiError> {
    let mut attributes = Attributes::of(&cx.info, "");
    attributes.verb = "create";
    let decided = api.authorizer.decide(&cx.identity, &attributes);
    decided.map(|_| ()).map_err(|why| {
        api.denials.report(&cx.identity, &attributes);
        authz::forbidden(&cx.identity, &attributes, &why)
    })
}

fn pod(api: &Core, info: &crate::http::request_info::RequestInfo) -> Result<Value, ApiError> {
    let object = api
        .storage
        .view()
        .get(&Key::new("pods", &info.namespace, &info.name))
        .ok_or_else(|| ApiError::not_found("", "pods", &info.name))?;
    serde_json::from_slice(&object.json()).map_err(ApiError::internal)
}

/// The fields of a pod by which a client selects a container's log. The permission for `pods/log` covers no others.
fn container_names(pod: &Value) -> Value {
    let mut names =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": object::name(pod)}});
    if let Some(default) = pod["metadata"]["annotations"].get(DEFAULT_CONTAINER) {
        names["metadata"]["annotations"][DEFAULT_CONTAINER] = default.clone();
    }
    for field in ["containers", "initContainers", "ephemeralContainers"] {
        let containers = pod["spec"][field].as_array().into_iter().flatten();
        names["spec"][field] = containers.map(|c| json!({"name": c["name"]})).collect();
    }
    names
}

/// The requested container, or else the default or only one.
fn container(cx: &Cx, pod: &Value) -> Result<String, ApiError> {
    let name = &cx.info.name;
    let names = |field: &str| -> Vec<&str> {
        let list = pod["spec"][field].as_array();
        list.into_iter().flatten().filter_map(|c| c["name"].as_str()).collect()
    };
    let main = names("containers");
    let init = names("initContainers");
    let ephemeral = names("ephemeralContainers");
    let Some(requested) = cx.query.text("container") else {
        let default = pod["metadata"]["annotations"][DEFAULT_CONTAINER].as_str();
        return match (default.filter(|d| main.contains(d)), main.as_slice()) {
            (Some(default), _) => Ok(default.into()),
            (None, [only]) => Ok((*only).into()),
            _ => {
                let mut text = format!(
                    "a container name must be specified for pod {name}, choose one of: [{}]",
                    main.join(" ")
                );
                if !init.is_empty() {
                    text.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
                }
                Err(ApiError::bad_request(text))
            }
        };
    };
    if main.iter().chain(&init).chain(&ephemeral).any(|c| *c == requested) {
        Ok(requested.into())
    } else {
        Err(ApiError::bad_request(format!("container {requested} is not valid for pod {name}")))
    }
}

/// The query string for the kubelet. As in upstream, the stream parameters are renamed.
fn kubelet_query(cx: &Cx, subresource: &str) -> Result<String, ApiError> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    if subresource == "log" {
        let known = [
            "follow",
            "previous",
            "sinceSeconds",
            "sinceTime",
            "timestamps",
            "tailLines",
            "limitBytes",
            "stream",
        ];
        for name in known {
            if let Some(value) = cx.query.text(name) {
                pairs.push((name.into(), value.into()));
            }
        }
    } else if subresource == "portforward" {
        // A SPDY client specifies the port on each stream; a WebSocket client specifies its ports in the query.
        pairs.extend(cx.query.all("ports").map(|ports| ("port".into(), ports.into())));
    } else {
        for (name, renamed) in
            [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")]
        {
            if cx.query.flag(name) == Some(true) {
                pairs.push((renamed.into(), "1".into()));
            }
        }
        pairs.extend(cx.query.text(RUN_PARAMETER).map(|run| (RUN_PARAMETER.into(), run.into())));
        pairs.extend(cx.query.all("command").map(|c| ("command".into(), c.into())));
    }
    let text: Vec<String> = pairs.iter().map(|(k, v)| format!("{k}={}", escape(v))).collect();
    Ok(if text.is_empty() { String::new() } else { format!("?{}", text.join("&")) })
}

fn outgoing(
    parts: &Parts,
    path: &str,
    kubelet: &Kubelet,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, ApiError> {
    let upgrade = parts.headers.get(header::UPGRADE).cloned();
    let mut headers = parts.headers.clone();
    strip_hop_headers(&mut headers);
    for name in
        [header::AUTHORIZATION, header::HOST, header::CONTENT_LENGTH, header::ACCEPT_ENCODING]
    {
        headers.remove(name);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::UPGRADE, upgrade);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if let Ok(host) = HeaderValue::from_str(&kubelet.address.to_string()) {
        headers.insert(header::HOST, host);
    }
    let method = if parts.method == Method::HEAD { Method::GET } else { parts.method.clone() };
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .body(Full::new(body))
        .map_err(|e| ApiError::bad_request(format!("cannot proxy the request: {e}")))?;
    *request.headers_mut() = headers;
    Ok(request)
}
