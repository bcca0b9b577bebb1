//! The findings of `rkubectl why`, kept current, and their markup.
//!
//! The rules read too much for all of it to be watched. A view therefore passes a `state`: what it shows of the objects
//! anyway. An examination is repeated soon after that state changes, and at an interval for all other changes.

mod markup;

pub use markup::{list, tone};

use crate::console::Console;
use crate::page::Page;
use crate::source::{Loaded, Missing};
use crate::ui;
use futures::{StreamExt, TryStreamExt};
use maud::{Html, html};
use rkube_cli::context::Context;
use rkube_cli::diagnosis;
use rkube_cli::error::{Result, found};
use rkube_why::{ObjectRef, Options, Report};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The shortest pause between two examinations of the same objects.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The pause is at least this many times as long as the last examination computed.
const PAUSE_FACTOR: u32 = 8;
/// The pause while the state stays the same, and how many of the shortest pauses that is at least.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_FACTOR: u32 = 4;
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Beyond this number, the examinations that no page shows are dropped.
const MAX_EXAMINATIONS: usize = 8;

/// Everything that is wrong in a namespace, or in the cluster.
pub fn survey(page: &Page, namespace: Option<&str>, state: impl Hash) -> Loaded<Report> {
    examined(page, Subject::Survey(namespace.map(Into::into)), state)
}

/// A panel with the findings of [`explain`], which is absent while there are none.
pub fn panel(page: &Page, objects: &[ObjectRef], state: impl Hash) -> Html {
    match explain(page, objects, state) {
        Err(Missing::Loading) => html! {},
        Ok(report) if report.findings.is_empty() && report.is_conclusive() => html! {},
        report => ui::panel("Problems", || Ok(list(page, &*report?))),
    }
}

/// What is wrong with some objects and their dependents. Objects that do not exist are skipped.
fn explain(page: &Page, objects: &[ObjectRef], state: impl Hash) -> Loaded<Report> {
    examined(page, Subject::Objects(objects.to_vec()), state)
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    Survey(Option<String>),
    Objects(Vec<ObjectRef>),
}

/// The examinations that all tabs share.
#[derive(Default)]
struct Examinations {
    by_subject: RefCell<HashMap<Subject, Rc<Examination>>>,
    /// Surveys take turns, because each one holds a copy of the objects.
    survey_turn: Rc<Mutex<()>>,
}

struct Examination {
    /// The hash of the state that changed last, in any tab.
    state: watch::Sender<u64>,
    last: RefCell<Option<Run>>,
    turn: Rc<Mutex<()>>,
}

#[derive(Clone)]
struct Run {
    report: Rc<Report>,
    /// The state when the run began.
    state: u64,
    /// When to run again if the state has changed, and if it has not.
    earliest: Instant,
    latest: Instant,
}

impl Run {
    /// `elapsed` includes waiting for responses, and `busy` does not. A lost node causes the former to be long.
    fn new(report: Report, state: u64, elapsed: Duration, busy: Duration) -> Self {
        let now = Instant::now();
        let pause = MIN_PAUSE.max(elapsed).max(busy * PAUSE_FACTOR);
        let latest = now + IDLE_INTERVAL.max(pause * IDLE_FACTOR);
        Run { report: Rc::new(report), state, earliest: now + pause, latest }
    }

    fn is_outdated(&self, state: u64, now: Instant) -> bool {
        now >= if state == self.state { self.latest } else { self.earliest }
    }
}

impl Examinations {
    fn of(&self, subject: &Subject) -> Rc<Examination> {
        let mut all = self.by_subject.borrow_mut();
        if all.len() > MAX_EXAMINATIONS {
            all.retain(|_, examination| Rc::strong_count(examination) > 1);
        }
        Rc::clone(all.entry(subject.clone()).or_insert_with(|| {
            let turn = match subject {
                Subject::Survey(_) => Rc::clone(&self.survey_turn),
                Subject::Objects(_) => Rc::default(),
            };
            Rc::new(Examination { state: watch::Sender::new(0), last: RefCell::default(), turn })
        }))
    }
}

impl Examination {
    fn current(&self) -> Option<Run> {
        let state = *self.state.borrow();
        self.last.borrow().clone().filter(|run| !run.is_outdated(state, Instant::now()))
    }

    /// The last run, or a new one if that is outdated.
    async fn refresh(&self, console: &Console, subject: &Subject) -> Result<Run> {
        if let Some(run) = self.current() {
            return Ok(run);
        }
        let _turn = self.turn.lock().await;
        if let Some(run) = self.current() {
            return Ok(run);
        }
        let subject = subject.clone();
        let state = *self.state.borrow();
        let started = Instant::now();
        let work =
            async move |context: Context| Ok(with_busy_time(examine(&context, &subject)).await);
        let (report, busy) = console.offload(work).await?;
        let run = Run::new(report?, state, started.elapsed(), busy);
        self.last.replace(Some(run.clone()));
        Ok(run)
    }
}

fn examined(page: &Page, subject: Subject, state: impl Hash) -> Loaded<Report> {
    let examination = page.console.state::<Examinations>().of(&subject);
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    let state = hasher.finish();
    // Views describe the same objects with different states, so each tab compares with its own previous one.
    let shared = Rc::clone(&examination);
    let own_state = Rc::new(Cell::new(state));
    let published = page.source(&format!("{subject:?}"), async move |feed| {
        shared.state.send_replace(own_state.get());
        let mut states = shared.state.subscribe();
        loop {
            let run = shared.refresh(feed.console(), &subject).await?;
            feed.set((run.report, Rc::clone(&own_state)));
            sleep_until(run.earliest).await;
            let _ = timeout_at(run.latest, states.wait_for(|state| *state != run.state)).await;
        }
    })?;
    let (report, own_state): &(Rc<Report>, Rc<Cell<u64>>) = &published;
    if own_state.replace(state) != state {
        examination.state.send_replace(state);
    }
    Ok(Rc::clone(report))
}

async fn examine(context: &Context, subject: &Subject) -> Result<Report> {
    let options = Options { now: context.now(), live: true };
    match subject {
        Subject::Survey(namespace) => {
            diagnosis::survey(context, namespace.as_deref(), &options).await
        }
        Subject::Objects(references) => {
            let fetches = futures::stream::iter(references).map(|object| fetch(context, object));
            let objects: Vec<_> = fetches.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
            let objects = Vec::from_iter(objects.into_iter().flatten());
            Ok(rkube_why::explain(context.http().await?, &objects, &options).await)
        }
    }
}

async fn fetch(context: &Context, object: &ObjectRef) -> Result<Option<Value>> {
    let resource = context.resource(&object.type_name()).await?;
    found(context.http().await?.get(&resource.path(Some(&object.namespace), &object.name)).await)
}

/// Also returns how long a future computed, as opposed to waited.
async fn with_busy_time<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let mut future = pin!(future);
    let mut busy = Duration::ZERO;
    let timed = std::future::poll_fn(|context| {
        let started = std::time::Instant::now();
        let poll = future.as_mut().poll(context);
        busy += started.elapsed();
        poll
    });
    (timed.await, busy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use rkube_api::kinds;
    use serde_json::json;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn the_pause_grows_with_the_cost_of_the_last_run() {
        let seconds = Duration::from_secs_f32;
        for (elapsed, busy, after_change, idle) in
            [(0.05, 0.01, 0.5, 10.0), (5.0, 0.01, 5.0, 20.0), (3.0, 2.0, 16.0, 64.0)]
        {
            let run = Run::new(Report::default(), 1, seconds(elapsed), seconds(busy));
            let ended = run.earliest - seconds(after_change);
            assert!(ended <= Instant::now() && ended.elapsed() < seconds(0.4));
            for (state, pause) in [(2, after_change), (1, idle)] {
                assert!(!run.is_outdated(state, ended + seconds(pause - 0.1)));
                assert!(run.is_outdated(state, ended + seconds(pause)));
            }
        }
    }

    #[tokio::test]
    async fn objects_are_examined_again_when_their_state_changes() {
        let reads = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&reads);
        let page = testing::page("/", move |path| {
            (path == "/api/v1/namespaces/shop/pods/web").then(|| {
                let is_first = counter.fetch_add(1, Ordering::Relaxed) == 0;
                let phase = if is_first { "Succeeded" } else { "Failed" };
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "web"},
                    "status": {"phase": phase, "reason": "Evicted"}})
            })
        });
        let pods = ["web", "gone"].map(|name| ObjectRef::new(kinds::POD, "shop", name));
        let findings = async |state: u8, count: usize| loop {
            match explain(&page, &pods, state) {
                Ok(report) if report.findings.len() == count => break report.examined,
                _ => page.sources.changed().await,
            }
        };
        let steps = async {
            assert_eq!(findings(0, 0).await, 1);
            let latest = page
                .console
                .state::<Examinations>()
                .of(&Subject::Objects(pods.to_vec()))
                .current()
                .unwrap()
                .latest;
            timeout_at(latest, findings(1, 1)).await.expect("a run before the idle interval ends");
        };
        tokio::task::LocalSet::new().run_until(steps).await;
        assert_eq!(reads.load(Ordering::Relaxed), 2);
    }
}
