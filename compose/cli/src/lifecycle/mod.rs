//! Starts, stops and removes workloads.
//!
//! A pod stays until its workload is removed or replaced. Its containers are [kept](rkube_api::extensions::kept) ones, which their
//! controls stop and start. The workload has the same controls, for the pods that it creates later.
//!
//! # Guarantees
//!
//! - Except in a rolling update, a new pod is created only after the pods of its predecessor are gone.
//! - A running service that always restarts is replaced with one write, which its controller completes.
//! - A pod on an unreachable node is deleted by force only if [`crate::stranded`] allows it.
//! - Any other replacement holds [`Session::replacements`] from the removal until the creation has returned. A failure of
//!   another step, an interrupt and `--wait-timeout` wait for that lock before they cancel the work.
//! - No request deletes a claim.
//!
//! # Assumptions
//!
//! - A pod whose object is gone has stopped, unless it was deleted by force.
//! - If the process is killed during such a replacement, the workload is missing until the next `up`.

mod change;
mod hooks;
mod launch;
mod remove;
mod replicas;
mod stop;

use super::session::Session;
use super::state::{Container, OwnedWorkload, Snapshot, Workload, pod_of};
use super::stranded::Discarded;
use super::tracker::{Tracker, View};
use futures::future::try_join_all;
use rkube_api::extensions::kept::{self, Control};
use rkube_api::object::{name, text, uid};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels::ServiceRecord;
use serde_json::{Value, json};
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

    fn view<'w>(&'w self, workload: &'w OwnedWorkload) -> View<'w> {
        self.tracker.workload(workload.name())
    }

    fn live(&self, name: &str) -> Result<Option<OwnedWorkload>> {
        self.tracker.workload(name).read(|snapshot| snapshot.workload(name).map(Workload::owned))
    }

    fn existing(&self, name: &str) -> Result<OwnedWorkload> {
        self.live(name)?
            .ok_or_else(|| Error::msg(format!("the workload {name} was removed meanwhile")))
    }

    /// Whether a workload still exists in the same version.
    fn is_unchanged(&self, workload: &OwnedWorkload) -> Result<bool> {
        self.view(workload).read(|snapshot| {
            snapshot
                .by_uid(uid(workload.value()))
                .is_some_and(|live| live.is_current(pod_of(workload.value())))
        })
    }

    fn pods(&self, workload: &OwnedWorkload) -> Result<Vec<Value>> {
        self.view(workload)
            .read(|snapshot| snapshot.pods_to_remove(workload).into_iter().cloned().collect())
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
        self.tracker.around(written).wait_for(is_seen).await
    }

    async fn until_gone(&self, pod: &Value) -> Result<()> {
        self.tracker.around(pod).wait_for(|snapshot| snapshot.pod(uid(pod)).is_none()).await
    }

    /// Writes the controls of a workload's containers where `control_of` returns a different one.
    async fn write_controls(
        &self,
        workload: &OwnedWorkload,
        control_of: impl Fn(&Container<'_>) -> Option<Control>,
    ) -> Result<()> {
        let changes =
            self.view(workload).read(|snapshot| changes(snapshot, workload, &control_of))?;
        let writes = changes.iter().map(async |(pod, key, control)| {
            let patch = json!({"metadata": {"annotations": {key: control.encode()}}});
            match self.session.patch(pod, patch).await? {
                Some(written) => self.until_seen(&written).await,
                None => self.until_gone(pod).await,
            }
        });
        try_join_all(writes).await.map(drop)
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
