//! The clients of the copy's components.
//!
//! A client discards events, serves the agents' volume API from [`Disks`], and tracks the few retries for which a
//! component sleeps in real time: an idle runtime is not at rest while one of them is due.

use crate::disks::Disks;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use kube::client::Body;
use parking_lot::Mutex;
use rkube_api::object::text;
use rkube_apiserver::{Identity, plans::Fork};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tower::{BoxError, ServiceExt};

/// How long a retry is expected. It covers the first three delays of `rkube_runtime::backoff::RECONNECT`.
const RETRY_TIMEOUT: Duration = Duration::from_millis(600);

pub type Reply = Response<UnsyncBoxBody<Bytes, BoxError>>;

/// The component behind a client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Caches,
    Controllers,
    Scheduler,
}

/// The state that all clients of one copy share.
pub struct Link {
    fork: Fork,
    disks: Disks,
    /// The paths to which a request is due, each with the time at which it is no longer expected.
    retries: Mutex<HashMap<String, Instant>>,
    retried: Notify,
    cache_requests: AtomicU64,
    /// The resources that the copy failed to list, for example because a conversion webhook failed.
    pub unlisted: Mutex<BTreeSet<String>>,
    /// The message with which a binding was rejected, by the namespace and the name of its pod.
    pub rejected_bindings: Mutex<HashMap<(String, String), String>>,
}

impl Link {
    pub fn new(fork: Fork) -> Arc<Self> {
        Arc::new(Link {
            disks: Disks::new(fork.clone()),
            fork,
            retries: Mutex::default(),
            retried: Notify::new(),
            cache_requests: AtomicU64::new(0),
            unlisted: Mutex::default(),
            rejected_bindings: Mutex::default(),
        })
    }

    pub fn client(self: &Arc<Self>, role: Role) -> kube::Client {
        let link = Arc::clone(self);
        kube::Client::new(
            tower::service_fn(move |request| Arc::clone(&link).send(role, request)),
            "default",
        )
    }

    /// Waits until no task can run and no retry is due.
    pub async fn idle(&self) {
        loop {
            self.fork.idle().await;
            let now = Instant::now();
            self.retries.lock().retain(|_, until| *until > now);
            let Some(until) = self.retries.lock().values().min().copied() else { return };
            // After a timeout, the next round removes the entry.
            let _ = tokio::time::timeout_at(until, self.retried.notified()).await;
        }
    }

    /// Like [`Link::idle`], and also waits for the caches that have been requested but have not begun to list. A cache
    /// begins on a timer that is already due, and timers fire in order.
    pub async fn synced(&self) {
        loop {
            self.idle().await;
            let requests = self.cache_requests.load(Ordering::Relaxed);
            tokio::time::sleep_until(Instant::now()).await;
            self.idle().await;
            if self.cache_requests.load(Ordering::Relaxed) == requests {
                return;
            }
        }
    }

    fn expect_retry(&self, path: &str) {
        self.retries.lock().insert(path.to_owned(), Instant::now() + RETRY_TIMEOUT);
    }

    async fn send(self: Arc<Self>, role: Role, request: Request<Body>) -> Result<Reply, BoxError> {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        if self.retries.lock().remove(&path).is_some() {
            self.retried.notify_one();
        }
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        match segments[..] {
            ["api", "v1", "namespaces", _, "events"] if method == Method::POST => {
                return Err("a plan records no events".into());
            }
            ["api", "v1", "namespaces", _, "events", _] if method == Method::PATCH => {
                return Err("a plan records no events".into());
            }
            ["api", "v1", "nodes", node, "proxy", "volumes", volume] => {
                let body = request.into_body().collect_bytes().await?;
                return self.disks.serve(&method, node, volume, &body).await;
            }
            _ => {}
        }
        let name = match role {
            Role::Scheduler => "system:kube-scheduler",
            Role::Caches | Role::Controllers => "system:kube-controller-manager",
        };
        let response = self.fork.local(Identity::component(name)).oneshot(request).await?;
        let status = response.status();
        let response = response.map(BodyExt::boxed_unsync);
        if role == Role::Caches {
            self.cache_requests.fetch_add(1, Ordering::Relaxed);
            return Ok(self.for_cache(&path, is_watch, response));
        }
        let is_race = matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT);
        match segments[..] {
            _ if role != Role::Scheduler || status.is_success() => {}
            ["api", "v1", "namespaces", namespace, "pods", pod, "binding"] if !is_race => {
                let body = response.into_body().collect().await?.to_bytes();
                let status: Value = serde_json::from_slice(&body)?;
                let message = text(&status["message"]).to_owned();
                self.rejected_bindings.lock().insert((namespace.into(), pod.into()), message);
                // The copy's scheduler has no backoff, so it would repeat the binding without end.
                return std::future::pending().await;
            }
            ["api", "v1", "namespaces", _, "pods", ..] => {}
            // The scheduler sleeps before it writes a claim or a volume again.
            _ if status == StatusCode::CONFLICT => self.expect_retry(&path),
            _ => {}
        }
        Ok(response)
    }

    /// Notes the end of a watch, which its cache resumes after a delay. A resource that cannot be read is presented as
    /// empty, because the garbage collector would otherwise wait for it in real time.
    fn for_cache(self: &Arc<Self>, path: &str, is_watch: bool, response: Reply) -> Reply {
        if response.status().is_success() {
            let guard = is_watch.then(|| WatchGuard(Arc::clone(self), path.to_owned()));
            let hold = move |frame| {
                let _held = &guard;
                frame
            };
            return response.map(|body| body.map_frame(hold).boxed_unsync());
        }
        if response.status() != StatusCode::NOT_FOUND {
            self.unlisted.lock().insert(path.rsplit('/').next().unwrap_or_default().to_owned());
        }
        if is_watch {
            Response::new(StreamBody::new(futures::stream::pending()).boxed_unsync())
        } else {
            reply(StatusCode::OK, &json!({"metadata": {"resourceVersion": "0"}}))
        }
    }
}

/// Dropped with the body of a watch.
struct WatchGuard(Arc<Link>, String);

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.expect_retry(&self.1);
    }
}

pub fn reply(status: StatusCode, body: &Value) -> Reply {
    let body = Full::new(Bytes::from(body.to_string())).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
}
