//! The changes that wait for the journal's thread.
//!
//! A full queue drops its oldest changes. So after the log was replayed at a start, the queue has the newest changes,
//! which are the ones that a crash may have kept from the journal.

use super::record::Entry;
use super::resources::is_omitted;
use super::types::GapReason;
use crate::event::Event;
use crate::stamp::{MAX_CLOCK_SKEW, Micros};
use std::collections::VecDeque;
use std::sync::Arc;

/// The watch history holds the same events, so a full queue takes little additional memory.
const MAX_BYTES: usize = 32 << 20;
/// The size of an event in bytes, excluding its objects' JSON.
const EVENT_OVERHEAD: usize = 512;
/// A member that receives more snapshots than this between two writes loses the changes between the first ones.
const MAX_RUNS: usize = 16;

/// All changes of the revisions `after + 1..=through`, except those of omitted resources.
pub(super) struct Run {
    pub(super) after: u64,
    pub(super) through: u64,
    /// Why revisions up to `after` may be missing. `None` if the journal's thread has taken them.
    pub(super) reason: Option<GapReason>,
    /// When the snapshot arrived, if the run starts with one.
    pub(super) installed: Option<Micros>,
    pub(super) entries: VecDeque<Entry>,
}

impl Run {
    fn new(after: u64, reason: Option<GapReason>) -> Self {
        Self { after, through: after, reason, installed: None, entries: VecDeque::new() }
    }
}

pub(crate) struct Queue {
    /// Runs that a snapshot has ended, oldest first.
    ended: VecDeque<Run>,
    current: Run,
    bytes: usize,
    /// The bytes that were added since the last [`Queue::take`], including dropped ones.
    pub(super) added_bytes: usize,
}

impl Queue {
    /// Creates a queue for the changes after a revision. `reason` applies if the journal lacks earlier ones.
    pub(crate) fn new(after: u64, reason: GapReason) -> Self {
        let current = Run::new(after, Some(reason));
        Self { ended: VecDeque::new(), current, bytes: 0, added_bytes: 0 }
    }

    /// Adds the events of whole revisions.
    pub(crate) fn push(&mut self, revisions: &[Vec<Arc<Event>>], now: Micros) {
        for event in revisions.iter().flatten() {
            self.current.through = event.revision;
            if is_omitted(&event.object.key.resource) {
                continue;
            }
            // Times never decrease, so one stamp from the future would become the time of all later changes.
            let stamped = event.stamp.as_ref().map(|stamp| stamp.time);
            let time = stamped.filter(|time| *time <= now + MAX_CLOCK_SKEW).unwrap_or(now);
            self.bytes += size(event);
            self.added_bytes += size(event);
            self.current.entries.push_back(Entry { event: event.clone(), time });
        }
        while self.bytes > MAX_BYTES {
            self.drop_oldest();
        }
    }

    /// Drops the oldest run that has ended, or else the oldest revision.
    fn drop_oldest(&mut self) {
        if let Some(run) = self.ended.pop_front() {
            self.bytes -= run.entries.iter().map(|entry| size(&entry.event)).sum::<usize>();
            return;
        }
        let run = &mut self.current;
        run.after = run.entries.front().map_or(run.through, |entry| entry.event.revision);
        run.reason.get_or_insert(GapReason::Overload);
        while let Some(entry) = run.entries.pop_front_if(|e| e.event.revision == run.after) {
            self.bytes -= size(&entry.event);
        }
    }

    /// Continues after the revision of a snapshot that has replaced the state.
    pub(super) fn skip_to(&mut self, revision: u64, now: Micros) {
        let next = Run { installed: Some(now), ..Run::new(revision, Some(GapReason::Snapshot)) };
        self.ended.push_back(std::mem::replace(&mut self.current, next));
        if self.ended.len() > MAX_RUNS {
            self.drop_oldest();
        }
    }

    /// The revision before the oldest queued one.
    pub(super) fn after(&self) -> u64 {
        self.ended.front().unwrap_or(&self.current).after
    }

    /// Removes and returns all runs, oldest first. There is at least one.
    pub(super) fn take(&mut self) -> Vec<Run> {
        self.bytes = 0;
        self.added_bytes = 0;
        let next = Run::new(self.current.through, None);
        self.ended.drain(..).chain([std::mem::replace(&mut self.current, next)]).collect()
    }
}

fn size(event: &Event) -> usize {
    let previous = event.previous.as_ref().map_or(0, |previous| previous.json_len());
    event.object.json_len().max(previous) + EVENT_OVERHEAD
}
