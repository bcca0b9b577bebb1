//! The worker loop around a [`Reconcile`]: takes a key, builds its view, plans, executes the actions in order, and
//! backs off at the first failure.

use crate::{ClientError, Clock, Metrics, Plan, Reconcile, WorkQueue};
use async_trait::async_trait;
use futures::FutureExt;
use std::{
    error::Error,
    fmt::Debug,
    hash::Hash,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;
use tracing::Instrument;

/// The error of a failed action.
pub type ActError = Box<dyn Error + Send + Sync>;

/// A reconciler together with the I/O that builds its views and executes its actions.
#[async_trait]
pub trait Controller: Send + Sync + 'static {
    /// The key of a unit of work, usually an [`ObjectKey`](crate::ObjectKey).
    type Key: Clone + Eq + Hash + Debug + Send + Sync + 'static;
    /// The pure decision logic.
    type Reconciler: Reconcile<View: Send + Sync, Action: Debug + Send> + Send + Sync;

    /// The controller's name in logs and metrics.
    fn name(&self) -> &'static str;

    fn reconciler(&self) -> &Self::Reconciler;

    /// Builds the key's view from the caches; `None` if there is nothing to reconcile.
    fn view(&self, key: &Self::Key) -> Option<<Self::Reconciler as Reconcile>::View>;

    /// Executes one action.
    async fn act(
        &self,
        key: &Self::Key,
        view: &<Self::Reconciler as Reconcile>::View,
        action: <Self::Reconciler as Reconcile>::Action,
    ) -> Result<(), ActError>;
}

/// Processes the queue with `workers` tasks until the future is dropped.
pub async fn run<C: Controller>(
    controller: Arc<C>,
    queue: WorkQueue<C::Key>,
    workers: usize,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
) {
    run_workers(controller, queue, workers, clock, metrics).await;
}

/// A [`Controller`] with all types but its key erased, so that controllers share the code of their workers.
#[async_trait]
trait AnyController<Key>: Send + Sync {
    fn name(&self) -> &'static str;

    /// Reconciles a key, and returns when to check it again.
    async fn reconcile(&self, key: &Key, clock: &dyn Clock) -> Result<Option<Duration>, ActError>;
}

#[async_trait]
impl<C: Controller> AnyController<C::Key> for C {
    fn name(&self) -> &'static str {
        Controller::name(self)
    }

    async fn reconcile(
        &self,
        key: &C::Key,
        clock: &dyn Clock,
    ) -> Result<Option<Duration>, ActError> {
        let Some(view) = self.view(key) else { return Ok(None) };
        let Plan { actions, recheck_after } = self.reconciler().reconcile(&view, clock.now());
        for action in actions {
            log_action(&action);
            self.act(key, &view, action).await?;
        }
        Ok(recheck_after)
    }
}

async fn run_workers<Key: Clone + Eq + Hash + Debug + Send + Sync + 'static>(
    controller: Arc<dyn AnyController<Key>>,
    queue: WorkQueue<Key>,
    workers: usize,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
) {
    let mut tasks = JoinSet::new();
    for _ in 0..workers {
        let controller = controller.clone();
        let queue = queue.clone();
        let clock = clock.clone();
        let metrics = metrics.clone();
        tasks.spawn(async move {
            loop {
                work(controller.as_ref(), &queue, clock.as_ref(), &metrics).await;
                // A full queue of keys that need no action would otherwise occupy the thread until it is empty.
                tokio::task::coop::consume_budget().await;
            }
        });
    }
    if let Some(Err(error)) = tasks.join_next().await {
        tracing::error!(controller = controller.name(), %error, "controller worker failed");
    }
}

/// Takes one key and reconciles it. A panic counts as a failure of that key alone.
async fn work<Key: Clone + Eq + Hash + Debug + Send + Sync + 'static>(
    controller: &dyn AnyController<Key>,
    queue: &WorkQueue<Key>,
    clock: &dyn Clock,
    metrics: &Metrics,
) {
    let key = queue.take().await;
    let start = Instant::now();
    let span = tracing::debug_span!("reconcile", controller = controller.name(), ?key);
    let work = controller.reconcile(&key, clock).instrument(span);
    let done = AssertUnwindSafe(work).catch_unwind().await;
    let result = match done {
        Ok(Ok(recheck_after)) => {
            queue.forget(&key);
            let delay = recheck_after.map(|delay| clock.timer(delay));
            delay.into_iter().for_each(|delay| queue.add_after(key.clone(), delay));
            "success"
        }
        Ok(Err(error)) => {
            let again_after = queue.retry(key.clone());
            report(controller.name(), &key, error.as_ref(), again_after);
            "error"
        }
        Err(_panic) => {
            queue.retry(key.clone());
            tracing::error!(controller = controller.name(), ?key, "reconcile panicked");
            "panic"
        }
    };
    queue.done(&key, start.elapsed());
    metrics.reconciled(controller.name(), result);
}

/// Logs only the beginning of an action; whole objects would flood the log.
fn log_action(action: &dyn Debug) {
    if tracing::enabled!(tracing::Level::DEBUG) {
        let text = format!("{action:?}");
        tracing::debug!(action = %text.get(..160).unwrap_or(&text), "acting");
    }
}

/// Logs a failed reconcile. A lost race with another write, or a terminating namespace, is routine and logged at debug
/// level; anything else is a warning.
fn report(
    controller: &str,
    key: &dyn Debug,
    error: &(dyn Error + Send + Sync + 'static),
    again_after: Duration,
) {
    let is_routine = |e: &ClientError| {
        let lost_race = e.is_conflict() || e.is_not_found() || e.is_already_exists();
        lost_race || e.is_namespace_terminating()
    };
    if error.downcast_ref::<ClientError>().is_some_and(is_routine) {
        tracing::debug!(controller, ?key, %error, ?again_after, "reconcile hit a concurrent change, will retry");
    } else {
        tracing::warn!(controller, ?key, %error, ?again_after, "failed to reconcile, will retry");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemClock;
    use jiff::Timestamp;
    use parking_lot::Mutex;

    struct Reconciler;

    impl Reconcile for Reconciler {
        type View = u32;
        type Action = String;

        fn reconcile(&self, view: &u32, _now: Timestamp) -> Plan<String> {
            assert_ne!(*view, 13, "a view that makes the reconciler panic");
            let actions = ["a", "b", "c"].map(|a| format!("{a}{view}")).to_vec();
            Plan { actions, recheck_after: (*view == 2).then_some(Duration::from_millis(30)) }
        }
    }

    #[derive(Default)]
    struct Fake {
        log: Mutex<Vec<String>>,
        fail_once: Mutex<Option<String>>,
    }

    #[async_trait]
    impl Controller for Fake {
        type Key = u32;
        type Reconciler = Reconciler;

        fn name(&self) -> &'static str {
            "fake"
        }

        fn reconciler(&self) -> &Reconciler {
            &Reconciler
        }

        fn view(&self, key: &u32) -> Option<u32> {
            (*key != 0).then_some(*key)
        }

        async fn act(&self, _key: &u32, _view: &u32, action: String) -> Result<(), ActError> {
            let mut fail = self.fail_once.lock();
            if fail.as_ref() == Some(&action) {
                *fail = None;
                return Err("no".into());
            }
            self.log.lock().push(action);
            Ok(())
        }
    }

    async fn until(fake: &Fake, len: usize) -> Vec<String> {
        loop {
            let log = fake.log.lock().clone();
            if log.len() >= len {
                return log;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn actions_run_in_order_and_a_failure_retries_the_sync() {
        let fake = Arc::new(Fake::default());
        *fake.fail_once.lock() = Some("b1".into());
        let metrics = Metrics::default();
        let queue = WorkQueue::new("fake", &metrics);
        let task =
            tokio::spawn(run(fake.clone(), queue.clone(), 2, Arc::new(SystemClock), metrics));
        queue.add(0);
        queue.add(13);
        queue.add(1);
        assert_eq!(until(&fake, 4).await, ["a1", "a1", "b1", "c1"]);
        queue.add(2);
        assert_eq!(until(&fake, 10).await[4..], ["a2", "b2", "c2", "a2", "b2", "c2"]);
        task.abort();
    }
}
