//! Authorizes a request and routes it to its handler.

use crate::audit::AuditContext;
use crate::authz::Attributes;
use crate::context::{Cx, LeaderTerm};
use crate::core::{Core, PlanRequest};
use crate::fairness;
use crate::history::Target;
use crate::http::body::{Body, RequestBody};
use crate::http::negotiate::{self, PLAIN};
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::http::{gzip, response};
use crate::identity::{Identity, unauthorized};
use crate::join::{self, renewal};
use crate::membership::{requests, rotation, snapshot};
use crate::monitoring::health::{self, CATCH_UP_CHECK, Check, DISK_CHECK};
use crate::monitoring::metrics::KindLabels;
use crate::server::{events, issuer_discovery, sandboxed};
use crate::{aggregation, rest};
use http::{Method, Request, Response, StatusCode, header};
use jiff::Timestamp;
use rkube_api::{ApiError, Reason, version};
use std::sync::Arc;
use std::time::Duration;

pub async fn route(
    api: &Arc<Core>,
    identity: &Identity,
    info: RequestInfo,
    query: Query,
    request: Request<RequestBody>,
) -> Response<Body> {
    let plain_error = |error: &ApiError| response::error(error, PLAIN);
    let long = info.is_long_running();
    let timeout_parameter = if long { None } else { query.get("timeout") };
    let timeout = match timeout_parameter.map_or(Ok(None), parse_timeout) {
        Ok(requested) => requested.unwrap_or(Duration::MAX).min(api.config.request_timeout),
        Err(error) => return plain_error(&error),
    };
    if let Some(Err(error)) = api.sandbox().map(|sandbox| sandboxed::check(api, sandbox, &info)) {
        return plain_error(&error);
    }
    if let Some(response) = route_anonymous(api, &info, &query, &request) {
        return response;
    }
    if info.path == join::PATH {
        return Box::pin(join::join_node(api, request)).await;
    }
    if info.path == renewal::PATH && request.method() == Method::POST {
        return Box::pin(renewal::handle(api, request)).await;
    }
    if info.path == requests::PATH {
        return Box::pin(requests::add_member(api, request)).await;
    }
    if !identity.is_authenticated() {
        return plain_error(&unauthorized());
    }
    if let Some(target) = Target::parse(request.method(), request.uri(), &query) {
        let work = super::history::route(api, identity, target, query, request.into_parts().0);
        let response = tokio::time::timeout(timeout, Box::pin(work)).await;
        return response.unwrap_or_else(|_| Err(timed_out())).unwrap_or_else(|e| plain_error(&e));
    }
    if info.path == rkube_wire::volumes::PATH && request.method() == Method::POST {
        let response = Box::pin(super::volumes::accept(api, identity, &query, request)).await;
        return response.unwrap_or_else(|error| plain_error(&error));
    }
    if let Some(path) = info.path.strip_prefix(rkube_api::extensions::tenancy::PREFIX) {
        let response = Box::pin(super::tenancy::serve(api, identity, path, request)).await;
        return response.unwrap_or_else(|error| plain_error(&error));
    }
    if info.path == rkube_wire::usage::PATH && request.method() == Method::GET {
        let response = Box::pin(super::usage::day(api, identity, &query)).await;
        return response.unwrap_or_else(|error| plain_error(&error));
    }
    if info.path == rkube_wire::requests::PATH && request.method() == Method::GET {
        let response = Box::pin(super::request_log::serve(api, identity, &query)).await;
        return response.unwrap_or_else(|error| plain_error(&error));
    }
    let selector = query.get("fieldSelector").unwrap_or("");
    let attributes = Attributes::of(&info, selector);
    let audit: AuditContext = request.extensions().get().cloned().unwrap_or_default();
    let authorized = api.authorizer.authorize(identity, &attributes).await;
    if audit.is_enabled() {
        let decision = if authorized.is_ok() { "allow" } else { "forbid" };
        let (Ok(reason) | Err(reason)) = api.authorizer.decide(identity, &attributes);
        audit.annotate("authorization.k8s.io/decision", decision);
        audit.annotate("authorization.k8s.io/reason", &reason);
    }
    if let Err(denial) = authorized {
        if denial.reason == Reason::Forbidden {
            api.denials.report(identity, &attributes);
        }
        return plain_error(&denial);
    }
    if api.sandbox().is_none()
        && let Some(remote) = aggregation::remote_for_path(api, &info.path)
    {
        fairness::release_seat();
        return Box::pin(aggregation::proxy_request(api, identity, &remote, request)).await;
    }
    if !info.is_resource {
        return Box::pin(route_path(api, identity, &info, &query, request)).await;
    }
    let (parts, body) = request.into_parts();
    let accepted = accepted_or_plain(&parts.headers);
    let kind = api.served.resource_linearizable(&api.storage, &info).await;
    let cx = match Cx::new(info, identity.clone(), query, parts.headers.clone(), Timestamp::now()) {
        Ok(cx) => cx.in_term(parts.extensions.get::<LeaderTerm>().map(|term| term.0)),
        Err(error) => return plain_error(&error),
    };
    let cx = match cx.of_kind(kind) {
        Ok(cx) => cx.audited(audit),
        Err(error) => return plain_error(&error),
    };
    // Boxed, because it is moved into the enclosing future, which is moved again.
    let work = Box::pin(rest::dispatch(api, &cx, parts, body));
    let result = if long {
        work.await
    } else {
        tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(timed_out()))
    };
    if cx.info.subresource == "status" && matches!(cx.info.verb, "update" | "patch") {
        events::observe_status_update(api, &cx, result.as_ref().err()).await;
    }
    let mut response = result.unwrap_or_else(|error| response::error(&error, accepted));
    response::add_warnings(&mut response, &cx.take_warnings());
    gzip::compress(&mut response, cx.header(header::ACCEPT_ENCODING));
    response
}

/// Routes a request under `/rkube/v1/plans`, which [`crate::plans`] authorizes.
pub async fn route_plan(api: &Core, identity: &Identity, request: PlanRequest) -> Response<Body> {
    let result = match api.plans.get() {
        _ if !identity.is_authenticated() => Err(unauthorized()),
        Some(plans) => plans.handle(api, identity, request).await,
        None => Err(ApiError::new(Reason::Forbidden, "plans are disabled on this server")),
    };
    result.unwrap_or_else(|error| response::error(&error, PLAIN))
}

fn timed_out() -> ApiError {
    ApiError::new(Reason::Timeout, "Timeout: request did not complete within the allotted timeout")
}

/// Parses the `timeout` parameter. None if it is empty or not positive.
fn parse_timeout(text: &str) -> Result<Option<Duration>, ApiError> {
    let nanoseconds = if text.is_empty() { Some(0) } else { rkube_api::duration::parse(text) };
    let nanoseconds = nanoseconds.ok_or_else(|| {
        ApiError::bad_request(format!("invalid timeout specified in the request URL: {text:?}"))
    })?;
    Ok(u64::try_from(nanoseconds).ok().filter(|n| *n > 0).map(Duration::from_nanos))
}

/// Serves the paths that allow anonymous requests.
fn route_anonymous(
    api: &Core,
    info: &RequestInfo,
    query: &Query,
    request: &Request<RequestBody>,
) -> Option<Response<Body>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    let path = info.path.as_str();
    if let Some((root, only)) = health_path(path) {
        let checks = checks(api, root);
        return Some(health::report(root, only, query, &checks));
    }
    match path {
        "/version" => Some(version()),
        "/rkube/v1/ca" => Some(response::bytes(
            StatusCode::OK,
            "application/x-pem-file",
            api.pki().ca_pem().to_owned(),
        )),
        _ => None,
    }
}

fn checks(api: &Core, root: &str) -> Vec<Check> {
    let mut checks = vec![
        Check { name: "ping", failure: None },
        Check { name: "store", failure: api.storage.failure() },
    ];
    if root == "readyz" {
        let failure_if = |is: bool, why: &str| is.then(|| why.to_owned());
        checks.push(Check { name: CATCH_UP_CHECK, failure: api.caught_up.failure() });
        let full = api.storage.status().disk_full;
        let why = "no disk space for the write-ahead log on this member: writes are blocked until space is freed";
        checks.push(Check { name: DISK_CHECK, failure: failure_if(full, why) });
        let lost = "no contact with a leader: this member rejects writes and most reads";
        let lost = failure_if(api.contact.is_lost() && !full, lost);
        checks.push(Check { name: "leader", failure: lost });
        checks.push(Check {
            name: "shutdown",
            failure: failure_if(api.stopping.is_cancelled(), "stopping"),
        });
        checks.extend(api.diagnostics.checks());
    }
    checks
}

async fn route_path(
    api: &Arc<Core>,
    identity: &Identity,
    info: &RequestInfo,
    query: &Query,
    request: Request<RequestBody>,
) -> Response<Body> {
    if let Some(target) = requests::removed(request.method(), &info.path) {
        let force = query.get("force") == Some("true");
        return requests::remove_member(api, identity, target, force).await;
    }
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    match info.path.as_str() {
        "/metrics" if reads => {
            count_objects(api);
            api.metrics.response(&api.diagnostics)
        }
        "/metrics/slis" if reads => health::metrics(|root| checks(api, root)),
        "/rkube/v1/tokens" if request.method() == Method::POST => {
            join::create_join_token(api, identity, request).await
        }
        rotation::PATH => rotation::handle(api, identity, request).await,
        snapshot::PATH if request.method() == Method::GET => snapshot::download(api).await,
        "/" if reads => response::json(
            StatusCode::OK,
            &serde_json::json!({"paths": api.served.now().discovery.paths(&other_paths(api))}),
        ),
        issuer_discovery::CONFIGURATION_PATH | issuer_discovery::JWKS_PATH if reads => {
            issuer_discovery::respond(api, &info.path)
                .unwrap_or_else(|| response::error(&ApiError::no_route(), PLAIN))
        }
        path if reads && path.starts_with("/openapi/v") => {
            let parts = match path {
                "/openapi/v2" => aggregation::swaggers(api).await,
                _ => Vec::new(),
            };
            let snapshot = api.served.refresh(&api.storage);
            let local_response = |headers: &http::HeaderMap| {
                api.openapi.response((&snapshot, api.schema), path, query, headers, &parts)
            };
            let index = || local_response(&http::HeaderMap::new()).ok();
            match aggregation::openapi(api, identity, path, index, request).await {
                Ok(response) => response,
                Err(request) => local_response(request.headers())
                    .unwrap_or_else(|error| response::error(&error, PLAIN)),
            }
        }
        path if reads => match aggregation::discovery(api, path, request.headers()).await {
            Some(response) => response,
            None if path.starts_with("/api/") || path == "/api" => {
                response::error(&ApiError::no_route(), PLAIN)
            }
            None => response::text(StatusCode::NOT_FOUND, "404 page not found\n"),
        },
        _ => response::error(&response::method_not_allowed(), PLAIN),
    }
}

/// Returns the non-discovery paths that `/` lists.
fn other_paths(api: &Core) -> Vec<String> {
    let plain = [
        issuer_discovery::CONFIGURATION_PATH,
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        issuer_discovery::JWKS_PATH,
        "/version",
    ];
    let mut paths: Vec<String> = plain.map(str::to_owned).into();
    for root in ["healthz", "livez", "readyz"] {
        paths.push(format!("/{root}"));
        paths.extend(checks(api, root).iter().map(|check| format!("/{root}/{}", check.name)));
    }
    paths
}

fn count_objects(api: &Core) {
    for kind in api.served.now().registry.kinds.iter().filter(|k| k.stored_as.is_none()) {
        let labels = KindLabels { group: kind.group.clone(), resource: kind.plural.clone() };
        let count = api.storage.count(&kind.store_resource());
        api.metrics.objects.get_or_create(&labels).set(count as i64);
    }
}

fn accepted_or_plain(headers: &http::HeaderMap) -> negotiate::Accepted {
    let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok());
    negotiate::accepted(accept).unwrap_or(PLAIN)
}

/// Splits a health path into its endpoint, such as `readyz`, and an optional check name.
fn health_path(path: &str) -> Option<(&'static str, Option<&str>)> {
    ["healthz", "livez", "readyz"].iter().find_map(|root| {
        let rest = path.strip_prefix('/')?.strip_prefix(root)?;
        match rest.strip_prefix('/') {
            Some(check) => Some((*root, Some(check))),
            None => rest.is_empty().then_some((*root, None)),
        }
    })
}

fn version() -> Response<Body> {
    response::json(
        StatusCode::OK,
        &serde_json::json!({
            "major": version::MAJOR, "minor": version::MINOR,
            "gitVersion": rkube_process::version::of_kubernetes(version::API),
            "gitCommit": rkube_process::version::commit().unwrap_or_default(),
            "gitTreeState": "clean", "buildDate": "2026-01-01T00:00:00Z",
            "goVersion": "none", "compiler": "rustc",
            "platform": format!("linux/{}", match std::env::consts::ARCH { "x86_64" => "amd64", "aarch64" => "arm64", other => other }),
        }),
    )
}
