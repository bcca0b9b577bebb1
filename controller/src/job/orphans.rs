//! Removes the tracking finalizer from pods that no Job will account for: they have no controller, or their Job is gone
//! or finished.

use super::{
    conditions::finished,
    plan::is_ours,
    pods::{TRACKING_FINALIZER, is_tracked},
};
use crate::{
    claim::{self, ignore_not_found, stale_cache_error},
    common::{namespace, uid},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::apis::meta::v1::OwnerReference};
use rkube_api::object::typed::controller_of;
use rkube_runtime::{
    ActError, Change, Client, Controller, Index, ObjectKey, Plan, Pod, Reconcile, Store, WorkQueue,
};
use std::sync::Arc;

/// A pod and its Job, if that exists.
pub(super) struct View {
    pub pod: Arc<Pod>,
    pub job: Option<Arc<Job>>,
}

/// Remove the pod's tracking finalizer.
#[derive(Debug, PartialEq)]
pub(super) struct Untrack;

pub(super) struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Untrack;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Untrack> {
        let owner = controller_of(&view.pod.metadata);
        let orphaned = match (owner, &view.job) {
            (None, _) => true,
            (Some(owner), _) if !is_job(owner) => false,
            (Some(_), None) => true,
            (Some(_), Some(job)) => releases_pods(job),
        };
        let untrack = (orphaned && is_tracked(&view.pod)).then_some(Untrack);
        Plan::of(untrack.into_iter().collect())
    }
}

fn is_job(owner: &OwnerReference) -> bool {
    owner.kind == "Job" && owner.api_version == "batch/v1"
}

fn releases_pods(job: &Job) -> bool {
    is_ours(job) && finished(job).is_some()
}

pub(super) struct Orphans {
    pub client: Client,
    pub jobs: Store<Job>,
    pub pods: Store<Pod>,
}

/// Runs beside the Job controller until the future is dropped.
pub(super) async fn start(ctx: &Context) {
    let queue = WorkQueue::new("job-orphan-pod", &ctx.metrics);
    let jobs = ctx.caches.store::<Job>();
    let pods = ctx.caches.store::<Pod>();
    queue.feed(&pods, |change: &Change<Pod>| {
        let tracked = change.new.as_ref().is_some_and(|pod| is_tracked(pod));
        tracked.then(|| change.key.clone()).into_iter().collect()
    });
    let all = pods.clone();
    queue.feed(&jobs, move |change: &Change<Job>| pods_left(&all, change));
    let controller = Orphans { client: ctx.client.clone(), jobs, pods };
    ctx.run(controller, queue, 2).await;
}

/// The pods of a Job that was deleted or has finished.
pub(super) fn pods_left(pods: &Store<Pod>, change: &Change<Job>) -> Vec<ObjectKey> {
    let over = change.new.as_ref().is_none_or(|job| releases_pods(job));
    if !over {
        return Vec::new();
    }
    let job = change.latest();
    let left = job.map(|job| pods.by_index(Index::Owner, uid(&job.metadata))).unwrap_or_default();
    left.iter().map(|pod| ObjectKey::of(&pod.metadata)).collect()
}

#[async_trait]
impl Controller for Orphans {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "job-orphan-pod"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let pod = self.pods.get(key)?;
        let job = controller_of(&pod.metadata).and_then(|owner| {
            let job = self.jobs.named(namespace(&pod.metadata), &owner.name)?;
            (uid(&job.metadata) == owner.uid).then_some(job)
        });
        Some(View { pod, job })
    }

    /// Confirms with a live read that the Job is gone; it may just be too new for the cache.
    async fn act(&self, key: &ObjectKey, view: &View, _: Untrack) -> Result<(), ActError> {
        if view.job.is_none()
            && let Some(owner) = controller_of(&view.pod.metadata)
        {
            let job = ObjectKey::new(&key.namespace, &owner.name);
            let live = self.client.get_live::<Job>(&job).await?;
            if let Some(live) = live.filter(|live| uid(&live.metadata) == owner.uid) {
                self.jobs.apply(live);
                return Err(stale_cache_error::<Job>(&job).into());
            }
        }
        let patch = claim::without_finalizer(&view.pod.metadata, TRACKING_FINALIZER);
        ignore_not_found(self.client.patch::<Pod>(key, patch).await)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn finalizer_is_removed_once_no_job_tracks_the_pod() {
        let pod = |owner: serde_json::Value, finalizer: &str| -> Arc<Pod> {
            let pod = json!({"metadata": {"name": "p", "ownerReferences": owner,
                "finalizers": [finalizer]}});
            Arc::new(from_value(pod).unwrap())
        };
        let owner = |kind: &str, version: &str| json!([{"apiVersion": version, "kind": kind, "name": "o", "uid": "1", "controller": true}]);
        let job = |kind: &str, manager: Option<&str>| -> Option<Arc<Job>> {
            let job = json!({"spec": {"template": {}, "managedBy": manager},
                "status": {"conditions": [{"type": kind, "status": "True"}]}});
            Some(Arc::new(from_value(job).unwrap()))
        };
        let untracks =
            |pod, job| !Reconciler.reconcile(&View { pod, job }, Timestamp::MIN).actions.is_empty();
        let of_job = || pod(owner("Job", "batch/v1"), TRACKING_FINALIZER);
        assert!(untracks(pod(json!([]), TRACKING_FINALIZER), None));
        assert!(!untracks(pod(json!([]), "x/y"), None));
        assert!(untracks(of_job(), None));
        assert!(untracks(of_job(), job("Failed", None)));
        assert!(!untracks(of_job(), job("Suspended", None)));
        assert!(!untracks(of_job(), job("Complete", Some("acme.io/x"))));
        assert!(!untracks(pod(owner("Workflow", "acme.io/v1"), TRACKING_FINALIZER), None));
    }
}
