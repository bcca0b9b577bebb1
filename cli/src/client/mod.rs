//! Requests to the API server over any `kube::Client`, with kubectl's messages for connection errors.

mod config;
mod follow;
mod unreachable;
mod watch;

use crate::error::{Error, Result, Status};
use crate::flags::GlobalFlags;
use crate::io::Io;
use crate::kubeconfig::Kubeconfig;
use bytes::Bytes;
use config::{in_cluster, kube_config};
use futures::{Stream, StreamExt};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use kube::client::Body;
use rkube_api::extensions::fence::{self, Fence};
use rkube_api::release::{self, Release};
use rkube_client::{COMMAND_PING_TIMEOUT, Endpoints, Protocol, Route, chain, members};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use watch::is_gone;

pub use rkube_api::uri::escape;

/// The connect timeout when there are other servers to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The `Accept` header for plain JSON.
pub const JSON: &str = "application/json";
/// The `Accept` header for a table, with JSON as the fallback for servers without tables.
pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";

const CONNECTION_REFUSED_ADVICE: &str =
    "No server is listening there. Check the port, or start the cluster with `rkube up`.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    /// RFC 6902
    Json,
    /// RFC 7386
    Merge,
    /// Strategic merge patch
    Strategic,
    /// Server-side apply
    Apply,
}

impl PatchType {
    fn content_type(self) -> &'static str {
        match self {
            PatchType::Json => "application/json-patch+json",
            PatchType::Merge => "application/merge-patch+json",
            PatchType::Strategic => "application/strategic-merge-patch+json",
            PatchType::Apply => "application/apply-patch+yaml",
        }
    }
}

/// A client for one API server, or for several of one cluster.
#[derive(Clone)]
pub struct Http {
    /// Uses HTTP/2 with pings where the server supports it.
    servers: Endpoints,
    /// Uses HTTP/1.1, which upgrades require. Created on first use, because that may run a credential plugin.
    upgrades: Endpoints,
    io: Io,
    /// The server's URL, such as `https://127.0.0.1:6443`.
    pub server: String,
    /// The hint that is appended to a "connection refused" error.
    advice: String,
    verbosity: u8,
    timeout: Option<Duration>,
    /// See [`Http::with_path_prefix`].
    prefix: String,
    /// See [`Http::with_fence`].
    fence: Option<Fence>,
}

impl Http {
    /// Wraps an existing client.
    pub fn new(client: kube::Client, io: Io, server: &str) -> Self {
        let servers: Endpoints = client.into();
        let upgrades = servers.clone();
        let server = server.to_owned();
        let advice = CONNECTION_REFUSED_ADVICE.to_owned();
        Http {
            servers,
            upgrades,
            io,
            server,
            advice,
            verbosity: 0,
            timeout: None,
            prefix: String::new(),
            fence: None,
        }
    }

    /// Creates a client from the kubeconfig and the flags.
    pub async fn connect(config: &Kubeconfig, flags: &GlobalFlags, io: Io) -> Result<Self> {
        let chosen = config.choose(flags)?;
        let configured = chosen.cluster["server"].as_str().is_some_and(|s| !s.is_empty());
        if !configured && !in_cluster() {
            config.must_exist()?;
        }
        let advice =
            if configured { CONNECTION_REFUSED_ADVICE.to_owned() } else { config.advice() };
        let mut kube_config = kube_config(&chosen, flags, configured).await?;
        let server = kube_config.cluster_url.to_string().trim_end_matches('/').to_owned();
        // An explicit `--server` disables failover to other members.
        let others = if flags.server.is_some() { Vec::new() } else { members(&chosen.cluster) };
        if !others.is_empty() {
            kube_config.connect_timeout = Some(CONNECT_TIMEOUT);
        }
        let mut urls = vec![server.clone()];
        for other in others {
            other.parse::<http::Uri>().map_err(|e| {
                Error::msg(format!(
                    "the kubeconfig lists the member {other:?}, which is not a valid URL: {e}"
                ))
            })?;
            urls.push(other.trim_end_matches('/').to_owned());
        }
        // kube would retry for minutes and could repeat a write that was already executed. A user wants to see the
        // error instead.
        kube_config.default_retry = false;
        let route = if !configured && in_cluster() { Route::Internal } else { Route::External };
        let client_by = |protocol: Protocol| {
            let config = kube_config.clone();
            move |url: &str| {
                let mut config = config.clone();
                let bad = |e: http::uri::InvalidUri| kube::Error::Service(e.into());
                config.cluster_url = url.parse().map_err(bad)?;
                rkube_client::connect(config, route, protocol)
            }
        };
        let http2 = Protocol::Http2 { ping_timeout: COMMAND_PING_TIMEOUT };
        let servers = Endpoints::with_factory(&urls, client_by(http2)).map_err(|e| {
            Error::msg(format!("failed to create a client for {server}: {}", chain(&e)))
        })?;
        let upgrades = Endpoints::lazy(&urls, client_by(Protocol::Http1));
        let timeout = request_timeout(flags)?;
        let verbosity = flags.verbosity;
        let prefix = String::new();
        Ok(Http { servers, upgrades, io, server, advice, verbosity, timeout, prefix, fence: None })
    }

    /// Returns a client that sends the requests for `/api` and `/apis` to another view of the cluster: a time in the
    /// past, or the copy of a plan. The prefix replaces an earlier one.
    pub fn with_path_prefix(&self, prefix: &str) -> Self {
        Http { prefix: prefix.to_owned(), ..self.clone() }
    }

    /// Returns a client whose writes of objects take effect only while it holds a Lease.
    pub fn with_fence(&self, fence: Option<Fence>) -> Self {
        Http { fence, ..self.clone() }
    }

    /// Whether requests go to the past or to the copy of a plan.
    pub fn has_path_prefix(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Returns a client that prints the server's warnings to other streams.
    pub fn with_io(&self, io: Io) -> Self {
        Http { io, ..self.clone() }
    }

    fn prefixed(&self, mut request: Request<Body>) -> Result<Request<Body>> {
        let root = request.uri().path().split('/').nth(1);
        if !self.prefix.is_empty() && matches!(root, Some("api" | "apis")) {
            let uri = format!("{}{}", self.prefix, request.uri());
            *request.uri_mut() =
                uri.parse().map_err(|e| Error::msg(format!("invalid request {uri:?}: {e}")))?;
        }
        Ok(request)
    }

    /// The underlying client, for exec and port-forward. It does not use the path prefix.
    pub fn kube(&self) -> kube::Client {
        self.upgrades.client()
    }

    /// Sends one request. A response with an error status becomes an error.
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let request = self.prefixed(request)?;
        let what = format!("{} {}{}", request.method(), self.server, request.uri());
        let response = self.servers.send(request).await.map_err(|e| self.unreachable(&e))?;
        if self.verbosity >= 6 {
            self.io.note(format!("{what} {}", response.status()));
        }
        for warning in response.headers().get_all("warning") {
            if let Some(text) = warning_text(&String::from_utf8_lossy(warning.as_bytes())) {
                self.io.warn(&text);
            }
        }
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status().as_u16();
        let body = response.into_body().collect_bytes().await.map_err(|e| self.unreachable(&e))?;
        Err(Error::Status(Box::new(Status::parse(code, &body))))
    }

    /// Forwards a request and returns the response unchanged, even with an error status.
    pub async fn forward(&self, request: Request<Body>) -> Result<Response<Body>> {
        self.servers.send(self.prefixed(request)?).await.map_err(|e| self.unreachable(&e))
    }

    /// Forwards a request for an upgrade, over HTTP/1.1.
    pub async fn forward_upgrade(&self, request: Request<Body>) -> Result<Response<Body>> {
        self.upgrades.send(self.prefixed(request)?).await.map_err(|e| self.unreachable(&e))
    }

    /// Sends one request and returns the body of the response.
    pub async fn bytes(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<Bytes> {
        if self.verbosity >= 8 && !body.is_empty() {
            self.io.note(format!("Request Body: {}", String::from_utf8_lossy(&body)));
        }
        let mut request = Request::builder().method(method).uri(path).header("accept", accept);
        if !body.is_empty() {
            request = request.header("content-type", content_type);
        }
        if let Some(fence) = &self.fence {
            request = request.header(fence::HEADER, fence.to_string());
        }
        let request = request
            .body(Body::from(body))
            .map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
        let work = async {
            let response = self.send(request).await?;
            response.into_body().collect_bytes().await.map_err(|e| self.unreachable(&e))
        };
        // Unboxed, this large future would be a part of every command's.
        let response = self.within_timeout(Box::pin(work)).await?;
        if self.verbosity >= 8 {
            self.io.note(format!("Response Body: {}", String::from_utf8_lossy(&response)));
        }
        Ok(response)
    }

    /// Limits the duration of a request to `--request-timeout`.
    pub async fn within_timeout<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(limit) = self.timeout else { return request.await };
        tokio::time::timeout(limit, request).await.map_err(|_| {
            Error::Unreachable(format!(
                "Unable to connect to the server: no response from {} within {limit:?} (--request-timeout)",
                self.server
            ))
        })?
    }

    async fn value(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<Value> {
        let bytes = self.bytes(method, path, accept, content_type, body).await?;
        serde_json::from_slice(&bytes).map_err(|e| {
            Error::msg(format!(
                "the server at {} returned a response that is not JSON: {e}",
                self.server
            ))
        })
    }

    /// Sends a GET request for JSON.
    pub async fn get(&self, path: &str) -> Result<Value> {
        self.value(Method::GET, path, JSON, JSON, Vec::new()).await
    }

    /// Gets an object and decodes it.
    pub async fn get_typed<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let body = self.bytes(Method::GET, path, JSON, JSON, Vec::new()).await?;
        serde_json::from_slice(&body)
            .map_err(|e| Error::msg(format!("failed to decode {path}: {e}")))
    }

    /// Lists all nodes.
    pub async fn nodes(&self) -> Result<Vec<Node>> {
        self.nodes_at("/api/v1/nodes").await
    }

    pub(crate) async fn nodes_at(&self, path: &str) -> Result<Vec<Node>> {
        #[derive(serde::Deserialize)]
        struct List {
            items: Vec<Node>,
        }
        Ok(self.get_typed::<List>(path).await?.items)
    }

    /// Sends a GET request with the given `Accept` header.
    pub async fn get_as(&self, path: &str, accept: &str) -> Result<Value> {
        self.value(Method::GET, path, accept, JSON, Vec::new()).await
    }

    /// Sends an object in a POST request.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.value(Method::POST, path, JSON, JSON, body.to_string().into_bytes()).await
    }

    /// Creates an object from a manifest. The output of `get` has a resource version, which the server would reject.
    pub async fn create(&self, path: &str, mut object: Value) -> Result<Value> {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
        self.post(path, &object).await
    }

    /// Sends an object in a PUT request.
    pub async fn put(&self, path: &str, body: &Value) -> Result<Value> {
        self.value(Method::PUT, path, JSON, JSON, body.to_string().into_bytes()).await
    }

    /// Sends a PATCH request.
    pub async fn patch(&self, path: &str, kind: PatchType, body: &Value) -> Result<Value> {
        self.value(Method::PATCH, path, JSON, kind.content_type(), body.to_string().into_bytes())
            .await
    }

    /// Sends a DELETE request with `DeleteOptions`.
    pub async fn delete(&self, path: &str, options: &Value) -> Result<Value> {
        self.value(Method::DELETE, path, JSON, JSON, options.to_string().into_bytes()).await
    }

    /// GET with a streamed body, such as a log.
    pub async fn stream(&self, path: &str) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
        let request = Request::get(path)
            .header("accept", "*/*")
            .body(Body::empty())
            .map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
        let response = self.send(request).await?;
        let this = self.clone();
        Ok(response
            .into_body()
            .into_data_stream()
            .map(move |piece| piece.map_err(|e| this.connection_lost(&e))))
    }

    /// The SelfSubjectReview of the client's user.
    pub async fn review_self(&self) -> Result<Value> {
        let review = serde_json::json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        self.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &review).await
    }

    /// The name under which the server knows the client's user.
    pub async fn user_name(&self) -> Result<String> {
        let review = self.review_self().await?;
        Ok(rkube_api::object::owned_text(&review["status"]["userInfo"]["username"]))
    }

    /// Fails if the server runs a release before `required`. `operation` is the subject of the error's sentence.
    pub async fn require_release(&self, required: Release, operation: &str) -> Result<()> {
        let version = self.get("/version").await?;
        let release = version["gitVersion"].as_str().and_then(Release::of_kubelet);
        let server = release::Machine { name: format!("the server {}", self.server), release };
        release::require(required, operation, [server]).map_err(Error::from)
    }

    /// The cause of an interrupted stream. A server closes the connections of a user who has been revoked.
    pub async fn explain_interruption(&self, connection_error: Error) -> Error {
        match tokio::time::timeout(CONNECT_TIMEOUT, self.get("/version")).await {
            Ok(Err(error)) if error.is_unauthorized() => error,
            _ => connection_error,
        }
    }

    /// A watch, with one value per event. An `ERROR` event becomes an error.
    pub async fn watch(
        &self,
        path: &str,
        accept: &str,
    ) -> Result<impl Stream<Item = Result<Value>> + use<>> {
        let request = Request::get(path)
            .header("accept", accept)
            .body(Body::empty())
            .map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
        let response = match self.send(request).await {
            // Some servers report an expired revision as an HTTP error, others in an event.
            Err(e) if is_gone(&e) => {
                return Ok(futures::stream::once(std::future::ready(Err(e))).left_stream());
            }
            response => response?,
        };
        let pieces = response.into_body().into_data_stream();
        let this = self.clone();
        let reader = tokio_util::io::StreamReader::new(
            pieces.map(|piece| piece.map_err(std::io::Error::other)),
        );
        let lines =
            tokio_util::codec::FramedRead::new(reader, tokio_util::codec::LinesCodec::new());
        Ok(lines
            .map(move |line| {
                let line = line.map_err(|e| this.connection_lost(&e))?;
                let event: Value = serde_json::from_str(&line).map_err(|e| {
                    Error::msg(format!("unable to decode an event from the watch stream: {e}"))
                })?;
                if event["type"] == "ERROR" {
                    return Err(Error::Status(Box::new(Status::from_value(&event["object"], 500))));
                }
                Ok(event)
            })
            .right_stream())
    }

    /// Upgrades a connection to another protocol.
    pub async fn upgrade(
        &self,
        path: &str,
        upgrade: &str,
        stream_protocol: &str,
    ) -> Result<TokioIo<hyper::upgrade::Upgraded>> {
        let request = Request::post(path)
            .header("connection", "Upgrade")
            .header("upgrade", upgrade)
            .header("x-stream-protocol-version", stream_protocol)
            .body(Body::empty())
            .map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
        let response = self.forward_upgrade(request).await?;
        if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
            let code = response.status();
            let body =
                response.into_body().collect_bytes().await.map_err(|e| self.unreachable(&e))?;
            return Err(upgrade_error(code, &body));
        }
        let upgraded = hyper::upgrade::on(response)
            .await
            .map_err(|e| Error::msg(format!("unable to upgrade connection: {}", chain(&e))))?;
        Ok(TokioIo::new(upgraded))
    }

    fn connection_lost(&self, e: &(dyn std::error::Error + 'static)) -> Error {
        Error::Unreachable(format!(
            "the connection to the server {} was lost: {}",
            self.server,
            chain(e)
        ))
    }
}

/// The error for a failed upgrade, from an API server's `Status` or a kubelet's plain text.
fn upgrade_error(code: http::StatusCode, body: &[u8]) -> Error {
    let status = Status::parse(code.as_u16(), body);
    if status.is_status_object {
        return Error::Status(Box::new(status));
    }
    let text = String::from_utf8_lossy(body);
    let why = match text.trim() {
        "" => code.to_string(),
        why => why.to_owned(),
    };
    Error::msg(format!("unable to upgrade connection: {why}"))
}

/// Extracts the text from a `Warning` header of the form `299 - "text"`.
fn warning_text(header: &str) -> Option<String> {
    let quoted = header.split_once('"')?.1.rsplit_once('"')?.0;
    Some(quoted.replace("\\\"", "\"").replace("\\\\", "\\"))
}

/// The per-request timeout, if one is set.
pub fn request_timeout(flags: &GlobalFlags) -> Result<Option<Duration>> {
    let Some(text) = flags.request_timeout.as_deref().filter(|t| *t != "0") else {
        return Ok(None);
    };
    let seconds = text.parse::<u64>().map(Duration::from_secs).ok();
    let parsed = seconds.or_else(|| crate::duration::parse(text));
    match parsed {
        Some(d) if d.is_zero() => Ok(None),
        Some(d) => Ok(Some(d)),
        None => Err(Error::msg(format!(
            "Invalid timeout value {text:?}. Timeout must be a single integer in seconds, or an integer followed by a corresponding time unit (e.g. 1s | 2m | 3h)"
        ))),
    }
}

/// Builds an escaped query string with its leading `?`, or an empty string if there are no pairs.
pub fn query(pairs: &[(&str, String)]) -> String {
    if pairs.is_empty() {
        return String::new();
    }
    let parts: Vec<String> = pairs.iter().map(|(k, v)| format!("{k}={}", escape(v))).collect();
    format!("?{}", parts.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn queries_are_escaped() {
        let pairs = [("labelSelector", "a=b,c in (d)".to_owned()), ("limit", "5".to_owned())];
        assert_eq!(query(&pairs), "?labelSelector=a%3Db%2Cc%20in%20%28d%29&limit=5");
        assert_eq!(query(&[]), "");
    }

    #[test]
    fn rejected_upgrade_reports_the_cause() {
        let error_for = |code: u16, body: &str| {
            let code = http::StatusCode::from_u16(code).unwrap();
            upgrade_error(code, body.as_bytes()).to_string()
        };
        let status = |reason: &str, message: &str| {
            json!({"kind": "Status", "reason": reason, "message": message}).to_string()
        };
        // The expected messages are those of kubectl 1.33.
        for (code, body, shown) in [
            (
                404,
                "container not found (\"c\")\n".to_owned(),
                "error: unable to upgrade connection: container not found (\"c\")",
            ),
            (
                400,
                status("BadRequest", "pod p does not have a host assigned"),
                "Error from server (BadRequest): pod p does not have a host assigned",
            ),
            (
                401,
                status("Unauthorized", "Unauthorized"),
                "error: You must be logged in to the server (Unauthorized)",
            ),
            (500, status("", "m"), "Error from server: m"),
        ] {
            assert_eq!(error_for(code, &body), shown);
        }
        let shown = error_for(502, "");
        assert_eq!(shown, "error: unable to upgrade connection: 502 Bad Gateway");
    }

    #[tokio::test]
    async fn path_prefix_applies_only_to_the_resource_api() {
        let echo = async |request: Request<Body>| {
            Response::builder()
                .body(Body::from(json!(request.uri().to_string()).to_string().into_bytes()))
        };
        let client = kube::Client::new(tower::service_fn(echo), "default");
        let http = Http::new(client, Io::memory("").0, "https://h").with_path_prefix("/copy");
        for (path, sent) in [
            ("/api", "/copy/api"),
            ("/apis/apps/v1/deployments?limit=5", "/copy/apis/apps/v1/deployments?limit=5"),
            ("/version", "/version"),
        ] {
            assert_eq!(http.get(path).await.unwrap(), sent);
        }
    }

    #[test]
    fn warning_header_is_unquoted() {
        let text = warning_text(r#"299 - "unknown field \"spec.x\"""#);
        assert_eq!(text.as_deref(), Some("unknown field \"spec.x\""));
    }
}
