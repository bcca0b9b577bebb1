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
const FIRST: Duration = Duration::from_secs(30);
/// How long it may be idle between requests. This is longer than the idle timeout of clients (90 s in Go and hyper);
/// otherwise a request would occasionally race with the close.
const NEXT: Duration = Duration::from_secs(120);
/// At the total limit, a connection younger than this is not evicted, because it may still be authenticating.
const GREETING: Duration = Duration::from_secs(1);
/// The delay before retrying a failed `accept`.
const PAUSE: Duration = Duration::from_millis(50);
/// The upper bound on unauthenticated connections, whatever the descriptor limit.
const STRANGERS: usize = 1024;

/// The connection limits of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The maximum number of connections.
    pub all: usize,
    /// The maximum number of unauthenticated connections.
    pub strangers: usize,
}

impl Room {
    /// Limits connections to `1/parts` of the descriptor limit, capped at `max`. The remaining descriptors are for
    /// files, other listeners and outbound connections.
    pub fn part(parts: usize, most: usize) -> Self {
        let all = (descriptors::limit() / parts).min(most).max(1);
        Room { all, strangers: all.div_ceil(2).min(STRANGERS) }
    }
}

/// A TCP listener that enforces [`ConnectionLimits`].
pub struct Door {
    listener: TcpListener,
    room: Room,
    inside: Arc<Inside>,
}

#[derive(Default)]
struct Inside {
    book: Mutex<Book>,
    left: Notify,
}

/// The open connections.
#[derive(Default)]
struct Book {
    all: usize,
    next: u64,
    /// Keyed by a sequence number, so in order of arrival.
    strangers: BTreeMap<u64, Stranger>,
}

struct Stranger {
    from: IpAddr,
    since: Instant,
    leave: CancellationToken,
}

impl Door {
    pub fn new(listener: TcpListener, room: Room) -> Self {
        Door { listener, room, inside: Arc::default() }
    }

    /// Accepts the next connection, waiting for capacity if necessary. Not cancel safe: dropping the future may lose a
    /// connection.
    pub async fn next(&self) -> (TcpStream, SocketAddr, Arc<Visit>) {
        let (stream, peer) = self.accept().await;
        self.make_room().await;
        (stream, peer, Arc::new(self.enter(peer.ip().to_canonical())))
    }

    async fn accept(&self) -> (TcpStream, SocketAddr) {
        let mut told = false;
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if descriptors::are_short(&error) => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::warn!(%error, "cannot accept connections until others close");
                    }
                    self.inside.book.lock().close_one();
                }
                // Usually the client has already disconnected.
                Err(error) => tracing::debug!(%error, "failed to accept connection"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until the total limit allows one more connection, evicting an unauthenticated one if possible.
    async fn make_room(&self) {
        loop {
            let mut left = std::pin::pin!(self.inside.left.notified());
            left.as_mut().enable();
            let patience = {
                let mut book = self.inside.book.lock();
                if book.all < self.room.all {
                    return;
                }
                match book.whom_to_close().map(|id| book.strangers[&id].since.elapsed()) {
                    Some(age) if age >= GREETING => {
                        book.close_one();
                        Duration::MAX
                    }
                    Some(age) => GREETING.saturating_sub(age),
                    // Every connection is authenticated, so none can be evicted.
                    None => {
                        let (connections, descriptors) = (book.all, descriptors::limit());
                        tracing::warn!(
                            connections,
                            descriptors,
                            "connection limit reached, new connections wait until others close"
                        );
                        Duration::MAX
                    }
                }
            };
            let _ = tokio::time::timeout(patience, left).await;
        }
    }

    fn enter(&self, from: IpAddr) -> Visit {
        let (since, leave) = (Instant::now(), CancellationToken::new());
        let mut book = self.inside.book.lock();
        if book.strangers.len() >= self.room.strangers {
            book.close_one();
        }
        let id = book.next;
        book.next += 1;
        book.all += 1;
        book.strangers.insert(id, Stranger { from, since, leave: leave.clone() });
        let last = Mutex::new((since, FIRST));
        Visit { id, leave, last, inside: Arc::clone(&self.inside) }
    }
}

impl Book {
    /// The oldest unauthenticated connection of the source IP that has the most.
    fn whom_to_close(&self) -> Option<u64> {
        let mut counts: HashMap<IpAddr, (usize, u64)> = HashMap::new();
        for (id, stranger) in &self.strangers {
            counts.entry(stranger.from).or_insert((0, *id)).0 += 1;
        }
        let busiest =
            counts.into_values().max_by_key(|(count, oldest)| (*count, u64::MAX - oldest));
        busiest.map(|(_, oldest)| oldest)
    }

    fn close_one(&mut self) {
        if let Some(stranger) = self.whom_to_close().and_then(|id| self.strangers.remove(&id)) {
            stranger.leave.cancel();
        }
    }
}

/// The slot of one connection. Dropping the permit frees the slot.
pub struct Visit {
    id: u64,
    leave: CancellationToken,
    /// The time of the last activity, and how long the connection may be idle after it.
    last: Mutex<(Instant, Duration)>,
    inside: Arc<Inside>,
}

impl Visit {
    /// Marks the connection as authenticated, which exempts it from eviction and the idle timeout.
    pub fn is_known(&self) {
        self.inside.book.lock().strangers.remove(&self.id);
    }

    /// Records a request or response, which resets the idle timeout.
    pub fn asks(&self) {
        *self.last.lock() = (Instant::now(), NEXT);
    }

    /// Waits until an unauthenticated connection must be closed, because it was evicted or is idle.
    pub async fn is_over(&self) {
        tokio::select! {
            () = self.leave.cancelled() => {}
            () = self.is_silent() => {}
        }
    }

    async fn is_silent(&self) {
        loop {
            let (since, most) = *self.last.lock();
            tokio::time::sleep_until(since + most).await;
            if !self.inside.book.lock().strangers.contains_key(&self.id) {
                return std::future::pending().await;
            }
            if self.last.lock().0 == since {
                return;
            }
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut book = self.inside.book.lock();
        book.all -= 1;
        book.strangers.remove(&self.id);
        drop(book);
        self.inside.left.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    async fn door(all: usize, strangers: usize) -> (Door, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (Door::new(listener, Room { all, strangers }), address)
    }

    fn left(visit: &Visit) -> bool {
        visit.leave.is_cancelled()
    }

    #[tokio::test]
    async fn the_oldest_of_the_busiest_address_makes_room() {
        let (door, _) = door(100, 4).await;
        let [a, b, c] = [1, 2, 3].map(|n| IpAddr::from([192, 0, 2, n]));
        let mut visits = Vec::new();
        for from in [a, b, b, a, c, b] {
            visits.push(door.enter(from));
        }
        // c evicts a's first connection, which is older than b's. The last b evicts b's first.
        assert_eq!(
            visits.iter().map(left).collect::<Vec<_>>(),
            [true, true, false, false, false, false]
        );
        // An authenticated connection is never evicted.
        visits[2].is_known();
        let more = [door.enter(c), door.enter(c), door.enter(c)];
        assert!(!left(&visits[2]) && !left(&more[2]));
    }

    #[tokio::test]
    async fn when_known_ones_take_all_the_room_the_next_one_waits() {
        let (door, address) = door(1, 1).await;
        let _clients = [TcpStream::connect(address).await, TcpStream::connect(address).await];
        let (_, _, first) = door.next().await;
        first.is_known();
        let mut second = std::pin::pin!(door.next());
        let waits = tokio::time::timeout(Duration::from_millis(20), second.as_mut()).await;
        assert!(waits.is_err() && !left(&first));
        drop(first);
        second.await;
    }

    #[tokio::test]
    async fn a_stranger_who_is_silent_leaves() {
        let (door, _) = door(2, 2).await;
        let [silent, known] = [(); 2].map(|()| door.enter(IpAddr::from([192, 0, 2, 1])));
        let long_ago = Instant::now().checked_sub(FIRST).unwrap();
        for visit in [&silent, &known] {
            visit.last.lock().0 = long_ago;
        }
        known.is_known();
        silent.is_over().await;
        assert!(known.is_over().now_or_never().is_none());
        silent.asks();
        assert!(silent.is_over().now_or_never().is_none(), "activity resets the idle timeout");
    }
}
