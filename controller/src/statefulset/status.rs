//! Computes a StatefulSet's status: pod counts by readiness and revision.

use super::{
    identity::revision_of,
    plan::{Action, Work},
};
use crate::common::{available_at, is_ready, name, phase, typed_diff};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use rkube_runtime::Pod;
use std::sync::Arc;

/// Plans the status patch, and a requeue for when the next pod becomes available.
pub(super) fn sync(work: &mut Work) {
    let status = counted(work);
    let patch = typed_diff(work.set.status.as_ref(), &status);
    work.plan.actions.extend(patch.map(Action::PatchStatus));
    let now = work.now;
    let times = work.pods.values().filter_map(|pod| available_at(pod, min_ready_seconds(work.set)));
    if let Some(next) = times.filter(|at| *at > now).min() {
        work.plan.recheck_at(next, now);
    }
}

/// For how long a pod must be ready before it counts as available.
pub(super) fn min_ready_seconds(set: &StatefulSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

fn counted(work: &Work) -> StatefulSetStatus {
    let count = |test: &dyn Fn(&Pod) -> bool| {
        let pods = work.pods.values().filter(|pod: &&Arc<Pod>| test(pod));
        i32::try_from(pods.count()).unwrap_or(i32::MAX)
    };
    let some = |n: i32| (n > 0).then_some(n);
    let runs = |pod: &Pod| phase(pod) == "Running" && is_ready(pod);
    let is_of = |pod: &Pod, revision: &str| {
        pod.metadata.deletion_timestamp.is_none() && revision_of(pod) == revision
    };
    let current = name(&work.current.metadata);
    let update = name(&work.update.metadata);
    let replicas = count(&|_| true);
    let ready = count(&runs);
    let updated = count(&|pod| is_of(pod, update));
    let wanted = work.set.spec.replicas.unwrap_or(1);
    let complete = [replicas, ready, updated] == [wanted; 3];
    let current = if complete { update } else { current };
    let available = |pod: &Pod| {
        runs(pod) && available_at(pod, min_ready_seconds(work.set)).is_some_and(|at| at <= work.now)
    };
    StatefulSetStatus {
        observed_generation: work.set.metadata.generation,
        replicas,
        ready_replicas: some(ready),
        available_replicas: Some(count(&available)),
        current_replicas: some(count(&|pod| is_of(pod, current))),
        updated_replicas: some(updated),
        current_revision: Some(current.into()),
        update_revision: Some(update.into()),
        collision_count: Some(work.collisions),
        conditions: work.set.status.as_ref().and_then(|status| status.conditions.clone()),
    }
}
