//! The filters that every request goes through: authentication, auditing, impersonation, flow control and metrics.
//!
//! The order is: authenticate, begin the audit record, impersonate, wait for flow control ([`heartbeats`],
//! [`fairness`]), then authorize and handle ([`routes`]).

use crate::audit::AuditedRequest;
use crate::authn::user_token::{Accepted, Credential};
use crate::authn::{bearer, impersonate};
use crate::core::{Core, PlanRequest};
use crate::fairness::{self, heartbeats};
use crate::history::Target;
use crate::http::body::{Body, RequestBody};
use crate::http::negotiate::PLAIN;
use crate::http::query::Query;
use crate::http::request_info::{self, RequestInfo};
use crate::http::{plan_path, pretty, response};
use crate::identity::{Identity, Peer, unauthorized};
use crate::membership::requests;
use crate::monitoring::metrics::{
    InflightGuard, InflightLabels, KindLabels, LatencyLabels, RequestLabels, SliLabels,
};
use crate::server::routes;
use crate::{ids, join};
use futures::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_process::listener::ConnectionPermit;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::Instrument;

/// Handles one request.
pub async fn handle(
    api: &Arc<Core>,
    mut identity: Identity,
    mut request: Request<RequestBody>,
) -> Response<Body> {
    let started = Instant::now();
    let audit_id = audit_id(&request);
    let method = request.method().clone();
    let query = Query::parse(request.uri().query().unwrap_or(""));
    let indents = pretty::is_wanted(&query, request.headers());
    // A request to a plan's copy is audited and throttled like the real one, so its Secrets stay out of the audit log.
    let (plan, path) = plan_path::split(request.uri().path());
    let is_plan = plan.is_some();
    let parsed = request_info::parse(&method, path, &query);
    let (mut info, malformed) = match parsed {
        Ok(info) => (info, None),
        Err(error) => (RequestInfo::default(), Some(error)),
    };
    let _flight = track_inflight(api, &method, &info);
    let span = tracing::debug_span!(
        "request",
        audit_id,
        verb = info.verb,
        resource = info.resource,
        namespace = info.namespace,
        name = info.name,
        revision = tracing::field::Empty,
    );
    let is_remote = request.extensions().get::<Peer>().is_some();
    let mut record = None;
    let work = async {
        let authenticated = authenticate(api, &mut identity, &info, &mut request).await;
        if authenticated.is_err() {
            identity = Identity::rejected();
        }
        if let Some(audit) = &api.audit {
            let past = Target::parse(&method, request.uri(), &query);
            let past = past.and_then(|target| target.ok()?.into_resource());
            let info = past.as_ref().unwrap_or(&info);
            record = audit.begin((&audit_id, started), &identity, info, &mut request).await;
        }
        malformed.map_or(authenticated, Err)?;
        if !is_join(&info) {
            apply_impersonation(api, &mut identity, &mut request, record.as_deref_mut()).await?;
        }
        if is_remote
            && identity.is_authenticated()
            && heartbeats::is_heartbeat(&info)
            && heartbeats::may_wait(&api.storage.view(), &info.name, Timestamp::now())
        {
            let nodes = heartbeats::count_nodes(&api.storage.view());
            api.heartbeats.gather(nodes).await;
        }
        let handler = pin!(match plan {
            None => routes::route(api, &identity, info.clone(), query, request).left_future(),
            Some(path) => {
                let request = PlanRequest { path, info: info.clone(), query, request };
                routes::route_plan(api, &identity, request).right_future()
            }
        });
        // Unauthenticated clients are limited by the listener instead. As one user they could starve probes and joining
        // nodes.
        if is_remote && identity.is_authenticated() && !info.is_long_running() {
            api.fairness.serve(&heartbeats::flow(&identity, &info), handler).await
        } else {
            Ok(handler.await)
        }
    };
    let outcome = AssertUnwindSafe(work.instrument(span)).catch_unwind().await;
    let outcome = outcome.unwrap_or_else(|_| {
        tracing::error!(path = info.path, "request handler panicked");
        if let Some(record) = &mut record {
            record.panicked();
        }
        Err(ApiError::internal("request handler panicked"))
    });
    let mut response = outcome.unwrap_or_else(|error| response::error(&error, PLAIN));
    if let Some(record) = record {
        response = record.record_response(response);
    }
    if indents && info.verb != "watch" {
        pretty::indent(&mut response);
    }
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
    if let Ok(value) = HeaderValue::from_str(&audit_id) {
        headers.insert("audit-id", value);
    }
    if is_remote {
        fairness::add_flow_control_headers(headers);
    }
    if method == Method::HEAD {
        *response.body_mut() = Body::Empty;
    }
    // The metrics of a resource count only real requests.
    info.is_resource &= !is_plan;
    record_metrics(api, &info, &identity, &audit_id, response.status(), started.elapsed());
    response
}

fn track_inflight(api: &Core, method: &Method, info: &RequestInfo) -> InflightGuard {
    if info.is_long_running() {
        let labels = KindLabels { group: info.group.clone(), resource: info.resource.clone() };
        return InflightGuard::start(api.metrics.long_running.get_or_create_owned(&labels));
    }
    let reads = matches!(*method, Method::GET | Method::HEAD);
    let labels = InflightLabels { request_kind: if reads { "readOnly" } else { "mutating" } };
    InflightGuard::start(api.metrics.inflight.get_or_create_owned(&labels))
}

fn record_metrics(
    api: &Core,
    info: &RequestInfo,
    identity: &Identity,
    audit_id: &str,
    code: StatusCode,
    took: Duration,
) {
    // Use only known names as labels, so that clients cannot create unbounded series.
    let served = api.served.now();
    let kind = served.registry.resource(&info.group, &info.version, &info.resource);
    let (group, version, resource, subresource) = match kind {
        Some(kind) if info.is_resource => {
            let subresource = kind.subresource(&info.subresource).map_or("", |_| &info.subresource);
            (&*info.group, &*info.version, &*info.resource, subresource)
        }
        _ => ("", "", "", ""),
    };
    let verb = metric_verb(info.verb);
    api.metrics
        .requests
        .get_or_create(&RequestLabels {
            verb: verb.clone(),
            group: group.into(),
            version: version.into(),
            resource: resource.into(),
            subresource: subresource.into(),
            code: code.as_u16(),
        })
        .inc();
    if !info.is_long_running() && !resource.is_empty() {
        let scope = match &*info.namespace {
            _ if !info.name.is_empty() || info.verb == "create" => "resource",
            "" => "cluster",
            _ => "namespace",
        };
        let [group, resource, subresource] = [group, resource, subresource].map(String::from);
        let labels = SliLabels { verb: verb.clone(), group, resource, subresource, scope };
        api.metrics.sli_durations.get_or_create(&labels).observe(took.as_secs_f64());
    }
    if !info.is_long_running() {
        let labels = LatencyLabels { verb, group: group.into(), resource: resource.into() };
        api.metrics.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }
    tracing::debug!(
        audit_id,
        verb = info.verb,
        path = info.path,
        user = identity.user,
        code = code.as_u16(),
        micros = took.as_micros() as u64,
        "request"
    );
}

/// Whether this is a join request, whose token the join handler checks itself.
fn is_join(info: &RequestInfo) -> bool {
    info.path == join::PATH || info.path == requests::PATH
}

/// Authenticates a request by its bearer token, unless the connection's certificate has already done so.
async fn authenticate(
    api: &Core,
    identity: &mut Identity,
    info: &RequestInfo,
    request: &mut Request<RequestBody>,
) -> Result<(), ApiError> {
    // As in upstream, an invalid certificate is rejected even on paths that allow anonymous requests.
    if identity.is_rejected() {
        return Err(unauthorized());
    }
    if is_join(info) {
        return Ok(());
    }
    // Always remove the token: no later handler needs it, least of all a kubelet or another server.
    let presented = bearer::take_token(request.headers_mut());
    if !identity.is_authenticated()
        && let Some(token) = presented.map_err(|()| unauthorized())?
    {
        *identity = match api.authenticator.identify(&token, &[]).await? {
            Ok((known, _)) => known,
            Err(why) => {
                tracing::debug!(why, "rejected bearer token");
                return Err(unauthorized());
            }
        };
        if let Some(permit) = request.extensions().get::<Arc<ConnectionPermit>>() {
            permit.mark_authenticated();
        }
        if let Some((accepted, one)) =
            request.extensions().get::<Accepted>().zip(Credential::of(&token))
        {
            accepted.add(one);
        }
    }
    Ok(())
}

/// Switches to the impersonated identity if the request specifies one and the user may impersonate it.
async fn apply_impersonation(
    api: &Core,
    identity: &mut Identity,
    request: &mut Request<RequestBody>,
    record: Option<&mut AuditedRequest>,
) -> Result<(), ApiError> {
    let Some(impersonation) = impersonate::Impersonation::take(request.headers_mut())? else {
        return Ok(());
    };
    if !identity.is_authenticated() {
        return Err(unauthorized());
    }
    for permission in impersonation.required_permissions() {
        api.authorizer.authorize(identity, &permission).await?;
    }
    let other = impersonation.into_identity();
    tracing::info!(user = identity.user, acts_as = other.user, "impersonating user");
    if let Some(record) = record {
        record.impersonates(&other);
    }
    *identity = Identity { impersonator: std::mem::take(&mut identity.user), ..other };
    Ok(())
}

/// Converts a verb to the label value that upstream's metrics use.
fn metric_verb(verb: &str) -> String {
    match verb {
        "create" => "POST".into(),
        "update" => "PUT".into(),
        other => other.to_uppercase(),
    }
}

fn audit_id(request: &Request<RequestBody>) -> String {
    request
        .headers()
        .get("audit-id")
        .and_then(|v| v.to_str().ok())
        .filter(|v| !v.is_empty() && v.len() <= 64)
        .map_or_else(ids::uuid, str::to_owned)
}
