//! A TCP listener that limits the number of open connections.
//!
//! Unauthenticated connections are capped. At the cap, a new connection evicts the oldest one from the source IP that
//! holds the most, so a flood evicts its own connections. Idle unauthenticated connections are closed too.
//! Authenticated connections are never closed here: if they use up the limit, the next connection waits.

use crate::descriptors;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long an unauthenticated connection may take to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it may be idle between requests. This is longer than the idle timeout of clients (90 s in Go and hyper);
/// otherwise a request would occasionally race with the close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// At the total limit, a connection younger than this is not evicted, because it may still be authenticating.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The delay before retrying a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The upper bound on unauthenticated connections, whatever the descriptor limit.
const MAX_UNAUTHENTICATED: usize = 1024;

/// The connection limits of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of connections.
    pub total: usize,
    /// The maximum number of unauthenticated connections.
    pub unauthenticated: usize,
}

impl ConnectionLimits {
    /// Limits connections to `1/parts` of the descriptor limit, capped at `max`. The remaining descriptors are for
    /// files, other listeners and outbound connections.
    pub fn share_of_descriptors(parts: usize, max: usize) -> Self {
        let all = (descriptors::limit() / parts).min(max).max(1);
        ConnectionLimits { total: all, unauthenticated: all.div_ceil(2).min(MAX_UNAUTHENTICATED) }
    }
}

/// A TCP listener that enforces [`ConnectionLimits`].
pub struct LimitedListener {
    listener: TcpListener,
    limits: ConnectionLimits,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    connections: Mutex<OpenConnections>,
    closed: Notify,
}

/// The open connections.
#[derive(Default)]
struct OpenConnections {
    total: usize,
    next: u64,
    /// Keyed by a sequence number, so in order of arrival.
    unauthenticated: BTreeMap<u64, Unauthenticated>,
}

struct Unauthenticated {
    from: IpAddr,
    since: Instant,
    evicted: CancellationToken,
}

impl LimitedListener {
    pub fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        LimitedListener { listener, limits, shared: Arc::default() }
    }

    /// Accepts the next connection, waiting for capacity if necessary. Not cancel safe: dropping the future may lose a
    /// connection.
    pub async fn next(&self) -> (TcpStream, SocketAddr, Arc<ConnectionPermit>) {
        let (stream, peer) = self.accept().await;
        self.wait_for_capacity().await;
        (stream, peer, Arc::new(self.admit(peer.ip().to_canonical())))
    }

    async fn accept(&self) -> (TcpStream, SocketAddr) {
        let mut warned = false;
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if descriptors::are_exhausted(&error) => {
                    if !std::mem::replace(&mut warned, true) {
                        tracing::warn!(%error, "cannot accept connections until others close");
                    }
                    self.shared.connections.lock().evict_one();
                }
                // Usually the client has already disconnected.
                Err(error) => tracing::debug!(%error, "failed to accept connection"),
            }
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
        }
    }

    /// Waits until the total limit allows one more connection, evicting an unauthenticated one if possible.
    async fn wait_for_capacity(&self) {
        loop {
            let mut closed = std::pin::pin!(self.shared.closed.notified());
            closed.as_mut().enable();
            let max_wait = {
                let mut open = self.shared.connections.lock();
                if open.total < self.limits.total {
                    return;
                }
                match open.eviction_candidate().map(|id| open.unauthenticated[&id].since.elapsed())
                {
                    Some(age) if age >= EVICTION_GRACE_PERIOD => {
                        open.evict_one();
                        Duration::MAX
                    }
                    Some(age) => EVICTION_GRACE_PERIOD.saturating_sub(age),
                    // Every connection is authenticated, so none can be evicted.
                    None => {
                        let connections = open.total;
                        let descriptors = descriptors::limit();
                        tracing::warn!(
                            connections,
                            descriptors,
                            "connection limit reached, new connections wait until others close"
                        );
                        Duration::MAX
                    }
                }
            };
            let _ = tokio::time::timeout(max_wait, closed).await;
        }
    }

    fn admit(&self, from: IpAddr) -> ConnectionPermit {
        let since = Instant::now();
        let evicted = CancellationToken::new();
        let mut open = self.shared.connections.lock();
        if open.unauthenticated.len() >= self.limits.unauthenticated {
            open.evict_one();
        }
        let id = open.next;
        open.next += 1;
        open.total += 1;
        open.unauthenticated.insert(id, Unauthenticated { from, since, evicted: evicted.clone() });
        let last = Mutex::new((since, FIRST_REQUEST_TIMEOUT));
        ConnectionPermit { id, evicted, last, shared: Arc::clone(&self.shared) }
    }
}

impl OpenConnections {
    /// The oldest unauthenticated connection of the source IP that has the most.
    fn eviction_candidate(&self) -> Option<u64> {
        let mut counts: HashMap<IpAddr, (usize, u64)> = HashMap::new();
        for (id, connection) in &self.unauthenticated {
            counts.entry(connection.from).or_insert((0, *id)).0 += 1;
        }
        let busiest =
            counts.into_values().max_by_key(|(count, oldest)| (*count, u64::MAX - oldest));
        busiest.map(|(_, oldest)| oldest)
    }

    fn evict_one(&mut self) {
        if let Some(connection) =
            self.eviction_candidate().and_then(|id| self.unauthenticated.remove(&id))
        {
            connection.evicted.cancel();
        }
    }
}

/// The slot of one connection. Dropping the permit frees the slot.
pub struct ConnectionPermit {
    id: u64,
    evicted: CancellationToken,
    /// The time of the last activity, and how long the connection may be idle after it.
    last: Mutex<(Instant, Duration)>,
    shared: Arc<Shared>,
}

impl ConnectionPermit {
    /// Marks the connection as authenticated, which exempts it from eviction and the idle timeout.
    pub fn mark_authenticated(&self) {
        self.shared.connections.lock().unauthenticated.remove(&self.id);
    }

    /// Records a request or response, which resets the idle timeout.
    pub fn record_activity(&self) {
        *self.last.lock() = (Instant::now(), IDLE_TIMEOUT);
    }

    /// Waits until an unauthenticated connection must be closed, because it was evicted or is idle.
    pub async fn should_close(&self) {
        tokio::select! {
            () = self.evicted.cancelled() => {}
            () = self.idle_timeout() => {}
        }
    }

    async fn idle_timeout(&self) {
        loop {
            let (since, timeout) = *self.last.lock();
            tokio::time::sleep_until(since + timeout).await;
            if !self.shared.connections.lock().unauthenticated.contains_key(&self.id) {
                return std::future::pending().await;
            }
            if self.last.lock().0 == since {
                return;
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.shared.connections.lock();
        open.total -= 1;
        open.unauthenticated.remove(&self.id);
        drop(open);
        self.shared.closed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    async fn limited_listener(all: usize, unauthenticated: usize) -> (LimitedListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (LimitedListener::new(listener, ConnectionLimits { total: all, unauthenticated }), address)
    }

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit.evicted.is_cancelled()
    }

    #[tokio::test]
    async fn oldest_connection_of_the_busiest_address_is_evicted() {
        let (listener, _) = limited_listener(100, 4).await;
        let [a, b, c] = [1, 2, 3].map(|n| IpAddr::from([192, 0, 2, n]));
        let mut permits = Vec::new();
        for from in [a, b, b, a, c, b] {
            permits.push(listener.admit(from));
        }
        // c evicts a's first connection, which is older than b's. The last b evicts b's first.
        assert_eq!(
            permits.iter().map(is_evicted).collect::<Vec<_>>(),
            [true, true, false, false, false, false]
        );
        // An authenticated connection is never evicted.
        permits[2].mark_authenticated();
        let more = [listener.admit(c), listener.admit(c), listener.admit(c)];
        assert!(!is_evicted(&permits[2]) && !is_evicted(&more[2]));
    }

    #[tokio::test]
    async fn accept_waits_while_authenticated_connections_use_the_limit() {
        let (listener, address) = limited_listener(1, 1).await;
        let _clients = [TcpStream::connect(address).await, TcpStream::connect(address).await];
        let (_, _, first) = listener.next().await;
        first.mark_authenticated();
        let mut second = std::pin::pin!(listener.next());
        let waits = tokio::time::timeout(Duration::from_millis(20), second.as_mut()).await;
        assert!(waits.is_err() && !is_evicted(&first));
        drop(first);
        second.await;
    }

    #[tokio::test]
    async fn idle_unauthenticated_connection_is_closed() {
        let (listener, _) = limited_listener(2, 2).await;
        let [silent, known] = [(); 2].map(|()| listener.admit(IpAddr::from([192, 0, 2, 1])));
        let long_ago = Instant::now().checked_sub(FIRST_REQUEST_TIMEOUT).unwrap();
        for permit in [&silent, &known] {
            permit.last.lock().0 = long_ago;
        }
        known.mark_authenticated();
        silent.should_close().await;
        assert!(known.should_close().now_or_never().is_none());
        silent.record_activity();
        assert!(silent.should_close().now_or_never().is_none(), "activity resets the idle timeout");
    }
}
