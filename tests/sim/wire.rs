//! The simulated network between components and the current API server. It drops requests and responses, delays
//! watches, and records each acknowledged write.

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rkube_apiserver::http::body::{Body, BoxError};
use rkube_apiserver::{ApiServer, Identity};
use serde_json::Value;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::task::TaskTracker;
use tower::Service as _;

/// A write that the API server acknowledged, as given in its response.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub what: String,
    pub kind: String,
    pub uid: String,
    pub revision: u64,
}

/// The current API server and the faults injected on the way to it.
pub struct Wire {
    server: RwLock<Option<Arc<ApiServer>>>,
    faulty: AtomicBool,
    rng: Mutex<StdRng>,
    acknowledged: Mutex<Vec<Acknowledged>>,
}

/// The fault injected into a request, if any.
enum RequestFault {
    Passes,
    IsLate(Duration),
    IsLost,
    LosesResponse,
}

impl Wire {
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Wire {
            server: RwLock::new(None),
            faulty: AtomicBool::new(false),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            acknowledged: Mutex::default(),
        })
    }

    pub fn set_server(&self, server: Option<Arc<ApiServer>>) {
        *self.server.write() = server;
    }

    pub fn set_faulty(&self, faulty: bool) {
        self.faulty.store(faulty, Ordering::SeqCst);
    }

    pub fn acknowledged(&self) -> Vec<Acknowledged> {
        self.acknowledged.lock().clone()
    }

    /// An admin client that is exempt from injected faults, except API server downtime.
    pub fn client(self: &Arc<Self>, user: &str) -> kube::Client {
        let identity = Identity::new(user, [rkube_apiserver::identity::MASTERS.to_owned()]);
        self.link(identity, false, &TaskTracker::new())
    }

    /// A client whose requests are tasks of `tracker`: dropping the caller does not undo them.
    pub fn link(
        self: &Arc<Self>,
        identity: Identity,
        touched: bool,
        tracker: &TaskTracker,
    ) -> kube::Client {
        let link = Link { wire: self.clone(), identity, touched, tracker: tracker.clone() };
        kube::Client::new(link, "default")
    }

    fn fate(&self) -> RequestFault {
        let mut rng = self.rng.lock();
        match rng.random_range(0..100) {
            0..3 => RequestFault::IsLost,
            3..7 => RequestFault::LosesResponse,
            7..15 => RequestFault::IsLate(Duration::from_millis(rng.random_range(0..150))),
            _ => RequestFault::Passes,
        }
    }

    /// Wraps a watch's body so that it stalls occasionally during fault injection.
    fn lagging(self: Arc<Self>, body: Body) -> Body {
        Body::stream(body.into_data_stream().then(move |chunk| {
            let stall = self.stall();
            async move {
                if let Some(stall) = stall {
                    tokio::time::sleep(stall).await;
                }
                chunk
            }
        }))
    }

    fn stall(&self) -> Option<Duration> {
        let mut rng = self.rng.lock();
        let stalls = self.faulty.load(Ordering::SeqCst) && rng.random_bool(0.05);
        stalls.then(|| Duration::from_millis(rng.random_range(0..500)))
    }

    fn note(&self, what: String, body: &[u8]) {
        let Ok(object) = serde_json::from_slice::<Value>(body) else { return };
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        let meta = &object["metadata"];
        let kind = text(&object["kind"]);
        let Ok(revision) = text(&meta["resourceVersion"]).parse() else { return };
        let uid = text(&meta["uid"]);
        if !uid.is_empty() {
            self.acknowledged.lock().push(Acknowledged { what, kind, uid, revision });
        }
    }
}

/// One component's connection to the API server.
#[derive(Clone)]
struct Link {
    wire: Arc<Wire>,
    identity: Identity,
    touched: bool,
    tracker: TaskTracker,
}

impl Link {
    async fn pass(self, request: Request<kube::client::Body>) -> Result<Response<Body>, BoxError> {
        // A task that is being aborted on another thread can still get here, unlike a killed process.
        if self.tracker.is_closed() {
            return Err("the sender has ended".into());
        }
        let is_watch = request.uri().query().is_some_and(|q| q.contains("watch="));
        let is_write = matches!(*request.method(), Method::POST | Method::PATCH | Method::PUT);
        let what = format!("{} {}", request.method(), request.uri());
        let faulty = self.touched && !is_watch && self.wire.faulty.load(Ordering::SeqCst);
        let fate = if faulty { self.wire.fate() } else { RequestFault::Passes };
        match fate {
            RequestFault::IsLost => return Err("the request was lost".into()),
            RequestFault::IsLate(by) => tokio::time::sleep(by).await,
            _ => {}
        }
        if let Some(metrics) = crate::load::respond(request.uri().path()) {
            return Ok(Response::new(Body::from(Bytes::from(metrics.to_string()))));
        }
        let server = self.wire.server.read().clone().ok_or("connection refused")?;
        let Ok(response) = server.local(self.identity).call(request).await;
        if is_watch && self.touched {
            return Ok(response.map(|body| self.wire.lagging(body)));
        }
        let response = if is_write && response.status().is_success() {
            self.wire.read_noting(what, response).await?
        } else {
            response
        };
        match fate {
            RequestFault::LosesResponse => Err("the response was lost".into()),
            _ => Ok(response),
        }
    }
}

impl Wire {
    async fn read_noting(
        &self,
        what: String,
        response: Response<Body>,
    ) -> Result<Response<Body>, BoxError> {
        let (parts, body) = response.into_parts();
        let bytes: Bytes = body.collect().await?.to_bytes();
        if parts.status == StatusCode::OK || parts.status == StatusCode::CREATED {
            self.note(what, &bytes);
        }
        Ok(Response::from_parts(parts, Body::from(bytes)))
    }
}

impl tower::Service<Request<kube::client::Body>> for Link {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<kube::client::Body>) -> Self::Future {
        let task = self.tracker.spawn(self.clone().pass(request));
        Box::pin(async move { task.await? })
    }
}
