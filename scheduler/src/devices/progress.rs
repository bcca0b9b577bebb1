//! Computes the next write that reserves a claim for a pod, or releases it.
//!
//! Each write has a resource version precondition. So it is applied at most once and never after another client's
//! write, and once the claim has a new version no copy of it can succeed.

use super::claim::{Reservation, admits};
use crate::pod::PodInfo;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use rkube_runtime::resource_claim::{
    FINALIZER, allocation, consumers, is_protected, is_reserved_for,
};
use serde_json::{Value, json};

/// The next step in reserving a claim.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// No write is needed.
    Done,
    /// Apply this merge patch to the claim.
    Patch(Value),
    /// Apply this merge patch to the claim's status.
    PatchStatus(Value),
    /// The goal cannot be reached, for this reason.
    Broken(String),
}

/// The next step towards a claim that is protected, allocated as promised, and reserved for the pod.
pub(crate) fn reserve(pod: &PodInfo, promised: &Reservation, claim: &ResourceClaim) -> Step {
    if let Err(why) = admits(claim, &pod.uid) {
        return Step::Broken(why);
    }
    let mut patch = precondition(claim);
    match allocation(claim) {
        // An allocation other than the promised one is acceptable if it has the same node selector.
        Some(has) if has.node_selector != promised.allocation.node_selector => {
            return Step::Broken("was concurrently allocated for other nodes".into());
        }
        Some(_) if is_reserved_for(claim, &pod.uid) => return Step::Done,
        Some(_) => {}
        None if is_protected(claim) => patch["status"]["allocation"] = json!(promised.allocation),
        None => {
            patch["metadata"]["finalizers"] = finalizers(claim).chain([FINALIZER]).collect();
            return Step::Patch(patch);
        }
    }
    let consumer = ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".into(),
        name: pod.key.name.clone(),
        uid: pod.uid.to_string(),
    };
    patch["status"]["reservedFor"] = json!([consumers(claim), &[consumer]].concat());
    Step::PatchStatus(patch)
}

/// The next step towards a claim that is not reserved for the pod. Removing the last consumer also removes an
/// allocation made by a scheduler.
pub(crate) fn release(pod: &PodInfo, claim: &ResourceClaim) -> Step {
    if !is_reserved_for(claim, &pod.uid) {
        return Step::Done;
    }
    let others: Vec<_> = consumers(claim).iter().filter(|other| *other.uid != *pod.uid).collect();
    let mut patch = precondition(claim);
    patch["status"] = if others.is_empty() && is_protected(claim) {
        json!({"reservedFor": null, "allocation": null, "devices": null})
    } else {
        json!({"reservedFor": others})
    };
    Step::PatchStatus(patch)
}

fn finalizers(claim: &ResourceClaim) -> impl Iterator<Item = &str> {
    claim.metadata.finalizers.iter().flatten().map(String::as_str)
}

fn precondition(claim: &ResourceClaim) -> Value {
    let meta = &claim.metadata;
    json!({"metadata": {"uid": meta.uid, "resourceVersion": meta.resource_version}})
}
