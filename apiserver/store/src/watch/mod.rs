//! One watcher: a cursor into the shared history.

pub mod history;
pub mod interest;

use crate::error::Lagged;
use crate::event::Event;
use crate::object::Scope;
use history::{History, HistoryRead, Ring, TopicState};
use interest::Interest;
use std::sync::Arc;
use tokio::sync::watch as signal;

/// The approximate number of events in a batch. A revision is never split.
const BATCH_EVENTS: usize = 256;

/// A cursor into the history of one scope. It has no buffer, so an idle watcher costs nothing; one
/// that reads too late gets [`Lagged`].
pub struct Watch {
    history: Arc<History>,
    ring: Arc<Ring>,
    interest: Interest,
    /// Everything in scope up to this revision has been delivered.
    at: u64,
    /// `None` only while the watch is being dropped.
    topic: Option<Arc<TopicState>>,
    signal: signal::Receiver<u64>,
}

impl Watch {
    pub(crate) fn new(
        history: Arc<History>,
        ring: Arc<Ring>,
        topic: Arc<TopicState>,
        interest: Interest,
        at: u64,
    ) -> Self {
        let signal = topic.subscribe();
        Self { history, ring, interest, at, topic: Some(topic), signal }
    }

    /// The next events in order, whole revisions, at least one event. Waits until there are any;
    /// cancelling loses nothing. [`Lagged`] is final: the stream must end.
    pub async fn next_batch(&mut self) -> Result<Vec<Arc<Event>>, Lagged> {
        loop {
            self.signal.borrow_and_update();
            let events = self.try_batch()?;
            if !events.is_empty() {
                return Ok(events);
            }
            self.wait().await;
        }
    }

    /// Like [`Watch::next_batch`], but empty when there is nothing yet.
    pub fn try_batch(&mut self) -> Result<Vec<Arc<Event>>, Lagged> {
        match self.read_after(BATCH_EVENTS) {
            HistoryRead::Dropped { oldest } => Err(Lagged { at: self.at, oldest }),
            HistoryRead::Events { events, to } => {
                self.at = to;
                Ok(events)
            }
        }
    }

    /// The revision for a bookmark: everything in scope up to it was delivered. It advances with
    /// the store while there are no events in scope.
    pub fn progress(&mut self) -> u64 {
        if let HistoryRead::Events { events, to } = self.read_after(1)
            && events.is_empty()
        {
            self.at = to;
        }
        self.at
    }

    /// What is watched.
    pub fn scope(&self) -> &Scope {
        &self.interest.scope
    }

    /// The number of watchers that the same events wake, including this one.
    pub fn watchers(&self) -> usize {
        self.topic.as_deref().map_or(1, TopicState::watchers)
    }

    fn read_after(&self, limit: usize) -> HistoryRead {
        let until = self.history.revision().max(self.at);
        match &self.topic {
            Some(topic) => self.ring.read_after(&self.interest, topic, self.at, until, limit),
            None => HistoryRead::Events { events: Vec::new(), to: self.at },
        }
    }

    async fn wait(&mut self) {
        if self.signal.changed().await.is_err() {
            // The topic lives as long as the watch, so the sender does too.
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.topic = None;
        self.ring.unsubscribe(&self.interest);
    }
}
