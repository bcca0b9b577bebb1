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

fn of_services(only: Option<&BTreeSet<String>>) -> impl Fn(&Container<'_>) -> bool {
    move |container| is_chosen(container.service, only)
}

impl Lifecycle<'_> {
    /// Stops the services of workloads, or those of them that are in `only`, dependents first.
    pub async fn stop_all(
        &self,
        workloads: &[OwnedWorkload],
        only: Option<&BTreeSet<String>>,
    ) -> Result<()> {
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            let stop = self.stop(workload, only);
            if self.view(workload).read(|snapshot| is_idle(snapshot, workload, only))? {
                stop.await?;
            } else {
                self.report(workload, only, "Stopping");
                self.checking_hooks(workload, stop).await?;
            }
            if !workload.is_one_off() && is_chosen(workload.owner(), only) {
                ports::release(self.session, self.tracker, workload.name()).await?;
            }
            if self.not_stopped(workload, &of_services(only))?.is_empty() {
                self.report(workload, only, "Stopped");
            }
            Ok(())
        })
        .await?;
        let mut errors = Vec::new();
        for workload in workloads {
            errors.extend(self.not_stopped(workload, &of_services(only))?);
        }
        Error::collect(errors)
    }

    /// An error for each container whose node cannot stop it now.
    pub(super) fn not_stopped(
        &self,
        workload: &OwnedWorkload,
        is_chosen: &impl Fn(&Container<'_>) -> bool,
    ) -> Result<Vec<Error>> {
        let error = |container: &Container<'_>| {
            Error::msg(printable(&format!(
                "container {} may still run, because its node {} is unreachable; it stops when the node returns",
                container.name(&self.session.project),
                container.node()
            )))
        };
        self.view(workload).read(|snapshot| {
            let mut containers = containers(snapshot, workload);
            containers.retain(|c| is_chosen(c) && c.state() == State::Unknown);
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
        self.stop_containers(workload, &of_services(only)).await
    }

    /// Stops containers through the controls of their pods.
    pub(super) async fn stop_containers(
        &self,
        workload: &OwnedWorkload,
        is_chosen: &impl Fn(&Container<'_>) -> bool,
    ) -> Result<()> {
        let stopping = self.keep_stopping(workload, is_chosen);
        let pods = self.pods(workload)?;
        self.or_report_overdue(pods.first().unwrap_or(workload.value()), stopping).await
    }

    /// Deletes the runs of a suspended CronJob that have not ended. It does not wait for unreachable nodes.
    async fn end_runs(&self, cron_job: &OwnedWorkload) -> Result<()> {
        let active = |snapshot: &Snapshot<'_>| {
            Vec::from_iter(schedule::active_runs(snapshot, cron_job.value()).into_iter().cloned())
        };
        let jobs = self.view(cron_job).read(active)?;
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
        let ended = self.view(cron_job).wait_for(|snapshot| {
            snapshot
                .pods_of(cron_job.name())
                .into_iter()
                .all(|pod| is_terminal(pod) || snapshot.is_stranded(pod))
        });
        self.or_report_overdue(pods.first().unwrap_or(cron_job.value()), ended).await
    }

    /// Writes the controls of a workload's pods, and again for each new pod, until the containers are idle or stranded.
    async fn keep_stopping(
        &self,
        workload: &OwnedWorkload,
        is_chosen: &impl Fn(&Container<'_>) -> bool,
    ) -> Result<()> {
        loop {
            let is_forced = self.force.is_cancelled();
            let grace_seconds = if is_forced { Some(0) } else { self.grace_seconds };
            let stopped = |container: &Container<'_>| {
                if !is_chosen(container) {
                    return None;
                }
                let old = container.control().unwrap_or_default();
                // Another command may have chosen a shorter period.
                let earlier = if old.stopped { old.grace_seconds } else { None };
                let shortest = grace_seconds.into_iter().chain(earlier).min();
                Some(Control { stopped: true, grace_seconds: shortest, ..old })
            };
            self.write_controls(workload, stopped).await?;
            let is_done = self.view(workload).until(|snapshot| {
                let needs_write = !changes(snapshot, workload, &stopped).is_empty();
                if needs_write {
                    return Some(false);
                }
                let mut chosen = containers(snapshot, workload);
                chosen.retain(is_chosen);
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
