//! The connections of one thread to endpoints, kept for the next request.

use crate::body::Upload;
use crate::connect::Sender;
use hyper::client::conn::{http1, http2};
use parking_lot::Mutex;
use rkube_net::services::Speech;
use rustls::ClientConfig;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a connection is kept that nobody uses.
const IDLE: Duration = Duration::from_secs(60);
/// Connections kept for one endpoint.
const MOST: usize = 256;
/// How long others are preferred to an endpoint that took no connection.
const AWAY: Duration = Duration::from_secs(10);

/// The properties of a connection. Requests share a connection only if all are equal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Place {
    pub endpoint: SocketAddr,
    pub speech: Speech,
    /// The request may not fit into the endpoint's receive buffer: it has a large body or is an upgrade.
    pub is_bulk: bool,
}

/// A connection that carries one request at a time, and since when nobody uses it.
type Idle = (Instant, http1::SendRequest<Upload>);

/// The connections of one thread, so the locks are free.
pub struct Pool {
    /// The last used one is last.
    idle: Mutex<HashMap<Place, Vec<Idle>>>,
    /// Those that carry many.
    shared: Mutex<HashMap<Place, http2::SendRequest<Upload>>>,
    away: Mutex<HashMap<SocketAddr, Instant>>,
    /// For endpoints that speak TLS.
    pub tls: Arc<ClientConfig>,
}

/// A connection in use.
pub struct Lease {
    pool: Arc<Pool>,
    place: Place,
    sender: http1::SendRequest<Upload>,
}

impl Lease {
    /// The answer is read, so it can take another request.
    pub fn end(self) {
        let mut idle = self.pool.idle.lock();
        let kept = idle.entry(self.place).or_default();
        if kept.len() < MOST && !self.sender.is_closed() {
            kept.push((Instant::now(), self.sender));
        }
    }
}

impl Pool {
    pub fn new(tls: Arc<ClientConfig>) -> Self {
        Pool { idle: Mutex::default(), shared: Mutex::default(), away: Mutex::default(), tls }
    }

    /// A connection that is free, if there is one.
    pub fn take(&self, place: Place) -> Option<Sender> {
        if let Some(sender) = self.shared.lock().get(&place).filter(|sender| !sender.is_closed()) {
            return Some(Sender::Many(sender.clone()));
        }
        let mut idle = self.idle.lock();
        let kept = idle.get_mut(&place)?;
        // One whose last answer is read may still have to notice it.
        for at in (0..kept.len()).rev() {
            if kept[at].1.is_closed() {
                kept.remove(at);
            } else if kept[at].1.is_ready() {
                return Some(Sender::One(kept.remove(at).1));
            }
        }
        None
    }

    /// Lets others use a new connection too, if it can carry more than one request.
    pub fn share(&self, place: Place, sender: &Sender) {
        if let Sender::Many(sender) = sender {
            self.shared.lock().insert(place, sender.clone());
        }
    }

    /// Notes who got a connection; it comes back with the end of [`Lease`].
    pub fn lease(self: &Arc<Self>, place: Place, sender: Sender) -> Option<Lease> {
        match sender {
            Sender::One(sender) => Some(Lease { pool: self.clone(), place, sender }),
            Sender::Many(_) => None,
        }
    }

    /// An endpoint took no connection.
    pub fn avoid(&self, endpoint: SocketAddr) {
        self.away.lock().insert(endpoint, Instant::now());
    }

    /// Whether others are to be asked before this endpoint.
    pub fn avoids(&self, endpoint: &SocketAddr) -> bool {
        let away = self.away.lock();
        !away.is_empty() && away.get(endpoint).is_some_and(|since| since.elapsed() < AWAY)
    }

    /// Drops what nobody has used for long.
    pub fn sweep(&self) {
        self.away.lock().retain(|_, since| since.elapsed() < AWAY);
        self.shared.lock().retain(|_, sender| !sender.is_closed());
        self.idle.lock().retain(|_, kept| {
            kept.retain(|(since, sender)| since.elapsed() < IDLE && !sender.is_closed());
            kept.shrink_to_fit();
            !kept.is_empty()
        });
    }
}
