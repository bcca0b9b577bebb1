//! Starts the backups that are due, one at a time on each node.

use crate::backup::{self, status_at};
use crate::cluster::Cluster;
use crate::inventory::{Inventory, Local, identity, mode, status};
use crate::metrics::ClaimMetrics;
use async_trait::async_trait;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret};
use rkube_admin::backup::volumes::Settings;
use rkube_api::claims::{LOCAL_NODE, annotation, volume_name};
use rkube_api::cron::Schedule;
use rkube_report::volumes::{Mode, SECRET, STATUS, Status};
use rkube_runtime::{
    ActError, Caches, Controller, Metrics, Plan, Reconcile, Store, SystemClock, WorkQueue,
};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The number of nodes that back up at the same time.
const WORKERS: usize = 8;
/// A new claim has no data yet.
const FIRST_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// The wall clock may jump, and timers stop while a laptop sleeps.
const MAX_SLEEP: Duration = Duration::from_secs(600);

struct Scheduler {
    cluster: Cluster,
    times: ClaimMetrics,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    secrets: Store<Secret>,
}

/// A former leader must not report outdated times.
impl Drop for Scheduler {
    fn drop(&mut self) {
        self.times.clear();
    }
}

pub async fn run(cluster: Cluster, caches: &Caches, metrics: &Metrics, times: &ClaimMetrics) {
    let secrets =
        caches.selected(&format!("metadata.namespace={},metadata.name={}", SECRET.0, SECRET.1));
    let this = Scheduler {
        cluster,
        times: times.clone(),
        claims: caches.store(),
        volumes: caches.store(),
        secrets,
    };
    tokio::join!(this.claims.wait_synced(), this.volumes.wait_synced(), this.secrets.wait_synced());
    let queue = WorkQueue::new("volume_backups", metrics);
    let node = |volume: &Arc<PersistentVolume>| annotation(&volume.metadata, LOCAL_NODE).to_owned();
    queue.feed(&this.volumes, move |change| change.new.iter().map(node).collect());
    let (volumes, times) = (this.volumes.clone(), times.clone());
    queue.feed(&this.claims, move |change| {
        times.observe(change);
        change
            .new
            .iter()
            .filter_map(|claim| Some(node(&volumes.named("", volume_name(claim))?)))
            .collect()
    });
    let volumes = this.volumes.clone();
    queue.feed(&this.secrets, move |_| volumes.list().iter().map(node).collect());
    rkube_runtime::run(Arc::new(this), queue, WORKERS, Arc::new(SystemClock), metrics.clone())
        .await;
}

/// The claims of one node.
struct View {
    claims: Vec<Arc<PersistentVolumeClaim>>,
    destination: String,
    schedule: Option<Schedule>,
}

/// Each has the index of a claim.
#[derive(Debug, PartialEq)]
enum Action {
    Record(usize),
    Backup(usize),
}

impl View {
    /// A claim's status with the time of its next attempt.
    fn planned(&self, claim: &PersistentVolumeClaim, now: Timestamp) -> Status {
        let Some(schedule) = self.schedule.as_ref().filter(|_| mode(claim) != Mode::None) else {
            return Status { due: None, ..status(claim) };
        };
        let status = status_at(claim, &self.destination);
        // A clock that was ahead must not delay backups.
        let is_past = |time: &Timestamp| time.duration_since(now) < FIRST_DELAY;
        let failure = status.failure.as_ref().filter(|failure| is_past(&failure.time));
        let (since, delay) = match (failure, status.last_time().filter(is_past)) {
            // An attempt may pause the application, so the delay grows quickly.
            (Some(failure), _) => (
                failure.time,
                Some(SignedDuration::from_mins(4_i64.pow(failure.count.clamp(1, 5) - 1))),
            ),
            (None, Some(last)) => (last, None),
            (None, None) => (
                claim.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0),
                Some(FIRST_DELAY),
            ),
        };
        let early = delay.and_then(|delay| since.checked_add(delay).ok());
        Status { due: early.into_iter().chain(schedule.next(since)).min(), ..status }
    }
}

struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let (mut plan, mut times) = (Plan::none(), Vec::new());
        for (index, claim) in view.claims.iter().enumerate() {
            let planned = view.planned(claim, now);
            plan.actions.extend((planned != status(claim)).then_some(Action::Record(index)));
            times.extend(planned.due.map(|due| (due, index)));
        }
        if let Some((due, index)) = times.into_iter().min() {
            plan.recheck(MAX_SLEEP);
            if due <= now { plan.push(Action::Backup(index)) } else { plan.recheck_at(due, now) }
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
        let settings = Settings::parse(&*self.secrets.named(SECRET.0, SECRET.1)?).ok()?;
        let mut claims = self.claims.list();
        claims.retain(|claim| {
            let volume = self.volumes.named("", volume_name(claim));
            Local::of(claim, volume.as_deref()).is_ok_and(|local| local.node() == node)
        });
        let schedule =
            settings.schedule.as_ref().and_then(|text| Schedule::parse(text, TimeZone::UTC).ok());
        Some(View { claims, destination: settings.destination(), schedule })
    }

    async fn act(&self, _node: &String, view: &View, action: Action) -> Result<(), ActError> {
        let now = Timestamp::now();
        match action {
            Action::Record(index) => {
                let value = |claim: &_| json!(view.planned(claim, now)).to_string();
                self.cluster.annotate(identity(&view.claims[index]), STATUS, value).await?;
            }
            Action::Backup(index) => {
                let (namespace, name, _) = identity(&view.claims[index]);
                let all = Inventory::read(&self.cluster, namespace).await?;
                // The cache may lack the result of the previous backup.
                if view.planned(all.claim(name)?, now).due.is_some_and(|due| due <= now) {
                    backup::create(&self.cluster, &all, name).await?;
                    tracing::info!(namespace, claim = name, "backed up volume");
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
        let view = View { claims: Vec::new(), destination: "here".into(), schedule };
        let saved = |uid, to, time| json!({"uid": uid, "destination": to, "last": {"id": "1", "time": time}});
        let failed = |count| json!({"uid": "u", "destination": "here", "failure": {"time": at("09:00"), "count": count, "message": ""}});
        for (mode, status, due) in [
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
