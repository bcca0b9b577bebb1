//! Computes a DaemonSet's status.

use super::plan::{Action, NodePods, Work};
use crate::common::{available_at, is_ready, typed_diff};
use k8s_openapi::api::apps::v1::DaemonSetStatus;
use rkube_runtime::Pod;

/// Plans the status patch, and a requeue for when the next pod becomes available.
pub(super) fn sync(work: &mut Work, collisions: i32) {
    let old = work.view.set.status.as_ref();
    let patch = typed_diff(old, &counted(work, collisions));
    work.plan.actions.extend(patch.map(Action::PatchStatus));
    let min_ready = work.min_ready_seconds();
    let pods = work.by_node.values().flat_map(|place| &place.pods);
    let next = pods.filter_map(|pod| available_at(pod, min_ready)).filter(|at| *at > work.now);
    if let Some(at) = next.min() {
        work.plan.recheck_at(at, work.now);
    }
}

/// If a node has several pods, only the first one counts.
fn counted(work: &Work, collisions: i32) -> DaemonSetStatus {
    let places = || work.by_node.values();
    let count = |test: &dyn Fn(&NodePods) -> bool| {
        i32::try_from(places().filter(|place| test(place)).count()).unwrap_or(i32::MAX)
    };
    let pods = |test: &dyn Fn(&Pod) -> bool| {
        count(&|place| place.fit.run && place.pods.first().is_some_and(|pod| test(pod)))
    };
    let some = |n: i32| (n > 0).then_some(n);
    let desired = count(&|place| place.fit.run);
    let available = pods(&|pod| work.is_available(pod));
    DaemonSetStatus {
        desired_number_scheduled: desired,
        current_number_scheduled: pods(&|_| true),
        number_misscheduled: count(&|place| !place.fit.run && !place.pods.is_empty()),
        number_ready: pods(&is_ready),
        updated_number_scheduled: some(pods(&|pod| work.is_updated(pod))),
        number_available: some(available),
        number_unavailable: some(desired - available),
        observed_generation: work.view.set.metadata.generation,
        collision_count: some(collisions),
        conditions: work.view.set.status.as_ref().and_then(|s| s.conditions.clone()),
    }
}
