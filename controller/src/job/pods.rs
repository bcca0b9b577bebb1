//! Reads the Job-related state of a pod.

use crate::{
    claim,
    common::{after, is_terminal, phase, pod_condition, spec_seconds, uid},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ContainerStatus;
use kube::api::Patch;
use rkube_api::extensions::kept::{self, Rest};
use rkube_api::object::typed::{container_statuses, find_annotation};
use rkube_runtime::Pod;
use serde_json::{Value, json};

/// The finalizer that keeps a pod until its outcome is accounted for.
pub(super) const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The annotation and label with a pod's completion index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The annotation with the number of earlier failures of the pod's index.
pub(super) const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
/// The annotation with the number of earlier ignored failures of the pod's index.
pub(super) const IGNORED_FAILURE_COUNT: &str =
    "batch.kubernetes.io/job-index-ignored-failure-count";

/// Whether the pod still has the tracking finalizer.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING_FINALIZER)
}

/// The patch that removes the tracking finalizer. For a running pod it has a resource version precondition, because a
/// pod that has finished meanwhile must be counted.
pub(super) fn untracked(pod: &Pod) -> Patch<Value> {
    if !is_terminal(pod) {
        return claim::without_finalizer(&pod.metadata, TRACKING_FINALIZER);
    }
    Patch::Strategic(json!({ "metadata": {
        "uid": uid(&pod.metadata),
        "$deleteFromPrimitiveList/finalizers": [TRACKING_FINALIZER],
    } }))
}

/// The pod's completion index, if it has a valid one.
pub(super) fn index_of(pod: &Pod) -> Option<u32> {
    find_annotation(&pod.metadata, INDEX)?.parse().ok()
}

/// The counted and ignored failures of the pod's index before this pod.
pub(super) fn failures_before(pod: &Pod) -> (i32, i32) {
    let count = |key| find_annotation(&pod.metadata, key).and_then(|n| n.parse().ok()).unwrap_or(0);
    let counted: i32 = count(FAILURE_COUNT);
    let ignored: i32 = count(IGNORED_FAILURE_COUNT);
    (counted.max(0), ignored.max(0))
}

/// Whether the pod has kept containers.
pub(super) fn is_kept(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_.starts_with(kept::PREFIX))
}

pub(super) fn is_disrupted(pod: &Pod) -> bool {
    pod_condition(pod, "DisruptionTarget").is_some_and(|condition| condition.status == "True")
}

/// Whether the cluster has removed a pod with kept containers that had not failed, as a drain or a restore does.
pub(super) fn is_displaced(pod: &Pod) -> bool {
    is_kept(pod) && is_disrupted(pod) && Rest::of_status(pod.status.as_ref()) != Some(Rest::Failed)
}

/// When the pod finished: when its last container terminated, or else when it became unready, was deleted or was
/// created.
pub(super) fn ended_at(pod: &Pod) -> Timestamp {
    let containers = containers_ended_at(pod);
    let unready = || {
        let condition = pod_condition(pod, "Ready").filter(|c| c.status == "False")?;
        Some(condition.last_transition_time.as_ref()?.0)
    };
    let deleted = || {
        let grace = spec_seconds(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
        Some(after(pod.metadata.deletion_timestamp.as_ref()?.0, -grace))
    };
    let created = pod.metadata.creation_timestamp.as_ref();
    containers
        .or_else(unready)
        .or_else(deleted)
        .unwrap_or(created.map_or(Timestamp::MIN, |at| at.0))
}

fn containers_ended_at(pod: &Pod) -> Option<Timestamp> {
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    let ended = |status: &ContainerStatus| {
        Some(status.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?.0)
    };
    statuses.iter().map(ended).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// The total container restarts of a pod that is still running.
pub(super) fn restarts(pod: &Pod) -> i32 {
    if !matches!(phase(pod), "Running" | "Pending") {
        return 0;
    }
    pod.status.iter().flat_map(container_statuses).map(|status| status.restart_count).sum()
}
