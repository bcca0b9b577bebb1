//! Events that wait for one outlet, measured in bytes and taken out in batches.

use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// With so much it is full.
const FULL: usize = 16 << 20;
/// The most events of a batch, as upstream, and the size from which it takes no further one.
const BATCH_EVENTS: usize = 400;
const BATCH_BYTES: usize = 1 << 20;

/// An event as JSON, on one line.
pub type Line = Arc<str>;

/// See the module. What follows from its being full is the outlet's affair.
#[derive(Default)]
pub struct Backlog(watch::Sender<State>);

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    closed: bool,
}

impl Backlog {
    pub fn push(&self, line: Line) {
        self.0.send_modify(|state| {
            state.bytes += line.len();
            state.lines.push_back(line);
        });
    }

    pub fn is_full(&self) -> bool {
        self.0.borrow().bytes >= FULL
    }

    /// Ends all waiting.
    pub fn close(&self) {
        self.0.send_modify(|state| state.closed = true);
    }

    /// Waits until it is closed.
    pub async fn closed(&self) {
        self.until(|_| false).await;
    }

    /// Waits until it is not full.
    pub async fn room(&self) {
        self.until(|state| state.bytes < FULL).await;
    }

    /// Waits until there is enough for a whole batch.
    pub async fn whole_batch(&self) {
        self.until(|state| state.lines.len() >= BATCH_EVENTS || state.bytes >= BATCH_BYTES).await;
    }

    /// The oldest events, as soon as there is one; None once it is closed and empty.
    pub async fn next_batch(&self) -> Option<Vec<Line>> {
        self.until(|state| !state.lines.is_empty()).await;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        self.0.send_modify(|state| {
            while batch.len() < BATCH_EVENTS
                && bytes < BATCH_BYTES
                && let Some(line) = state.lines.pop_front()
            {
                bytes += line.len();
                batch.push(line);
            }
            state.bytes -= bytes;
        });
        (!batch.is_empty()).then_some(batch)
    }

    async fn until(&self, holds: impl Fn(&State) -> bool) {
        // Fails only without a sender, and this is one.
        let _ = self.0.subscribe().wait_for(|state| state.closed || holds(state)).await;
    }
}
