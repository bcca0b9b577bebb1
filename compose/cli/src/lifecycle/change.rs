//! Creates, updates or replaces the workload of one step.

use super::{Lifecycle, containers};
use crate::ports;
use crate::rollout::decide::{Action, Step, config_hash};
use crate::rollout::update;
use crate::state::{Container, OwnedWorkload, Workload, is_terminal};
use crate::wait::replaced;
use futures::future::try_join_all;
use rkube_api::extensions::compose::GRACE_SECONDS;
use rkube_api::extensions::kept::{self, Control};
use rkube_api::object::{DELETION_COST, is_terminating, uid};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels::{self, OnFailure};
use serde_json::{Map, Value, json};

impl Lifecycle<'_> {
    /// Waits for the outcome of an update, and executes the service's `failure_action`. Returns the cluster's workload.
    pub(super) async fn supervise(
        &self,
        previous: &OwnedWorkload,
        live: OwnedWorkload,
    ) -> Result<OwnedWorkload> {
        let session = self.session;
        let tracker = self.tracker;
        let service = &live.owner().name;
        session.report("Service", service, "Updating");
        let cause = match update::settle(session, tracker, &live).await {
            Ok(()) => return Ok(live),
            Err(Error::Message(cause)) if self.is_unchanged(&live)? => cause,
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
                return self.force_update(&live).await;
            }
            Some(OnFailure::Pause) | None => "and is paused".into(),
        };
        Err(Error::msg(format!("the update of service {service:?} failed {outcome}: {cause}")))
    }

    /// Lets the controller remove the old pods of a rolling update, although the new ones are not ready.
    async fn force_update(&self, live: &OwnedWorkload) -> Result<OwnedWorkload> {
        let strategy = |strategy: &Value| json!({"spec": {"strategy": strategy}});
        let forced = strategy(&json!({"type": "Recreate", "rollingUpdate": null}));
        self.session.patch(live.value(), forced).await?;
        self.await_predecessors(live).await?;
        self.session.patch(live.value(), strategy(&live.value()["spec"]["strategy"])).await?;
        self.existing(live.name())
    }

    async fn roll_back(
        &self,
        previous: &OwnedWorkload,
        live: &OwnedWorkload,
        pace: &Map<String, Value>,
    ) -> Result<()> {
        let session = self.session;
        let workload = previous.manifest();
        let was_recreated = uid(previous.value()) != uid(live.value());
        if was_recreated {
            let uninterrupted = session.replacements.read().await;
            let restored = self.seen(self.replace(Some(live), &workload).await?).await?;
            drop(uninterrupted);
            return update::settle(session, self.tracker, &restored).await;
        }
        let mut paced = workload.clone();
        for (field, value) in pace {
            paced.object["spec"][field] = value.clone();
        }
        let restored = self.seen(update::overwrite(session, live, &paced).await?).await?;
        if !workload.is_rolling() {
            self.await_predecessors(&restored).await?;
        }
        let settled = update::settle(session, self.tracker, &restored).await;
        update::overwrite(session, &restored, &workload).await?;
        settled
    }

    /// Waits until the tracker has a workload that was written.
    async fn seen(&self, written: Value) -> Result<OwnedWorkload> {
        self.until_seen(&written).await?;
        Workload::new(written).map_err(Error::msg)
    }

    /// Executes a step, and waits until the pods that must stop first are gone. Returns the cluster's workload, which the
    /// tracker has seen.
    pub(super) async fn execute(&self, step: &Step) -> Result<OwnedWorkload> {
        let uninterrupted = self.session.replacements.read().await;
        self.remove_all(&step.displaced).await?;
        let before = self.live(step.workload.name())?;
        let live = self.write(step).await?;
        drop(uninterrupted);
        let has_fewer_replicas = before.is_some_and(|before| before.replicas() > live.replicas());
        if step.keeps_pods() && has_fewer_replicas && !live.is_global() {
            self.await_surplus(&live).await?;
        }
        let stops_first = live.has_controller_for_updates() && !live.is_rolling();
        // An earlier command may have ended during the replacement.
        let has_predecessors =
            self.pods(&live)?.iter().any(|pod| !is_terminal(pod) && !live.is_current(pod));
        let was_patched =
            step.action == Action::Replace && live.value()["metadata"]["generation"] != 1;
        if stops_first && (was_patched || has_predecessors) {
            self.await_predecessors(&live).await?;
        }
        Ok(live)
    }

    async fn write(&self, step: &Step) -> Result<OwnedWorkload> {
        let desired = &step.workload;
        let is_kept = self.keeps_workload(step)?;
        let live = self.live(desired.name())?;
        if step.action == Action::Keep {
            let has_same_version =
                |live: &OwnedWorkload| config_hash(live.value()) == config_hash(desired.value());
            return live.filter(has_same_version).ok_or_else(|| replaced(&desired.owner().name));
        }
        let written = match live {
            Some(live)
                if live.has_schedule()
                    && desired.has_schedule()
                    && !is_terminating(live.value()) =>
            {
                return self.seen(update::overwrite(self.session, &live, desired).await?).await;
            }
            Some(live) if is_kept => self.update(&live, step).await?,
            Some(live) if update::is_in_place(&live, step) => self.patch(&live, desired).await?,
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
        let is_spent = self.view(&step.workload).read(|snapshot| {
            snapshot.workload(step.workload.name()).is_some_and(|live| snapshot.is_spent(live))
        })?;
        Ok(!is_spent)
    }

    /// Gives a workload another template, so that its controller replaces the pods.
    async fn patch(&self, live: &OwnedWorkload, desired: &OwnedWorkload) -> Result<Value> {
        if !desired.is_rolling() {
            self.abandon_evicted(live).await?;
        }
        if let Some(seconds) = self.grace_seconds {
            let patch = json!({"metadata": {"annotations": {GRACE_SECONDS: seconds.to_string()}}});
            let pods = self.pods(live)?;
            try_join_all(pods.iter().map(|pod| self.session.patch(pod, patch.clone()))).await?;
        }
        let next = update::next(live, desired, self.session.ctx.now());
        update::overwrite(self.session, live, &next).await
    }

    /// Creates a workload after removing `live`, or else the pods that an earlier one has left. The caller holds
    /// [`Session::replacements`](crate::session::Session::replacements).
    async fn replace(
        &self,
        live: Option<&OwnedWorkload>,
        desired: &OwnedWorkload,
    ) -> Result<Value> {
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
        self.control_for_run(container, desired, step.action == Action::Restart)
    }

    /// The control with the settings of `desired` that makes a container run.
    pub(super) fn control_for_run(
        &self,
        container: &Container<'_>,
        desired: Control,
        is_restart: bool,
    ) -> Option<Control> {
        let old = container.control().unwrap_or_default();
        let needs_run = is_restart || old.stopped || container.is_idle();
        let next = u32::try_from(container.attempt()).ok()?.saturating_add(1);
        let from = if needs_run && container.id().is_some() { next } else { old.from };
        let grace_seconds = if needs_run { self.grace_seconds } else { None };
        Some(Control { from, grace_seconds, stopped: false, ..desired })
    }

    /// Sets the number of replicas, the record and the controls of a workload.
    async fn update(&self, live: &OwnedWorkload, step: &Step) -> Result<Value> {
        let desired = &step.workload;
        let mut spec = live.scaled_spec(desired.replicas());
        if step.starts.is_empty() && live.is_suspended() {
            spec = json!({});
        } else {
            self.prepare_deletions(live, desired).await?;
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

    /// Deletes a Deployment's terminated pods, and marks the last replicas for removal first, as in Docker.
    async fn prepare_deletions(&self, live: &OwnedWorkload, desired: &OwnedWorkload) -> Result<()> {
        if !live.is_job() {
            let mut ended = self.pods(live)?;
            ended.retain(is_terminal);
            self.delete_and_wait(&ended).await?;
        }
        let surplus = self.view(live).read(|snapshot| {
            if live.is_global() {
                return Vec::new();
            }
            let mut surplus = containers(snapshot, live);
            surplus.retain(|container| !desired.numbers().contains(&container.number));
            Vec::from_iter(surplus.iter().filter_map(|container| container.active_pod().cloned()))
        })?;
        let grace_seconds = self.grace_seconds.map(|seconds| seconds.to_string());
        let annotations = json!({DELETION_COST: "-1", GRACE_SECONDS: grace_seconds});
        let patch = json!({"metadata": {"annotations": annotations}});
        try_join_all(surplus.iter().map(|pod| self.session.patch(pod, patch.clone())))
            .await
            .map(drop)
    }
}
