//! The queue of audit events for one backend, limited by bytes and drained in batches.

use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// The size at which the backlog counts as full.
const MAX_BYTES: usize = 16 << 20;
/// The maximum number of events in a batch, as in upstream, and the size at which a batch is closed.
const MAX_BATCH_EVENTS: usize = 400;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// An event as JSON, on one line.
pub type Line = Arc<str>;

/// A queue of events. It does not enforce its limit: the backend decides what to do when it is full.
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
        self.0.borrow().bytes >= MAX_BYTES
    }

    /// Closes the backlog and wakes all waiters.
    pub fn close(&self) {
        self.0.send_modify(|state| state.closed = true);
    }

    /// Waits until the backlog is closed.
    pub async fn closed(&self) {
        self.until(|_| false).await;
    }

    /// Waits until the backlog is not full.
    pub async fn wait_for_capacity(&self) {
        self.until(|state| state.bytes < MAX_BYTES).await;
    }

    /// Waits until the backlog holds a full batch.
    pub async fn whole_batch(&self) {
        self.until(|state| state.lines.len() >= MAX_BATCH_EVENTS || state.bytes >= MAX_BATCH_BYTES)
            .await;
    }

    /// The oldest events, as soon as there is one. Returns `None` once the backlog is closed and empty.
    pub async fn next_batch(&self) -> Option<Vec<Line>> {
        self.until(|state| !state.lines.is_empty()).await;
        let mut batch = Vec::new();
        let mut bytes = 0;
        self.0.send_modify(|state| {
            while batch.len() < MAX_BATCH_EVENTS
                && bytes < MAX_BATCH_BYTES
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
        // Fails only if the sender is dropped, and `self` is the sender.
        let _ = self.0.subscribe().wait_for(|state| state.closed || holds(state)).await;
    }
}
