//! Starts the backups, the listings and the verifications that are due, one at a time on each node.

use crate::backup::{self, status_at};
use crate::cluster::{ClaimId, Cluster};
use crate::inventory::{Inventory, LocalClaim, backup_status, mode};
use crate::member::ConnectError;
use crate::metrics::ClaimMetrics;
use crate::node::Node;
use crate::{coverage, settings, verify};
use async_trait::async_trait;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{self as core, PersistentVolume, PersistentVolumeClaim, Secret};
use rkube_api::claims::{LOCAL_NODE, volume_name};
use rkube_api::cron::Schedule;
use rkube_api::object::typed::{annotation, is_node_ready};
use rkube_runtime::{
    ActError, Caches, Controller, Metrics, Plan, Reconcile, Store, SystemClock, WorkQueue,
};
use rkube_wire::volumes::{Mode, SECRET, STATUS, Status};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The number of nodes that back up at the same time.
const WORKERS: usize = 8;
/// A new claim has no data yet.
const FIRST_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// A time that is further in the future was recorded by a clock that was ahead.
pub const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// The wall clock may jump, and timers stop while a laptop sleeps.
const MAX_SLEEP: Duration = Duration::from_secs(600);
/// How long work that is due waits for its node, which starts after its member, or may be rebooting.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(120);
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Scheduler {
    cluster: Cluster,
    caches: Caches,
    claim_metrics: ClaimMetrics,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    secrets: Store<Secret>,
}

/// A former leader must not report outdated times.
impl Drop for Scheduler {
    fn drop(&mut self) {
        self.claim_metrics.clear();
    }
}

impl Scheduler {
    /// Returns once the node accepts tasks, or after the timeout. The work then reports why the node does not.
    async fn wait_for_node(&self, name: &str) {
        let start = async {
            while self.may_be_starting(name).await {
                tokio::time::sleep(NODE_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(NODE_START_TIMEOUT, start).await;
    }

    /// A Node that was ready before a restart stays so, although its agent does not listen yet.
    async fn may_be_starting(&self, name: &str) -> bool {
        let Some(node) = self.caches.store::<core::Node>().named("", name) else { return false };
        if !is_node_ready(&node) {
            return true;
        }
        matches!(Node::connect(&self.cluster, name).await, Err(ConnectError::Failed(_)))
    }
}

pub async fn run(
    cluster: Cluster,
    caches: &Caches,
    metrics: &Metrics,
    claim_metrics: &ClaimMetrics,
) {
    let scheduler = Scheduler {
        cluster,
        caches: caches.clone(),
        claim_metrics: claim_metrics.clone(),
        claims: caches.store(),
        volumes: caches.store(),
        secrets: caches
            .selected(&format!("metadata.namespace={},metadata.name={}", SECRET.0, SECRET.1)),
    };
    tokio::join!(Inventory::wait_for(caches), scheduler.secrets.wait_synced());
    let queue = WorkQueue::new("volume_backups", metrics);
    let node_of =
        |volume: &Arc<PersistentVolume>| annotation(&volume.metadata, LOCAL_NODE).to_owned();
    queue.feed(&scheduler.volumes, move |change| change.new.iter().map(node_of).collect());
    let volumes = scheduler.volumes.clone();
    let claim_metrics = claim_metrics.clone();
    queue.feed(&scheduler.claims, move |change| {
        claim_metrics.observe(change);
        let volume = change.new.as_ref().and_then(|claim| volumes.named("", volume_name(claim)));
        volume.iter().map(node_of).collect()
    });
    let volumes = scheduler.volumes.clone();
    queue.feed(&scheduler.secrets, move |_| volumes.list().iter().map(node_of).collect());
    rkube_runtime::run(Arc::new(scheduler), queue, WORKERS, Arc::new(SystemClock), metrics.clone())
        .await;
}

/// The claims of one node.
struct View {
    claims: Vec<Arc<PersistentVolumeClaim>>,
    destination: String,
    schedule: Option<Schedule>,
    /// The time between two parts of a verification.
    part_interval: Option<SignedDuration>,
    /// Whether the settings are those of an ancestor, which still deletes its own backups.
    is_inherited: bool,
}

/// Each has the index of a claim. A backup precedes a verification that is due at the same time.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Action {
    UpdateStatus(usize),
    Backup(usize),
    List(usize),
    Verify(usize),
}

/// An attempt may pause the application, so the delay grows quickly.
fn retry_delay(failures: u32) -> SignedDuration {
    SignedDuration::from_mins(4_i64.pow(failures.clamp(1, 5) - 1))
}

impl View {
    /// A claim's status with the times of its next backup and verification.
    fn planned(&self, claim: &PersistentVolumeClaim, now: Timestamp) -> Status {
        let mut status = self.with_next_backup(claim, now);
        let has_backups = self.schedule.is_some()
            && status.destination == self.destination
            && status.last.is_some();
        let latest_due = self.part_interval.and_then(|interval| now.checked_add(interval).ok());
        let verification = &mut status.verification;
        match latest_due {
            // A time that is further in the future stems from a longer interval, or from a clock that was ahead.
            Some(latest) if has_backups => {
                verification.due = Some(verification.due.map_or(latest, |due| due.min(latest)))
            }
            _ => {
                verification.due = None;
                verification.read_failure = None;
            }
        }
        status
    }

    /// `planned` is a result of [`Self::planned`].
    fn listing_due(&self, planned: &Status, now: Timestamp) -> Option<Timestamp> {
        let gets_backups = planned.due.is_some() && !self.is_inherited;
        if gets_backups { coverage::listing_due(planned, now) } else { None }
    }

    fn with_next_backup(&self, claim: &PersistentVolumeClaim, now: Timestamp) -> Status {
        let is_excluded = mode(claim) == Mode::None;
        let schedule = match &self.schedule {
            Some(schedule) if !is_excluded => schedule,
            _ => return Status { due: None, ..backup_status(claim) },
        };
        let status = status_at(claim, &self.destination);
        let is_plausible = |time: Timestamp| time.duration_since(now) < MAX_CLOCK_SKEW;
        let on_schedule_or_after = |since: Timestamp, delay: SignedDuration| {
            let times = [schedule.next(since), since.checked_add(delay).ok()];
            times.into_iter().flatten().min()
        };
        let due = if let Some(failure) = &status.failure
            && is_plausible(failure.time)
        {
            on_schedule_or_after(failure.time, retry_delay(failure.count))
        } else if let Some(loss) = &status.loss
            && is_plausible(loss.time)
            && status.last_time() < Some(loss.time)
        {
            Some(loss.time)
        } else if let Some(last) = status.last_time()
            && is_plausible(last)
        {
            schedule.next(last)
        } else {
            let created = claim.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
            on_schedule_or_after(created, FIRST_DELAY)
        };
        Status { due, ..status }
    }
}

struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        let mut attempts = Vec::new();
        for (index, claim) in view.claims.iter().enumerate() {
            let planned = view.planned(claim, now);
            if planned != backup_status(claim) {
                plan.push(Action::UpdateStatus(index));
            }
            attempts.extend(planned.due.map(|due| (due, Action::Backup(index))));
            attempts.extend(view.listing_due(&planned, now).map(|due| (due, Action::List(index))));
            attempts.extend(planned.verification.due.map(|due| (due, Action::Verify(index))));
        }
        if let Some((due, action)) = attempts.into_iter().min() {
            plan.recheck(MAX_SLEEP);
            if due <= now { plan.push(action) } else { plan.recheck_at(due, now) }
        }
        plan
    }
}

#[async_trait]
impl Controller for Scheduler {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "volume-backups"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, node: &String) -> Option<View> {
        // Without valid settings the claims keep their due times, so that `why` reports them as overdue.
        let settings = settings::parse(&*self.secrets.named(SECRET.0, SECRET.1)?).ok()?;
        let mut claims = self.claims.list();
        claims.retain(|claim| {
            let volume = self.volumes.named("", volume_name(claim));
            LocalClaim::of(claim, volume.as_deref()).is_ok_and(|local| local.node() == node)
        });
        // A restored cluster does not download its ancestor's backups unasked.
        let is_inherited = settings.is_inherited_by(&self.cluster.id());
        let part_interval = if is_inherited { None } else { verify::part_interval(&settings) };
        let schedule =
            settings.schedule.as_ref().and_then(|text| Schedule::parse(text, TimeZone::UTC).ok());
        Some(View {
            claims,
            destination: settings.destination(),
            schedule,
            part_interval,
            is_inherited,
        })
    }

    async fn act(&self, node: &String, view: &View, action: Action) -> Result<(), ActError> {
        let needs_node = !matches!(action, Action::UpdateStatus(_));
        if needs_node {
            self.wait_for_node(node).await;
        }
        let now = Timestamp::now();
        match action {
            Action::UpdateStatus(index) => {
                let value = |claim: &_| json!(view.planned(claim, now)).to_string();
                self.cluster.annotate(ClaimId::of(&view.claims[index]), STATUS, value).await?;
            }
            Action::Backup(index) => {
                let ClaimId { namespace, name, .. } = ClaimId::of(&view.claims[index]);
                // The cache may lack the result of the previous backup.
                let claim = self.cluster.claims(namespace).get(name).await?;
                if view.planned(&claim, now).due.is_some_and(|due| due <= now) {
                    let inventory = Inventory::cached(&self.caches, namespace);
                    backup::create(&self.cluster, &inventory, name).await?;
                    tracing::info!(namespace, claim = name, "backed up volume");
                }
            }
            Action::List(index) => {
                let ClaimId { namespace, name, .. } = ClaimId::of(&view.claims[index]);
                let claim = self.cluster.claims(namespace).get(name).await?;
                if view.listing_due(&view.planned(&claim, now), now).is_some_and(|due| due <= now) {
                    let inventory = Inventory::cached(&self.caches, namespace);
                    coverage::list_on_schedule(&self.cluster, &inventory, name).await?;
                }
            }
            Action::Verify(index) => {
                let ClaimId { namespace, name, .. } = ClaimId::of(&view.claims[index]);
                let claim = self.cluster.claims(namespace).get(name).await?;
                let verification = view.planned(&claim, now).verification;
                if verification.due.is_some_and(|due| due <= now) {
                    let inventory = Inventory::cached(&self.caches, namespace);
                    verify::read_next_part(
                        &self.cluster,
                        &inventory,
                        name,
                        verification.parts_read,
                    )
                    .await?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_attempt_follows_the_schedule_the_failures_and_the_destination() {
        let at = |time: &str| format!("2026-01-01T{time}:00Z").parse::<Timestamp>().unwrap();
        let schedule = Schedule::parse("0 */12 * * *", TimeZone::UTC).ok();
        let view = View {
            claims: Vec::new(),
            destination: "here".into(),
            schedule,
            part_interval: None,
            is_inherited: false,
        };
        let saved = |uid, to, time| json!({"uid": uid, "destination": to, "last": {"id": "1", "time": time}});
        let failed = |count| json!({"uid": "u", "destination": "here", "failure": {"time": at("09:00"), "count": count, "message": ""}});
        let lost = |time| {
            let mut status = saved("u", "here", at("02:00"));
            status["loss"] = json!({"time": time, "message": ""});
            status
        };
        for (mode, status, due) in [
            ("", lost(at("08:00")), Some("08:00")),
            ("", lost(at("02:00")), Some("12:00")),
            ("", json!(null), Some("01:10")),
            ("none", saved("u", "here", at("02:00")), None),
            ("", saved("u", "here", at("02:00")), Some("12:00")),
            ("", saved("u", "elsewhere", at("02:00")), Some("01:10")),
            ("", saved("deleted", "here", at("02:00")), Some("01:10")),
            ("", saved("u", "here", at("23:00")), Some("01:10")),
            ("", failed(1), Some("09:01")),
            ("", failed(3), Some("09:16")),
            ("", failed(99), Some("12:00")),
        ] {
            let annotations = json!({"rkube.dev/backup": mode, STATUS: status.to_string()});
            let claim = json!({"metadata": {"uid": "u", "creationTimestamp": at("01:00"), "annotations": annotations}});
            assert_eq!(
                view.planned(&serde_json::from_value(claim).unwrap(), at("09:00")).due,
                due.map(at),
                "{status}"
            );
        }
    }
}
