//! Makes the changes of a rollout, and records their outcome.

use super::data::SUPERSEDED;
use super::decide::{Action, counterpart, reference, references_in};
use super::removals::Removals;
use super::{Rollout, Work, backups, classes, traffic, volumes};
use crate::commands::down::{delete_volumes, retire_volumes, warn_about_orphans};
use crate::lock::{self, Hold, interruptible};
use crate::order::{closure, depends_on};
use crate::release::{self, Recorded};
use crate::session::label;
use crate::state::{OwnedWorkload, Snapshot, Workload, awaited_services};
use crate::{mounted_volumes, objects, own_settings, ports, urls};
use rkube_api::extensions::compose::releases::{Outcome, previous};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, uid};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long the outcome of a release may take to be recorded. Without it, the release counts as unfinished.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the old containers of a rolling update may keep a renewed volume.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);

impl Work<'_> {
    /// Whether the rollout changes claims, or the records of volumes and paths, other than by creating a claim.
    pub(super) fn changes_claims(&self) -> bool {
        let lists = [&self.switched, &self.unbound, &self.adopted, &self.renewed, &self.revived];
        let claims =
            self.planned.supporting.iter().filter(|object| object["kind"] == kinds::CLAIM.name);
        let mut pairs =
            claims.filter_map(|planned| Some((counterpart(&self.existing, planned)?, planned)));
        let is_outdated = |(old, new)| {
            label(old, VOLUME_GROUP) != label(new, VOLUME_GROUP)
                || backups::has_other_settings(old, new)
        };
        lists.iter().any(|claims| !claims.is_empty())
            || self.placement.changes_record()
            || pairs.any(is_outdated)
    }
}

impl Rollout<'_> {
    /// Makes the changes and frees the lock. Returns when all services have started, or with `--wait`, when they are ready.
    pub async fn execute(&self) -> Result<()> {
        let session = self.session;
        let _in_progress = session.rollout.lock().await;
        let hold = self.hold.lock().expect("no panic").take();
        let began = Instant::now();
        let mut release = None;
        if self.work.files.is_none_or(|files| !files.project.is_enabled("COMPOSE_IGNORE_ORPHANS")) {
            let Removals { staying_orphans, staying_one_offs, .. } = &self.work.removals;
            warn_about_orphans(session, &[&staying_orphans[..], staying_one_offs].concat());
        }
        let changes = Box::pin(self.change(hold.as_ref(), began, &mut release));
        let changed = lock::protect(session, hold.as_ref(), changes).await;
        // A rehearsal on a copy of the cluster has no outcome.
        if hold.is_none() {
            release = None;
        }
        let concluded = self.conclude(release.as_mut(), changed.as_ref().err()).await;
        if let Some(hold) = hold {
            hold.release(session).await;
        }
        let launched = changed?;
        concluded?;
        let confirmed = interruptible(session, self.confirm(&launched, began)).await;
        if let Err(error) = &confirmed {
            // After an interrupt, the release stays as `up --detach` would have left it.
            if !matches!(error, Error::Exit(_)) {
                self.conclude(release.as_mut(), Some(error)).await?;
            }
        } else if let Some(release) = release {
            session.report("Release", &release.summary.number.to_string(), "Deployed");
        }
        confirmed
    }

    /// Records the outcome of a release. After a `failure`, an error would hide that, so it becomes a warning.
    async fn conclude(
        &self,
        release: Option<&mut Recorded>,
        failure: Option<&Error>,
    ) -> Result<()> {
        let Some(release) = release else { return Ok(()) };
        let number = release.summary.number;
        let outcome = match failure {
            None => Outcome::Deployed,
            Some(Error::Exit(_) | Error::Unreachable(_)) => Outcome::Unfinished,
            Some(_) => Outcome::Failed,
        };
        let cause = match timeout(OUTCOME_TIMEOUT, release.conclude(self.session, outcome)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.unprefixed()),
            Err(_) => Some("the server has not responded".into()),
        };
        let unrecorded =
            cause.map(|cause| format!("failed to record the outcome of release {number}: {cause}"));
        if failure.is_none() {
            return unrecorded.map_or(Ok(()), |message| Err(Error::msg(message)));
        }
        if let Some(message) = unrecorded {
            self.session.ctx.io.warn(&message);
        }
        let mut releases = release::summaries(&self.work.existing);
        releases.push(release.summary.clone());
        if let Some(earlier) = previous(&releases) {
            let event = format!(
                "Not deployed; `rkubectl compose rollback {0}` returns to release {0}",
                earlier.number
            );
            self.session.report("Release", &number.to_string(), &event);
        }
        Ok(())
    }

    /// The part that needs the lock. Returns the workloads of the steps.
    async fn change(
        &self,
        hold: Option<&Hold>,
        began: Instant,
        release: &mut Option<Recorded>,
    ) -> Result<Vec<OwnedWorkload>> {
        let session = self.session;
        let work = &self.work;
        let removed = work.removals.all();
        let retired = self.abandoned_volumes(&removed);
        let discarded = Vec::from_iter(retired.iter().copied().chain(&work.renewed));
        let lifecycle = self.lifecycle().discarding(&discarded);
        let mut existing = work.existing.clone();
        if !work.removals.one_offs.is_empty() {
            lifecycle.remove_all(&work.removals.one_offs).await?;
        }
        if work.has_changes {
            lifecycle
                .within_timeout(&[], work.request.wait, began, self.await_migrations(&removed))
                .await?;
            if let Some(draft) = &work.release {
                *release = Some(draft.record(session, hold, &mut existing).await?);
            }
            lifecycle.remove_all(&work.removals.obsolete).await?;
            self.apply_first(&mut existing).await?;
        }
        own_settings::warn_about_served(session, &existing, &work.planned.supporting);
        let launch = lifecycle.launch(&work.steps, async |workload| {
            let Some(handover) = work.traffic.handovers.get(workload.name()) else { return Ok(()) };
            let is_covered = |name: &str| work.covers(&self.tracker, name);
            handover.execute(session, &self.tracker, &work.planned, workload, is_covered).await?;
            objects::remove_routes(
                session,
                existing.iter().filter(|object| handover.drops(object)).collect(),
            )
            .await
        });
        let launched =
            lifecycle.within_timeout(&work.steps, work.request.wait, began, launch).await?;
        if let Some((pod, _)) = &work.planned.one_off {
            lifecycle.await_dependencies(pod, &work.steps).await?;
        }
        if !work.has_changes {
            return Ok(launched);
        }
        objects::apply(session, &objects::changed(&work.traffic.last, &[])?, &[]).await?;
        let is_left = |orphan: &&OwnedWorkload| {
            work.steps.iter().all(|step| !orphan.is_among(&step.displaced))
        };
        lifecycle
            .remove_all(&Vec::from_iter(work.removals.orphans.iter().filter(is_left).cloned()))
            .await?;
        retire_volumes(session, &self.tracker, retired).await?;
        self.delete_renewed_volumes().await?;
        existing.retain(|object| {
            !work.traffic.handovers.values().any(|handover| handover.drops(object))
        });
        self.prune(&existing).await?;
        Ok(launched)
    }

    /// Waits for the migrations of an earlier command that this one would end, or deprive of a dependency.
    async fn await_migrations(&self, removed: &[OwnedWorkload]) -> Result<()> {
        if self.session.simulation.is_some() {
            return Ok(());
        }
        let live = self.tracker.read(|snapshot| snapshot.owned_workloads())?;
        let awaited = awaited_services(live.iter().chain(&self.work.planned.workloads));
        let steps = self
            .work
            .steps
            .iter()
            .filter(|step| matches!(step.action, Action::Replace | Action::Restart));
        let disturbed =
            Vec::from_iter(steps.map(|step| step.workload.clone()).chain(removed.iter().cloned()));
        for migration in &live {
            let runs = |snapshot: &Snapshot<'_>| {
                snapshot
                    .by_uid(uid(migration.value()))
                    .is_some_and(|workload| snapshot.is_migrating(workload, &awaited))
            };
            let is_awaited = migration
                .record
                .services
                .iter()
                .any(|service| awaited.contains(service.name.as_str()));
            if !is_awaited || !self.tracker.workload(migration.name()).read(runs)? {
                continue;
            }
            if closure(vec![migration.clone()], &live, depends_on)
                .iter()
                .any(|needed| needed.is_among(&disturbed))
            {
                let service = &migration.owner().name;
                let event = format!(
                    "Waiting until its earlier run completes; `rkubectl compose stop {service}` ends it"
                );
                self.session.report("Service", service, &event);
                self.tracker.wait_for(|snapshot| !runs(snapshot)).await?;
            }
        }
        Ok(())
    }

    /// Creates what the steps need, without disturbing the services that run.
    async fn apply_first(&self, existing: &mut Vec<Value>) -> Result<()> {
        let session = self.session;
        let tracker = &self.tracker;
        let work = &self.work;
        work.placement.record(session).await?;
        for workload in &work.yielding {
            ports::release(session, tracker, workload).await?;
        }
        volumes::adopt(session, &work.adopted).await?;
        if let Some(files) = work.files {
            mounted_volumes::reserve(session, &files.model).await?;
        }
        classes::delete_unbound(session, &work.unbound).await?;
        existing.retain(|object| work.unbound.iter().all(|claim| uid(claim) != uid(object)));
        let services = tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?;
        let changed =
            objects::changed(&work.traffic.first, &[existing.clone(), services].concat())?;
        traffic::free_ports(session, tracker, &changed, |name| work.covers(tracker, name)).await?;
        let created =
            work.steps.iter().filter(|step| step.action != Action::Keep).map(|step| &step.workload);
        let created = created.chain(work.planned.one_off.iter().map(|(pod, _)| pod));
        objects::apply(session, &changed, &Vec::from_iter(created.map(Workload::value))).await?;
        if !work.request.no_start {
            ports::await_balancers(session, tracker, &changed).await?;
        }
        self.mark_claims().await?;
        work.planned.upload(session).await
    }

    /// The part that follows the changes: waits for the services, and tests and reports their addresses.
    async fn confirm(&self, launched: &[OwnedWorkload], began: Instant) -> Result<()> {
        let session = self.session;
        let Work { steps, planned, request, .. } = &self.work;
        let lifecycle = self.lifecycle();
        let settled = lifecycle.await_settled(steps, launched, request.wait);
        lifecycle.within_timeout(steps, request.wait, began, settled).await?;
        if request.no_start {
            return Ok(());
        }
        let uncovered =
            backups::report_uncovered(session, planned.workloads.iter().map(Workload::value));
        let ((), published) =
            tokio::join!(uncovered, ports::report(session, &self.tracker, &planned.workloads));
        published?;
        urls::report(session, &self.tracker, planned, request.wait, began).await
    }

    async fn delete_renewed_volumes(&self) -> Result<()> {
        let renewed = &self.work.renewed;
        if renewed.is_empty() {
            return Ok(());
        }
        let unused = self.tracker.wait_for(|snapshot| {
            let used = references_in(snapshot);
            renewed.iter().all(|claim| !used.contains(&reference(claim)))
        });
        // A claim that is still in use is reported as kept.
        drop(timeout(RENEWAL_TIMEOUT, unused).await);
        delete_volumes(self.session, &self.tracker, renewed.iter().collect()).await.map(drop)
    }

    /// Deletes the Services, and those of `existing`, that are no longer needed.
    async fn prune(&self, existing: &[Value]) -> Result<()> {
        let current = self.work.current_workloads();
        let is_candidate = |object: &Value| {
            let is_of_plan =
                label(object, labels::SERVICE).is_some_and(|name| current.contains(name));
            is_of_plan || !self.work.request.is_addition
        };
        let supporting = &self.work.planned.supporting;
        objects::prune_where(
            self.session,
            &self.tracker,
            existing,
            supporting,
            &current,
            is_candidate,
        )
        .await
    }

    /// Records which uploads and anonymous volumes hold current data, updates backup settings, and adds the claims of release 85ef82b7 to
    /// their volume group.
    async fn mark_claims(&self) -> Result<()> {
        for claim in &self.work.switched {
            let was_superseded = find_annotation(claim, SUPERSEDED).is_some();
            // Null removes the annotation.
            let mark = if was_superseded { None } else { Some("true") };
            let patch = json!({"metadata": {"annotations": {SUPERSEDED: mark}}});
            self.session.patch(claim, patch).await?;
        }
        for claim in &self.work.revived {
            self.session
                .patch(claim, json!({"metadata": {"labels": {labels::VOLUME: labels::ANONYMOUS}}}))
                .await?;
        }
        backups::update_settings(self.session, &self.work.planned.supporting, &self.work.existing)
            .await?;
        for planned in &self.work.planned.supporting {
            let Some(old) = counterpart(&self.work.existing, planned) else { continue };
            let group = label(planned, VOLUME_GROUP);
            if label(old, VOLUME_GROUP) != group {
                let patch = json!({"metadata": {"labels": {VOLUME_GROUP: group}}});
                self.session.patch(old, patch).await?;
            }
        }
        Ok(())
    }
}
