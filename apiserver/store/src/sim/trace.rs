//! The trace of a run: a hash of all events, the most recent events as text, and event counts.

use std::collections::{BTreeMap, VecDeque};

/// The number of events retained for a failure report.
const MAX_RETAINED_EVENTS: usize = 4000;
/// The number of events that a failure prints.
const MAX_PRINTED_EVENTS: usize = 120;

/// A traced event. `who` is a member id, or 0.
#[derive(Clone, Copy)]
struct TraceEvent {
    at: u64,
    who: u64,
    what: &'static str,
    a: u64,
    b: u64,
}

impl std::fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.at / 1_000_000;
        let micros = self.at % 1_000_000;
        write!(f, "{seconds:3}.{micros:06} {:>6x} {} ", self.who & 0xff_ffff, self.what)?;
        write!(f, "{} {}", self.a, self.b)
    }
}

/// The hash, counts and recent notes of a run.
pub(super) struct Trace {
    pub(super) hash: u64,
    pub(super) events: u64,
    pub(super) counts: BTreeMap<&'static str, u64>,
    notes: VecDeque<TraceEvent>,
    verbose: bool,
}

impl Trace {
    pub(super) fn new(verbose: bool) -> Self {
        let counts = BTreeMap::new();
        let notes = VecDeque::with_capacity(MAX_RETAINED_EVENTS);
        Self { hash: 0, events: 0, counts, notes, verbose }
    }

    /// Records an event and adds it to the hash.
    pub(super) fn note(&mut self, at: u64, who: u64, what: &'static str, a: u64, b: u64) {
        let note = TraceEvent { at, who, what, a, b };
        for part in [at, who, what.len() as u64, u64::from(what.as_bytes()[0]), a, b] {
            self.hash = (self.hash.rotate_left(23) ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        self.events += 1;
        if self.notes.len() == MAX_RETAINED_EVENTS {
            self.notes.pop_front();
        }
        self.notes.push_back(note);
        if self.verbose {
            eprintln!("{note}");
        }
    }

    /// Counts an event that a set of runs must cover.
    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Formats the most recent events of these members, or of all members if the list is empty.
    pub(super) fn last(&self, who: &[u64]) -> String {
        let is_relevant =
            |note: &&TraceEvent| who.is_empty() || note.who == 0 || who.contains(&note.who);
        let mut last: Vec<_> =
            self.notes.iter().rev().filter(is_relevant).take(MAX_PRINTED_EVENTS).collect();
        last.reverse();
        last.iter().map(|note| format!("{note}\n")).collect()
    }
}
