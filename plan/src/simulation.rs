//! Runs a copy until nothing more happens.
//!
//! The components always come to rest before the nodes or the clock take a step, so every pod that a rollout may delete
//! is deleted before a new one becomes ready. That order is the worst case for availability.

use crate::Planner;
use crate::components::Components;
use crate::link::Link;
use crate::nodes::{Nodes, Step};
use crate::object::{JOBS, PODS, WORKLOADS, owned};
use crate::pod::is_active;
use crate::report::{self, Baseline, Outcome};
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use rkube_api::ApiError;
use rkube_apiserver::plans::{Fork, Key, Simulation, View};
use rkube_controller::{Timer, Wait};
use rkube_runtime::Clock;
use rkube_wire::plan::Settled;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;

/// How long a copy may take to come to rest.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);
/// A controller that requests a recheck this soon polls for another component, and does not wait for a time.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest backoff of a Job after a pod has failed.
const MAX_JOB_BACKOFF: Duration = Duration::from_secs(600);

/// The simulation of one plan.
pub struct Run {
    fork: Fork,
    components: Components,
    state: Mutex<State>,
}

struct State {
    nodes: Nodes,
    baseline: Baseline,
    /// The clock's time after each advance, with the revision of the copy at that moment.
    ticks: Vec<(u64, Timestamp)>,
    /// The limit that has stopped the components.
    limit: Option<String>,
}

impl Run {
    /// Starts the components, and lets them finish the work that the cluster would do without the plan.
    pub async fn start(fork: Fork, planner: &Planner) -> Self {
        let components = Components::start(Link::new(fork.clone()), planner);
        let state = State {
            nodes: Nodes::new(fork.clone()),
            baseline: Baseline::default(),
            ticks: Vec::new(),
            limit: None,
        };
        let run = Run { fork, components, state: Mutex::new(state) };
        let mut state = run.state.lock().await;
        run.run_to_rest(&mut state).await;
        state.baseline = Baseline {
            view: run.fork.view(),
            time: run.components.clock.now(),
            changes: run.fork.changes(0).len(),
            failures: run.failures().into_keys().collect(),
        };
        state.ticks.clear();
        state.limit = state.limit.take().map(|limit| format!("{limit}, before the first request"));
        drop(state);
        run
    }

    /// Runs until rest or a limit. A limit stops the components permanently.
    async fn run_to_rest(&self, state: &mut State) {
        if state.limit.is_some() {
            return;
        }
        let timed_out = tokio::time::timeout(SETTLE_TIMEOUT, self.take_steps(state)).await.is_err();
        let seconds = SETTLE_TIMEOUT.as_secs();
        let timeout =
            timed_out.then(|| format!("the copy did not come to rest within {seconds} s"));
        state.limit = self.fork.limit_reached().or(self.components.failure()).or(timeout);
        if state.limit.is_some() {
            self.components.stop();
        }
    }

    async fn take_steps(&self, state: &mut State) {
        self.components.link.synced().await;
        while self.fork.limit_reached().is_none() {
            self.rest().await;
            if state.nodes.step(Step::Terminate).await
                || state.nodes.step(Step::Start(self.components.clock.now())).await
                || self.advance_clock(state)
            {
                continue;
            }
            let revision = self.revision();
            self.components.link.synced().await;
            self.rest().await;
            if self.revision() == revision {
                return;
            }
        }
    }

    /// Waits until the components are idle, and a retry of everything that has failed changes nothing.
    async fn rest(&self) {
        let is_due = |timer: &Timer| match timer.wait {
            Wait::Retry(_) => true,
            Wait::Recheck { delay, .. } => delay <= MAX_POLL_INTERVAL,
        };
        self.components.link.idle().await;
        loop {
            let revision = self.revision();
            let mut due = self.components.timers.pending();
            due.retain(is_due);
            if due.is_empty() {
                return;
            }
            due.iter().for_each(Timer::fire);
            self.components.link.idle().await;
            if self.revision() == revision {
                return;
            }
        }
    }

    /// Advances the clock to the next time for which a rollout waits. Returns false if there is none.
    fn advance_clock(&self, state: &mut State) -> bool {
        let clock = &self.components.clock;
        let view = self.fork.view();
        let due_at = |timer: Timer| Some((awaited(&timer, &state.baseline.view, &view)?, timer));
        let timers: Vec<_> =
            self.components.timers.pending().into_iter().filter_map(due_at).collect();
        let Some(next) = timers.iter().map(|(at, _)| *at).min() else { return false };
        let wait = next.duration_since(clock.now()).max(SignedDuration::ZERO);
        clock.advance(wait + SignedDuration::from_millis(1));
        state.ticks.push((view.revision(), clock.now()));
        timers.iter().filter(|(at, _)| *at <= clock.now()).for_each(|(_, timer)| timer.fire());
        true
    }

    /// The workloads and ReplicaSets whose last reconcile has failed, each with the message.
    fn failures(&self) -> BTreeMap<Key, String> {
        let failure = |timer: Timer| {
            let (_, resource) = WORKLOADS.iter().find(|(name, _)| *name == timer.controller)?;
            let (Wait::Retry(message), Some(object)) = (timer.wait, timer.object) else {
                return None;
            };
            Some((Key::new(resource, &object.namespace, &object.name), message))
        };
        self.components.timers.pending().into_iter().filter_map(failure).collect()
    }

    fn revision(&self) -> u64 {
        self.fork.view().revision()
    }
}

/// The time of a recheck that continues a rollout: the end of `minReadySeconds`, or the backoff of a Job that has lost
/// a pod since `start`. Other rechecks, such as deadlines, would happen without the plan or depend on real durations.
fn awaited(timer: &Timer, start: &View, now: &View) -> Option<Timestamp> {
    let (&Wait::Recheck { delay, at }, Some(object)) = (&timer.wait, &timer.object) else {
        return None;
    };
    let is_awaited = match timer.controller {
        "replicaset" | "replicationcontroller" | "statefulset" | "daemonset" => true,
        "job" if delay <= MAX_JOB_BACKOFF => {
            let job = now.get(&Key::new(JOBS, &object.namespace, &object.name))?;
            let active = |view| owned(view, PODS, &job).iter().filter(|pod| is_active(pod)).count();
            active(now) < active(start)
        }
        _ => false,
    };
    is_awaited.then_some(at)
}

impl Simulation for Run {
    fn settle(&self) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async {
            let mut state = self.state.lock().await;
            self.run_to_rest(&mut state).await;
            let settled = Settled { revision: self.revision(), limit: state.limit.clone() };
            serde_json::to_value(settled).map_err(ApiError::internal)
        })
    }

    fn report(&self) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async {
            let mut state = self.state.lock().await;
            self.run_to_rest(&mut state).await;
            let link = &self.components.link;
            let outcome = Outcome {
                fork: &self.fork,
                registry: self.fork.registry(),
                baseline: &state.baseline,
                end: self.fork.view(),
                time: self.components.clock.now(),
                changes: self.fork.changes(state.baseline.changes),
                ticks: &state.ticks,
                failures: self.failures(),
                preemptors: self.components.preemptors.lock().clone(),
                rejected_bindings: link.rejected_bindings.lock().clone(),
                unlisted: link.unlisted.lock().clone(),
                limit: state.limit.clone(),
            };
            serde_json::to_value(report::of(&outcome)).map_err(ApiError::internal)
        })
    }
}
