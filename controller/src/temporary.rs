//! Deletes the Jobs and pods of [temporary containers](rkube_api::extensions::temporary) that have exited.

use crate::claim::{ignore_not_found, this_version};
use crate::common::after;
use crate::context::Context;
use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::DeleteParams;
use rkube_api::extensions::kept::{self, JOB_EXITED, Rest};
use rkube_api::extensions::temporary::is_temporary;
use rkube_runtime::{
    ActError, Change, Client, Controller, ObjectKey, Plan, Pod, Reconcile, Store, WorkQueue,
};

pub const NAME: &str = "temporary-container";

/// How long the client has to read the outcome.
const AFTER_EXIT: SignedDuration = SignedDuration::from_secs(10);
/// A container is also stopped between its creation and its start.
const AFTER_STOP: SignedDuration = SignedDuration::from_secs(120);

#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Key {
    Job(ObjectKey),
    Pod(ObjectKey),
}

impl std::fmt::Display for Key {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Key::Job(key) => write!(formatter, "job {key}"),
            Key::Pod(key) => write!(formatter, "pod {key}"),
        }
    }
}

/// When an object is deleted, unless it changes.
#[derive(Debug)]
struct Removal {
    due: Timestamp,
    params: DeleteParams,
}

fn removal(metadata: &kube::api::ObjectMeta, rest: Rest, since: &Time) -> Option<Removal> {
    let delay = if rest == Rest::Stopped { AFTER_STOP } else { AFTER_EXIT };
    // The name stays taken until the dependents are gone, so that the next container does not adopt one.
    let params = DeleteParams::foreground().preconditions(this_version(metadata));
    metadata.deletion_timestamp.is_none().then(|| Removal { due: after(since.0, delay), params })
}

fn removal_of_job(job: &Job) -> Option<Removal> {
    if !is_temporary(&job.metadata) {
        return None;
    }
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let exited = conditions.find(|condition| condition.type_ == JOB_EXITED)?;
    let rest = Rest::parse(exited.reason.as_deref()?)?;
    removal(&job.metadata, rest, exited.last_transition_time.as_ref()?)
}

fn removal_of_pod(pod: &Pod) -> Option<Removal> {
    let has_owner = pod.metadata.owner_references.iter().flatten().next().is_some();
    if has_owner || !is_temporary(&pod.metadata) {
        return None;
    }
    let has_finished = rkube_api::object::typed::is_finished(pod.status.as_ref());
    let rest = Rest::of_status(pod.status.as_ref()).or(has_finished.then_some(Rest::Completed))?;
    let conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let relevant = conditions.filter(|c| has_finished || c.type_.starts_with(kept::PREFIX));
    let since = relevant.filter_map(|condition| condition.last_transition_time.as_ref()).max();
    removal(&pod.metadata, rest, since.or(pod.metadata.creation_timestamp.as_ref())?)
}

#[derive(Debug, PartialEq)]
struct Delete;

struct Reconciler;

impl Reconcile for Reconciler {
    type View = Removal;
    type Action = Delete;

    fn reconcile(&self, removal: &Removal, now: Timestamp) -> Plan<Delete> {
        let mut plan = Plan::none();
        if removal.due <= now {
            plan.push(Delete);
        } else {
            plan.recheck_at(removal.due, now);
        }
        plan
    }
}

struct Remover {
    client: Client,
    jobs: Store<Job>,
    pods: Store<Pod>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new(NAME, &ctx.metrics);
    let jobs = ctx.caches.store::<Job>();
    let pods = ctx.caches.store::<Pod>();
    tokio::join!(jobs.wait_synced(), pods.wait_synced());
    queue.feed(&jobs, |change: &Change<Job>| {
        let removal = change.new.as_deref().and_then(removal_of_job);
        removal.map(|_| Key::Job(change.key.clone())).into_iter().collect()
    });
    queue.feed(&pods, |change: &Change<Pod>| {
        let removal = change.new.as_deref().and_then(removal_of_pod);
        removal.map(|_| Key::Pod(change.key.clone())).into_iter().collect()
    });
    ctx.run(Remover { client: ctx.client.clone(), jobs, pods }, queue, 1).await;
}

#[async_trait]
impl Controller for Remover {
    type Key = Key;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        NAME
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &Key) -> Option<Removal> {
        match key {
            Key::Job(key) => removal_of_job(&*self.jobs.get(key)?),
            Key::Pod(key) => removal_of_pod(&*self.pods.get(key)?),
        }
    }

    async fn act(&self, key: &Key, removal: &Removal, _: Delete) -> Result<(), ActError> {
        match key {
            Key::Job(key) => {
                ignore_not_found(self.client.delete::<Job>(key, &removal.params).await)?
            }
            Key::Pod(key) => {
                ignore_not_found(self.client.delete::<Pod>(key, &removal.params).await)?
            }
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::seconds, testing::at};
    use rkube_api::extensions::temporary::TEMPORARY;
    use serde_json::{Value, from_value, json};

    fn object(is_temporary: bool, condition: &str, reason: &str) -> Value {
        json!({
            "metadata": {"name": "a", "annotations": {TEMPORARY: is_temporary.to_string()}},
            "status": {"conditions": [
                {"type": condition, "status": "True", "reason": reason, "lastTransitionTime": seconds(at(100))},
            ]},
        })
    }

    #[test]
    fn only_a_temporary_container_at_rest_is_removed() {
        for (is_temporary, reason, expected) in [
            (true, "Completed", Some(at(110))),
            (true, "Failed", Some(at(110))),
            (true, "Stopped", Some(at(220))),
            (true, "Running", None),
            (false, "Completed", None),
        ] {
            let job = from_value(object(is_temporary, JOB_EXITED, reason)).unwrap();
            assert_eq!(removal_of_job(&job).map(|removal| removal.due), expected, "{reason}");
            let mut pod = object(is_temporary, &kept::key("a"), reason);
            let due = |pod: &Value| Some(removal_of_pod(&from_value(pod.clone()).unwrap())?.due);
            assert_eq!(due(&pod), expected, "{reason}");
            pod["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": "1"}]);
            assert_eq!(due(&pod), None, "the Job would replace its pod");
        }
    }
}
