//! The HTTP client for admission, conversion, audit and authentication webhooks.
//!
//! A webhook is at a URL or behind a Service. Either way it is called over HTTPS and must present a certificate from
//! the CA in its configuration, valid for the URL's host or for `name.namespace.svc`. Only webhooks that are configured
//! in the server's own files may use plain HTTP or receive credentials. A URL outside the cluster is called through the
//! environment's proxy. Connections are pooled ([`crate::outbound::webhook_pool`]), with HTTP/2 where the webhook
//! supports it.

use crate::config::file::require;
use crate::fairness;
use crate::outbound::dial::{Backend, Dialer, Stream};
use crate::outbound::webhook_pool::{Connection, Destination, Pool, Sender};
use crate::pki::key_files::Pair;
use crate::sandbox::Sandbox;
use anyhow::{Context as _, Result, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use rkube_transport::Cause;
use rkube_transport::proxy::{self, Proxy};
use rkube_transport::tls::{self, Verifier};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// The maximum size of a webhook's response.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;

/// A webhook's endpoint, from a `clientConfig`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    at: Location,
    path: String,
    /// The PEM of the CAs that must have issued the webhook's certificate. If empty, the system CAs are used.
    ca_bundle: Vec<u8>,
    tls: bool,
    credentials: Credentials,
}

/// The credentials that this server presents to a webhook. Unused fields are empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The PEM-encoded client certificate.
    pub certificate: String,
    /// The PEM-encoded client key.
    pub key: String,
    /// A bearer token.
    pub token: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    Host(String, u16),
    Service { namespace: String, name: String, port: u16 },
}

/// Why a webhook call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The webhook was unreachable, or its response was invalid.
    #[error("{method} \"{url}\": {why}")]
    Failed {
        /// `Post` or `Get`
        method: &'static str,
        url: String,
        why: String,
    },
    /// The webhook responded with an error status.
    #[error("{message}")]
    Status {
        /// The HTTP status code.
        code: u16,
        /// The error message.
        message: String,
    },
}

impl Target {
    /// Parses `{url}` or `{service: {namespace, name, path, port}}`, and `{caBundle}` (base64-encoded PEM).
    pub fn parse(config: &Value) -> Result<Self, CallError> {
        let invalid = |why: &str| CallError::Config(why.to_owned());
        let ca_bundle = STANDARD
            .decode(config["caBundle"].as_str().unwrap_or(""))
            .map_err(|_| invalid("the caBundle is not valid base64"))?;
        if let Some(url) = config["url"].as_str() {
            let uri: http::Uri = url.parse().map_err(|e| CallError::Config(format!("{e}")))?;
            let host = uri.host().ok_or_else(|| invalid("the url has no host"))?.to_owned();
            let path = uri.path_and_query().map_or("/", |p| p.as_str()).to_owned();
            return Ok(Target {
                at: Location::Host(host, uri.port_u16().unwrap_or(443)),
                path,
                ca_bundle,
                tls: true,
                credentials: Credentials::default(),
            });
        }
        let service = &config["service"];
        let text = |key: &str| service[key].as_str().unwrap_or("").to_owned();
        if text("name").is_empty() {
            return Err(invalid("neither url nor service is specified"));
        }
        let port = service["port"].as_u64().unwrap_or(443);
        let port =
            u16::try_from(port).map_err(|_| invalid("the service's port is out of range"))?;
        let path = format!("/{}", text("path").trim_start_matches('/'));
        let at = Location::Service { namespace: text("namespace"), name: text("name"), port };
        Ok(Target { at, path, ca_bundle, tls: true, credentials: Credentials::default() })
    }

    /// A target at a URL from the server's own configuration.
    pub fn at(url: &str, ca_pem: &str, credentials: Credentials) -> Result<Self> {
        let uri: http::Uri = url.parse().unwrap_or_default();
        let (tls, host, port) = match (uri.scheme_str(), uri.host()) {
            (Some("https"), Some(host)) => (true, host, 443),
            (Some("http"), Some(host)) => (false, host, 80),
            _ => bail!("{url:?} is not an https or http URL"),
        };
        require(
            uri.authority().is_none_or(|a| !a.as_str().contains('@')),
            "user information in the URL is not supported",
        )?;
        require(tls || credentials == Credentials::default(), "credentials require https")?;
        require(
            credentials.token.bytes().all(|b| b.is_ascii_graphic()),
            "the token contains characters that are not allowed in an HTTP header",
        )?;
        let at = Location::Host(host.into(), uri.port_u16().unwrap_or(port));
        let path = uri.query().map_or_else(|| uri.path().into(), |q| format!("{}?{q}", uri.path()));
        let target = Target { at, path, ca_bundle: ca_pem.into(), tls, credentials };
        target.tls_config()?;
        Ok(target)
    }

    /// Whether the webhook is called over HTTPS.
    pub fn has_tls(&self) -> bool {
        self.tls
    }

    /// Whether the webhook is behind a Service that a plan has created, changed or deleted.
    pub fn is_changed_by(&self, sandbox: &Sandbox) -> bool {
        match &self.at {
            Location::Host(..) => false,
            Location::Service { namespace, name, .. } => {
                sandbox.has_changed_service(namespace, name)
            }
        }
    }

    fn tls_config(&self) -> Result<Arc<ClientConfig>> {
        let Credentials { certificate, key, .. } = self.credentials.clone();
        let has_own = !certificate.is_empty() || !key.is_empty();
        tls_config(&self.ca_bundle, has_own.then_some(&Pair { certificate, key }))
    }

    /// Returns the host name that the webhook's certificate must match, and the port.
    fn authority(&self) -> (String, u16) {
        match &self.at {
            Location::Host(host, port) => (host.clone(), *port),
            Location::Service { namespace, name, port } => {
                (format!("{name}.{namespace}.svc"), *port)
            }
        }
    }

    fn url(&self, timeout: Option<Duration>) -> String {
        let (host, port) = self.authority();
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{host}:{port}{}", self.path_with(timeout))
    }

    /// The path with a `timeout` parameter, which the webhook may use.
    fn path_with(&self, timeout: Option<Duration>) -> String {
        let Some(timeout) = timeout else { return self.path.clone() };
        let joint = if self.path.contains('?') { '&' } else { '?' };
        let seconds = timeout.as_millis().div_ceil(1000);
        format!("{}{joint}timeout={seconds}s", self.path)
    }
}

/// Calls webhooks over pooled connections.
pub struct WebhookClient {
    dialer: Dialer,
    pool: Pool,
    sandbox: Option<Arc<Sandbox>>,
}

impl WebhookClient {
    pub fn new(dialer: Dialer) -> Self {
        WebhookClient { dialer, pool: Pool::default(), sandbox: None }
    }

    /// Creates the client of a plan. Its connections are its own, because they end with the plan's runtime.
    pub fn sandboxed(dialer: Dialer, sandbox: Arc<Sandbox>) -> Self {
        WebhookClient { sandbox: Some(sandbox), ..Self::new(dialer) }
    }

    /// The plan that this client belongs to, if any.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        self.sandbox.as_deref()
    }

    /// Closes the connections to webhooks that are no longer called.
    pub fn close_idle(&self) {
        self.pool.close_idle();
    }

    /// POSTs a JSON body and returns the JSON response. After `timeout`, the error is `context deadline exceeded`.
    pub async fn call(
        &self,
        target: &Target,
        body: &Value,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let bytes = self.fetch(target, Some(&body.to_string().into()), timeout).await?;
        serde_json::from_slice(&bytes).map_err(|_| CallError::Failed {
            method: "Post",
            url: target.url(Some(timeout)),
            why: "the response is not valid JSON".into(),
        })
    }

    /// POSTs a JSON body, or sends a GET if there is none, and returns the response body.
    pub async fn fetch(
        &self,
        target: &Target,
        body: Option<&Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        fairness::release_seat();
        let _pending = self.sandbox().map(Sandbox::pending_call);
        let method = if body.is_some() { "Post" } else { "Get" };
        let failed =
            |why| CallError::Failed { method, url: target.url(body.and(Some(timeout))), why };
        let destination = destination(target);
        let work = async {
            // Boxed, because otherwise every future that might call a webhook would always reserve space for this one.
            let response = Box::pin(self.send(destination, target, body, timeout))
                .await
                .map_err(|error| failed(format!("{error:#}")))?;
            let (head, incoming) = response.into_parts();
            let bytes = Limited::new(incoming, MAX_RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|e| failed(format!("failed to read the response: {e}")))?
                .to_bytes();
            if head.status.is_success() {
                Ok(bytes)
            } else {
                Err(status_error(head.status, &bytes))
            }
        };
        let work = self.pool.evict_unless_completed(destination, work);
        match tokio::time::timeout(timeout, work).await {
            Ok(result) => result,
            Err(_) => Err(failed("context deadline exceeded".into())),
        }
    }

    /// Sends on a pooled connection, or on a new one if there is none or it fails.
    async fn send(
        &self,
        destination: Destination,
        target: &Target,
        body: Option<&Bytes>,
        timeout: Duration,
    ) -> Result<http::Response<Incoming>> {
        let place = match &target.at {
            Location::Host(host, port) => Ok(Backend::Host(host.clone(), *port)),
            Location::Service { namespace, name, port } => {
                self.dialer.resolve(namespace, name, *port)
            }
        };
        // If no endpoint is ready, a terminating one may still serve its open connection.
        let is_replaced = |address| match &place {
            Ok(Backend::Endpoints(ready)) => ready.iter().all(|e| e.address() != address),
            _ => false,
        };
        let request = |absolute| request(target, body, timeout, absolute);
        if let Some(connection) = self.pool.take(destination, is_replaced)
            && let Ok(response) = self.exchange(destination, connection, request).await
        {
            return Ok(response);
        }
        let connection = self.connect(target, place?).await?;
        if let Some(shared) = connection.share() {
            self.pool.put(destination, shared);
        }
        Ok(self.exchange(destination, connection, request).await?)
    }

    /// `request` builds the request, with an absolute URI if its argument is true.
    async fn exchange(
        &self,
        destination: Destination,
        mut connection: Connection,
        request: impl Fn(bool) -> Request<Full<Bytes>>,
    ) -> Result<http::Response<Incoming>, hyper::Error> {
        match &mut connection.sender {
            Sender::Http2(sender) => {
                sender.ready().await?;
                let mut request = request(true);
                request.headers_mut().remove(header::HOST);
                sender.send_request(request).await
            }
            Sender::Http1(sender) => {
                sender.ready().await?;
                let mut request = request(connection.forwarder.is_some());
                if let Some(proxy) = &connection.forwarder {
                    proxy.authorize(request.headers_mut());
                }
                let response = sender.send_request(request).await?;
                self.pool.put(destination, connection);
                Ok(response)
            }
        }
    }

    async fn connect(&self, target: &Target, place: Backend) -> Result<Connection> {
        let url: http::Uri = target.url(None).parse()?;
        let proxy = match &target.at {
            Location::Host(host, _) => {
                let proxy = Proxy::from_environment(&url)?;
                if proxy.is_some() && self.dialer.is_in_cluster(host) { None } else { proxy }
            }
            Location::Service { .. } => None,
        };
        let (mut stream, endpoint): (Stream, _) = match &proxy {
            Some(proxy) => (
                Box::new(
                    proxy::connect(&url, Some(proxy)).await.map_err(anyhow::Error::from_boxed)?,
                ),
                None,
            ),
            None => self.dialer.connect(place).await?,
        };
        let mut is_http2 = false;
        if target.tls {
            let host = target.authority().0.trim_matches(['[', ']']).to_owned();
            let name = ServerName::try_from(host)?;
            let connector = TlsConnector::from(target.tls_config()?);
            let tls = connector
                .connect(name, stream)
                .await
                .map_err(|e| anyhow!(tls_error_message(&e)))?;
            is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
            stream = Box::new(tls);
        }
        let sender = Sender::handshake(stream, is_http2).await?;
        Ok(Connection { sender, endpoint, forwarder: proxy.filter(|proxy| proxy.forwards(&url)) })
    }
}

/// Formats a TLS handshake error as Go does, because users search for that text.
pub fn tls_error_message(error: &std::io::Error) -> String {
    use rustls::CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForNameContext, UnknownIssuer,
    };
    let why = match Cause::of(error) {
        Some(Cause::Certificate(invalid)) => match invalid {
            // `BadSignature` occurs if another CA has the same name.
            UnknownIssuer | BadSignature => "certificate signed by unknown authority".into(),
            Expired | ExpiredContext { .. } => "certificate has expired or is not yet valid".into(),
            NotValidForNameContext { expected, presented } => {
                // The names are formatted as `DnsName("a")`.
                let bare = |name: &String| name.split('"').nth(1).unwrap_or(name).to_owned();
                let names: Vec<String> = presented.iter().map(bare).collect();
                format!("certificate is valid for {}, not {}", names.join(", "), expected.to_str())
            }
            _ => return format!("tls: {error}"),
        },
        _ => return format!("tls: {error}"),
    };
    format!("tls: failed to verify certificate: x509: {why}")
}

/// A client configuration that trusts these CAs, or the system CAs if none are given, and presents `own` as its
/// certificate.
///
/// # Errors
///
/// If the PEM contains no usable certificate.
pub fn tls_config(ca_pem: &[u8], client_pair: Option<&Pair>) -> Result<Arc<ClientConfig>> {
    let verifier =
        if ca_pem.is_empty() { Ok(Verifier::system()) } else { Verifier::from_pem(ca_pem) };
    let builder = tls::client(verifier.context("unable to load root certificates")?);
    let mut config = match client_pair {
        None => builder.with_no_client_auth(),
        Some(Pair { certificate, key }) => builder
            .with_client_cert_resolver(tls::identity(certificate.as_bytes(), key.as_bytes())?),
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The pool key of a target: its address, client certificate and trusted CAs.
fn destination(target: &Target) -> Destination {
    let (host, port) = target.authority();
    let sort = matches!(target.at, Location::Service { .. });
    let mut hash = Sha256::new();
    let client_pair = &target.credentials.certificate;
    hash.update(format!("{sort} {} {host} {port} {client_pair:?} ", target.tls));
    hash.update(&target.ca_bundle);
    hash.finalize().into()
}

fn request(
    target: &Target,
    body: Option<&Bytes>,
    timeout: Duration,
    absolute: bool,
) -> Request<Full<Bytes>> {
    let (host, port) = target.authority();
    let timeout = body.and(Some(timeout));
    let uri = if absolute { target.url(timeout) } else { target.path_with(timeout) };
    let mut request = Request::new(Full::new(body.cloned().unwrap_or_default()));
    *request.method_mut() = if body.is_some() { Method::POST } else { Method::GET };
    // The URI is built from a parsed URL or from validated names, so it always parses.
    *request.uri_mut() = uri.parse().unwrap_or_default();
    let headers = request.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, "application/json"),
        (header::ACCEPT, "application/json, */*"),
        (header::USER_AGENT, "rkube-apiserver-admission"),
    ] {
        headers.insert(name, http::HeaderValue::from_static(value));
    }
    let token = &target.credentials.token;
    if !token.is_empty()
        && let Ok(mut value) = http::HeaderValue::from_str(&format!("Bearer {token}"))
    {
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
    if let Ok(value) = http::HeaderValue::from_str(&format!("{host}:{port}")) {
        headers.insert(header::HOST, value);
    }
    request
}

fn status_error(status: StatusCode, bytes: &[u8]) -> CallError {
    let value: Option<Value> = serde_json::from_slice(bytes).ok();
    let reported = value.as_ref().and_then(|v| v["message"].as_str()).map(str::to_owned);
    let message = reported.unwrap_or_else(|| match status {
        StatusCode::NOT_FOUND => "the server could not find the requested resource".into(),
        StatusCode::INTERNAL_SERVER_ERROR => {
            let text: String = String::from_utf8_lossy(bytes).chars().take(2048).collect();
            format!("an error on the server ({text:?}) has prevented the request from succeeding")
        }
        StatusCode::SERVICE_UNAVAILABLE => {
            "the server is currently unable to handle the request".into()
        }
        other => format!(
            "the server responded with the status code {} but did not return more information",
            other.as_u16()
        ),
    });
    CallError::Status { code: status.as_u16(), message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn client_config_is_parsed_into_a_target() {
        let service = json!({"service": {"namespace": "ns", "name": "svc", "path": "/a"}});
        let target = Target::parse(&service).unwrap();
        assert_eq!(target.authority(), ("svc.ns.svc".to_owned(), 443));
        assert_eq!(
            target.url(Some(Duration::from_millis(1500))),
            "https://svc.ns.svc:443/a?timeout=2s"
        );
        let url = Target::parse(&json!({"url": "https://h:8443/x"})).unwrap();
        assert_eq!(url.authority(), ("h".to_owned(), 8443));
        assert!(Target::parse(&json!({})).is_err());
        assert!(Target::parse(&json!({"url": "https://h/", "caBundle": "!"})).is_err());
        assert!(tls_config(b"nonsense", None).is_err());
    }
}
