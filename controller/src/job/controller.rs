//! The Job controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    conditions::finished,
    orphans,
    plan::{Action, Reconciler, View, selector},
    pods::{TRACKING_FINALIZER, is_tracked, untracked},
};
use crate::{
    claim::{
        self, ignore_not_found, is_outcome_unknown, owners_of, stale_cache_error, taken_names,
    },
    common::{controlled_by, is_active, uid},
    context::Context,
    pods::{PodControl, in_batches},
};
use async_trait::async_trait;
use futures::future::join_all;
use k8s_openapi::api::{
    batch::v1::{Job, JobStatus},
    core::v1::Namespace,
};
use kube::api::{ListParams, ObjectList, Patch};
use parking_lot::Mutex;
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Cached, Change, ClientError, Controller, EventType, Index, ObjectKey, Pod, Store,
    WorkQueue, event::reference,
};
use serde_json::{Value, json};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

pub(super) struct Jobs {
    pub control: PodControl,
    pub jobs: Store<Job>,
    pub pods: Store<Pod>,
    pub namespaces: Store<Namespace>,
    pub caught_up: Mutex<HashMap<ObjectKey, CaughtUp>>,
}

/// Records that a Job's cached pods were compared with a live list.
pub(super) struct CaughtUp {
    /// The Job's uid.
    job: String,
    /// The revision of the list; 0 if the Job had no pods before this leader's.
    at: u64,
}

/// Parses a resource version. A non-numeric version from another API server counts as 0, that is, as stale.
fn revision(version: &Option<String>) -> u64 {
    version.as_ref().and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("job", &ctx.metrics);
    let jobs = ctx.caches.store::<Job>();
    let pods = ctx.caches.store::<Pod>();
    jobs.wait_synced().await;
    pods.wait_synced().await;
    queue.feed(&jobs, |change: &Change<Job>| vec![change.key.clone()]);
    let all = jobs.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        change.both().flat_map(|pod| owners_of(&all, &pod.metadata, |job| selector(job))).collect()
    });
    let namespaces = ctx.caches.store::<Namespace>();
    let all = jobs.clone();
    queue.feed(&namespaces, move |change: &Change<Namespace>| {
        let terminating = change.new.iter().filter(|namespace| is_terminating(namespace));
        let jobs = terminating.flat_map(|_| all.in_namespace(&change.key.name));
        jobs.map(|job| ObjectKey::of(&job.metadata)).collect()
    });
    let events = ctx.recorder("job-controller");
    let control = PodControl { client: ctx.client.clone(), events, pods: pods.clone() };
    let controller = Jobs { control, jobs, pods, namespaces, caught_up: Mutex::default() };
    tokio::join!(ctx.run(controller, queue, 4), orphans::start(&ctx));
}

fn is_terminating(namespace: &Namespace) -> bool {
    namespace.metadata.deletion_timestamp.is_some()
}

/// Whether no controller has synced the Job yet, so that it cannot have pods.
fn is_new(job: &Job) -> bool {
    job.status.as_ref().is_none_or(|status| *status == JobStatus::default())
}

impl Jobs {
    /// The cache may lag behind a former leader's changes to the Job's pods. Once a view has been compared with a live
    /// list, later views reflect all of this leader's changes.
    async fn catch_up(&self, view: &View) -> Result<(), ClientError> {
        let key = ObjectKey::of(&view.job.metadata);
        let job = uid(&view.job.metadata);
        if is_new(&view.job) || self.caught_up.lock().get(&key).is_some_and(|c| c.job == job) {
            return Ok(());
        }
        let is_ours = |pod: &Pod| controller_of(&pod.metadata).is_some_and(|o| o.uid == job);
        let version = |pod: &Pod| (pod.metadata.uid.clone(), pod.metadata.resource_version.clone());
        let listed = self.list(&view.job).await?;
        let caught_up =
            CaughtUp { job: job.to_owned(), at: revision(&listed.metadata.resource_version) };
        let there = listed.items.into_iter().filter(is_ours);
        let mut there: HashMap<_, _> = there.map(|pod| (version(&pod), pod)).collect();
        let seen = view.pods.iter().filter(|pod| is_ours(pod));
        let outdated: Vec<_> = seen.filter(|pod| there.remove(&version(pod)).is_none()).collect();
        let behind = !outdated.is_empty() || !there.is_empty();
        for pod in outdated {
            self.refresh_pod(pod).await?;
        }
        there.into_values().for_each(|pod| self.pods.apply(pod));
        self.caught_up.lock().insert(key.clone(), caught_up);
        if behind { Err(stale_cache_error::<Job>(&key)) } else { Ok(()) }
    }

    async fn list(&self, job: &Job) -> Result<ObjectList<Pod>, ClientError> {
        let key = ObjectKey::of(&job.metadata);
        let params = ListParams::default().labels(&selector(job).to_string());
        let pods = Pod::api(self.control.client.kube().clone(), &key.namespace).list(&params).await;
        pods.map_err(ClientError::of::<Pod>("list", &key))
    }

    /// Verifies that a pod older than the live list still has its finalizer. A pod that was already gone then has been
    /// counted, even if the cache only shows it now.
    async fn is_held(&self, key: &ObjectKey, pod: &Pod) -> Result<(), ClientError> {
        let listed_at = self.caught_up.lock().get(key).map_or(0, |caught_up| caught_up.at);
        if revision(&pod.metadata.resource_version) > listed_at {
            return Ok(());
        }
        let live = self.control.client.get_live::<Pod>(&ObjectKey::of(&pod.metadata)).await?;
        if live.is_some_and(|live| live.metadata.uid == pod.metadata.uid && is_tracked(&live)) {
            Ok(())
        } else {
            self.refresh_pod(pod).await?;
            Err(stale_cache_error::<Pod>(&ObjectKey::of(&pod.metadata)))
        }
    }

    /// Refreshes a stale pod in the cache with a live read.
    async fn refresh_pod(&self, pod: &Pod) -> Result<(), ClientError> {
        match self.control.client.get_live::<Pod>(&ObjectKey::of(&pod.metadata)).await? {
            Some(live) if live.metadata.uid == pod.metadata.uid => self.pods.apply(live),
            _ => self.pods.delete(pod),
        }
        Ok(())
    }

    async fn execute(&self, view: &View, action: Action) -> Result<(), ClientError> {
        let job = view.job.as_ref();
        self.catch_up(view).await?;
        match action {
            Action::Adopt(pod) => self.adopt(job, &pod).await,
            Action::Release(pod) => self.release(job, &pod).await,
            Action::Record { status, listed } => self.record(job, status, &listed).await,
            Action::Confirm => self.confirm(view).await,
            Action::RecordEvent { warning, reason, message } => {
                let kind = if warning { EventType::Warning } else { EventType::Normal };
                self.control.events.event(job, kind, &reason, &message);
                Ok(())
            }
            Action::Untrack(pods) => each(&pods, |pod| self.untrack(pod)).await,
            Action::Delete(pods) => each(&pods, |pod| self.delete(job, pod)).await,
            Action::Create(pods) => self.create(job, &pods).await,
        }
    }

    async fn record(
        &self,
        job: &Job,
        status: Value,
        listed: &[Arc<Pod>],
    ) -> Result<(), ClientError> {
        let key = ObjectKey::of(&job.metadata);
        each(listed, |pod| self.is_held(&key, pod)).await?;
        let patch = claim::if_same_version(&job.metadata, json!({ "status": status }));
        self.control.client.patch_status::<Job>(&key, patch).await?;
        if is_new(job) {
            let caught_up = CaughtUp { job: uid(&job.metadata).to_owned(), at: 0 };
            self.caught_up.lock().insert(key, caught_up);
        }
        Ok(())
    }

    async fn confirm(&self, view: &View) -> Result<(), ClientError> {
        let seen = &view.job.metadata;
        let key = ObjectKey::of(&view.job.metadata);
        match self.control.client.get_live::<Job>(&key).await? {
            Some(live)
                if live.metadata.uid == seen.uid
                    && live.metadata.resource_version == seen.resource_version =>
            {
                Ok(())
            }
            live => {
                live.into_iter().for_each(|live| self.jobs.apply(live));
                Err(stale_cache_error::<Job>(&key))
            }
        }
    }

    async fn adopt(&self, job: &Job, pod: &Pod) -> Result<(), ClientError> {
        if !claim::can_adopt::<Job>(&self.control.client, &job.metadata).await? {
            return Ok(());
        }
        let patch = json!({ "metadata": {
            "uid": uid(&pod.metadata),
            "ownerReferences": [controlled_by(&job.metadata, "batch/v1", "Job")],
            "finalizers": [TRACKING_FINALIZER],
        } });
        let key = ObjectKey::of(&pod.metadata);
        ignore_not_found(self.control.client.patch::<Pod>(&key, Patch::Strategic(patch)).await)
    }

    async fn release(&self, job: &Job, pod: &Pod) -> Result<(), ClientError> {
        let patch = json!({ "metadata": {
            "uid": uid(&pod.metadata),
            "ownerReferences": [{ "$patch": "delete", "uid": uid(&job.metadata) }],
            "$deleteFromPrimitiveList/finalizers": [TRACKING_FINALIZER],
        } });
        let key = ObjectKey::of(&pod.metadata);
        ignore_not_found(self.control.client.patch::<Pod>(&key, Patch::Strategic(patch)).await)
    }

    async fn untrack(&self, pod: &Pod) -> Result<(), ClientError> {
        let key = ObjectKey::of(&pod.metadata);
        ignore_not_found(self.control.client.patch::<Pod>(&key, untracked(pod)).await)
    }

    /// `AlreadyExists` means that the cache does not have the pod yet; the error makes the Job sync again.
    async fn create(&self, job: &Job, pods: &[Pod]) -> Result<(), ClientError> {
        let owner = reference(job);
        in_batches(pods, async |pod| self.control.create_one(&owner, pod).await).await
    }

    async fn delete(&self, job: &Job, pod: &Pod) -> Result<(), ClientError> {
        if is_tracked(pod) {
            self.untrack(pod).await?;
        }
        self.control.delete_one(&reference(job), pod).await
    }
}

async fn each<'a, F: Future<Output = Result<(), ClientError>>>(
    pods: &'a [Arc<Pod>],
    act: impl Fn(&'a Pod) -> F,
) -> Result<(), ClientError> {
    join_all(pods.iter().map(|pod| act(pod))).await.into_iter().collect()
}

#[async_trait]
impl Controller for Jobs {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "job"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let job = self.jobs.get(key).filter(|job| finished(job).is_none());
        let Some(job) = job else {
            self.caught_up.lock().remove(key);
            return None;
        };
        let mut pods = self.pods.by_index(Index::Owner, uid(&job.metadata));
        let active = pods.iter().filter(|pod| is_active(pod)).count();
        let most = job.spec.as_ref().and_then(|spec| spec.parallelism).unwrap_or(1);
        let most = usize::try_from(most).unwrap_or(0);
        let taken = if active < most { taken_names(&self.pods, key) } else { HashSet::new() };
        pods.extend(self.pods.by_index(Index::Uncontrolled, &key.namespace));
        let namespace = self.namespaces.named("", &key.namespace);
        let is_namespace_terminating =
            namespace.is_some_and(|namespace| is_terminating(&namespace));
        Some(View { job, pods, taken, is_namespace_terminating })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let done = self.execute(view, action).await;
        if done.as_ref().is_err_and(is_outcome_unknown) {
            self.caught_up.lock().remove(key);
        }
        Ok(done?)
    }
}
