//! The queue of outgoing frames for one peer. It is bounded in bytes and frames, and never blocks the sender.
//!
//! A queue belongs to one link at a time. It accepts frames from the start of a connection attempt until that attempt
//! or its link ends. The remaining frames are then dropped, because stale frames are useless. No frame is sent before
//! the peer has accepted the link, so a delayed hello is never followed by frames that could arrive after newer ones.

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use rkube_proto::peer::{Hello, LinkRequest};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The maximum total size of the frames in one message, unless a single frame is larger.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// A number of frames and their total size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum LinkState {
    /// No link: frames are dropped.
    #[default]
    Closed,
    /// Frames are queued until the link with this number is accepted.
    Opening(u64),
    /// Frames are sent over the link of this number.
    Open(u64),
}

impl LinkState {
    fn link(&self) -> Option<u64> {
        match self {
            LinkState::Closed => None,
            LinkState::Opening(link) | LinkState::Open(link) => Some(*link),
        }
    }
}

#[derive(Default)]
struct State {
    link_state: LinkState,
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The link's waker, while it waits for frames.
    waker: Option<Waker>,
}

/// The queue of outgoing frames for one peer.
pub(crate) struct Queue {
    state: Mutex<State>,
    max_bytes: usize,
    max_frames: usize,
}

impl Queue {
    pub(crate) fn new(max_bytes: usize, max_frames: usize) -> Self {
        Queue { state: Mutex::default(), max_bytes, max_frames }
    }

    /// Queues a frame. Returns `false` if the frame was dropped.
    pub(crate) fn push(&self, frame: Bytes) -> bool {
        let mut state = self.state.lock();
        let fits = state.frames.len() < self.max_frames
            && state.bytes.saturating_add(frame.len()) <= self.max_bytes;
        if state.link_state == LinkState::Closed || !fits {
            return false;
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Starts queueing frames for the link of this number.
    pub(crate) fn prepare(&self, link: u64) {
        self.transition(LinkState::Opening(link));
    }

    /// Starts sending frames over the link of this number.
    pub(crate) fn open(&self, link: u64) {
        self.transition(LinkState::Open(link));
    }

    /// Ends the link's stream, drops the queued frames and returns their amount.
    pub(crate) fn close(&self) -> Amount {
        self.transition(LinkState::Closed)
    }

    /// Changes the link state. Queued frames are dropped unless the link is the same.
    fn transition(&self, next: LinkState) -> Amount {
        let mut state = self.state.lock();
        let mut dropped = Amount::default();
        if next.link() != state.link_state.link() {
            dropped = Amount { frames: state.frames.len() as u64, bytes: state.bytes as u64 };
            state.frames.clear();
            state.bytes = 0;
        }
        state.link_state = next;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        dropped
    }

    /// The next batch of frames for a link, or `None` once the link has ended.
    fn poll_batch(&self, link: u64, cx: &mut Context<'_>) -> Poll<Option<Vec<Bytes>>> {
        let mut state = self.state.lock();
        if state.link_state.link() != Some(link) {
            return Poll::Ready(None);
        }
        let count = batch(state.frames.iter().map(Bytes::len));
        if count == 0 || state.link_state != LinkState::Open(link) {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let frames: Vec<Bytes> = state.frames.drain(..count).collect();
        state.bytes -= frames.iter().map(Bytes::len).sum::<usize>();
        Poll::Ready(Some(frames))
    }
}

/// Returns how many frames of these lengths fit into one message. The first frame always fits.
fn batch(lengths: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = |(i, length): &(usize, usize)| {
        bytes += length;
        *i == 0 || bytes <= MAX_BATCH_BYTES
    };
    lengths.enumerate().take_while(fits).count()
}

/// The request stream of one link: the hello, and then batches of frames.
pub(crate) struct Outbound<C> {
    queue: Arc<Queue>,
    link: u64,
    hello: Option<Hello>,
    /// Called with the amount of each batch that leaves the queue.
    sent: C,
}

impl<C> Outbound<C> {
    pub(crate) fn new(queue: Arc<Queue>, link: u64, hello: Hello, sent: C) -> Self {
        Outbound { queue, link, hello: Some(hello), sent }
    }
}

impl<C: Fn(Amount) + Unpin> Stream for Outbound<C> {
    type Item = LinkRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LinkRequest>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(LinkRequest { hello: Some(hello), frames: Vec::new() }));
        }
        self.queue.poll_batch(self.link, cx).map(|frames| {
            let frames = frames?;
            (self.sent)(amount(&frames));
            Some(LinkRequest { hello: None, frames })
        })
    }
}

/// The count and total size of these frames.
pub(crate) fn amount(frames: &[Bytes]) -> Amount {
    let bytes = frames.iter().map(|frame| frame.len() as u64).sum();
    Amount { frames: frames.len() as u64, bytes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::StreamExt;

    fn frame(length: usize) -> Bytes {
        Bytes::from(vec![0; length])
    }

    fn outbound(queue: &Arc<Queue>, link: u64) -> Outbound<impl Fn(Amount) + Unpin> {
        let mut outbound = Outbound::new(Arc::clone(queue), link, Hello::default(), |_| {});
        assert!(outbound.next().now_or_never().flatten().is_some_and(|r| r.hello.is_some()));
        outbound
    }

    /// The lengths of the frames in the next message, if there is one now.
    fn next(outbound: &mut Outbound<impl Fn(Amount) + Unpin>) -> Option<Option<Vec<usize>>> {
        let request = outbound.next().now_or_never()?;
        Some(request.map(|r| r.frames.iter().map(Bytes::len).collect()))
    }

    #[test]
    fn batch_is_limited_by_bytes_but_never_empty() {
        assert_eq!(batch([].into_iter()), 0);
        assert_eq!(batch([MAX_BATCH_BYTES * 3, 1].into_iter()), 1);
        assert_eq!(batch([1, 2, 3].into_iter()), 3);
        assert_eq!(batch([MAX_BATCH_BYTES - 1, 1, 1].into_iter()), 2);
        assert_eq!(batch([1, MAX_BATCH_BYTES].into_iter()), 1);
    }

    #[test]
    fn frames_beyond_the_limits_are_dropped() {
        let queue = Queue::new(100, 3);
        assert!(!queue.push(frame(1)), "no link takes it");
        queue.open(1);
        assert!(queue.push(frame(60)));
        assert!(!queue.push(frame(41)), "too many bytes");
        assert!(queue.push(frame(40)));
        assert!(queue.push(frame(0)));
        assert!(!queue.push(frame(0)), "too many frames");
        assert_eq!(queue.close(), Amount { frames: 3, bytes: 100 });
    }

    #[test]
    fn sent_frames_free_capacity() {
        let queue = Arc::new(Queue::new(100, 3));
        queue.open(1);
        let mut link = outbound(&queue, 1);
        assert!(queue.push(frame(100)));
        assert_eq!(next(&mut link), Some(Some(vec![100])));
        assert_eq!(next(&mut link), None, "nothing waits");
        assert!(queue.push(frame(99)));
        assert!(queue.push(frame(1)));
        assert_eq!(next(&mut link), Some(Some(vec![99, 1])));
    }

    #[test]
    fn no_frames_are_sent_before_the_link_is_accepted() {
        let queue = Arc::new(Queue::new(100, 3));
        queue.prepare(1);
        let mut link = outbound(&queue, 1);
        assert!(queue.push(frame(7)));
        assert_eq!(next(&mut link), None);
        queue.open(1);
        assert_eq!(next(&mut link), Some(Some(vec![7])));
    }

    #[test]
    fn old_link_receives_no_frames_of_the_next_one() {
        let queue = Arc::new(Queue::new(100, 3));
        queue.open(1);
        let mut old = outbound(&queue, 1);
        assert!(queue.push(frame(7)));
        assert_eq!(queue.close(), Amount { frames: 1, bytes: 7 });
        queue.open(2);
        let mut new = outbound(&queue, 2);
        assert!(queue.push(frame(8)));
        assert_eq!(next(&mut old), Some(None));
        assert_eq!(next(&mut new), Some(Some(vec![8])));
    }
}
