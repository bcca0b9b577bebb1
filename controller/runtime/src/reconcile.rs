//! The pure half of every controller: from a view of the caches to a plan of actions.

use jiff::Timestamp;
use std::time::Duration;

/// Decides what to do about a view. It is pure and cannot fail: bad input becomes a condition or an event among the
/// actions.
pub trait Reconcile {
    /// A snapshot of the desired and observed state, from the caches.
    type View;
    /// An action that the controller can execute.
    type Action;

    /// The ordered actions that move the observed state toward the desired state.
    fn reconcile(&self, view: &Self::View, now: Timestamp) -> Plan<Self::Action>;
}

/// The actions to execute now, and when to requeue even if nothing changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan<A> {
    /// Executed in order; the first failure drops the rest.
    pub actions: Vec<A>,
    /// Requeue after this delay even if no object changes.
    pub recheck_after: Option<Duration>,
}

impl<A> Default for Plan<A> {
    fn default() -> Self {
        Plan { actions: Vec::new(), recheck_after: None }
    }
}

impl<A> Plan<A> {
    /// An empty plan.
    pub fn none() -> Self {
        Self::default()
    }

    /// These actions, without a requeue.
    pub fn of(actions: Vec<A>) -> Self {
        Plan { actions, recheck_after: None }
    }

    pub fn push(&mut self, action: A) {
        self.actions.push(action);
    }

    /// Requeues after `delay` at the latest.
    pub fn recheck(&mut self, delay: Duration) {
        self.recheck_after = Some(self.recheck_after.map_or(delay, |d| d.min(delay)));
    }

    /// Requeues at `at`, immediately if that has passed.
    pub fn recheck_at(&mut self, at: Timestamp, now: Timestamp) {
        self.recheck(Duration::try_from(at.duration_since(now)).unwrap_or_default());
    }
}
