//! Starts, stops and removes workloads.
//!
//! Kubernetes has no stopped pod, and deleting a pod loses its log and exit code. So `stop` lets the pods exceed an
//! `activeDeadlineSeconds`, and keeps the workload from replacing them: a Job is suspended, and a Deployment is paused
//! and loses its ReplicaSet. Both keep their spec, from which `start` continues.

use super::args::WaitFlags;
use super::conditions::Goal;
use super::decide::{Action, Step};
use super::order::{Direction, dependencies, in_order};
use super::ports;
use super::session::Session;
use super::state::{OwnedWorkload, Snapshot, Workload, is_terminal};
use super::tracker::Tracker;
use super::wait::wait;
use futures::future::try_join_all;
use rkube_api::kinds::{self};
use rkube_api::object::{is_finished, is_terminating, list, name, number, uid};
use rkube_compose_planner::labels;
use rkube_compose_planner::model::Condition;
use rkube_kubectl_core::error::{Error, Result};
use serde_json::{Value, json};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a pod may outlast its grace period before that is reported.
const OVERDUE_DELAY: Duration = Duration::from_secs(15);

/// Changes the workloads of a project.
pub struct Lifecycle<'a> {
    session: &'a Session<'a>,
    tracker: &'a Tracker,
    /// `--timeout`
    grace_seconds: Option<u32>,
    /// Ends all grace periods when it is cancelled.
    pub force: CancellationToken,
}

impl<'a> Lifecycle<'a> {
    pub fn new(session: &'a Session<'a>, tracker: &'a Tracker, grace_seconds: Option<u32>) -> Self {
        Lifecycle { session, tracker, grace_seconds, force: CancellationToken::new() }
    }

    /// Reports an event for each container of a workload.
    fn report(&self, workload: &OwnedWorkload, event: &str) {
        for service in &workload.record.services {
            for number in 1..=workload.replicas() {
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

    fn pods(&self, workload: &OwnedWorkload) -> Result<Vec<Value>> {
        self.tracker.read(|snapshot| match workload.is_one_off() {
            true => snapshot.pod(uid(workload.value())).into_iter().cloned().collect(),
            false => snapshot.pods_of(workload.name()).into_iter().cloned().collect(),
        })
    }

    /// Executes each step when its dependencies among the steps are met, and returns when all have started.
    pub async fn launch(&self, steps: &[Step]) -> Result<()> {
        let workloads = Vec::from_iter(steps.iter().map(|step| step.workload.clone()));
        in_order(&workloads, Direction::DependenciesFirst, async |index| {
            let step = &steps[index];
            if self.session.simulation.is_some() {
                return self.execute(step).await.map(drop);
            }
            self.await_dependencies(&step.workload, &workloads).await?;
            let live = self.execute(step).await?;
            for service in &live.record.services {
                let started =
                    wait(self.session, self.tracker, &live, &service.name, Goal::Started).await;
                match started {
                    Err(error) if is_optional(&live, &workloads) => {
                        self.warn_optional(&service.name, &error)
                    }
                    other => other?,
                }
            }
            let event = match step.action {
                Action::Keep => "Running",
                Action::Update => "Updated",
                Action::Create | Action::Start => "Started",
                Action::Replace => "Recreated",
            };
            self.report(&live, event);
            Ok(())
        })
        .await
    }

    /// Waits until those dependencies of a workload that are in `among` meet their conditions.
    pub async fn await_dependencies(
        &self,
        dependent: &OwnedWorkload,
        among: &[OwnedWorkload],
    ) -> Result<()> {
        let edges = among
            .iter()
            .flat_map(|other| dependencies(dependent, other).map(move |edge| (other, edge)));
        let edges = edges.filter(|(_, (_, dependency))| dependency.condition != Condition::Started);
        let waits = edges.map(|(other, (service, dependency))| async move {
            let live = self.existing(other.name())?;
            match self.await_goal(&live, service, dependency.condition.into()).await {
                Err(error) if !dependency.required => self.warn_optional(service, &error),
                Err(Error::Message(cause)) => {
                    let dependent = &dependent.owner().name;
                    return Err(Error::msg(format!(
                        "a dependency of service {dependent:?} failed: {cause}"
                    )));
                }
                other => other?,
            }
            Ok(())
        });
        try_join_all(waits).await.map(drop)
    }

    fn warn_optional(&self, service: &str, error: &Error) {
        self.session
            .ctx
            .io
            .warn(&format!("the optional dependency {service:?} failed: {}", error.unprefixed()));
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
            Goal::Started | Goal::Settled => ("Waiting until it is ready", "Ready"),
        };
        self.session.report("Service", service, before);
        waiting.await?;
        self.session.report("Service", service, after);
        Ok(())
    }

    /// Launches the steps and, with `--wait`, waits until their services are healthy, running or completed.
    pub async fn launch_and_wait(&self, steps: &[Step], flags: WaitFlags) -> Result<()> {
        let work = async {
            self.launch(steps).await?;
            let workloads = steps.iter().filter(|_| flags.wait).map(|step| &step.workload);
            let services =
                workloads.flat_map(|w| w.record.services.iter().map(move |s| (w, &s.name)));
            let waits = services.map(|(workload, service)| async move {
                self.await_goal(&self.existing(workload.name())?, service, Goal::Settled).await
            });
            try_join_all(waits).await.map(drop)
        };
        if !flags.wait || flags.wait_timeout == 0 {
            return work.await;
        }
        let result =
            tokio::time::timeout(Duration::from_secs(flags.wait_timeout.into()), work).await;
        result.map_err(|_| {
            Error::msg(format!("application not healthy after {}s", flags.wait_timeout))
        })?
    }

    /// Executes a step. Returns the cluster's workload, which the tracker has seen.
    async fn execute(&self, step: &Step) -> Result<OwnedWorkload> {
        let wanted = &step.workload;
        let written = match (step.action, self.live(wanted.name())?) {
            (Action::Keep, Some(live)) => return Ok(live),
            (Action::Update, Some(live)) => self.update(&live, wanted).await?,
            (Action::Start, Some(live)) if !live.is_job() => {
                self.delete_pods(&live).await?;
                self.update(&live, wanted).await?
            }
            (_, live) => {
                match live {
                    Some(live) => self.remove(&live).await?,
                    None => self.delete_pods(wanted).await?,
                }
                self.session.create(wanted.value()).await?
            }
        };
        ports::reclaim(self.session, self.tracker, wanted.name()).await?;
        let generation = |object: &Value| number(&object["metadata"]["generation"]);
        let is_seen = |snapshot: &Snapshot<'_>| {
            snapshot
                .by_uid(uid(&written))
                .is_some_and(|live| generation(live.value()) >= generation(&written))
        };
        self.tracker.wait_for(is_seen).await?;
        Workload::new(written).map_err(Error::msg)
    }

    /// Sets the number of replicas and the record, and resumes a Deployment.
    async fn update(&self, live: &OwnedWorkload, wanted: &OwnedWorkload) -> Result<Value> {
        let replicas = wanted.replicas();
        let spec = match live.is_job() {
            true => json!({"completions": replicas, "parallelism": replicas}),
            false => json!({"replicas": replicas, "paused": null}),
        };
        let annotations = json!({labels::RECORD: json!(wanted.record).to_string()});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
        let patched = self.session.patch(live.value(), patch).await?;
        patched.ok_or_else(|| {
            Error::msg(format!("the workload {} was removed meanwhile", live.name()))
        })
    }

    /// Stops workloads, dependents first.
    pub async fn stop_all(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            let has_exited =
                |s: &Snapshot<'_>| s.by_uid(uid(workload.value())).is_none_or(|w| s.has_exited(w));
            if !self.tracker.read(has_exited)? {
                self.report(workload, "Stopping");
                self.stop(workload, true).await?;
            }
            if !workload.is_one_off() {
                ports::release(self.session, self.tracker, workload.name()).await?;
            }
            self.report(workload, "Stopped");
            Ok(())
        })
        .await
    }

    /// Stops a workload's containers. Their pods remain if `keeps_pods` is set and the grace period allows it.
    async fn stop(&self, workload: &OwnedWorkload, keeps_pods: bool) -> Result<()> {
        if !workload.is_job() && !workload.is_one_off() {
            self.disown_pods(workload).await?;
        }
        let pods = self.pods(workload)?;
        // Suspending a Job deletes its active pods, so it waits until they have failed. The Job delays their replacement.
        let suspend = async {
            if workload.is_job() {
                let is_inactive = |pod: &Value| is_finished(pod) || is_terminating(pod);
                let are_inactive = |s: &Snapshot<'_>| {
                    pods.iter().all(|pod| s.pod(uid(pod)).is_none_or(is_inactive))
                };
                self.tracker.wait_for(are_inactive).await?;
                self.session.patch(workload.value(), json!({"spec": {"suspend": true}})).await?;
            }
            Ok(())
        };
        tokio::try_join!(
            try_join_all(pods.iter().map(|pod| self.stop_pod(pod, keeps_pods))),
            suspend
        )?;
        let id = uid(workload.value());
        let has_stopped = |live: &Workload<&Value>| live.is_stopped() || live.is_one_off();
        self.tracker
            .wait_for(|s| s.by_uid(id).is_none_or(|live| has_stopped(live) && s.has_exited(live)))
            .await
    }

    /// Pauses a Deployment and deletes its ReplicaSets without their pods.
    async fn disown_pods(&self, deployment: &OwnedWorkload) -> Result<()> {
        let id = uid(deployment.value());
        self.session.patch(deployment.value(), json!({"spec": {"paused": true}})).await?;
        let is_observed = |live: &Workload<&Value>| {
            let object = live.value();
            live.is_stopped()
                && object["status"]["observedGeneration"] == object["metadata"]["generation"]
        };
        self.tracker.wait_for(|snapshot| snapshot.by_uid(id).is_none_or(is_observed)).await?;
        let path = self.session.list_path(kinds::REPLICA_SET);
        let sets = Tracker::of(self.session.http, &[(kinds::REPLICA_SET, path)]).await?;
        let is_owned =
            |set: &&Value| list(&set["metadata"]["ownerReferences"]).iter().any(|o| o["uid"] == id);
        let owned = |snapshot: &Snapshot<'_>| {
            Vec::from_iter(snapshot.others.iter().copied().filter(is_owned).cloned())
        };
        for set in sets.read(owned)? {
            self.session.delete_with(&set, json!({"propagationPolicy": "Orphan"})).await?;
        }
        sets.wait_for(|snapshot| owned(snapshot).is_empty()).await
    }

    /// Terminates a pod's containers. A deadline keeps the pod, but needs one that has started and cannot extend its
    /// grace period.
    async fn stop_pod(&self, pod: &Value, keeps_pod: bool) -> Result<()> {
        if is_terminal(pod) {
            return Ok(());
        }
        let own_grace = number(&pod["spec"]["terminationGracePeriodSeconds"]);
        let fits =
            self.grace_seconds.is_none_or(|seconds| (1..=own_grace).contains(&seconds.into()));
        if keeps_pod && fits && !pod["status"]["startTime"].is_null() {
            self.session.patch(pod, json!({"spec": {"activeDeadlineSeconds": 1}})).await?;
        } else {
            // A period of 0 would remove the object without waiting for its containers.
            let seconds = self.grace_seconds.map(|seconds| seconds.max(1));
            self.session.delete_with(pod, json!({"gracePeriodSeconds": seconds})).await?;
        }
        let stopped =
            async || self.tracker.wait_for(|s| s.pod(uid(pod)).is_none_or(is_terminal)).await;
        let shortened = async {
            match self.grace_seconds.filter(|seconds| i64::from(*seconds) < own_grace) {
                Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds.into())).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = self.or_report_overdue(pod, stopped()) => return result,
            () = shortened => {}
            () = self.force.cancelled() => {}
        }
        // A failed pod would vanish at once, and its node would keep the old grace period. The finalizer of the
        // policy `Orphan` lets the node see the new one first.
        let options = json!({"gracePeriodSeconds": 1, "propagationPolicy": "Orphan"});
        self.session.delete_with(pod, options).await?;
        self.or_report_overdue(pod, stopped()).await
    }

    /// Waits for a pod's termination, and reports if that takes much longer than its grace period.
    async fn or_report_overdue(
        &self,
        pod: &Value,
        termination: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let own_grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(0);
        let grace = Duration::from_secs(self.grace_seconds.map_or(own_grace, u64::from));
        let mut termination = std::pin::pin!(termination);
        if let Ok(result) =
            tokio::time::timeout(grace.saturating_add(OVERDUE_DELAY), &mut termination).await
        {
            return result;
        }
        let (pod, namespace) = (name(pod), &self.session.namespace);
        let hint =
            format!("Waiting until it terminates; see `rkubectl why -n {namespace} pod/{pod}`");
        self.session.report("Pod", pod, &hint);
        termination.await
    }

    /// Removes workloads and one-off pods, dependents first.
    pub async fn remove_all(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            if !self.pods(workload)?.iter().all(is_terminal) {
                self.report(workload, "Stopping");
            }
            self.remove(workload).await?;
            self.report(workload, "Removed");
            Ok(())
        })
        .await
    }

    /// Deletes a workload, and waits until its pods are gone.
    pub async fn remove(&self, workload: &OwnedWorkload) -> Result<()> {
        // The garbage collector cannot be given a grace period.
        if self.grace_seconds.is_some() {
            self.stop(workload, false).await?;
        }
        if !workload.is_one_off() {
            let (id, pods) = (uid(workload.value()), self.pods(workload)?);
            self.session
                .delete_with(workload.value(), json!({"propagationPolicy": "Foreground"}))
                .await?;
            let gone = self.tracker.wait_for(|snapshot| snapshot.by_uid(id).is_none());
            self.or_report_overdue(pods.first().unwrap_or(workload.value()), gone).await?;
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
        try_join_all(gone).await.map(drop)
    }
}

/// Whether other workloads depend on a workload, and none of them requires it.
fn is_optional(workload: &OwnedWorkload, all: &[OwnedWorkload]) -> bool {
    let mut edges = all.iter().flat_map(|other| dependencies(other, workload)).peekable();
    edges.peek().is_some() && edges.all(|(_, dependency)| !dependency.required)
}
