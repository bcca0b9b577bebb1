//! Executes steps in the order of their dependencies, and waits for their services.

use super::{Lifecycle, chosen};
use crate::args::WaitFlags;
use crate::conditions::{Goal, PORT_TIMEOUT};
use crate::order::{Direction, dependencies, in_order};
use crate::rollout::decide::{Action, Step};
use crate::rollout::update;
use crate::schedule;
use crate::state::OwnedWorkload;
use crate::wait::{explain, wait};
use futures::future::try_join_all;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::Condition;
use tokio::time::{Instant, sleep_until};

impl Lifecycle<'_> {
    /// Executes each step when its dependencies among the steps are met, and then `follow_up` with its workload. Returns the
    /// workloads, in the order of the steps, when all have started. The first failure cancels the other steps, once those
    /// that have begun to replace a workload have created it again.
    pub async fn launch(
        &self,
        steps: &[Step],
        follow_up: impl AsyncFn(&OwnedWorkload) -> Result<()>,
    ) -> Result<Vec<OwnedWorkload>> {
        let workloads = Vec::from_iter(steps.iter().map(|step| step.workload.clone()));
        let ordered = Vec::from_iter(steps.iter().map(with_successors));
        in_order(&ordered, Direction::DependenciesFirst, async |index| {
            let result = async {
                let live = self.launch_step(&steps[index], steps, &workloads).await?;
                follow_up(&live).await.map(|()| live)
            };
            let result = result.await;
            if result.is_err() {
                drop(self.session.replacements.write().await);
            }
            result
        })
        .await
    }

    async fn launch_step(
        &self,
        step: &Step,
        steps: &[Step],
        workloads: &[OwnedWorkload],
    ) -> Result<OwnedWorkload> {
        if self.session.simulation.is_some() {
            return self.execute(step).await;
        }
        let goal = if step.starts.is_empty() { Goal::Created } else { Goal::Started };
        if goal == Goal::Started {
            self.await_dependencies(&step.workload, steps).await?;
        } else if step.keeps_pods() {
            return self.execute(step).await;
        }
        if step.workload.has_schedule() {
            let live = self.execute(step).await?;
            let next = || schedule::describe(live.value(), self.session.ctx.now());
            self.report(&live, None, &if live.is_suspended() { "Created".into() } else { next() });
            return Ok(live);
        }
        if step.action == Action::Restart {
            self.report(&step.workload, Some(&step.starts), "Restarting");
        }
        let previous =
            self.view(&step.workload).read(|snapshot| update::previous(snapshot, step))?;
        let mut live = self.execute(step).await?;
        if let Some(previous) = previous {
            live = self.supervise(&previous, live).await?;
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
        Ok(live)
    }

    /// Waits until those dependencies of a workload that the steps start meet their conditions.
    pub async fn await_dependencies(
        &self,
        dependent: &OwnedWorkload,
        steps: &[Step],
    ) -> Result<()> {
        let mut awaited = Vec::new();
        for Step { workload: provider, starts, .. } in steps {
            for (service, dependency) in dependencies(dependent, provider) {
                // The order of the steps already ensures that a dependency has started.
                if dependency.condition != Condition::Started && starts.contains(service) {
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
                        "service {dependent:?} was not started: dependency failed to start: {cause}"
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
        self.session
            .ctx
            .io
            .warn(&format!("optional dependency {service:?} failed to start: {cause}"));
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

    /// With `--wait`, waits until the services that the steps have `launched` are healthy, running or completed.
    pub async fn await_settled(
        &self,
        steps: &[Step],
        launched: &[OwnedWorkload],
        flags: WaitFlags,
    ) -> Result<()> {
        if !flags.wait {
            return Ok(());
        }
        let goal = settled(flags);
        let started = steps.iter().zip(launched).filter(|(_, live)| !live.has_schedule());
        let waits = started.flat_map(|(step, live)| {
            step.starts.iter().map(move |service| self.await_goal(live, service, goal))
        });
        try_join_all(waits).await.map(drop)
    }

    /// Executes `work` for the steps of a command that began at `began`, within the rest of its `--wait-timeout`.
    pub async fn within_timeout<T>(
        &self,
        steps: &[Step],
        flags: WaitFlags,
        began: Instant,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(limit) = flags.timeout() else { return work.await };
        let expiry = async {
            sleep_until(began + limit).await;
            self.session.replacements.write().await
        };
        tokio::select! {
            result = work => return result,
            _ = expiry => {}
        }
        let message = format!("application not healthy after {}s", flags.wait_timeout);
        for step in steps.iter().filter(|step| !step.workload.has_schedule()) {
            for service in &step.starts {
                let cause =
                    explain(self.session, self.tracker, &step.workload, service, settled(flags))
                        .await?;
                if let Some(cause) = cause {
                    return Err(Error::msg(format!("{message}: {}", cause.unprefixed())));
                }
            }
        }
        Err(Error::msg(message))
    }
}

/// The goal of `--wait`.
fn settled(flags: WaitFlags) -> Goal {
    Goal::Settled { port_timeout: flags.timeout().unwrap_or(PORT_TIMEOUT) }
}

/// The workload of a step, for the order of the steps. It also depends on the step's successors.
fn with_successors(step: &Step) -> OwnedWorkload {
    let mut workload = step.workload.clone();
    for successor in &step.successors {
        workload.record.services[0].depends_on.entry(successor.clone()).or_default();
    }
    workload
}

/// Whether other workloads depend on a workload, and none of them requires it.
fn is_optional(workload: &OwnedWorkload, workloads: &[OwnedWorkload]) -> bool {
    let mut edges =
        workloads.iter().flat_map(|dependent| dependencies(dependent, workload)).peekable();
    edges.peek().is_some() && edges.all(|(_, dependency)| !dependency.required)
}
