//! Lets connections in, and never so many that the process suffers.
//!
//! Whoever has not said who he is stays a stranger: there is room for so many of them. One more is let in,
//! and the oldest of the address that has most must leave for him; so a flood pushes out itself. A
//! stranger who asks nothing leaves too. Those who are known are never closed here: when they take all
//! the room, the next one waits.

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

/// How long a stranger may take to ask something.
const FIRST: Duration = Duration::from_secs(30);
/// And to ask again: later than clients let go of a connection (90 s in Go and hyper), or a request would
/// now and then meet one that is being closed.
const NEXT: Duration = Duration::from_secs(120);
/// So long nobody has to make room for others: he may be saying who he is.
const GREETING: Duration = Duration::from_secs(1);
/// Before another try when nothing can be accepted.
const PAUSE: Duration = Duration::from_millis(50);
/// More strangers than this are of no use.
const STRANGERS: usize = 1024;

/// How many may be inside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// All together.
    pub all: usize,
    /// Those who are not known.
    pub strangers: usize,
}

impl Room {
    /// One part of so many of what descriptors allow, but `most` at most. The rest is for files, for
    /// other doors, and for connections that the process makes itself.
    pub fn part(parts: usize, most: usize) -> Self {
        let all = (descriptors::limit() / parts).min(most).max(1);
        Room { all, strangers: all.div_ceil(2).min(STRANGERS) }
    }
}

/// A listener that keeps count.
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

/// Who is inside.
#[derive(Default)]
struct Book {
    all: usize,
    next: u64,
    /// In the order in which they came.
    strangers: BTreeMap<u64, Stranger>,
}

struct Stranger {
    from: IpAddr,
    since: Instant,
    leave: CancellationToken,
}

impl Door {
    /// With room for so many.
    pub fn new(listener: TcpListener, room: Room) -> Self {
        Door { listener, room, inside: Arc::default() }
    }

    /// The next connection, once there is room. Dropping the future may lose one.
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
                // The client has gone already, mostly.
                Err(error) => tracing::debug!(%error, "failed to accept connection"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until one more may enter.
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
                    // One who is known now may have been a stranger's last chance.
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
    /// The oldest stranger of the address that has most of them.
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

/// One connection's stay; dropped, it has left.
pub struct Visit {
    id: u64,
    leave: CancellationToken,
    /// When something was asked last, and how long the next question may take.
    last: Mutex<(Instant, Duration)>,
    inside: Arc<Inside>,
}

impl Visit {
    /// Who this is, is known: he may stay.
    pub fn is_known(&self) {
        self.inside.book.lock().strangers.remove(&self.id);
    }

    /// Something was asked, or answered.
    pub fn asks(&self) {
        *self.last.lock() = (Instant::now(), NEXT);
    }

    /// Waits until a stranger must leave: for others, or for saying nothing.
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
        // For c the first of a, which came before b's; for the last b the first of b.
        assert_eq!(
            visits.iter().map(left).collect::<Vec<_>>(),
            [true, true, false, false, false, false]
        );
        // Who is known is never asked to leave.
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
