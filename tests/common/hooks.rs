//! A mock HTTPS webhook server with a self-signed certificate.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

/// Returns the response to a request, or `None` to never respond.
type Handler = Arc<dyn Fn(Request<Bytes>) -> Option<Response<Full<Bytes>>> + Send + Sync>;

/// A server that stops when dropped.
pub struct HookServer {
    address: std::net::SocketAddr,
    pub ca_pem: String,
    seen: Arc<Mutex<Vec<Value>>>,
    /// The number of accepted connections.
    pub connections: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl HookServer {
    /// Starts a webhook that responds to reviews with `handler`.
    pub async fn start(handler: impl Fn(Value) -> Value + Send + Sync + 'static) -> Self {
        Self::with(None, reviewing(handler)).await
    }

    /// Starts a webhook that never responds.
    pub async fn slow() -> Self {
        Self::with(None, Arc::new(|_| None)).await
    }

    /// Like [`Self::slow`], with a channel that receives a message for each call.
    pub async fn holding() -> (Self, mpsc::UnboundedReceiver<()>) {
        let (call, called) = mpsc::unbounded_channel();
        (Self::with(None, Arc::new(move |_| call.send(()).ok().and(None))).await, called)
    }

    /// Starts a generic server that accepts any client.
    pub async fn public(
        handler: impl Fn(Request<Bytes>) -> Response<Full<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        Self::with(None, Arc::new(move |request| Some(handler(request)))).await
    }

    /// Starts a generic server that requires a client certificate signed by `client_ca`.
    pub async fn serving(
        client_ca: &str,
        handler: impl Fn(Request<Bytes>) -> Response<Full<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        Self::with(Some(client_ca), Arc::new(move |request| Some(handler(request)))).await
    }

    /// Starts a webhook that allows everything. It listens on all addresses and offers one protocol: `h2` or
    /// `http/1.1`.
    pub async fn on_all_addresses(protocol: &str) -> Self {
        let handler = reviewing(|review| allowed(&review, &[]));
        Self::listen("0.0.0.0:0", &[protocol], None, handler).await
    }

    async fn with(client_ca: Option<&str>, handler: Handler) -> Self {
        Self::listen("127.0.0.1:0", &["h2", "http/1.1"], client_ca, handler).await
    }

    async fn listen(
        address: &str,
        protocols: &[&str],
        client_ca: Option<&str>,
        handler: Handler,
    ) -> Self {
        let names = ["localhost", "hook.default.svc", "127.0.0.1"].map(String::from);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let provider = rkube_transport::crypto::provider();
        let builder = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap();
        let builder = match client_ca {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                let roots = Arc::new(roots(pem));
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
        };
        let chain = vec![made.cert.der().clone()];
        let mut config = builder.with_single_cert(chain, PrivateKeyDer::Pkcs8(key)).unwrap();
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let seen = Arc::default();
        let connections = Arc::new(AtomicUsize::new(0));
        let served = serve(
            listener,
            TlsAcceptor::from(Arc::new(config)),
            handler,
            Arc::clone(&seen),
            Arc::clone(&connections),
        );
        let task = AbortOnDropHandle::new(tokio::spawn(served));
        HookServer { address, ca_pem: made.cert.pem(), seen, connections, _task: task }
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn ca_bundle(&self) -> String {
        STANDARD.encode(&self.ca_pem)
    }

    /// A `clientConfig` that points to this server.
    pub fn by_url(&self, path: &str) -> Value {
        json!({"url": format!("https://localhost:{}{path}", self.port()), "caBundle": self.ca_bundle()})
    }

    /// A kubeconfig that points to this server.
    pub fn kubeconfig(&self, user: Value) -> Value {
        json!({
            "clusters": [{"name": "c", "cluster": {"server": self.by_url("/")["url"],
                "certificate-authority-data": self.ca_bundle()}}],
            "users": [{"name": "u", "user": user}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        })
    }

    /// The most recently received review.
    pub fn last(&self) -> Value {
        self.seen.lock().last().cloned().expect("a review")
    }

    /// The last review that matches the predicate.
    pub fn last_where(&self, holds: impl Fn(&Value) -> bool) -> Value {
        let seen = self.seen.lock();
        seen.iter().rev().find(|review| holds(review)).cloned().expect("a review")
    }

    /// The most recently received request for a subresource.
    pub fn last_for(&self, subresource: &str) -> Value {
        let seen = self.seen.lock();
        let found = seen.iter().rev().find(|r| r["request"]["subResource"] == subresource);
        found.expect("a review")["request"].clone()
    }

    pub fn calls(&self) -> usize {
        self.seen.lock().len()
    }
}

fn reviewing(handler: impl Fn(Value) -> Value + Send + Sync + 'static) -> Handler {
    Arc::new(move |request| {
        let review = serde_json::from_slice(request.body()).unwrap();
        Some(Response::new(Full::new(handler(review).to_string().into())))
    })
}

async fn serve(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    handler: Handler,
    seen: Arc<Mutex<Vec<Value>>>,
    connections: Arc<AtomicUsize>,
) {
    let mut tasks = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::SeqCst);
        let acceptor = acceptor.clone();
        let handler = handler.clone();
        let seen = seen.clone();
        tasks.spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else { return };
            let service =
                service_fn(move |request| respond(request, handler.clone(), seen.clone()));
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let _ = builder.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn respond(
    request: Request<Incoming>,
    handler: Handler,
    seen: Arc<Mutex<Vec<Value>>>,
) -> Result<Response<Full<Bytes>>, !> {
    let (parts, body) = request.into_parts();
    // The client disconnected in the middle of the request.
    let Ok(body) = body.collect().await.map(|body| body.to_bytes()) else {
        return Ok(Response::default());
    };
    // Ignore the API server's own writes, which can happen at any time.
    let is_own = |review: &Value| review["request"]["userInfo"]["username"] == "rkube-apiserver";
    if let Some(review) = serde_json::from_slice(&body).ok().filter(|review| !is_own(review)) {
        seen.lock().push(review);
    }
    match handler(Request::from_parts(parts, body)) {
        Some(response) => Ok(response),
        None => std::future::pending().await,
    }
}

/// A root store that trusts only this CA.
pub fn roots(ca_pem: &str) -> rustls::RootCertStore {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).unwrap()).unwrap();
    roots
}

fn response(review: &Value, response: Value) -> Value {
    let mut response = response;
    response["uid"] = review["request"]["uid"].clone();
    json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response})
}

pub fn allowed(review: &Value, warnings: &[&str]) -> Value {
    response(review, json!({"allowed": true, "warnings": warnings}))
}

pub fn denied(review: &Value, status: Value) -> Value {
    response(review, json!({"allowed": false, "status": status}))
}

pub fn patched(review: &Value, patch: &Value) -> Value {
    let patch = STANDARD.encode(patch.to_string());
    response(review, json!({"allowed": true, "patchType": "JSONPatch", "patch": patch}))
}
