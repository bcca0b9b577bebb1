//! The CronJob controller: builds the reconciler's view from the caches and executes its actions.

use super::plan::{Action, Reconciler, View};
use crate::{
    claim::{self, ignore_not_found, is_outcome_unknown, stale_cache_error, this_object},
    common::{name, namespace, uid},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::ObjectReference,
};
use kube::{
    Api,
    api::{DeleteParams, ListParams},
};
use parking_lot::Mutex;
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Change, Client, ClientError, Controller, EventType, Index, ObjectKey, Recorder,
    Store, WorkQueue,
};
use serde_json::{Value, json};
use std::{collections::HashMap, sync::Arc};

pub(super) struct CronJobs {
    pub client: Client,
    pub crons: Store<CronJob>,
    pub jobs: Store<Job>,
    pub events: Recorder,
    /// When each CronJob's schedule last changed.
    pub changed: Arc<Mutex<HashMap<ObjectKey, Timestamp>>>,
    pub relist: Mutex<RelistState>,
}

/// Tracks whether the cache may lack Jobs of this controller: those of a former leader, and those whose create request
/// got no response.
pub(super) struct RelistState {
    /// How many relists have been requested.
    requested: u64,
    /// How many of those requests a relist has covered.
    completed: u64,
}

impl Default for RelistState {
    fn default() -> Self {
        RelistState { requested: 1, completed: 0 }
    }
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("cronjob", &ctx.metrics);
    let crons = ctx.caches.store::<CronJob>();
    let jobs = ctx.caches.store::<Job>();
    crons.wait_synced().await;
    jobs.wait_synced().await;
    let changed = Arc::new(Mutex::new(HashMap::new()));
    let changes = changed.clone();
    let clock = ctx.clock.clone();
    queue.feed(&crons, move |change: &Change<CronJob>| {
        note_change(&mut changes.lock(), change, clock.now());
        vec![change.key.clone()]
    });
    queue.feed(&jobs, |change: &Change<Job>| {
        change.both().filter_map(|job| owner_of(job)).collect()
    });
    let events = ctx.recorder("cronjob-controller");
    let controller = CronJobs {
        client: ctx.client.clone(),
        crons,
        jobs,
        events,
        changed,
        relist: Mutex::default(),
    };
    ctx.run(controller, queue, 4).await;
}

fn note_change(
    changed: &mut HashMap<ObjectKey, Timestamp>,
    change: &Change<CronJob>,
    now: Timestamp,
) {
    let schedule = |cron: &CronJob| (cron.spec.schedule.clone(), cron.spec.time_zone.clone());
    match (&change.old, &change.new) {
        (Some(old), Some(new)) if schedule(old) != schedule(new) => {
            changed.insert(change.key.clone(), now);
        }
        (_, None) => drop(changed.remove(&change.key)),
        _ => {}
    }
}

fn owner_of(job: &Job) -> Option<ObjectKey> {
    let owner = controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob")?;
    Some(ObjectKey::new(namespace(&job.metadata), &owner.name))
}

impl CronJobs {
    async fn record(
        &self,
        cron: &CronJob,
        status: Value,
        missing: &[ObjectReference],
    ) -> Result<(), ClientError> {
        for job in missing {
            self.is_gone(cron, job).await?;
        }
        let patch = claim::if_same_version(&cron.metadata, json!({ "status": status }));
        let key = ObjectKey::of(&cron.metadata);
        self.client.patch_status::<CronJob>(&key, patch).await.map(drop)
    }

    /// Verifies with a live read that a Job is gone; it may just be too new for the cache.
    async fn is_gone(&self, cron: &CronJob, job: &ObjectReference) -> Result<(), ClientError> {
        let name = job.name.as_deref().unwrap_or("");
        let key = ObjectKey::new(namespace(&cron.metadata), name);
        match self.client.get_live::<Job>(&key).await? {
            Some(live) if live.metadata.uid == job.uid => {
                self.jobs.apply(live);
                Err(stale_cache_error::<Job>(&key))
            }
            _ => Ok(()),
        }
    }

    async fn confirm(&self, cron: &CronJob) -> Result<(), ClientError> {
        let seen = &cron.metadata;
        let key = ObjectKey::of(&cron.metadata);
        let version = &seen.resource_version;
        match self.client.get_live::<CronJob>(&key).await? {
            Some(live) if live.metadata.resource_version == *version => Ok(()),
            live => {
                live.into_iter().for_each(|live| self.crons.apply(live));
                Err(stale_cache_error::<CronJob>(&key))
            }
        }
    }

    /// Relists all Jobs into the cache if it may lack some, and then fails so that the sync is retried.
    async fn relist_if_needed(&self, key: &ObjectKey) -> Result<(), ClientError> {
        let raised = self.relist.lock().requested;
        if self.relist.lock().completed == raised {
            return Ok(());
        }
        let jobs: Api<Job> = Api::all(self.client.kube().clone());
        let jobs = jobs.list(&ListParams::default()).await;
        let jobs = jobs.map_err(ClientError::of::<Job>("list", &ObjectKey::default()))?;
        jobs.items.into_iter().for_each(|job| self.jobs.apply(job));
        self.relist.lock().completed = raised;
        Err(stale_cache_error::<CronJob>(key))
    }

    async fn create(&self, cron: &CronJob, job: &Job) -> Result<(), ClientError> {
        match self.client.create(job).await {
            Ok(job) => {
                let message = format!("Created job {}", name(&job.metadata));
                self.events.event(cron, EventType::Normal, "SuccessfulCreate", &message);
                Ok(())
            }
            // Either an earlier attempt created it, and it is in the next view, or another client did.
            Err(error) if error.is_already_exists() => {
                let live = self.client.get_live::<Job>(&ObjectKey::of(&job.metadata)).await?;
                live.into_iter().for_each(|live| self.jobs.apply(live));
                Ok(())
            }
            Err(error) if error.is_namespace_terminating() => Err(error),
            Err(error) => {
                if is_outcome_unknown(&error) {
                    self.relist.lock().requested += 1;
                }
                let message = format!("Error creating job: {}", error.message());
                self.events.event(cron, EventType::Warning, "FailedCreate", &message);
                Err(error)
            }
        }
    }

    async fn delete(&self, cron: &CronJob, job: &Job) -> Result<(), ClientError> {
        let key = ObjectKey::of(&job.metadata);
        let params = DeleteParams::background().preconditions(this_object(&job.metadata));
        if let Err(error) = ignore_not_found(self.client.delete::<Job>(&key, &params).await) {
            let message = format!("Deleted job: {}", error.message());
            self.events.event(cron, EventType::Warning, "FailedDelete", &message);
            return Err(error);
        }
        let message = format!("Deleted job {}", key.name);
        self.events.event(cron, EventType::Normal, "SuccessfulDelete", &message);
        // The next sync must not count it as active.
        match self.client.get_live::<Job>(&key).await? {
            Some(live) if live.metadata.uid == job.metadata.uid => self.jobs.apply(live),
            _ => self.jobs.delete(job),
        }
        Ok(())
    }
}

#[async_trait]
impl Controller for CronJobs {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "cronjob"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let cron = self.crons.get(key)?;
        let owner = uid(&cron.metadata);
        let mut jobs = self.jobs.by_index(Index::Owner, owner);
        jobs.retain(|job| controller_of(&job.metadata).is_some_and(|o| o.uid == owner));
        let changed = self.changed.lock().get(key).copied();
        Some(View { cron, jobs, changed })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let cron = view.cron.as_ref();
        match action {
            Action::Record { status, missing } => self.record(cron, status, &missing).await?,
            Action::Confirm => self.confirm(cron).await?,
            Action::RecordEvent { warning, reason, message } => {
                let kind = if warning { EventType::Warning } else { EventType::Normal };
                self.events.event(cron, kind, reason, &message);
            }
            Action::Delete(job) => self.delete(cron, &job).await?,
            Action::Create(job) => {
                self.relist_if_needed(key).await?;
                self.create(cron, &job).await?;
            }
        }
        Ok(())
    }
}
