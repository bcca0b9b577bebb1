//! The Recreate and RollingUpdate strategies.

use super::{
    plan::{Work, age_of, available_of, size_of},
    revision, status,
};
use crate::common::is_terminal;
use k8s_openapi::api::apps::v1::ReplicaSet;
use rkube_api::extensions::kept;
use rkube_api::object::typed::controller_of;
use rkube_runtime::Pod;
use std::sync::Arc;

/// Waits until all old pods have terminated, then scales up the new ReplicaSet.
pub(super) fn recreate(work: &mut Work) {
    let active: Vec<_> = work.old.iter().filter(|set| size_of(set) > 0).cloned().collect();
    if !active.is_empty() {
        return active.iter().for_each(|set| work.resize(set, 0));
    }
    if old_pods_run(work) {
        return;
    }
    let replicas = work.replicas();
    match work.new.clone() {
        None => revision::create(work, replicas),
        Some(set) => work.resize(&set, replicas),
    }
    clean_up_if_complete(work);
}

fn old_pods_run(work: &Work) -> bool {
    let new = work.new.as_ref().and_then(|set| set.metadata.uid.as_deref());
    let of_old = |owner: &str| Some(owner) != new;
    // The successor of a pod with kept containers gets its node and its address only after the pod's deletion.
    let is_leaving = |pod: &Pod| {
        pod.metadata.deletion_timestamp.is_some() && !kept::controls(&pod.metadata).is_empty()
    };
    let mut pods = work.view.pods.iter().filter(|pod| !is_terminal(pod) || is_leaving(pod));
    pods.any(|pod| controller_of(&pod.metadata).is_some_and(|owner| of_old(&owner.uid)))
}

/// Scales up the new ReplicaSet within `maxSurge`, or else scales down the old ones within `maxUnavailable`.
pub(super) fn rolling(work: &mut Work) {
    if work.new.is_none() {
        let replicas = grown(work, 0);
        revision::create(work, replicas);
        // After a collision there is no new ReplicaSet until the next sync.
        if work.new.is_none() {
            return;
        }
    }
    let Some(new) = work.new.clone() else { return };
    let size = size_of(&new);
    let target = if size > work.replicas() { work.replicas() } else { grown(work, size) };
    if target != size {
        return work.resize(&new, target);
    }
    if !shrink_old(work, &new) {
        clean_up_if_complete(work);
    }
}

/// The size to which the new ReplicaSet may grow from `size`. Actual pods count, not only desired ones: an old
/// ReplicaSet that has not yet observed its scale-down blocks the new one, so `maxSurge` is never exceeded.
fn grown(work: &Work, size: i32) -> i32 {
    if work.old.iter().any(|set| !is_observed(set)) {
        return size;
    }
    let most = work.replicas().saturating_add(work.bounds().max_surge);
    let total: i32 = work.sets().map(|set| size_of(set).max(pods_of(set))).sum();
    let headroom = most.saturating_sub(total).max(0);
    size + headroom.min(work.replicas() - size).max(0)
}

/// Scales down the old ReplicaSets, unavailable pods first. Returns whether it did.
fn shrink_old(work: &mut Work, new: &ReplicaSet) -> bool {
    let mut old: Vec<_> = work.old.iter().filter(|set| size_of(set) > 0).cloned().collect();
    if old.is_empty() {
        return false;
    }
    old.sort_by(|a, b| age_of(a).cmp(&age_of(b)));
    let min_available = work.replicas() - work.bounds().max_unavailable;
    let total: i32 = work.sets().map(|set| size_of(set)).sum();
    let unavailable_new = size_of(new) - available_within(new);
    // Enough pods must remain even if no new pod becomes available.
    let mut budget = total - min_available - unavailable_new;
    if budget <= 0 {
        return false;
    }
    let mut sizes: Vec<i32> = old.iter().map(|set| size_of(set)).collect();
    for (set, size) in old.iter().zip(&mut sizes) {
        let unhealthy = (*size - available_within(set)).clamp(0, budget);
        *size -= unhealthy;
        budget -= unhealthy;
    }
    // The remaining budget is the number of available pods above the minimum.
    for size in &mut sizes {
        let taken = budget.clamp(0, *size);
        *size -= taken;
        budget -= taken;
    }
    let changed: Vec<(Arc<ReplicaSet>, i32)> =
        old.into_iter().zip(sizes).filter(|(set, size)| size_of(set) != *size).collect();
    changed.iter().for_each(|(set, size)| work.resize(set, *size));
    !changed.is_empty()
}

/// Whether the ReplicaSet's status reflects its current generation.
fn is_observed(set: &ReplicaSet) -> bool {
    let observed = set.status.as_ref().and_then(|s| s.observed_generation).unwrap_or(0);
    observed >= set.metadata.generation.unwrap_or(0)
}

fn pods_of(set: &ReplicaSet) -> i32 {
    set.status.as_ref().map_or(0, |s| s.replicas)
}

/// A ReplicaSet's available pods, capped at its size in case the status lags behind a scale-down.
fn available_within(set: &ReplicaSet) -> i32 {
    available_of(set).min(size_of(set))
}

fn clean_up_if_complete(work: &mut Work) {
    if status::is_complete(work, &work.status) {
        revision::clean_up(work);
    }
}
