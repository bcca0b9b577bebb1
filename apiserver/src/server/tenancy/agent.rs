//! Forwards a tenant's request to a node's agent, once its subject is known to belong to the namespace.

use super::route::Subject;
use super::{Tenant, on_pods, read};
use crate::admission::enforced_violation;
use crate::authz::Attributes;
use crate::context::Cx;
use crate::http::body::{Body, RequestBody};
use crate::http::forward::{reject_redirect, stream_response, switch};
use crate::http::query::Query;
use crate::http::request_info;
use crate::rest::connect;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use rkube_api::object::{self, text};
use rkube_api::uri::escape;
use rkube_api::{ApiError, Reason, kinds};
use rkube_store::Key;
use rkube_streaming::session::STREAM_PROTOCOL;

pub async fn forward(
    tenant: &Tenant<'_>,
    node: &str,
    subject: &Subject<'_>,
    path: &[&str],
    request: Request<RequestBody>,
) -> Result<Response<Body>, ApiError> {
    match *subject {
        Subject::Agent | Subject::Images => {}
        Subject::BuildPod(pod) => {
            // The agent deletes the pod.
            let permission = Attributes { name: pod, ..on_pods("delete", tenant.namespace) };
            tenant.api.authorizer.authorize(tenant.identity, &permission).await?;
            admit(tenant, pod, "", path.last().copied().unwrap_or_default()).await?;
        }
        Subject::Container { pod, container, action } => {
            admit(tenant, pod, container, action).await?
        }
        Subject::Volume(volume) => check_volume(tenant, volume)?,
    }
    let is_scoped = matches!(subject, Subject::Images | Subject::BuildPod(_));
    let mut target = if is_scoped { prefix(tenant) } else { String::new() };
    target.extend(path.iter().map(|segment| format!("/{}", escape(segment))));
    target.extend(request.uri().query().map(|query| format!("?{query}")));
    let (mut head, body) = request.into_parts();
    let mut forwarded = Request::builder().method(head.method).uri(target);
    for name in [header::CONNECTION, header::UPGRADE, STREAM_PROTOCOL] {
        if let Some(value) = head.headers.get(&name) {
            forwarded = forwarded.header(name, value);
        }
    }
    exchange(tenant, node, forwarded, body, head.extensions.remove()).await
}

/// The beginning of the agent's routes for the namespace. The UID separates it from an earlier one of the same name.
pub fn prefix(tenant: &Tenant<'_>) -> String {
    let uid = object::uid(&tenant.namespace_object);
    format!("/namespaces/{}/{}", escape(tenant.namespace), escape(uid))
}

/// Sends a request without any of the client's headers.
pub async fn send(
    tenant: &Tenant<'_>,
    node: &str,
    method: Method,
    target: &str,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    exchange(tenant, node, Request::builder().method(method).uri(target), body, None).await
}

async fn exchange(
    tenant: &Tenant<'_>,
    node: &str,
    request: http::request::Builder,
    body: RequestBody,
    on_upgrade: Option<OnUpgrade>,
) -> Result<Response<Body>, ApiError> {
    let unreachable = |why: anyhow::Error| {
        ApiError::new(Reason::ServiceUnavailable, format!("failed to reach node {node}: {why:#}"))
    };
    let kubelet = tenant.api.kubelets.find(node)?;
    let request = request.header(header::HOST, kubelet.address.to_string()).body(body);
    let request = request.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let mut sender = tenant.api.kubelets.connect(&kubelet).await.map_err(unreachable)?;
    let response = sender.send_request(request).await.map_err(|error| unreachable(error.into()))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return switch(&tenant.api.stopping, on_upgrade, response);
    }
    Ok(reject_redirect(&response).unwrap_or_else(|| stream_response(response, sender)))
}

/// Runs admission as for an exec of the command `rkube:ACTION`.
///
/// The agent acts as root in the pod. So it also rejects a pod that predates the namespace's Pod Security level, and may
/// mount the node's files.
async fn admit(
    tenant: &Tenant<'_>,
    pod: &str,
    container: &str,
    action: &str,
) -> Result<(), ApiError> {
    let stored = read(&tenant.view, &Key::new("pods", tenant.namespace, pod))?;
    let stored = stored.ok_or_else(|| ApiError::not_found("", "pods", pod))?;
    if let Some(why) = enforced_violation(&tenant.view, tenant.namespace, &stored) {
        return Err(ApiError::forbidden("", "pods", pod, format!("violates PodSecurity {why}")));
    }
    let path = format!("{}/exec", kinds::POD.path(tenant.namespace, pod));
    let query = Query::parse(&format!("container={}&command=rkube:{action}", escape(container)));
    let info = request_info::parse(&Method::POST, &path, &query)?;
    let cx = Cx::new(info, tenant.identity.clone(), query, HeaderMap::new(), Timestamp::now())?;
    connect::admit(tenant.api, &cx, tenant.api.kind(("", "v1", "pods"))?).await
}

/// Requires that the volume and a claim of the namespace are bound to each other.
fn check_volume(tenant: &Tenant<'_>, name: &str) -> Result<(), ApiError> {
    let volume = read(&tenant.view, &Key::new("persistentvolumes", "", name))?.unwrap_or_default();
    let reference = &volume["spec"]["claimRef"];
    let key = Key::new("persistentvolumeclaims", tenant.namespace, text(&reference["name"]));
    let is_bound = read(&tenant.view, &key)?.is_some_and(|claim| {
        reference["uid"] == object::uid(&claim) && claim["spec"]["volumeName"] == name
    });
    if is_bound {
        return Ok(());
    }
    let why = format!("it is not bound to a claim in the namespace {}", tenant.namespace);
    Err(ApiError::forbidden("", "persistentvolumes", name, why))
}
