//! Derives the steps of a prepared rollout, and checks them. It is the same for files and for a release.

use super::decide::{self, Action, Recreate, Step, counterpart};
use super::traffic::{self, Traffic};
use super::{Rollout, confirm, data, drift, orphans, pull_secrets, update};
use crate::commands::down::anonymous_volumes;
use crate::release::{self, Contents, Draft, changes, commit_of};
use crate::state::OwnedWorkload;
use crate::{node_paths, objects, ports};
use rkube_api::extensions::compose::releases::Outcome;
use rkube_api::object::name;
use rkube_api::release::Release;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::Upload;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

impl Rollout<'_> {
    pub(super) async fn complete_and_check(&mut self) -> Result<()> {
        let (live, services) = self.tracker.read(|snapshot| {
            (snapshot.owned_workloads(), Vec::from_iter(snapshot.services().cloned()))
        })?;
        if !self.work.request.is_addition {
            let mut supporting = std::mem::take(&mut self.work.planned.supporting);
            traffic::keep_balancers(&mut supporting, &services, |workload| {
                self.work.covers(&self.tracker, workload)
            });
            self.work.planned.supporting = supporting;
        }
        let ((), steps) =
            tokio::try_join!(self.check_ownership(&live, &services), self.steps(&live))?;
        self.work.steps = steps;
        let work = &mut self.work;
        if work.files.is_some() {
            confirm(
                self.session,
                &work.request,
                &data_left_behind(&live, &work.steps, &work.planned.uploads),
            )?;
        }
        self.tracker.read(|snapshot| {
            orphans::check(snapshot, &work.removals.staying_orphans, &work.steps)
        })??;
        self.tracker.read(|snapshot| work.removals.assign(snapshot, &mut work.steps))?;
        self.check_removals(&live)?;
        self.check_alternatives(&live)?;
        self.plan_pull_secrets(&live).await?;
        self.plan_release(&services).await
    }

    async fn check_ownership(&self, live: &[OwnedWorkload], services: &[Value]) -> Result<()> {
        let work = &self.work;
        if work.lacks_namespace {
            return Ok(());
        }
        let mut owned = [&work.existing, services].concat();
        owned.extend(live.iter().map(|workload| workload.value().clone()));
        let mut to_apply = work.planned.supporting.clone();
        to_apply.extend(work.planned.workloads.iter().map(|workload| workload.value().clone()));
        objects::check_ownership(self.session, &to_apply, &owned).await
    }

    async fn steps(&self, live: &[OwnedWorkload]) -> Result<Vec<Step>> {
        let request = &self.work.request;
        let planned = &self.work.planned.workloads;
        let drifted = drift::find(self.session, live, planned).await?;
        let recreate = |workload: &OwnedWorkload| match request.recreate_policy(workload) {
            Recreate::IfChanged if drifted.contains(workload.name()) => {
                self.session.ctx.io.warn(&format!(
                    "service {:?} was changed by another tool; that change is reverted",
                    workload.owner().name
                ));
                Recreate::Always
            }
            policy => policy,
        };
        let starts = if request.no_start { &BTreeSet::new() } else { &request.services };
        self.tracker.read(|snapshot| decide::steps(snapshot, planned, recreate, starts))
    }

    /// Rejects the names and the ports that containers have about which the rollout does not decide.
    fn check_alternatives(&mut self, live: &[OwnedWorkload]) -> Result<()> {
        let work = &self.work;
        let is_covered = |workload: &str| work.covers(&self.tracker, workload);
        let staying = live.iter().filter(|workload| !is_covered(workload.name()));
        let staying = staying.flat_map(|workload| &workload.record.services);
        let owners = BTreeMap::from_iter(
            staying.filter_map(|service| Some((service.container_name.as_ref()?, &service.name))),
        );
        for service in work.planned.workloads.iter().flat_map(|workload| &workload.record.services)
        {
            if let Some(name) = &service.container_name
                && let Some(owner) = owners.get(name).filter(|owner| ***owner != service.name)
            {
                return Err(Error::msg(format!(
                    "container name {name:?} is already in use by service {owner:?}; remove that with `rkubectl compose rm -s`"
                )));
            }
        }
        let started = work.steps.iter().filter(|step| !step.starts.is_empty());
        let started = Vec::from_iter(started.map(|step| step.workload.clone()));
        let covered = BTreeSet::from_iter(
            live.iter().map(OwnedWorkload::name).filter(|name| is_covered(name)),
        );
        self.work.yielding = self.tracker.read(|snapshot| {
            ports::check_within_project(snapshot, &self.session.project, &started, |name| {
                covered.contains(name)
            })
        })??;
        Ok(())
    }

    /// Rejects the rollout if an unreachable node keeps it from removing a workload.
    fn check_removals(&self, live: &[OwnedWorkload]) -> Result<()> {
        let work = &self.work;
        let mut removed = work.removals.all();
        for step in work.steps.iter().filter(|step| !step.keeps_pods()) {
            let old = live.iter().find(|old| old.name() == step.workload.name());
            if !old.is_some_and(|old| update::is_rolling(old, step)) {
                removed.push(old.unwrap_or(&step.workload).clone());
            }
        }
        // The first check discards all anonymous volumes, so it fails only where `up -V` would not help.
        let anonymous = anonymous_volumes(&work.existing, &removed);
        self.lifecycle().discarding(&anonymous).check_removal(&removed)?;
        self.lifecycle().discarding(&self.abandoned_volumes(&removed)).check_removal(&removed).map_err(|error| {
            Error::msg(format!(
                "{}\nThat data is in an anonymous volume. `up -V` deletes it, and starts the service with an empty one.",
                error.unprefixed()
            ))
        })
    }

    /// The claims of those anonymous volumes of some workloads that no planned workload mounts.
    pub(super) fn abandoned_volumes(&self, workloads: &[OwnedWorkload]) -> Vec<&Value> {
        let work = &self.work;
        let still_mounted = anonymous_volumes(&work.existing, &work.planned.workloads);
        let mut claims = anonymous_volumes(&work.existing, workloads);
        claims.retain(|claim| {
            counterpart(&work.planned.supporting, claim).is_none() && !still_mounted.contains(claim)
        });
        claims
    }

    /// Gives the pods that will be created the user's Docker credentials for the registries of the project's images, and
    /// renews those of the `live` workloads.
    async fn plan_pull_secrets(&mut self, live: &[OwnedWorkload]) -> Result<()> {
        let steps = self.work.steps.iter_mut();
        let steps = steps.filter(|step| !step.keeps_pods() || step.action == Action::Start);
        let one_off = self.work.planned.one_off.iter_mut().map(|(pod, _)| pod);
        let created = steps.map(|step| &mut step.workload).chain(one_off).collect();
        let mut secrets = Vec::new();
        if let Some((secret, registries)) =
            pull_secrets::add(self.session, created, &self.work.images).await?
        {
            objects::check_ownership(
                self.session,
                std::slice::from_ref(&secret),
                &self.work.existing,
            )
            .await?;
            node_paths::require_release_of_all(
                self.session,
                &self.tracker,
                Release::V0_4,
                "hiding your registry login",
            )
            .await?;
            let event = format!("Holds your credentials for {registries}, encrypted for the nodes");
            self.session.report("Secret", name(&secret), &event);
            secrets.push(secret);
        }
        let has_secrets =
            live.iter().any(|workload| workload.pod_spec()["imagePullSecrets"].is_array());
        // The copy of a plan needs no credentials.
        if has_secrets && self.session.simulation.is_none() {
            let operation = "renewing your registry login";
            match node_paths::require_release_of_all(
                self.session,
                &self.tracker,
                Release::V0_4,
                operation,
            )
            .await
            {
                Ok(()) => {
                    for name in
                        pull_secrets::renew(self.session, live, &self.work.images, &mut secrets)
                            .await?
                    {
                        self.session.report("Secret", &name, "Gets your current credentials");
                    }
                }
                Err(error) => self.session.ctx.io.warn(&error.unprefixed()),
            }
        }
        self.work.planned.supporting.append(&mut secrets);
        Ok(())
    }

    /// Decides whether the rollout writes anything, whether it is a release, and when its routes and ports change.
    async fn plan_release(&mut self, services: &[Value]) -> Result<()> {
        let work = &self.work;
        let supporting = &work.planned.supporting;
        let current = work.current_workloads();
        let releases = release::summaries(&work.existing);
        let is_settled = releases.last().is_some_and(|latest| latest.outcome == Outcome::Deployed);
        let must_record = work.is_whole_project && !is_settled;
        let has_changes = must_record
            || work.steps.iter().any(|step| step.action != Action::Keep)
            || !work.removals.all().is_empty()
            || !work.planned.uploads.is_empty()
            || work.changes_claims()
            || !objects::changed(supporting, &[&work.existing, services].concat())?.is_empty()
            || !objects::prunable(&self.tracker, &work.existing, supporting, &current)?.is_empty();
        if !has_changes || work.request.is_addition {
            self.work.traffic = Traffic::at_once(supporting);
            self.work.has_changes = has_changes;
            return Ok(());
        }

        let live =
            Contents::of_cluster(self.session, &self.tracker, &work.existing, supporting).await?;
        let removed = work.removals.all();
        let traffic = self.tracker.read(|snapshot| {
            Traffic::plan(snapshot, &live.supporting, supporting, &work.steps, &current, &removed)
        })?;
        let workloads = work.steps.iter().map(|step| step.workload.clone()).collect();
        let contents = live.after(workloads, supporting, &removed, &current);
        let changes = changes::between(&live, &contents);
        let needs_baseline =
            releases.is_empty() && !live.workloads.is_empty() && !changes.is_empty();
        let release = (must_record || !changes.is_empty()).then(|| Draft {
            contents,
            changes,
            baseline: needs_baseline.then_some(live),
            commit: work
                .files
                .map_or(work.commit.clone(), |files| commit_of(&files.project.directory)),
            rollback_to: work.rollback_to,
        });
        traffic.order(&mut self.work.steps);
        self.work.traffic = traffic;
        self.work.release = release;
        self.work.has_changes = true;
        Ok(())
    }
}

/// Describes the mounts whose data stays behind when the steps replace `live` workloads.
fn data_left_behind(live: &[OwnedWorkload], steps: &[Step], uploads: &[Upload]) -> Vec<String> {
    let mut problems = Vec::new();
    for step in steps.iter().filter(|step| step.action == Action::Replace) {
        if let Some(old) = live.iter().find(|old| old.name() == step.workload.name()) {
            problems.extend(data::left_behind(old, &step.workload, uploads));
        }
    }
    problems
}
