//! Supervises the tasks that run for the life of the process or for a leader's term.
//!
//! A task that panics or exits early is logged with its error and restarted after a backoff. Until then, readiness
//! checks and metrics report it as down. Any state that the task shares must tolerate a restart. Where it could be left
//! inconsistent, as in the store, the process exits with the reason instead.

use crate::backoff::RECONNECT;
use futures::FutureExt;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The backoff is reset once a task has run for this long.
const BACKOFF_RESET_INTERVAL: Duration = Duration::from_secs(60);

/// A group of tasks. Clones share the group, and all groups of a process share their metrics.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    known: Arc<Mutex<BTreeMap<Name, Task>>>,
    restarts: Family<Name, Counter>,
    up: Family<Name, Gauge>,
    task_metrics: TaskMetrics,
    group: &'static str,
}

/// Callbacks that register the tasks' own metrics, by name.
#[derive(Clone, Default)]
struct TaskMetrics(Arc<Mutex<BTreeMap<&'static str, RegisterMetrics>>>);

type RegisterMetrics = Box<dyn Fn(&mut Registry) + Send + Sync>;

impl fmt::Debug for TaskMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

/// The state of the tasks with one name. Usually there is only one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Task {
    /// How many should be running.
    pub wanted: usize,
    /// How many have failed and are not restarted yet.
    pub down: usize,
    /// The number of restarts.
    pub restarts: u64,
    /// The error of the most recent failure.
    pub last_error: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
struct Name {
    group: &'static str,
    name: String,
}

impl Tasks {
    /// Returns another group that shares the metrics but has a separate [`Tasks::failure`].
    pub fn group(&self, group: &'static str) -> Tasks {
        Tasks { group, ..self.clone() }
    }

    /// Registers the metrics of all groups. Call it once per registry.
    pub fn register(&self, registry: &mut Registry) {
        let restarts = "Restarts of background tasks after a failure";
        registry.register("rkube_task_restarts", restarts, self.restarts.clone());
        registry.register(
            "rkube_tasks_up",
            "Whether a background task is running",
            self.up.clone(),
        );
        self.task_metrics.0.lock().values().for_each(|show| show(registry));
    }

    /// Adds a task's own metrics to every registry that is later passed to [`Tasks::register`].
    pub fn add_metrics(
        &self,
        name: &'static str,
        show: impl Fn(&mut Registry) + Send + Sync + 'static,
    ) {
        self.task_metrics.0.lock().insert(name, Box::new(show));
    }

    /// Runs a task forever, restarting it when it exits or panics. Dropping the future cancels it.
    pub async fn supervise<F, Fut>(&self, name: &str, mut start: F)
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = ()>,
    {
        let start = || start().map(|()| Err("exited unexpectedly".to_owned()));
        self.run(name, start).await
    }

    /// Runs a task to completion, restarting it only after a panic.
    pub async fn finish<T, F, Fut>(&self, name: &str, mut start: F) -> T
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = T>,
    {
        self.run(name, || start().map(Ok)).await
    }

    /// Spawns [`Tasks::supervise`] in the background. Dropping the handle cancels it.
    pub fn spawn<F, Fut>(&self, name: &'static str, start: F) -> AbortOnDropHandle<()>
    where
        F: FnMut() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let tasks = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move { tasks.supervise(name, start).await }))
    }

    /// Runs a task until it succeeds, restarting it after an error or a panic.
    pub async fn run<T, F, Fut>(&self, name: &str, mut start: F) -> T
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = Result<T, String>>,
    {
        let wanted = Registration::new(self, name);
        let mut failures = 0u32;
        loop {
            let began = Instant::now();
            let work = AssertUnwindSafe(async { start().await });
            let error = match work.catch_unwind().await {
                Ok(Ok(done)) => return done,
                Ok(Err(why)) => why,
                Err(panic) => format!("panicked: {}", message(&*panic)),
            };
            failures = if began.elapsed() > BACKOFF_RESET_INTERVAL {
                1
            } else {
                failures.saturating_add(1)
            };
            let retry_after = RECONNECT.delay(failures);
            tracing::error!(
                task = name,
                error,
                ?retry_after,
                "background task failed, will restart"
            );
            let _down = wanted.mark_down(error);
            tokio::time::sleep(retry_after).await;
        }
    }

    /// The state of the tasks with this name, if there are any.
    pub fn get(&self, name: &str) -> Option<Task> {
        self.known.lock().get(&self.name(name)).cloned()
    }

    /// Describes the tasks of this group that are down, or returns `None` if all are running. The text omits the
    /// errors, because anonymous clients can read it.
    pub fn failure(&self) -> Option<String> {
        let known = self.known.lock();
        let down = known.iter().filter(|(name, task)| name.group == self.group && task.down > 0);
        let down: Vec<String> = down
            .map(|(Name { name, .. }, task)| {
                format!("{name} failed and is restarting (restart {})", task.restarts + 1)
            })
            .collect();
        (!down.is_empty()).then(|| down.join(", "))
    }

    fn name(&self, name: &str) -> Name {
        Name { group: self.group, name: name.into() }
    }
}

/// Registers a task that should be running. Dropping the guard unregisters it.
struct Registration<'a> {
    tasks: &'a Tasks,
    name: Name,
}

impl<'a> Registration<'a> {
    fn new(tasks: &'a Tasks, name: &str) -> Self {
        let wanted = Registration { tasks, name: tasks.name(name) };
        tasks.known.lock().entry(wanted.name.clone()).or_default().wanted += 1;
        tasks.up.get_or_create(&wanted.name).inc();
        wanted
    }

    fn mark_down(&self, last_error: String) -> Down<'_> {
        self.change(|task| {
            task.down += 1;
            task.last_error = last_error;
        });
        self.tasks.up.get_or_create(&self.name).dec();
        Down(self)
    }

    fn change(&self, change: impl FnOnce(&mut Task)) {
        self.tasks.known.lock().get_mut(&self.name).map(change);
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.tasks.up.get_or_create(&self.name).dec();
        let mut known = self.tasks.known.lock();
        if let Some(task) = known.get_mut(&self.name) {
            task.wanted -= 1;
            if task.wanted == 0 {
                known.remove(&self.name);
                self.tasks.up.remove(&self.name);
            }
        }
    }
}

/// Counts a task as down between a failure and the restart.
struct Down<'a>(&'a Registration<'a>);

impl Drop for Down<'_> {
    fn drop(&mut self) {
        self.0.change(|task| {
            task.down -= 1;
            task.restarts += 1;
        });
        self.0.tasks.restarts.get_or_create(&self.0.name).inc();
        self.0.tasks.up.get_or_create(&self.0.name).inc();
    }
}

/// The message of a panic payload.
pub fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no panic message")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    async fn until(mut condition: impl FnMut() -> bool) {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    #[tokio::test]
    async fn failed_task_is_reported_and_restarted() {
        let tasks = Tasks::default();
        let runs = Arc::new(AtomicU32::new(0));
        let counted = runs.clone();
        let beside = tasks.spawn("beside", std::future::pending);
        let task = tasks.spawn("t", move || {
            let run = counted.fetch_add(1, Ordering::SeqCst);
            async move {
                match run {
                    0 => panic!("run {run}"),
                    1 => (),
                    _ => std::future::pending().await,
                }
            }
        });
        let failed_with =
            |words| tasks.get("t").is_some_and(|t| t.down == 1 && t.last_error == words);
        until(|| failed_with("panicked: run 0")).await;
        assert_eq!(tasks.failure().unwrap(), "t failed and is restarting (restart 1)");
        assert_eq!(tasks.group("node").failure(), None);
        until(|| failed_with("exited unexpectedly")).await;
        until(|| runs.load(Ordering::SeqCst) == 3 && tasks.failure().is_none()).await;
        let last_error = "exited unexpectedly".to_owned();
        let restarted = Task { wanted: 1, down: 0, restarts: 2, last_error };
        assert_eq!(tasks.get("t").unwrap(), restarted);
        assert_eq!(tasks.get("beside").unwrap(), Task { wanted: 1, ..Task::default() });

        let mut registry = Registry::default();
        tasks
            .group("node")
            .add_metrics("t", |registry| registry.register("seen", "", Gauge::<i64>::default()));
        tasks.register(&mut registry);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("rkube_task_restarts_total{group=\"\",name=\"t\"} 2"), "{text}");
        assert!(text.contains("rkube_tasks_up{group=\"\",name=\"beside\"} 1"), "{text}");
        assert!(text.contains("\nseen 0"), "{text}");
        drop((task, beside));
        until(|| tasks.known.lock().is_empty()).await;
    }

    #[tokio::test]
    async fn finite_task_is_restarted_only_after_a_panic() {
        let tasks = Tasks::default();
        let mut runs = 0;
        let done = tasks.finish("t", || {
            runs += 1;
            let run = runs;
            async move {
                assert!(run == 2, "not yet");
                run
            }
        });
        assert_eq!(done.await, 2);
        assert!(tasks.known.lock().is_empty());
    }
}
