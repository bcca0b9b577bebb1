//! The test harness: an API server on a free port with a temporary directory, and a TLS client.

pub mod kubelet;

pub use rkube_testing::hooks::{self, roots};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rkube_apiserver::pki::Pair;
use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
use rkube_controller::{ControllersConfig, Parts};
use rkube_runtime::{Caches, Metrics, SystemClock, Tasks, TermScope};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A running API server.
pub struct Harness {
    pub server: Arc<ApiServer>,
    pub address: SocketAddr,
    pub dir: tempfile::TempDir,
    pub shutdown: CancellationToken,
    serving: JoinHandle<()>,
}

impl Harness {
    pub async fn start() -> Self {
        Self::with(|_| {}).await
    }

    pub async fn with(change: impl FnOnce(&mut ApiServerConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind((IpAddr::from([127, 0, 0, 1]), 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut config = ApiServerConfig::new(dir.path());
        config.secure_port = address.port();
        config.advertise_address = IpAddr::from([192, 0, 2, 1]);
        change(&mut config);
        let server = ApiServer::start(config).await.unwrap();
        let shutdown = CancellationToken::new();
        let serve = Arc::clone(&server);
        let stop = shutdown.clone();
        let serving = tokio::spawn(async move { serve.serve(listener, stop).await });
        Harness { server, address, dir, shutdown, serving }
    }

    /// Starts a server and the named controllers.
    pub async fn with_controllers(names: &[&str]) -> Self {
        let harness = Self::start().await;
        let identity = Identity::component("system:kube-controller-manager");
        let client = kube::Client::new(harness.server.local(identity), "default");
        let parts = Parts {
            config: ControllersConfig {
                controllers: names.iter().map(|name| (*name).to_owned()).collect(),
                ..ControllersConfig::default()
            },
            scope: Arc::new(TermScope::new(harness.server.terms())),
            tasks: Tasks::default(),
            metrics: Metrics::default(),
            clock: Arc::new(SystemClock),
            authority: Some(harness.server.authority()),
            timers: None,
        };
        let caches = Caches::new(client.clone());
        tokio::spawn(rkube_controller::run(client, caches, parts, harness.shutdown.clone()));
        harness
    }

    /// Stops the server, closes the store and returns the data directory.
    pub async fn stop(self) -> tempfile::TempDir {
        self.shutdown.cancel();
        self.serving.await.unwrap();
        self.server.shutdown().await;
        self.dir
    }

    pub fn admin(&self) -> Client {
        self.client(Some(self.server.pki().admin.pair()))
    }

    pub fn anonymous(&self) -> Client {
        self.client(None)
    }

    pub fn user(&self, name: &str, group: Option<&str>) -> Client {
        let now = std::time::SystemTime::now();
        self.client(Some(self.server.pki().issue_client(name, group, now).unwrap()))
    }

    pub fn node(&self, name: &str) -> Client {
        self.user(&format!("system:node:{name}"), Some("system:nodes"))
    }

    pub fn client(&self, pair: Option<Pair>) -> Client {
        Client::new(self.address, &self.server.ca_pem(), pair)
    }
}

/// A client with or without a certificate. It opens a new connection for every request.
#[derive(Clone)]
pub struct Client {
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
}

/// A response with its complete body.
#[derive(Debug)]
pub struct ApiResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub bytes: Bytes,
}

impl ApiResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes)
            .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&self.bytes)))
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }

    #[track_caller]
    pub fn expect(self, code: u16) -> Value {
        assert_eq!(self.status.as_u16(), code, "{}", self.text());
        self.json()
    }

    /// Asserts that the response is a `Status` with this code and reason, and returns its message.
    #[track_caller]
    pub fn rejected(self, code: u16, reason: &str) -> String {
        let value = self.expect(code);
        assert_eq!(value["kind"], "Status", "{value}");
        assert_eq!(value["reason"], reason, "{value}");
        value["message"].as_str().unwrap_or("").to_owned()
    }
}

impl Client {
    pub fn new(address: SocketAddr, ca_pem: &str, pair: Option<Pair>) -> Self {
        let provider = rkube_transport::crypto::provider();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots(ca_pem));
        let mut config = match pair {
            Some(pair) => {
                let (chain, key) = pair.der().unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Client::with(address, Arc::new(config))
    }

    /// Creates a client with a custom TLS configuration.
    pub fn with(address: SocketAddr, tls: Arc<rustls::ClientConfig>) -> Self {
        Client { address, tls }
    }

    /// Opens a connection that stays open between requests.
    pub async fn open(&self) -> Result<http1::SendRequest<Full<Bytes>>, String> {
        let stream = TcpStream::connect(self.address).await.map_err(|e| e.to_string())?;
        let name = ServerName::try_from("localhost").unwrap();
        let stream = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls))
            .connect(name, stream)
            .await
            .map_err(|e| e.to_string())?;
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }

    pub async fn try_send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<http::Response<Incoming>, String> {
        let mut sender = self.open().await?;
        let mut request = Request::builder().method(method).uri(path).header("host", "localhost");
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let request = request.body(Full::new(body.into())).unwrap();
        sender.send_request(request).await.map_err(|e| e.to_string())
    }

    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> ApiResponse {
        let response = self.try_send(method, path, headers, body).await.unwrap();
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        ApiResponse { status: head.status, headers: head.headers, bytes }
    }

    pub async fn get(&self, path: &str) -> ApiResponse {
        self.send(Method::GET, path, &[], "").await
    }

    pub async fn post(&self, path: &str, value: &Value) -> ApiResponse {
        self.send(Method::POST, path, &[("content-type", "application/json")], value.to_string())
            .await
    }

    pub async fn put(&self, path: &str, value: &Value) -> ApiResponse {
        self.send(Method::PUT, path, &[("content-type", "application/json")], value.to_string())
            .await
    }

    pub async fn patch(&self, path: &str, content_type: &str, body: &Value) -> ApiResponse {
        self.send(Method::PATCH, path, &[("content-type", content_type)], body.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> ApiResponse {
        self.send(Method::DELETE, path, &[], "").await
    }

    /// Lists a collection after every watch event until `holds` is true, and returns the items.
    pub async fn until(&self, path: &str, holds: impl Fn(&[Value]) -> bool) -> Vec<Value> {
        let mut watch = self.watch(&format!("{path}?watch=1&resourceVersion=0"), "*/*").await;
        loop {
            let list = self.get(path).await.expect(200);
            let items = list["items"].as_array().cloned().unwrap_or_default();
            if holds(&items) {
                return items;
            }
            watch.next().await.expect("an event");
        }
    }

    pub async fn watch(&self, path: &str, accept: &str) -> Events {
        let response = self.try_send(Method::GET, path, &[("accept", accept)], "").await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        Events { body: response.into_body(), rest: Vec::new() }
    }
}

/// The events of a watch.
pub struct Events {
    body: Incoming,
    rest: Vec<u8>,
}

impl Events {
    /// The next event; None at the end of the stream.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.rest.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.rest.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            let frame = tokio::time::timeout(Duration::from_secs(20), self.body.frame())
                .await
                .expect("an event within 20 s")?;
            self.rest.extend_from_slice(&frame.unwrap().into_data().unwrap());
        }
    }

    /// Returns the type and the object name of the next event.
    pub async fn step(&mut self) -> (String, String) {
        let event = self.next().await.expect("an event");
        let text = |v: &Value| v.as_str().unwrap_or("").to_owned();
        (text(&event["type"]), text(&event["object"]["metadata"]["name"]))
    }
}

/// Awaits `work` with a timeout, so that a test fails rather than hangs.
pub async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), work).await.expect("completion within a minute")
}

pub fn config_map(name: &str) -> Value {
    serde_json::json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "1"},
    })
}

pub fn pod(name: &str) -> Value {
    serde_json::json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "image": "a:1"}]},
    })
}

pub fn deployment(name: &str) -> Value {
    let labels = serde_json::json!({"app": name});
    serde_json::json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "c", "image": "a:1"}]}}},
    })
}

/// A Node with an address.
pub fn node(name: &str) -> Value {
    serde_json::json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
        "status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]},
    })
}

pub const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
