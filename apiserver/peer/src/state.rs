//! The state of each peer, for both directions.

use crate::queue::{Amount, Queue};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

/// Link failures within this time of each other, with no new link in between, count as one. When a process dies, the
/// links from and to it fail together; when it goes silent, they fail as far apart as their keep-alives.
const BREAK_DEDUP_WINDOW: Duration = Duration::from_secs(2);

/// The statistics of the links with one peer since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerMetrics {
    /// Frames sent to the peer.
    pub frames_sent: u64,
    pub bytes_sent: u64,
    /// Frames received from the peer.
    pub frames_received: u64,
    pub bytes_received: u64,
    /// Frames for the peer that were dropped, because there was no link or the queue was full.
    pub frames_dropped: u64,
    pub bytes_dropped: u64,
    /// Outgoing links established.
    pub links_made: u64,
    /// Incoming links accepted.
    pub links_accepted: u64,
    /// Link failures.
    pub breaks: u64,
    /// Whether an outgoing link is up.
    pub sending: bool,
    /// Whether an incoming link is up.
    pub receiving: bool,
}

/// Counters of frames and bytes.
#[derive(Default)]
pub(crate) struct Count {
    frames: AtomicU64,
    bytes: AtomicU64,
}

impl Count {
    pub(crate) fn add(&self, amount: Amount) {
        self.frames.fetch_add(amount.frames, Ordering::Relaxed);
        self.bytes.fetch_add(amount.bytes, Ordering::Relaxed);
    }

    fn get(&self) -> (u64, u64) {
        (self.frames.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

/// Identifies a peer's link by the epoch of its process and the link's number within that process.
pub(crate) type LinkId = (u64, u64);

/// Which links with a peer are up, and the last failure.
#[derive(Default)]
struct LinkStatus {
    sending: bool,
    receiving: bool,
    made: u64,
    accepted: u64,
    breaks: u64,
    /// When the links last failed, unless a new one was established since.
    broke: Option<Instant>,
}

/// The newest link from a peer.
#[derive(Default)]
struct Incoming {
    newest: Option<LinkId>,
    /// Cancels that link.
    end: CancellationToken,
}

/// How a new incoming link relates to the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkOrder {
    /// It is not newer than the newest link so far.
    Stale,
    /// The link is the peer's first, or a newer one from the same process.
    Next,
    /// It comes from a new process, so the peer's previous process is dead.
    Restarted,
}

/// Compares a link with the newest one before it.
fn link_order(newest: Option<LinkId>, new: LinkId) -> LinkOrder {
    match newest {
        Some((epoch, number)) if epoch == new.0 && number >= new.1 => LinkOrder::Stale,
        Some((epoch, _)) if epoch != new.0 => LinkOrder::Restarted,
        _ => LinkOrder::Next,
    }
}

/// The link state and metrics of one peer.
pub(crate) struct PeerState {
    pub(crate) id: u64,
    pub(crate) queue: Arc<Queue>,
    pub(crate) sent: Count,
    pub(crate) received: Count,
    pub(crate) dropped: Count,
    up: Mutex<LinkStatus>,
    incoming: Mutex<Incoming>,
    /// The address that the peer has advertised, if any.
    advertised: Mutex<Option<String>>,
    /// Held by the incoming link that is delivering frames.
    pub(crate) turn: Arc<Semaphore>,
    /// Notified when a link from the peer is accepted, which is a good time to dial it.
    pub(crate) alive: Notify,
}

impl PeerState {
    pub(crate) fn new(id: u64, queue: Queue) -> Self {
        PeerState {
            id,
            queue: Arc::new(queue),
            sent: Count::default(),
            received: Count::default(),
            dropped: Count::default(),
            up: Mutex::default(),
            incoming: Mutex::default(),
            advertised: Mutex::default(),
            turn: Arc::new(Semaphore::new(1)),
            alive: Notify::new(),
        }
    }

    /// Ends the current link from this peer in favour of a newer one, and returns the new link's cancellation token.
    pub(crate) fn replace_incoming(&self, new: LinkId) -> (LinkOrder, CancellationToken) {
        let mut incoming = self.incoming.lock();
        let order = link_order(incoming.newest, new);
        if order != LinkOrder::Stale {
            incoming.newest = Some(new);
            std::mem::take(&mut incoming.end).cancel();
        }
        (order, incoming.end.clone())
    }

    /// Records the address that the peer advertises.
    pub(crate) fn set_advertised(&self, address: &str) {
        *self.advertised.lock() = (!address.is_empty()).then(|| address.to_owned());
    }

    /// The address that the peer has advertised.
    pub(crate) fn advertised(&self) -> Option<String> {
        self.advertised.lock().clone()
    }

    /// Ends the link from this peer, if there is one.
    pub(crate) fn end_incoming(&self) {
        std::mem::take(&mut self.incoming.lock().end).cancel();
    }

    pub(crate) fn sending(&self) {
        let mut up = self.up.lock();
        up.sending = true;
        up.broke = None;
        up.made += 1;
    }

    pub(crate) fn receiving(&self) {
        let mut up = self.up.lock();
        up.receiving = true;
        up.broke = None;
        up.accepted += 1;
        drop(up);
        self.alive.notify_one();
    }

    pub(crate) fn not_sending(&self) {
        self.up.lock().sending = false;
    }

    pub(crate) fn not_receiving(&self) {
        self.up.lock().receiving = false;
    }

    /// Records a link failure at `now`, and returns whether it is a new failure.
    pub(crate) fn broke(&self, now: Instant) -> bool {
        let mut up = self.up.lock();
        let known = up.broke.is_some_and(|before| now.duration_since(before) < BREAK_DEDUP_WINDOW);
        if !known {
            up.broke = Some(now);
            up.breaks += 1;
        }
        !known
    }

    pub(crate) fn metrics(&self) -> PeerMetrics {
        let (frames_sent, bytes_sent) = self.sent.get();
        let (frames_received, bytes_received) = self.received.get();
        let (frames_dropped, bytes_dropped) = self.dropped.get();
        let up = self.up.lock();
        PeerMetrics {
            frames_sent,
            bytes_sent,
            frames_received,
            bytes_received,
            frames_dropped,
            bytes_dropped,
            links_made: up.made,
            links_accepted: up.accepted,
            breaks: up.breaks,
            sending: up.sending,
            receiving: up.receiving,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> PeerState {
        PeerState::new(1, Queue::new(1, 1))
    }

    #[test]
    fn simultaneous_link_failures_count_as_one_break() {
        let peer = peer();
        let start = Instant::now();
        peer.sending();
        peer.receiving();
        assert!(peer.broke(start));
        assert!(!peer.broke(start + BREAK_DEDUP_WINDOW / 2));
        assert!(peer.broke(start + BREAK_DEDUP_WINDOW), "so much later is another break");
    }

    #[test]
    fn failure_after_a_new_link_counts_again() {
        let peer = peer();
        let start = Instant::now();
        assert!(peer.broke(start));
        peer.receiving();
        assert!(peer.broke(start));
        peer.sending();
        assert!(peer.broke(start));
        assert_eq!(peer.metrics().breaks, 3);
    }

    #[test]
    fn link_order_detects_stale_links_and_restarts() {
        assert_eq!(link_order(None, (1, 1)), LinkOrder::Next);
        assert_eq!(link_order(Some((1, 1)), (1, 2)), LinkOrder::Next);
        assert_eq!(link_order(Some((1, 2)), (1, 2)), LinkOrder::Stale);
        assert_eq!(link_order(Some((1, 3)), (1, 2)), LinkOrder::Stale);
        assert_eq!(link_order(Some((1, 3)), (2, 1)), LinkOrder::Restarted);
    }

    #[test]
    fn stale_link_does_not_cancel_the_newer_one() {
        let peer = peer();
        let (_, newer) = peer.replace_incoming((1, 2));
        assert_eq!(peer.replace_incoming((1, 1)).0, LinkOrder::Stale);
        assert!(!newer.is_cancelled());
        let (_, newest) = peer.replace_incoming((1, 3));
        assert!(newer.is_cancelled() && !newest.is_cancelled());
        peer.end_incoming();
        assert!(newest.is_cancelled());
    }
}
