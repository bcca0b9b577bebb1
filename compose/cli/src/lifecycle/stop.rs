//! Stops containers, and keeps their pods.

use super::{Lifecycle, changes, chosen, containers, is_chosen, is_idle};
use crate::order::{Direction, in_order};
use crate::state::{Container, OwnedWorkload, Snapshot, State, is_terminal};
use crate::{ports, schedule};
use rkube_api::extensions::kept::{self, Control};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use serde_json::{Value, json};
use std::collections::BTreeSet;

impl Lifecycle<'_> {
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
    pub(super) async fn stop(
        &self,
        workload: &OwnedWorkload,
        only: Option<&BTreeSet<String>>,
    ) -> Result<()> {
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
}
