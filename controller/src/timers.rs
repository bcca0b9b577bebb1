//! Shows a simulation which keys wait for a retry or a recheck, so that it can requeue them without waiting.

use async_trait::async_trait;
use jiff::Timestamp;
use parking_lot::Mutex;
use rkube_runtime::{ActError, ClientError, Controller, ObjectKey, Plan, Reconcile, WorkQueue};
use std::any::Any;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The waiting keys of all controllers. Clones share them.
///
/// Retries and rechecks then happen only through [`Timer::fire`].
#[derive(Clone, Default)]
pub struct Timers(Arc<Mutex<Vec<Weak<dyn Source>>>>);

/// A key that waits.
pub struct Timer {
    pub controller: &'static str,
    /// The key, if it names an object.
    pub object: Option<ObjectKey>,
    pub wait: Wait,
    requeue: Box<dyn Fn() + Send + Sync>,
}

/// What a key waits for.
#[derive(Clone, Debug, PartialEq)]
pub enum Wait {
    /// The last reconcile failed with this message.
    Retry(String),
    /// The last reconcile requested another one after `delay`, which is at `at`.
    Recheck { delay: Duration, at: Timestamp },
}

impl Timers {
    pub fn pending(&self) -> Vec<Timer> {
        let mut sources = self.0.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.iter().filter_map(Weak::upgrade).flat_map(|source| source.pending()).collect()
    }
}

impl Timer {
    /// Requeues the key.
    pub fn fire(&self) {
        (self.requeue)();
    }
}

trait Source: Send + Sync {
    fn pending(&self) -> Vec<Timer>;
}

/// The waiting keys of one controller.
struct Waiting<K> {
    controller: &'static str,
    queue: WorkQueue<K>,
    keys: Mutex<HashMap<K, Wait>>,
}

impl<K: Clone + Eq + Hash + Send + Sync + 'static> Source for Waiting<K> {
    fn pending(&self) -> Vec<Timer> {
        let timer = |(key, wait): (&K, &Wait)| {
            let object = (key as &dyn Any).downcast_ref().cloned();
            let queue = self.queue.clone();
            let key = key.clone();
            let requeue = Box::new(move || queue.add(key.clone()));
            Timer { controller: self.controller, object, wait: wait.clone(), requeue }
        };
        self.keys.lock().iter().map(timer).collect()
    }
}

/// A controller that records its waiting keys if there are [`Timers`], and is unchanged otherwise.
pub(crate) struct Timed<C: Controller> {
    inner: C,
    waiting: Option<Arc<Waiting<C::Key>>>,
}

impl<C: Controller> Timed<C> {
    pub fn new(inner: C, queue: &WorkQueue<C::Key>, timers: Option<&Timers>) -> Self {
        let waiting = timers.map(|timers| {
            let controller = inner.name();
            let queue = queue.clone();
            let waiting = Arc::new(Waiting { controller, queue, keys: Mutex::default() });
            timers.0.lock().push(Arc::downgrade(&waiting) as Weak<dyn Source>);
            waiting
        });
        Timed { inner, waiting }
    }
}

impl<C: Controller> Reconcile for Timed<C> {
    /// The key is present only while waiting keys are recorded.
    type View = (Option<C::Key>, <C::Reconciler as Reconcile>::View);
    type Action = <C::Reconciler as Reconcile>::Action;

    fn reconcile(&self, (key, view): &Self::View, now: Timestamp) -> Plan<Self::Action> {
        let mut plan = self.inner.reconciler().reconcile(view, now);
        if let (Some(waiting), Some(key)) = (&self.waiting, key)
            && let Some(delay) = plan.recheck_after.take()
        {
            let at = now.saturating_add(delay).unwrap_or(Timestamp::MAX);
            waiting.keys.lock().insert(key.clone(), Wait::Recheck { delay, at });
        }
        plan
    }
}

#[async_trait]
impl<C: Controller> Controller for Timed<C> {
    type Key = C::Key;
    type Reconciler = Self;

    fn name(&self) -> &'static str {
        self.inner.name()
    }

    fn reconciler(&self) -> &Self {
        self
    }

    fn view(&self, key: &C::Key) -> Option<<Self as Reconcile>::View> {
        let recorded = self.waiting.as_ref().map(|waiting| {
            waiting.keys.lock().remove(key);
            key.clone()
        });
        Some((recorded, self.inner.view(key)?))
    }

    async fn act(
        &self,
        key: &C::Key,
        view: &<Self as Reconcile>::View,
        action: <Self as Reconcile>::Action,
    ) -> Result<(), ActError> {
        let Some(waiting) = &self.waiting else {
            return self.inner.act(key, &view.1, action).await;
        };
        // The runner would retry after an error, so the failure is withheld and the remaining actions are skipped here.
        let has_failed = matches!(waiting.keys.lock().get(key), Some(Wait::Retry(_)));
        if !has_failed && let Err(error) = self.inner.act(key, &view.1, action).await {
            let message =
                error.downcast_ref().map_or_else(|| error.to_string(), ClientError::message);
            waiting.keys.lock().insert(key.clone(), Wait::Retry(message));
        }
        Ok(())
    }
}
