//! The TTL-after-finished controller: deletes finished Jobs once `ttlSecondsAfterFinished` has expired.

use super::conditions::finished;
use crate::{
    claim::{ignore_not_found, this_version},
    common::{after, spec_seconds},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::DeleteParams;
use rkube_runtime::{
    ActError, Change, Client, Clock, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue,
};
use std::sync::Arc;

/// Delete the Job.
#[derive(Debug, PartialEq)]
pub struct Delete;

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = Arc<Job>;
    type Action = Delete;

    fn reconcile(&self, job: &Arc<Job>, now: Timestamp) -> Plan<Delete> {
        let mut plan = Plan::none();
        match expires_at(job) {
            Some(at) if at <= now => plan.push(Delete),
            Some(at) => plan.recheck_at(at, now),
            None => {}
        }
        plan
    }
}

/// When a finished Job's TTL expires, if it has one.
fn expires_at(job: &Job) -> Option<Timestamp> {
    let lifetime = spec_seconds(job.spec.as_ref()?.ttl_seconds_after_finished?.into());
    let end = finished(job)?.last_transition_time.as_ref()?.0;
    job.metadata.deletion_timestamp.is_none().then(|| after(end, lifetime))
}

struct Expired {
    client: Client,
    clock: Arc<dyn Clock>,
    jobs: Store<Job>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("ttl-after-finished", &ctx.metrics);
    let jobs = ctx.caches.store::<Job>();
    jobs.wait_synced().await;
    queue.feed(&jobs, |change: &Change<Job>| {
        let ends = change.new.as_ref().is_some_and(|job| expires_at(job).is_some());
        ends.then(|| change.key.clone()).into_iter().collect()
    });
    let controller = Expired { client: ctx.client.clone(), clock: ctx.clock.clone(), jobs };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Expired {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "ttl-after-finished"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<Arc<Job>> {
        self.jobs.get(key)
    }

    /// Checks with a live read, because the TTL may just have been extended.
    async fn act(&self, key: &ObjectKey, _seen: &Arc<Job>, _: Delete) -> Result<(), ActError> {
        let live = self.client.get_live::<Job>(key).await?;
        let now = self.clock.now();
        let Some(job) = live.filter(|job| expires_at(job).is_some_and(|at| at <= now)) else {
            return Ok(());
        };
        let params = DeleteParams::foreground().preconditions(this_version(&job.metadata));
        ignore_not_found(self.client.delete::<Job>(key, &params).await)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::seconds, testing::at};
    use serde_json::{from_value, json};

    fn job(ttl: Option<i32>, condition: &str, deleted: Option<i64>) -> Arc<Job> {
        let job = json!({
            "metadata": {"name": "j", "deletionTimestamp": deleted.map(|s| seconds(at(s)))},
            "spec": {"template": {}, "ttlSecondsAfterFinished": ttl},
            "status": {"conditions": [
                {"type": condition, "status": "True", "lastTransitionTime": seconds(at(100))},
            ]},
        });
        Arc::new(from_value(job).unwrap())
    }

    #[test]
    fn finished_job_is_deleted_when_its_ttl_expires() {
        let plan = |job, now| {
            let plan = Reconciler.reconcile(&job, at(now));
            (plan.actions.len(), plan.recheck_after.map(|d| d.as_secs()))
        };
        assert_eq!(plan(job(Some(30), "Complete", None), 110), (0, Some(20)));
        assert_eq!(plan(job(Some(30), "Failed", None), 130), (1, None));
        assert_eq!(plan(job(Some(0), "Complete", None), 100), (1, None));
        assert_eq!(plan(job(Some(0), "Suspended", None), 500), (0, None));
        assert_eq!(plan(job(None, "Complete", None), 500), (0, None));
        assert_eq!(plan(job(Some(0), "Complete", Some(120)), 500), (0, None));
    }
}
