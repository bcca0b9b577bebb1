//! The write path of a fork: a store in memory that starts from another store's state ([`crate::Store::fork`]).
//!
//! A fork has no log, no Raft and no thread. The proposer applies its command and wakes the watchers itself. Revisions
//! continue from the base, so a fork reuses numbers that the original assigns to other changes. The two therefore share
//! only immutable objects, and nothing that is keyed by revision.

use crate::command::{Command, Outcome};
use crate::driver::shared::Shared;
use crate::error::StoreError;
use crate::event::Event;
use crate::memory::root::Root;
use crate::memory::view::View;
use crate::state::State;
use crate::status::Status;
use crate::watch::history::History;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How much may be written to a fork. It keeps every version of every object, so these limits bound its memory.
#[derive(Clone, Copy, Debug)]
pub struct ForkLimits {
    /// The maximum number of changes to objects.
    pub writes: usize,
    /// The maximum total [`weight`] of those changes.
    pub bytes: usize,
}

/// Receives the events of each revision of a fork, in order, on the proposer's task. It must not use the fork.
pub type Observer = Box<dyn FnMut(&[Arc<Event>]) + Send>;

/// The state machine of a fork.
pub(crate) struct Fork(Mutex<Writer>);

struct Writer {
    state: State,
    limits: ForkLimits,
    writes: usize,
    bytes: usize,
    /// The error with which a command was rejected for a limit.
    full: Option<StoreError>,
    observer: Observer,
}

impl Fork {
    /// Returns the fork, and the state that its readers share.
    pub(crate) fn new(base: View, limits: ForkLimits, observer: Observer) -> (Self, Shared) {
        let state = State { root: Root::clone(&base.0), ..State::default() };
        let revision = base.revision();
        let history = Arc::new(History::new(usize::MAX, Duration::MAX, revision));
        let shared = Shared::new(base, history, Status::default());
        shared.local_reads.store(true, Ordering::SeqCst);
        shared.revision.send_replace(revision);
        let writer = Writer { state, limits, writes: 0, bytes: 0, full: None, observer };
        (Fork(Mutex::new(writer)), shared)
    }

    /// Applies a command and publishes its events.
    pub(crate) fn apply(&self, shared: &Shared, command: Command) -> Result<Outcome, StoreError> {
        let mut writer = self.0.lock();
        writer.check_limits()?;
        // A fork has no leader to fence, and never receives a command twice.
        let applied = writer.state.apply(Command { request_id: 0, term: None, ..command }, 0);
        if !applied.events.is_empty() {
            writer.writes += applied.events.len();
            writer.bytes +=
                applied.events.iter().map(|event| weight(&event.object.json())).sum::<usize>();
            (writer.observer)(&applied.events);
            *shared.view.write() = View(Arc::new(writer.state.root.clone()));
            shared.history.publish(vec![applied.events], Instant::now());
            shared.revision.send_replace(writer.state.root.revision);
        }
        applied.outcome.ok_or(StoreError::Unknown)
    }

    pub(crate) fn full(&self) -> Option<StoreError> {
        self.0.lock().full.clone()
    }
}

/// The size of JSON, with a surcharge if its values are unusually small: the decoded copies of a value take about 128
/// bytes, however short it is.
fn weight(json: &[u8]) -> usize {
    let values = json.iter().filter(|byte| **byte == b',').count();
    json.len() + values.saturating_sub(json.len() / 16) * 128
}

impl Writer {
    fn check_limits(&mut self) -> Result<(), StoreError> {
        let ForkLimits { writes, bytes } = self.limits;
        let (limit, unit) = if self.writes >= writes {
            (writes, "writes")
        } else if self.bytes >= bytes {
            (bytes, "written bytes")
        } else {
            return Ok(());
        };
        Err(self.full.insert(StoreError::ForkFull { limit, unit }).clone())
    }
}
