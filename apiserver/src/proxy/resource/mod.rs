//! The `proxy` subresources of pods, Services and nodes: proxies requests with any method, streaming bodies and
//! upgrades to HTTP servers in the cluster.
//!
//! The backend receives neither the client's identity nor its token. Redirects are never followed here. They and the
//! links in HTML pages are rewritten, so that the client's next request goes through the proxy too.

mod html;
mod links;
mod location;

use crate::context::Cx;
use crate::core::Core;
use crate::http::body::{Body, RequestBody};
use crate::http::forward::{self, chunks, strip_hop_headers, switch};
use crate::http::pretty::Verbatim;
use crate::http::response;
use crate::identity::Peer;
use crate::outbound::dial::{self};
use crate::proxy::kubelet::authorize_create;
use anyhow::{Context as _, Result, anyhow};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use links::Links;
use location::Location;
use rkube_api::{ApiError, Reason};
use rkube_transport::http::handshake;
use rkube_transport::tls::{self, Insecure};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio_rustls::TlsConnector;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

type Sender = http1::SendRequest<RequestBody>;

/// Proxies a request and returns the response.
///
/// # Errors
///
/// As in upstream: 400, 404 or 503 if the target cannot be resolved, 503 if it is unreachable, 500 if an upgrade fails.
pub async fn proxy(
    api: &Arc<Core>,
    cx: &Cx,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, ApiError> {
    if !is_proxied(&parts.method) {
        return Err(response::method_not_allowed());
    }
    let view = api.storage.fresh_view().await?;
    let location = location::locate(&view, &cx.info)?;
    let upgrades = is_upgrade(&parts.headers);
    if upgrades && matches!(location, Location::Kubelet(_)) {
        // The kubelet can run commands, and an upgraded GET is enough for that.
        authorize_create(api, cx)?;
    }
    let reads = matches!(parts.method, Method::GET | Method::HEAD);
    if cx.info.tail.is_empty() && reads && !upgrades {
        return Ok(redirect_to_root(&parts));
    }
    let on_upgrade = parts.extensions.remove::<OnUpgrade>();
    let reached = connect(api, location).await;
    let (mut sender, backend) =
        reached.map_err(|why| unreachable(upgrades, &format!("{why:#}")))?;
    let request = outgoing(cx, &parts, upgrades, body)?;
    let sent = sender.send_request(request).await;
    let reply = sent.map_err(|e| unreachable(upgrades, &format!("{:#}", anyhow!(e))))?;
    if upgrades {
        return upgraded(api, on_upgrade, reply, sender);
    }
    let links = Links { prefix: prefix(cx, &parts), backend, request_host: request_host(&parts) };
    Ok(rewrite_response(&parts.method, reply, sender, links))
}

fn is_proxied(method: &Method) -> bool {
    let known = [
        Method::GET,
        Method::HEAD,
        Method::POST,
        Method::PUT,
        Method::PATCH,
        Method::DELETE,
        Method::OPTIONS,
    ];
    known.contains(method)
}

fn is_upgrade(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|v| v.to_str().ok());
    values.into_iter().any(|value| value.to_ascii_lowercase().contains("upgrade"))
}

/// Redirects `…/proxy` to `…/proxy/`, because relative links would otherwise resolve outside the proxy.
fn redirect_to_root(parts: &Parts) -> Response<Body> {
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(target) = HeaderValue::from_str(&format!("{}/{query}", parts.uri.path())) {
        response.headers_mut().insert(header::LOCATION, target);
    }
    response
}

/// Upstream's error for an unreachable backend, which differs for upgrades.
fn unreachable(upgrades: bool, why: &str) -> ApiError {
    if upgrades {
        ApiError::new(Reason::Unknown, format!("error dialing backend: {why}"))
    } else {
        let why = format!("error trying to reach service: {why}");
        ApiError::new(Reason::ServiceUnavailable, why)
    }
}

/// Connects to the target. Also returns the backend's address as it appears in links.
async fn connect(api: &Core, location: Location) -> Result<(Sender, String)> {
    let (tls, stream, address) = match location {
        Location::Kubelet(kubelet) => {
            let sender = api.kubelets.connect(&kubelet).await?;
            return Ok((sender, kubelet.address.to_string()));
        }
        Location::Node { tls, address } => {
            let stream = dial::host_port(&address.ip().to_string(), address.port()).await?;
            (tls, stream, address)
        }
        Location::Pods { tls, endpoints } => {
            let (stream, address) = api.dialer.any(endpoints).await?;
            (tls, stream, address)
        }
    };
    let sender = if tls {
        let name = ServerName::from(address.ip());
        let attempt = TlsConnector::from(client_config()).connect(name, stream);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, attempt).await;
        let stream = stream.map_err(|_| anyhow!("net/http: TLS handshake timeout"))?;
        handshake(stream.context("tls")?).await
    } else {
        handshake(stream).await
    };
    Ok((sender?.0, address_text(address, tls)))
}

/// The TLS configuration for pods and node ports. The certificate is not verified, because no CA is known for it and no
/// credentials are sent.
fn client_config() -> Arc<ClientConfig> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
        let mut config = tls::client(Arc::new(Insecure)).with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Arc::new(config)
    });
    CONFIG.clone()
}

/// An address as it appears in links, without the scheme's default port.
fn address_text(address: SocketAddr, tls: bool) -> String {
    match (address, tls, address.port()) {
        (SocketAddr::V4(v4), false, 80) | (SocketAddr::V4(v4), true, 443) => v4.ip().to_string(),
        _ => address.to_string(),
    }
}

fn outgoing(
    cx: &Cx,
    parts: &Parts,
    upgrades: bool,
    body: RequestBody,
) -> Result<Request<RequestBody>, ApiError> {
    let root = if cx.info.tail.is_empty() { "/" } else { &cx.info.tail };
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::builder()
        .method(parts.method.clone())
        .uri(format!("{root}{query}"))
        .body(body)
        .map_err(|e| ApiError::bad_request(format!("cannot proxy the request: {e}")))?;
    *request.headers_mut() = headers(parts, upgrades);
    Ok(request)
}

/// The client's headers without hop-by-hop headers, credentials and identity headers.
fn headers(parts: &Parts, upgrades: bool) -> HeaderMap {
    let mut headers = parts.headers.clone();
    let upgrade = headers.get(header::UPGRADE).cloned();
    strip_hop_headers(&mut headers);
    let secret = |name: &HeaderName| {
        *name == header::AUTHORIZATION
            || *name == header::EXPECT
            || ["x-remote-", "impersonate-"].iter().any(|start| name.as_str().starts_with(start))
    };
    let secrets: Vec<HeaderName> = headers.keys().filter(|name| secret(name)).cloned().collect();
    for name in secrets {
        headers.remove(name);
    }
    let mut set = |name: HeaderName, value: &str| {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    };
    set(header::HOST, &request_host(parts));
    if let Some(Peer(peer)) = parts.extensions.get::<Peer>() {
        let name = HeaderName::from_static("x-forwarded-for");
        let before = parts.headers.get_all(&name).iter().filter_map(|v| v.to_str().ok());
        let client_ip = peer.ip().to_canonical().to_string();
        let forwarded_for: Vec<&str> = before.chain([client_ip.as_str()]).collect();
        set(name, &forwarded_for.join(", "));
    }
    if upgrades && let Some(upgrade) = upgrade {
        headers.insert(header::UPGRADE, upgrade);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    } else {
        set(HeaderName::from_static("x-forwarded-uri"), parts.uri.path());
    }
    headers
}

/// The host that the client used for this server.
fn request_host(parts: &Parts) -> String {
    let host = parts.headers.get(header::HOST).and_then(|v| v.to_str().ok());
    let authority = || parts.uri.authority().map(|a| a.as_str());
    host.or_else(authority).unwrap_or("").to_owned()
}

/// The part of the request path up to and including `proxy`, as it was sent.
fn prefix(cx: &Cx, parts: &Parts) -> String {
    // The number of segments depends on whether the path has a namespace.
    let segments = if cx.info.namespace.is_empty() { 6 } else { 8 };
    parts.uri.path().splitn(segments + 1, '/').take(segments).collect::<Vec<_>>().join("/")
}

/// Handles the backend's response to an upgrade: joins the connections or returns the error. The connection of a
/// rejected upgrade is never reused.
fn upgraded(
    api: &Arc<Core>,
    on_upgrade: Option<OnUpgrade>,
    reply: Response<Incoming>,
    sender: Sender,
) -> Result<Response<Body>, ApiError> {
    match reply.status() {
        StatusCode::SWITCHING_PROTOCOLS => switch(&api.stopping, on_upgrade, reply),
        status if status.as_u16() >= 400 => Ok(forward::stream_response(reply, sender)),
        status => Err(ApiError::new(
            Reason::Unknown,
            format!("invalid upgrade response: status code {}", status.as_u16()),
        )),
    }
}

fn rewrite_response(
    method: &Method,
    reply: Response<Incoming>,
    sender: Sender,
    links: Links,
) -> Response<Body> {
    let (mut head, incoming) = reply.into_parts();
    let headers = &mut head.headers;
    strip_hop_headers(headers);
    // This server sets the CORS policy, not the backend.
    for name in [
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
    ] {
        headers.remove(name);
    }
    let target = headers.get(header::LOCATION).and_then(|v| v.to_str().ok());
    let redirects = target.is_some();
    let target = target.and_then(|target| HeaderValue::from_str(&links.rewrite(target)?).ok());
    if let Some(target) = target {
        headers.insert(header::LOCATION, target);
    }
    let may_rewrite_body = !redirects && method != Method::HEAD;
    let page = if may_rewrite_body { html::page(headers) } else { None };
    let stream = Box::pin(chunks(incoming, sender));
    let body = match page {
        None => Body::stream(stream),
        Some(coding) => {
            headers.remove(header::CONTENT_LENGTH);
            Body::stream(html::rewrite(stream, links, coding))
        }
    };
    head.extensions.insert(Verbatim);
    Response::from_parts(head, body)
}
