//! Proxies requests to the server behind an APIService.

use super::remote::Remote;
use crate::core::Core;
use crate::http::body::{Body, BoxError, RequestBody};
use crate::http::forward::{reject_redirect, stream_response, strip_hop_headers, switch};
use crate::http::response;
use crate::identity::Identity;
use crate::outbound::webhook_client::{tls_config, tls_error_message};
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use rkube_api::uri::escape;
use rkube_transport::http::handshake;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// The maximum size of a document fetched from an aggregated server.
const MAX_DOCUMENT_BYTES: usize = 16 * 1024 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Proxies a request, including connection upgrades, and returns the response.
pub async fn proxy_request(
    api: &Arc<Core>,
    identity: &Identity,
    remote: &Remote,
    request: Request<RequestBody>,
) -> Response<Body> {
    if !remote.available {
        return unavailable("service unavailable\n");
    }
    match try_proxy_request(api, identity, remote, request).await {
        Ok(response) => response,
        Err(why) => {
            tracing::warn!(
                service = remote.name,
                error = format!("{why:#}"),
                "failed to proxy request to aggregated API server"
            );
            unavailable(format!("error trying to reach service: {why:#}\n"))
        }
    }
}

fn unavailable(text: impl Into<Bytes>) -> Response<Body> {
    response::text(StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn try_proxy_request(
    api: &Arc<Core>,
    identity: &Identity,
    remote: &Remote,
    request: Request<RequestBody>,
) -> Result<Response<Body>> {
    let (mut parts, body) = request.into_parts();
    let on_upgrade = parts.extensions.remove::<OnUpgrade>();
    let mut sender = connect(api, remote).await?;
    let mut outgoing = Request::new(body);
    let path = parts.uri.path_and_query().map_or("/", |p| p.as_str());
    *outgoing.method_mut() = parts.method.clone();
    *outgoing.uri_mut() = path.parse()?;
    *outgoing.headers_mut() = headers(parts.headers, identity, remote);
    let backend_response = sender.send_request(outgoing).await?;
    if backend_response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return switch(&api.stopping, on_upgrade, backend_response).map_err(|e| anyhow!(e.message));
    }
    Ok(reject_redirect(&backend_response)
        .unwrap_or_else(|| stream_response(backend_response, sender)))
}

/// The client's headers without hop-by-hop headers and credentials, and with the user's identity added.
fn headers(mut headers: HeaderMap, identity: &Identity, remote: &Remote) -> HeaderMap {
    let upgrade = headers.get(header::UPGRADE).cloned();
    strip_hop_headers(&mut headers);
    headers.remove(header::AUTHORIZATION);
    // Only this server may set the identity headers.
    let forged: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with("x-remote-")).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::UPGRADE, upgrade);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if let Ok(host) = HeaderValue::from_str(&format!("{}:{}", remote.host(), remote.port)) {
        headers.insert(header::HOST, host);
    }
    if let Ok(user) = HeaderValue::from_bytes(identity.user.as_bytes()) {
        headers.insert("x-remote-user", user);
    }
    for group in &identity.groups {
        if let Ok(group) = HeaderValue::from_bytes(group.as_bytes()) {
            headers.append("x-remote-group", group);
        }
    }
    if let Ok(uid) = HeaderValue::from_bytes(identity.uid.as_bytes())
        && !uid.is_empty()
    {
        headers.insert("x-remote-uid", uid);
    }
    for (key, values) in &identity.extra {
        let name = format!("x-remote-extra-{}", escape(key));
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else { continue };
        for value in values.iter().filter_map(|v| HeaderValue::from_bytes(v.as_bytes()).ok()) {
            headers.append(&name, value);
        }
    }
    headers
}

/// Fetches a document from an aggregated server as `system:kube-aggregator`.
pub async fn fetch(
    api: &Core,
    remote: &Remote,
    path: &str,
    extra: &[(HeaderName, &'static str)],
) -> Result<(StatusCode, Bytes)> {
    let mut sender = connect(api, remote).await?;
    let aggregator = Identity::component("system:kube-aggregator");
    let mut request = Request::new(empty());
    *request.method_mut() = Method::GET;
    *request.uri_mut() = path.parse()?;
    let mut sent = HeaderMap::new();
    sent.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
    for (name, value) in extra {
        sent.insert(name, HeaderValue::from_static(value));
    }
    *request.headers_mut() = headers(sent, &aggregator, remote);
    let backend_response = sender.send_request(request).await?;
    let (head, body) = backend_response.into_parts();
    let body = Limited::new(body, MAX_DOCUMENT_BYTES)
        .collect()
        .await
        .map_err(anyhow::Error::from_boxed)?;
    Ok((head.status, body.to_bytes()))
}

fn empty() -> RequestBody {
    Full::new(Bytes::new()).map_err(|e| -> BoxError { match e {} }).boxed_unsync()
}

async fn connect(api: &Core, remote: &Remote) -> Result<http1::SendRequest<RequestBody>> {
    if api.sandbox().is_some() {
        bail!("a plan does not connect to aggregated API servers");
    }
    let work = async {
        let place = api.dialer.resolve(&remote.namespace, &remote.service, remote.port)?;
        let (stream, _) = api.dialer.connect(place).await?;
        let name = ServerName::try_from(remote.host())?;
        let config = client_config(api, remote)?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|e| anyhow!(tls_error_message(&e)))?;
        Ok(handshake(stream).await?.0)
    };
    tokio::time::timeout(CONNECT_TIMEOUT, work).await.map_err(|_| anyhow!("i/o timeout"))?
}

fn client_config(api: &Core, remote: &Remote) -> Result<Arc<ClientConfig>> {
    let client_pair = api.aggregation.front_proxy.client(&api.storage);
    let client_pair =
        client_pair.context("the front proxy client certificate is not available yet")?;
    let mut config = (*tls_config(&remote.ca_bundle, Some(&client_pair))?).clone();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    if remote.insecure {
        config.dangerous().set_certificate_verifier(Arc::new(rkube_transport::tls::Insecure));
    }
    Ok(Arc::new(config))
}
