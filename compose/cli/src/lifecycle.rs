//! Starts, stops and removes workloads.
//!
//! A pod stays until its workload is removed or replaced. Its containers are [kept](rkube_api::extensions::kept) ones, which their
//! controls stop and start. The workload has the same controls, for the pods that it creates later.
//!
//! # Guarantees
//!
//! - Except in a rolling update, a workload is created only after the tracker has lost the pods of its predecessor.
//! - A pod on an unreachable node is deleted by force only if [`stranded`] allows it.
//! - A step that replaces a workload holds [`Session::replacements`] from the removal until the creation has returned.
//!   A failure of another step, and `--wait-timeout`, wait for that lock before they cancel the work.
//!   [`Lifecycle::remove_all`] does not take the lock.
//! - No request deletes a claim.
//!
//! # Assumptions
//!
//! - A pod whose object is gone has stopped, unless it was deleted by force.
//! - A replacement is not atomic. If the creation fails or the process is killed, the workload is missing until the
//!   next `up`.

use super::args::WaitFlags;
use super::conditions::{Goal, PORT_TIMEOUT};
use super::node_paths;
use super::order::{Direction, dependencies, in_order};
use super::ports;
use super::rollout::decide::{Action, Step};
use super::rollout::update;
use super::schedule;
use super::session::Session;
use super::state::{Container, OwnedWorkload, Snapshot, State, Workload, is_terminal};
use super::stranded::{self, Discarded};
use super::tracker::Tracker;
use super::wait::{explain, wait};
use futures::future::try_join_all;
use rkube_api::extensions::compose::workload_of;
use rkube_api::extensions::kept::{self, Control};
use rkube_api::object::{DELETION_COST, is_terminating, name, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels::{self, OnFailure, ServiceRecord};
use rkube_compose_planner::model::Condition;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a pod may outlast its grace period before that is reported.
const OVERDUE_DELAY: Duration = Duration::from_secs(15);
/// How long it may take after that. It exceeds the time after which a silent node counts as unreachable.
const OVERDUE_TIMEOUT: Duration = Duration::from_secs(120);

/// Changes the workloads of a project.
pub struct Lifecycle<'a> {
    session: &'a Session<'a>,
    tracker: &'a Tracker,
    /// `--timeout`
    grace_seconds: Option<u32>,
    /// Ends all grace periods when it is cancelled.
    pub force: CancellationToken,
    discarded: Discarded,
    /// The services and goals for which a wait has been reported.
    reported_waits: Mutex<BTreeSet<(String, &'static str)>>,
}

impl<'a> Lifecycle<'a> {
    pub fn new(session: &'a Session<'a>, tracker: &'a Tracker, grace_seconds: Option<u32>) -> Self {
        let force = CancellationToken::new();
        let discarded = Discarded::new();
        let reported_waits = Mutex::default();
        Lifecycle { session, tracker, grace_seconds, force, discarded, reported_waits }
    }

    /// Declares claims whose data the command gives up, so that an unreachable node's pod may still write to them.
    pub fn discarding(mut self, claims: &[&Value]) -> Self {
        self.discarded.extend(claims.iter().map(|claim| name(claim).to_owned()));
        self
    }

    /// Reports an event for each container of a workload, or of those of its services that are in `only`.
    fn report(&self, workload: &OwnedWorkload, only: Option<&BTreeSet<String>>, event: &str) {
        for service in chosen(workload, only) {
            for number in workload.numbers() {
                let name = workload.container_name(&self.session.project, service, number);
                self.session.report("Container", &name, event);
            }
        }
    }

    fn live(&self, name: &str) -> Result<Option<OwnedWorkload>> {
        self.tracker.read(|snapshot| snapshot.workload(name).map(Workload::owned))
    }

    fn existing(&self, name: &str) -> Result<OwnedWorkload> {
        self.live(name)?
            .ok_or_else(|| Error::msg(format!("the workload {name} was removed meanwhile")))
    }

    fn still_exists(&self, workload: &OwnedWorkload) -> Result<bool> {
        self.tracker.read(|snapshot| snapshot.by_uid(uid(workload.value())).is_some())
    }

    fn pods(&self, workload: &OwnedWorkload) -> Result<Vec<Value>> {
        self.tracker
            .read(|snapshot| snapshot.pods_to_remove(workload).into_iter().cloned().collect())
    }

    /// Executes each step when its dependencies among the steps are met, and returns when all have started. The first
    /// failure cancels the other steps, once those that have begun to replace a workload have created it again.
    pub async fn launch(&self, steps: &[Step]) -> Result<()> {
        let workloads = Vec::from_iter(steps.iter().map(|step| step.workload.clone()));
        in_order(&workloads, Direction::DependenciesFirst, async |index| {
            let result = self.launch_step(&steps[index], &workloads).await;
            if result.is_err() {
                drop(self.session.replacements.write().await);
            }
            result
        })
        .await
    }

    async fn launch_step(&self, step: &Step, workloads: &[OwnedWorkload]) -> Result<()> {
        if self.session.simulation.is_some() {
            return self.execute(step).await.map(drop);
        }
        let goal = if step.starts.is_empty() { Goal::Created } else { Goal::Started };
        if goal == Goal::Started {
            self.await_dependencies(&step.workload, workloads).await?;
        } else if step.keeps_pods() {
            return self.execute(step).await.map(drop);
        }
        if step.workload.has_schedule() {
            let live = self.execute(step).await?;
            let next = || schedule::describe(live.value(), self.session.ctx.now());
            self.report(&live, None, &if live.is_suspended() { "Created".into() } else { next() });
            return Ok(());
        }
        let previous = self.tracker.read(|snapshot| update::previous(snapshot, step))?;
        let mut live = self.execute(step).await?;
        if let Some(previous) = previous {
            live = self.supervise(step, &previous, live).await?;
        }
        let only = if step.starts.is_empty() { None } else { Some(&step.starts) };
        for service in chosen(&live, only) {
            let started = wait(self.session, self.tracker, &live, &service.name, goal).await;
            match started {
                Err(error) if is_optional(&live, workloads) => {
                    self.warn_optional(&service.name, &error)
                }
                result => result?,
            }
        }
        let event = match step.action {
            Action::Keep => "Running",
            Action::Update => "Updated",
            Action::Create if goal == Goal::Created => "Created",
            Action::Create | Action::Start | Action::Restart => "Started",
            Action::Replace => "Recreated",
        };
        self.report(&self.existing(live.name())?, only, event);
        Ok(())
    }

    /// Waits until those dependencies of a workload that are in `among` meet their conditions.
    pub async fn await_dependencies(
        &self,
        dependent: &OwnedWorkload,
        among: &[OwnedWorkload],
    ) -> Result<()> {
        let mut awaited = Vec::new();
        for provider in among {
            for (service, dependency) in dependencies(dependent, provider) {
                // The order of the steps already ensures that a dependency has started.
                if dependency.condition != Condition::Started {
                    awaited.push((provider, service, dependency));
                }
            }
        }
        let waits = awaited.into_iter().map(|(provider, service, dependency)| async move {
            let live = self.existing(provider.name())?;
            match self.await_goal(&live, service, dependency.condition.into()).await {
                Err(error) if !dependency.required => self.warn_optional(service, &error),
                Err(Error::Message(cause)) => {
                    let dependent = &dependent.owner().name;
                    return Err(Error::msg(format!(
                        "a dependency of service {dependent:?} failed: {cause}"
                    )));
                }
                result => result?,
            }
            Ok(())
        });
        try_join_all(waits).await.map(drop)
    }

    fn warn_optional(&self, service: &str, error: &Error) {
        let cause = error.unprefixed();
        self.session.ctx.io.warn(&format!("the optional dependency {service:?} failed: {cause}"));
    }

    async fn await_goal(&self, live: &OwnedWorkload, service: &str, goal: Goal) -> Result<()> {
        let waiting = wait(self.session, self.tracker, live, service, goal);
        let mut waiting = std::pin::pin!(waiting);
        if let Some(result) = futures::FutureExt::now_or_never(&mut waiting) {
            return result;
        }
        let (before, after) = match goal {
            Goal::Completed => ("Waiting until it completes", "Completed"),
            Goal::Healthy => ("Waiting until it is healthy", "Healthy"),
            Goal::Created | Goal::Started | Goal::Settled { .. } | Goal::Updated => {
                ("Waiting until it is ready", "Ready")
            }
        };
        if !self.reported_waits.lock().expect("no panic").insert((service.into(), after)) {
            return waiting.await;
        }
        self.session.report("Service", service, before);
        waiting.await?;
        self.session.report("Service", service, after);
        Ok(())
    }

    /// Launches the steps and, with `--wait`, waits until their services are healthy, running or completed.
    pub async fn launch_and_wait(&self, steps: &[Step], flags: WaitFlags) -> Result<()> {
        if !flags.wait {
            return self.launch(steps).await;
        }
        let goal = Goal::Settled { port_timeout: flags.timeout().unwrap_or(PORT_TIMEOUT) };
        let mut awaited = Vec::new();
        for step in steps.iter().filter(|step| !step.workload.has_schedule()) {
            awaited.extend(step.starts.iter().map(|service| (&step.workload, service)));
        }
        let work = async {
            self.launch(steps).await?;
            let waits = awaited.iter().map(|(workload, service)| async move {
                self.await_goal(&self.existing(workload.name())?, service, goal).await
            });
            try_join_all(waits).await.map(drop)
        };
        let Some(limit) = flags.timeout() else { return work.await };
        let expiry = async {
            tokio::time::sleep(limit).await;
            self.session.replacements.write().await
        };
        tokio::select! {
            result = work => return result,
            _ = expiry => {}
        }
        let message = format!("application not healthy after {}s", flags.wait_timeout);
        for (workload, service) in awaited {
            if let Some(cause) =
                explain(self.session, self.tracker, workload, service, goal).await?
            {
                return Err(Error::msg(format!("{message}: {}", cause.unprefixed())));
            }
        }
        Err(Error::msg(message))
    }

    /// Waits for the outcome of an update, and executes the service's `failure_action`. Returns the cluster's workload.
    async fn supervise(
        &self,
        step: &Step,
        previous: &OwnedWorkload,
        live: OwnedWorkload,
    ) -> Result<OwnedWorkload> {
        let session = self.session;
        let tracker = self.tracker;
        let service = &live.owner().name;
        session.report("Service", service, "Updating");
        let cause = match update::settle(session, tracker, &live).await {
            Ok(()) => return Ok(live),
            Err(Error::Message(cause)) if self.still_exists(&live)? => cause,
            Err(error) => return Err(error),
        };
        let outcome = match &live.record.on_failure {
            Some(OnFailure::Rollback(pace)) => {
                session.report("Service", service, "Rolling back");
                match self.roll_back(previous, &live, pace).await {
                    Ok(()) => "and was rolled back".into(),
                    Err(error) => format!("and so did its rollback ({})", error.unprefixed()),
                }
            }
            Some(OnFailure::Continue) => {
                session.ctx.io.warn(&format!(
                    "the update of service {service:?} continues after a failure: {cause}"
                ));
                return self.seen(self.replace(Some(&live), &step.workload).await?).await;
            }
            Some(OnFailure::Pause) | None => "and is paused".into(),
        };
        Err(Error::msg(format!("the update of service {service:?} failed {outcome}: {cause}")))
    }

    async fn roll_back(
        &self,
        previous: &OwnedWorkload,
        live: &OwnedWorkload,
        pace: &Map<String, Value>,
    ) -> Result<()> {
        let session = self.session;
        let workload = previous.definition(previous.replicas());
        let was_recreated = uid(previous.value()) != uid(live.value());
        if was_recreated {
            let restored = self.seen(self.replace(Some(live), &workload).await?).await?;
            return update::settle(session, self.tracker, &restored).await;
        }
        let mut paced = workload.clone();
        for (field, value) in pace {
            paced.object["spec"][field] = value.clone();
        }
        let restored = self.seen(update::overwrite(session, live, &paced).await?).await?;
        let settled = update::settle(session, self.tracker, &restored).await;
        update::overwrite(session, &restored, &workload).await?;
        settled
    }

    /// Waits until the tracker has a workload that was written.
    async fn seen(&self, written: Value) -> Result<OwnedWorkload> {
        self.until_seen(&written).await?;
        Workload::new(written).map_err(Error::msg)
    }

    /// Executes a step. Returns the cluster's workload, which the tracker has seen.
    async fn execute(&self, step: &Step) -> Result<OwnedWorkload> {
        let desired = &step.workload;
        let is_kept = self.keeps_workload(step)?;
        let written = match self.live(desired.name())? {
            Some(live) if step.action == Action::Keep => return Ok(live),
            Some(live)
                if live.has_schedule()
                    && desired.has_schedule()
                    && !is_terminating(live.value()) =>
            {
                return self.seen(update::overwrite(self.session, &live, desired).await?).await;
            }
            Some(live) if is_kept => self.update(&live, step).await?,
            Some(live) if update::is_in_place(&live, step) => {
                let next = update::next(&live, desired, self.session.ctx.now());
                update::overwrite(self.session, &live, &next).await?
            }
            live => self.replace(live.as_ref(), desired).await?,
        };
        let is_stopped = desired.control(desired.owner()).is_some_and(|control| control.stopped);
        if is_stopped {
            ports::release(self.session, self.tracker, desired.name()).await?;
        } else {
            ports::reclaim(self.session, self.tracker, desired.name()).await?;
        }
        let written = self.seen(written).await?;
        if is_kept {
            self.write_controls(&written, |container| self.control_for(step, container)).await?;
        }
        Ok(written)
    }

    /// Whether a step leaves the existing workload and its pods in place. A spent Job can start only as a new one.
    fn keeps_workload(&self, step: &Step) -> Result<bool> {
        if step.action == Action::Update {
            return Ok(true);
        }
        if !step.keeps_pods() {
            return Ok(false);
        }
        let is_spent = self.tracker.read(|snapshot| {
            snapshot.workload(step.workload.name()).is_some_and(|live| snapshot.is_spent(live))
        })?;
        Ok(!is_spent)
    }

    /// Creates a workload after removing `live`, or else the pods that an earlier one has left.
    async fn replace(
        &self,
        live: Option<&OwnedWorkload>,
        desired: &OwnedWorkload,
    ) -> Result<Value> {
        let _uninterrupted = self.session.replacements.read().await;
        match live {
            Some(live) => self.remove(live).await?,
            None => self.delete_pods(desired).await?,
        }
        self.session.create(desired.value()).await
    }

    /// The control that an existing container needs for a step.
    fn control_for(&self, step: &Step, container: &Container<'_>) -> Option<Control> {
        let desired = step.workload.control(container.service)?;
        let old = container.control().unwrap_or_default();
        if !step.starts.contains(&container.service.name) {
            return Some(Control {
                from: old.from,
                stopped: old.stopped,
                grace_seconds: old.grace_seconds,
                ..desired
            });
        }
        let needs_run = step.action == Action::Restart || old.stopped || container.is_idle();
        let next = u32::try_from(container.attempt()).ok()?.saturating_add(1);
        let from = if needs_run && container.id().is_some() { next } else { old.from };
        let grace_seconds = if needs_run { self.grace_seconds } else { None };
        Some(Control { from, grace_seconds, ..desired })
    }

    /// Waits until the tracker has a workload or a pod at least as a write has returned it.
    async fn until_seen(&self, written: &Value) -> Result<()> {
        let revision =
            |object: &Value| text(&object["metadata"]["resourceVersion"]).parse::<u64>().ok();
        let is_seen = |snapshot: &Snapshot<'_>| {
            let workload = snapshot.by_uid(uid(written)).map(|workload| workload.object);
            match workload.or(snapshot.pod(uid(written))) {
                Some(live) => revision(live) >= revision(written),
                // Only pods that the tracker had are written, so a missing one is gone. A workload may be new.
                None => written["kind"] == "Pod",
            }
        };
        self.tracker.wait_for(is_seen).await
    }

    /// Writes the controls of a workload's containers where `control_of` returns a different one.
    async fn write_controls(
        &self,
        workload: &OwnedWorkload,
        control_of: impl Fn(&Container<'_>) -> Option<Control>,
    ) -> Result<()> {
        let changes = self.tracker.read(|snapshot| changes(snapshot, workload, &control_of))?;
        let writes = changes.iter().map(async |(pod, key, control)| {
            let patch = json!({"metadata": {"annotations": {key: control.encode()}}});
            match self.session.patch(pod, patch).await? {
                Some(written) => self.until_seen(&written).await,
                None => self.tracker.wait_for(|snapshot| snapshot.pod(uid(pod)).is_none()).await,
            }
        });
        try_join_all(writes).await.map(drop)
    }

    /// Sets the number of replicas, the record and the controls of a workload.
    async fn update(&self, live: &OwnedWorkload, step: &Step) -> Result<Value> {
        let desired = &step.workload;
        let mut spec = live.scaled_spec(desired.replicas());
        if step.starts.is_empty() && live.is_suspended() {
            spec = json!({});
        } else if !live.is_job() {
            self.order_deletions(live, desired).await?;
        }
        let mut annotations = json!({labels::RECORD: json!(desired.record).to_string()});
        for service in &desired.record.services {
            annotations[kept::key(&service.container)] =
                json!(desired.control(service).map(Control::encode));
        }
        let patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
        let patched = self.session.patch(live.value(), patch).await?;
        patched.ok_or_else(|| {
            Error::msg(format!("the workload {} was removed meanwhile", live.name()))
        })
    }

    /// Deletes a Deployment's terminated pods, and marks its last replicas for removal first, as in Docker.
    async fn order_deletions(&self, live: &OwnedWorkload, desired: &OwnedWorkload) -> Result<()> {
        let mut ended = self.pods(live)?;
        ended.retain(is_terminal);
        self.delete_and_wait(&ended).await?;
        let surplus = self.tracker.read(|snapshot| {
            if live.is_global() {
                return Vec::new();
            }
            let mut surplus = containers(snapshot, live);
            surplus.retain(|container| !desired.numbers().contains(&container.number));
            Vec::from_iter(surplus.iter().filter_map(|container| container.active_pod().cloned()))
        })?;
        let patch = json!({"metadata": {"annotations": {DELETION_COST: "-1"}}});
        try_join_all(surplus.iter().map(|pod| self.session.patch(pod, patch.clone())))
            .await
            .map(drop)
    }

    /// Stops the services of workloads, or those of them that are in `only`, dependents first.
    pub async fn stop_all(
        &self,
        workloads: &[OwnedWorkload],
        only: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            if !self.tracker.read(|snapshot| is_idle(snapshot, workload, only))? {
                self.report(workload, only, "Stopping");
            }
            self.stop(workload, only).await?;
            if !workload.is_one_off() && is_chosen(workload.owner(), only) {
                ports::release(self.session, self.tracker, workload.name()).await?;
            }
            if self.not_stopped(workload, only)?.is_empty() {
                self.report(workload, only, "Stopped");
            }
            Ok(())
        })
        .await?;
        let mut errors = Vec::new();
        for workload in workloads {
            errors.extend(self.not_stopped(workload, only)?);
        }
        Error::collect(errors)
    }

    /// An error for each container whose node cannot stop it now.
    fn not_stopped(
        &self,
        workload: &OwnedWorkload,
        only: Option<&BTreeSet<String>>,
    ) -> Result<Vec<Error>> {
        let error = |container: &Container<'_>| {
            Error::msg(printable(&format!(
                "container {} may still run, because its node {} is unreachable; it stops when the node returns",
                container.name(&self.session.project),
                container.node()
            )))
        };
        self.tracker.read(|snapshot| {
            let mut containers = containers(snapshot, workload);
            containers.retain(|c| is_chosen(c.service, only) && c.state() == State::Unknown);
            containers.iter().map(error).collect()
        })
    }

    /// Stops containers, including those of pods that are created meanwhile. It does not wait for unreachable nodes.
    async fn stop(&self, workload: &OwnedWorkload, only: Option<&BTreeSet<String>>) -> Result<()> {
        if !workload.is_one_off() {
            let annotations = Value::from_iter(chosen(workload, only).map(|service| {
                let control =
                    Control { stopped: true, ..workload.control(service).unwrap_or_default() };
                (kept::key(&service.container), control.encode())
            }));
            let mut patch = json!({"metadata": {"annotations": annotations}});
            if workload.has_schedule() {
                patch["spec"] = json!({"suspend": true});
            }
            if let Some(written) = self.session.patch(workload.value(), patch).await? {
                self.until_seen(&written).await?;
            }
        }
        if workload.has_schedule() {
            return self.end_runs(workload).await;
        }
        let stopping = self.stop_containers(workload, only);
        let pods = self.pods(workload)?;
        self.or_report_overdue(pods.first().unwrap_or(workload.value()), stopping).await
    }

    /// Deletes the runs of a suspended CronJob that have not ended. It does not wait for unreachable nodes.
    async fn end_runs(&self, cron_job: &OwnedWorkload) -> Result<()> {
        let active = |snapshot: &Snapshot<'_>| {
            Vec::from_iter(schedule::active_runs(snapshot, cron_job.value()).into_iter().cloned())
        };
        let jobs = self.tracker.read(active)?;
        for job in &jobs {
            self.session.delete_with(job, json!({"propagationPolicy": "Background"})).await?;
        }
        let mut pods = self.pods(cron_job)?;
        pods.retain(|pod| !is_terminal(pod));
        // The garbage collector cannot be given a grace period.
        for pod in &pods {
            let grace_seconds = self.grace_seconds.map(|seconds| seconds.max(1));
            self.session.delete_with(pod, json!({"gracePeriodSeconds": grace_seconds})).await?;
        }
        let ended = self.tracker.wait_for(|snapshot| {
            snapshot
                .pods_of(cron_job.name())
                .into_iter()
                .all(|pod| is_terminal(pod) || snapshot.is_stranded(pod))
        });
        self.or_report_overdue(pods.first().unwrap_or(cron_job.value()), ended).await
    }

    /// Writes the controls of a workload's pods, and again for each new pod, until the containers are idle or stranded.
    async fn stop_containers(
        &self,
        workload: &OwnedWorkload,
        only: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        loop {
            let is_forced = self.force.is_cancelled();
            let grace_seconds = if is_forced { Some(0) } else { self.grace_seconds };
            let stopped = |container: &Container<'_>| {
                if !is_chosen(container.service, only) {
                    return None;
                }
                let old = container.control().unwrap_or_default();
                // Another command may have chosen a shorter period.
                let earlier = if old.stopped { old.grace_seconds } else { None };
                let shortest = grace_seconds.into_iter().chain(earlier).min();
                Some(Control { stopped: true, grace_seconds: shortest, ..old })
            };
            self.write_controls(workload, stopped).await?;
            let is_done = self.tracker.until(|snapshot| {
                let needs_write = !changes(snapshot, workload, &stopped).is_empty();
                if needs_write {
                    return Some(false);
                }
                let mut chosen = containers(snapshot, workload);
                chosen.retain(|container| is_chosen(container.service, only));
                chosen
                    .iter()
                    .all(|container| container.is_idle() || container.is_stranded)
                    .then_some(true)
            });
            tokio::select! {
                is_done = is_done => if is_done? { return Ok(()) },
                () = self.force.cancelled(), if !is_forced => {}
            }
        }
    }

    /// Waits for a pod's termination, and reports if that takes much longer than its grace period. Later it fails.
    async fn or_report_overdue(
        &self,
        pod: &Value,
        termination: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let pod_grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(0);
        let grace = Duration::from_secs(self.grace_seconds.map_or(pod_grace, u64::from));
        let mut termination = std::pin::pin!(termination);
        if let Ok(result) =
            tokio::time::timeout(grace.saturating_add(OVERDUE_DELAY), &mut termination).await
        {
            return result;
        }
        let pod = name(pod);
        let namespace = &self.session.namespace;
        let hint = format!("see `rkubectl why -n {namespace} pod/{pod}`");
        self.session.report("Pod", pod, &format!("Waiting until it terminates; {hint}"));
        let result = tokio::time::timeout(OVERDUE_TIMEOUT, termination).await;
        result.map_err(|_| {
            Error::msg(format!("the pod {pod} does not terminate; {hint}, and repeat the command"))
        })?
    }

    /// Fails if one of the workloads cannot be removed because of an unreachable node.
    pub fn check_removal(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        self.tracker.read(|snapshot| stranded::check(snapshot, workloads, &self.discarded))?
    }

    /// Removes workloads and one-off pods, dependents first.
    pub async fn remove_all(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        self.check_removal(workloads)?;
        node_paths::record_before_removal(self.session, self.tracker, workloads).await?;
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            if !self.tracker.read(|snapshot| is_idle(snapshot, workload, None))? {
                self.report(workload, None, "Stopping");
            }
            self.remove(workload).await?;
            self.report(workload, None, "Removed");
            Ok(())
        })
        .await
    }

    /// Deletes a workload, and waits until its pods are gone.
    pub async fn remove(&self, workload: &OwnedWorkload) -> Result<()> {
        // The garbage collector cannot be given a grace period.
        if self.grace_seconds.is_some() {
            self.stop(workload, None).await?;
        }
        if !workload.is_one_off() {
            let id = uid(workload.value());
            let pods = self.pods(workload)?;
            let replaced = self.tracker.read(|snapshot| stranded::replaced(snapshot, workload))?;
            self.session
                .delete_with(workload.value(), json!({"propagationPolicy": "Foreground"}))
                .await?;
            let gone = self.tracker.wait_for(|snapshot| snapshot.by_uid(id).is_none());
            let is_of_workload = |pod: &Value| workload_of(pod) == Some(workload.name());
            tokio::select! {
                result = self.or_report_overdue(pods.first().unwrap_or(workload.value()), gone) => result?,
                Err(error) = self.abandon_stranded(is_of_workload, &replaced) => return Err(error),
            }
        }
        self.delete_pods(workload).await
    }

    /// Deletes the pods that a workload has now, and waits until they are gone.
    async fn delete_pods(&self, workload: &OwnedWorkload) -> Result<()> {
        self.delete_and_wait(&self.pods(workload)?).await
    }

    pub async fn delete_and_wait(&self, pods: &[Value]) -> Result<()> {
        self.session.delete_all(pods).await?;
        let gone = pods.iter().map(|pod| {
            self.or_report_overdue(
                pod,
                self.tracker.wait_for(move |snapshot| snapshot.pod(uid(pod)).is_none()),
            )
        });
        let is_deleted = |pod: &Value| pods.iter().any(|deleted| uid(deleted) == uid(pod));
        let replaced = BTreeSet::new();
        tokio::select! {
            result = try_join_all(gone) => result.map(drop),
            Err(error) = self.abandon_stranded(is_deleted, &replaced) => Err(error),
        }
    }

    /// Deletes the objects of terminating pods as soon as their node is unreachable. Returns only with an error, such as
    /// that of a pod that cannot be left behind. `replaced` has the UIDs of those that can in any case.
    async fn abandon_stranded(
        &self,
        is_removed: impl Fn(&Value) -> bool,
        replaced: &BTreeSet<String>,
    ) -> Result<!> {
        let mut abandoned = BTreeSet::new();
        loop {
            let next = self.tracker.until(|snapshot| {
                let mut pods = snapshot.pods.iter().copied();
                let is_due = |pod: &&Value| {
                    is_removed(pod) && is_terminating(pod) && !abandoned.contains(uid(pod))
                };
                pods.find(|pod| is_due(pod) && snapshot.is_stranded(pod)).cloned()
            });
            let pod = next.await?;
            if !replaced.contains(uid(&pod)) {
                stranded::check_pod(&pod, &self.discarded)?;
            }
            let node = text(&pod["spec"]["nodeName"]);
            let event =
                format!("Left behind: the unreachable node {node} removes it when it returns");
            self.session.report("Pod", name(&pod), &event);
            self.session.delete_with(&pod, json!({"gracePeriodSeconds": 0})).await?;
            abandoned.insert(uid(&pod).to_owned());
        }
    }
}

/// Without a set of names, every service is chosen.
fn is_chosen(service: &ServiceRecord, only: Option<&BTreeSet<String>>) -> bool {
    only.is_none_or(|only| only.contains(&service.name))
}

fn chosen<'a>(
    workload: &'a OwnedWorkload,
    only: Option<&BTreeSet<String>>,
) -> impl Iterator<Item = &'a ServiceRecord> {
    workload.record.services.iter().filter(move |service| is_chosen(service, only))
}

/// The current containers of a workload; none if it is gone.
fn containers<'s>(snapshot: &'s Snapshot<'_>, workload: &OwnedWorkload) -> Vec<Container<'s>> {
    snapshot.by_uid(uid(workload.value())).map(|live| snapshot.containers(live)).unwrap_or_default()
}

fn is_idle(
    snapshot: &Snapshot<'_>,
    workload: &OwnedWorkload,
    only: Option<&BTreeSet<String>>,
) -> bool {
    let containers = containers(snapshot, workload);
    containers.iter().filter(|c| is_chosen(c.service, only)).all(Container::is_idle)
}

/// The pod, the annotation and the control of each container for which `control_of` returns a new control.
fn changes(
    snapshot: &Snapshot<'_>,
    workload: &OwnedWorkload,
    control_of: &impl Fn(&Container<'_>) -> Option<Control>,
) -> Vec<(Value, String, Control)> {
    let change = |container: &Container<'_>| {
        let control = control_of(container)?;
        if container.control() == Some(control) {
            return None;
        }
        Some((container.active_pod()?.clone(), kept::key(&container.service.container), control))
    };
    containers(snapshot, workload).iter().filter_map(change).collect()
}

/// Whether other workloads depend on a workload, and none of them requires it.
fn is_optional(workload: &OwnedWorkload, workloads: &[OwnedWorkload]) -> bool {
    let mut edges =
        workloads.iter().flat_map(|dependent| dependencies(dependent, workload)).peekable();
    edges.peek().is_some() && edges.all(|(_, dependency)| !dependency.required)
}
