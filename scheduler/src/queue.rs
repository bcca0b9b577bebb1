//! The scheduling queue of pending pods.
//!
//! A pod is active (next in line, by priority, then age), backing off (an attempt failed; it is retried at a set time),
//! unschedulable (waiting for a cluster event that may help), gated (its scheduling gates must be removed), or taken
//! (in a scheduling cycle, or being bound). Invariants: a pod is in exactly one state; an event that arrives while a
//! pod is taken is not lost; an unschedulable pod is retried after at most [`MAX_UNSCHEDULABLE_DURATION`].

use crate::pod::PodInfo;
use crate::reason::ClusterEvents;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default of [`Backoff::first`].
pub const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// The default of [`Backoff::longest`].
pub const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// An unschedulable pod is retried after this long even if no event arrived.
pub const MAX_UNSCHEDULABLE_DURATION: Duration = Duration::from_secs(300);

/// How long a pod waits after a failed scheduling attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first failure. It doubles with each further failure.
    pub first: Duration,
    /// The maximum delay.
    pub longest: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { first: INITIAL_BACKOFF, longest: MAX_BACKOFF }
    }
}

impl Backoff {
    fn after(&self, failures: u32) -> Duration {
        let doubled = self.first.saturating_mul(1 << failures.saturating_sub(1).min(10));
        doubled.min(self.longest)
    }
}

/// The scheduling queue. Callers pass in the current time.
#[derive(Debug, Default)]
pub struct Queue {
    backoff: Backoff,
    pods: HashMap<Arc<str>, Entry>,
    active: BTreeSet<(Reverse<i32>, jiff::Timestamp, Arc<str>)>,
    /// Backing-off and unschedulable pods, ordered by the time of their next attempt.
    timed: BTreeSet<(Instant, Arc<str>)>,
    /// A superset of the events that unschedulable pods wait for. Other events skip the scan of those pods.
    awaited: ClusterEvents,
    event_count: u64,
    /// Events since the oldest taken pod was taken, each with its sequence number.
    log: Vec<(u64, ClusterEvents)>,
    taken: usize,
    pending: Pending,
}

#[derive(Debug)]
struct Entry {
    pod: Arc<PodInfo>,
    state: State,
    failures: u32,
    last_failure: Option<Instant>,
    added: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Active,
    Backoff(Instant),
    Unschedulable(Instant, ClusterEvents),
    Gated,
    /// Holds the event count at the time the pod was taken.
    Taken(u64),
}

/// How many pods are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// Ready for the next attempt.
    pub active: usize,
    /// Backing off after a failed attempt.
    pub backoff: usize,
    /// Waiting for a cluster event.
    pub unschedulable: usize,
    /// Held back by scheduling gates.
    pub gated: usize,
}

impl Queue {
    /// Creates an empty queue.
    pub fn new(backoff: Backoff) -> Self {
        Queue { backoff, ..Queue::default() }
    }

    /// Adds or updates a pending pod. An unschedulable pod whose change may affect scheduling is retried after its
    /// backoff.
    pub fn put(&mut self, pod: Arc<PodInfo>, now: Instant) {
        let uid = pod.uid.clone();
        let gated = !pod.scheduling_gates.is_empty();
        let Some(entry) = self.pods.get_mut(&uid) else {
            let state = if gated { State::Gated } else { State::Active };
            let entry = Entry { pod, state, failures: 0, last_failure: None, added: now };
            self.pods.insert(uid.clone(), entry);
            return self.enter(&uid, state);
        };
        let state = entry.state;
        let changed = differs(&entry.pod, &pod);
        if matches!(state, State::Taken(_)) {
            entry.pod = pod;
            return;
        }
        self.leave(&uid);
        if let Some(entry) = self.pods.get_mut(&uid) {
            entry.pod = pod;
        }
        let next = match state {
            _ if gated => State::Gated,
            State::Gated => State::Active,
            State::Unschedulable(..) if changed => self.after_backoff(&uid, now),
            other => other,
        };
        self.enter(&uid, next);
    }

    /// Removes a pod that was deleted or bound.
    pub fn remove(&mut self, uid: &str) {
        self.leave(uid);
        self.pods.remove(uid);
    }

    /// Takes up to `max` active pods.
    pub fn take(&mut self, max: usize) -> Vec<Arc<PodInfo>> {
        let mut batch = Vec::with_capacity(max.min(self.active.len()));
        while batch.len() < max
            && let Some((_, _, uid)) = self.active.pop_first()
        {
            let events = self.event_count;
            if let Some(entry) = self.pods.get_mut(&uid) {
                entry.state = State::Taken(events);
                self.taken += 1;
                self.pending.active -= 1;
                batch.push(entry.pod.clone());
            }
        }
        batch
    }

    /// Marks a taken pod as unschedulable until one of the `helped_by` events. If such an event arrived while the pod
    /// was taken, it is retried after its backoff.
    pub fn mark_unschedulable(&mut self, uid: &str, helped_by: ClusterEvents, now: Instant) {
        let Some(State::Taken(since)) = self.pods.get(uid).map(|e| e.state) else { return };
        let helped = self.log.iter().any(|(n, event)| *n > since && event.intersects(helped_by));
        self.leave(uid);
        self.fail(uid, now);
        let next = if helped {
            self.after_backoff(uid, now)
        } else {
            State::Unschedulable(now + MAX_UNSCHEDULABLE_DURATION, helped_by)
        };
        self.enter(uid, next);
    }

    /// Requeues a taken pod whose binding failed. It is retried after its backoff.
    pub fn failed(&mut self, uid: &str, now: Instant) {
        if !matches!(self.pods.get(uid).map(|e| e.state), Some(State::Taken(_))) {
            return;
        }
        self.leave(uid);
        self.fail(uid, now);
        let next = self.after_backoff(uid, now);
        self.enter(uid, next);
    }

    /// Requeues the unschedulable pods that these events may help.
    pub fn event(&mut self, events: ClusterEvents, now: Instant) {
        self.event_count += 1;
        if self.taken > 0 {
            self.log_event(events);
        }
        if !events.intersects(self.awaited) {
            return;
        }
        self.awaited = ClusterEvents::default();
        let mut helped = Vec::new();
        for (_, uid) in &self.timed {
            match self.pods.get(uid).map(|entry| entry.state) {
                Some(State::Unschedulable(_, by)) if by.intersects(events) => {
                    helped.push(uid.clone())
                }
                Some(State::Unschedulable(_, by)) => self.awaited = self.awaited.or(by),
                _ => {}
            }
        }
        for uid in helped {
            self.leave(&uid);
            let next = self.after_backoff(&uid, now);
            self.enter(&uid, next);
        }
    }

    /// Activates the pods whose retry time has come.
    pub fn advance(&mut self, now: Instant) {
        while let Some((at, uid)) = self.timed.first().cloned()
            && at <= now
        {
            self.leave(&uid);
            self.enter(&uid, State::Active);
        }
    }

    /// When [`advance`](Self::advance) has something to do next.
    pub fn next_wake(&self) -> Option<Instant> {
        self.timed.first().map(|(at, _)| *at)
    }

    /// Whether the active queue has a pod.
    pub fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// When the pod was first seen.
    pub fn added(&self, uid: &str) -> Option<Instant> {
        self.pods.get(uid).map(|e| e.added)
    }

    /// The number of pending pods in each state.
    pub fn pending(&self) -> Pending {
        self.pending
    }

    /// Logs an event, keeping only the latest entry for each set of events.
    fn log_event(&mut self, events: ClusterEvents) {
        self.log.retain(|(_, old)| *old != events);
        self.log.push((self.event_count, events));
    }

    fn fail(&mut self, uid: &str, now: Instant) {
        if let Some(entry) = self.pods.get_mut(uid) {
            entry.failures = entry.failures.saturating_add(1);
            entry.last_failure = Some(now);
        }
    }

    fn after_backoff(&self, uid: &str, now: Instant) -> State {
        let entry = self.pods.get(uid);
        let until = entry.and_then(|e| Some(e.last_failure? + self.backoff.after(e.failures)));
        match until {
            Some(at) if at > now => State::Backoff(at),
            _ => State::Active,
        }
    }

    fn enter(&mut self, uid: &str, state: State) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.state = state;
        let uid = entry.pod.uid.clone();
        match state {
            State::Active => {
                self.active.insert((Reverse(entry.pod.priority), entry.pod.created, uid));
                self.pending.active += 1;
            }
            State::Backoff(at) => {
                self.timed.insert((at, uid));
                self.pending.backoff += 1;
            }
            State::Unschedulable(at, helped_by) => {
                self.timed.insert((at, uid));
                self.pending.unschedulable += 1;
                self.awaited = self.awaited.or(helped_by);
            }
            State::Gated => self.pending.gated += 1,
            State::Taken(_) => self.taken += 1,
        }
    }

    fn leave(&mut self, uid: &str) {
        let Some(entry) = self.pods.get(uid) else { return };
        let uid = entry.pod.uid.clone();
        match entry.state {
            State::Active => {
                self.active.remove(&(Reverse(entry.pod.priority), entry.pod.created, uid));
                self.pending.active -= 1;
            }
            State::Backoff(at) | State::Unschedulable(at, _) => {
                self.timed.remove(&(at, uid));
                match entry.state {
                    State::Backoff(_) => self.pending.backoff -= 1,
                    _ => self.pending.unschedulable -= 1,
                }
            }
            State::Gated => self.pending.gated -= 1,
            State::Taken(_) => {
                self.taken -= 1;
                if self.taken == 0 {
                    self.log.clear();
                }
            }
        }
    }
}

/// Whether a field that affects scheduling has changed. Status updates, such as the condition that the scheduler itself
/// writes, do not count.
fn differs(old: &PodInfo, new: &PodInfo) -> bool {
    old.labels != new.labels
        || old.requests != new.requests
        || old.tolerations != new.tolerations
        || old.node_selector != new.node_selector
        || old.required_nodes != new.required_nodes
        || old.scheduling_gates != new.scheduling_gates
        || old.resource_claims != new.resource_claims
}

#[cfg(test)]
mod tests;
