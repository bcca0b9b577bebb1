//! One thread's pool of connections to endpoints.

use crate::body::Upload;
use crate::connect::Sender;
use crate::headers::{KEEP_ALIVE, words};
use crate::routing::{Routing, Shared};
use http::HeaderMap;
use hyper::client::conn::{http1, http2};
use parking_lot::Mutex;
use rkube_net::services::AppProtocol;
use rustls::ClientConfig;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an unused connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A request that cannot be repeated fails if the application closes the connection at the same moment. Some servers
/// close idle connections after 2 s, and send no `Keep-Alive` header.
const UNREPEATABLE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long before the end of an announced timeout a connection is no longer used.
const KEEP_ALIVE_MARGIN: Duration = Duration::from_secs(1);
/// The limit for idle connections to one endpoint.
const MAX_IDLE: usize = 256;
/// How long an endpoint is avoided after a failed connection attempt.
const AVOID_PERIOD: Duration = Duration::from_secs(10);
/// How often a request that waits for its response checks whether the endpoint has been withdrawn. A notification would
/// make all threads contend for its list of waiters in every request.
const WITHDRAWAL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The properties of a connection. Requests share a connection only if all are equal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct PoolKey {
    pub endpoint: SocketAddr,
    pub app_protocol: AppProtocol,
    /// The request may not fit into the endpoint's receive buffer: it has a large body or is an upgrade.
    pub is_bulk: bool,
}

/// An HTTP/1 connection that is not in use.
struct Idle {
    sender: http1::SendRequest<Upload>,
    since: Instant,
    timeout: Duration,
}

impl Idle {
    fn is_usable(&self, may_repeat: bool) -> bool {
        let limit = if may_repeat { IDLE_TIMEOUT } else { UNREPEATABLE_IDLE_TIMEOUT };
        !self.sender.is_closed() && self.since.elapsed() < self.timeout.min(limit)
    }
}

/// How long a connection may be idle after a response with these headers.
fn idle_timeout(headers: &HeaderMap) -> Duration {
    let Some(announced) = announced_timeout(headers) else { return IDLE_TIMEOUT };
    announced - KEEP_ALIVE_MARGIN.min(announced / 2)
}

/// Parses `Keep-Alive: timeout=5, max=100`.
fn announced_timeout(headers: &HeaderMap) -> Option<Duration> {
    let mut pairs = words(headers, KEEP_ALIVE).filter_map(|word| word.split_once('='));
    let (_, seconds) = pairs.find(|(name, _)| name.eq_ignore_ascii_case("timeout"))?;
    seconds.parse().ok().map(Duration::from_secs)
}

/// The connections of one thread, so the locks are uncontended.
pub struct Pool {
    /// The idle HTTP/1 connections, most recently used last.
    idle: Mutex<HashMap<PoolKey, Vec<Idle>>>,
    /// The HTTP/2 connections.
    shared: Mutex<HashMap<PoolKey, http2::SendRequest<Upload>>>,
    avoided: Mutex<HashMap<SocketAddr, Instant>>,
    /// The configuration for TLS endpoints.
    pub tls: Arc<ClientConfig>,
    routing: Shared,
}

/// A connection in use.
pub struct Lease {
    pool: Arc<Pool>,
    place: PoolKey,
    sender: http1::SendRequest<Upload>,
    idle_timeout: Duration,
}

impl Lease {
    /// Returns the connection to the pool, once the response has been read.
    pub fn release(self) {
        let mut idle = self.pool.idle.lock();
        let kept = idle.entry(self.place).or_default();
        if kept.len() < MAX_IDLE && !self.sender.is_closed() {
            kept.push(Idle {
                sender: self.sender,
                since: Instant::now(),
                timeout: self.idle_timeout,
            });
        }
    }
}

impl Pool {
    pub fn new(tls: Arc<ClientConfig>, routing: Shared) -> Self {
        let (idle, shared, avoided) = Default::default();
        Pool { idle, shared, avoided, tls, routing }
    }

    /// Takes a free connection, if there is one.
    pub fn take(&self, place: PoolKey, may_repeat: bool) -> Option<Sender> {
        if let Some(sender) = self.shared.lock().get(&place).filter(|sender| !sender.is_closed()) {
            return Some(Sender::Http2(sender.clone()));
        }
        let mut idle = self.idle.lock();
        let kept = idle.get_mut(&place)?;
        // A connection whose last response was just read may not be ready yet.
        for at in (0..kept.len()).rev() {
            if !kept[at].is_usable(may_repeat) {
                kept.remove(at);
            } else if kept[at].sender.is_ready() {
                return Some(Sender::Http1(kept.remove(at).sender));
            }
        }
        None
    }

    /// Shares a new connection with other requests, if it is multiplexed.
    pub fn share(&self, place: PoolKey, sender: &Sender) {
        if let Sender::Http2(sender) = sender {
            self.shared.lock().insert(place, sender.clone());
        }
    }

    /// Wraps an HTTP/1 connection, so that [`Lease::release`] can return it to the pool.
    pub fn lease(
        self: &Arc<Self>,
        place: PoolKey,
        sender: Sender,
        response: &HeaderMap,
    ) -> Option<Lease> {
        match sender {
            Sender::Http1(sender) => Some(Lease {
                pool: self.clone(),
                place,
                sender,
                idle_timeout: idle_timeout(response),
            }),
            Sender::Http2(_) => None,
        }
    }

    /// Records a failed connection attempt.
    pub fn avoid(&self, endpoint: SocketAddr) {
        self.avoided.lock().insert(endpoint, Instant::now());
    }

    /// Whether other endpoints should be tried before this one.
    pub fn avoids(&self, endpoint: &SocketAddr) -> bool {
        let avoided = self.avoided.lock();
        !avoided.is_empty()
            && avoided.get(endpoint).is_some_and(|since| since.elapsed() < AVOID_PERIOD)
    }

    /// Returns once the endpoint's node is unreachable, and its Service has other endpoints.
    pub async fn until_withdrawn(&self, endpoint: SocketAddr) {
        loop {
            tokio::time::sleep(WITHDRAWAL_CHECK_INTERVAL).await;
            if self.routing().running.iter().any(|r| r.upstream.withdrawn.contains(&endpoint)) {
                return;
            }
        }
    }

    /// The current routing.
    pub fn routing(&self) -> Arc<Routing> {
        self.routing.read().clone()
    }

    /// Drops closed and expired connections.
    pub fn sweep(&self) {
        self.avoided.lock().retain(|_, since| since.elapsed() < AVOID_PERIOD);
        self.shared.lock().retain(|_, sender| !sender.is_closed());
        self.idle.lock().retain(|_, kept| {
            kept.retain(|idle| idle.is_usable(true));
            kept.shrink_to_fit();
            !kept.is_empty()
        });
    }
}
