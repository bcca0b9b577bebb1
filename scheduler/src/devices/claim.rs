//! Which resource claims a pod means, and what a claim says of itself.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceRequestAllocationResult, ResourceClaim, ResourceClaimConsumerReference,
};
use rkube_runtime::ObjectKey;
use std::sync::Arc;

/// An entry of a pod's `resourceClaims`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimRef {
    /// A claim that it names, and may share.
    Named(ObjectKey),
    /// One that was made for it from a template.
    Generated(ObjectKey),
    /// The entry of this name, whose claim is still to be made.
    Pending(String),
}

impl ClaimRef {
    /// All of a pod, but those of which its status says that no claim is needed.
    pub(crate) fn all(pod: &Pod, namespace: &str) -> Box<[ClaimRef]> {
        let resolve = |entry: &PodResourceClaim| {
            if let Some(name) = &entry.resource_claim_name {
                return Some(ClaimRef::Named(ObjectKey::new(namespace, name)));
            }
            let mut made = pod.status.iter().flat_map(|s| &s.resource_claim_statuses).flatten();
            let Some(made) = made.find(|made| made.name == entry.name) else {
                return Some(ClaimRef::Pending(entry.name.clone()));
            };
            Some(ClaimRef::Generated(ObjectKey::new(namespace, made.resource_claim_name.as_ref()?)))
        };
        pod.spec.iter().flat_map(|s| &s.resource_claims).flatten().filter_map(resolve).collect()
    }

    /// The key of its claim, once there is one.
    pub(crate) fn key(&self) -> Option<&ObjectKey> {
        match self {
            ClaimRef::Named(key) | ClaimRef::Generated(key) => Some(key),
            ClaimRef::Pending(_) => None,
        }
    }
}

/// A claim with the devices that a pod counts on.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub claim: ObjectKey,
    /// What tells it from an earlier claim of that name.
    pub uid: String,
    pub allocation: Arc<AllocationResult>,
}

impl Reservation {
    pub fn of(claim: &ResourceClaim, allocation: Arc<AllocationResult>) -> Self {
        let uid = claim.metadata.uid.clone().unwrap_or_default();
        Reservation { claim: ObjectKey::of(&claim.metadata), uid, allocation }
    }
}

pub(crate) fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub(crate) fn results(
    of: &AllocationResult,
) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    of.devices.iter().flat_map(|devices| &devices.results).flatten()
}

pub(crate) fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

pub(crate) fn is_reserved_for(claim: &ResourceClaim, pod: &str) -> bool {
    consumers(claim).iter().any(|consumer| consumer.uid == pod)
}

/// Whether the pod of this uid is or may become one of the claim's consumers.
pub(crate) fn admits(claim: &ResourceClaim, pod: &str) -> Result<(), String> {
    const MAX_CONSUMERS: usize = 256;
    if claim.metadata.deletion_timestamp.is_some() {
        return Err("is being deleted".into());
    }
    if consumers(claim).len() >= MAX_CONSUMERS && !is_reserved_for(claim, pod) {
        return Err(format!("is in use by {MAX_CONSUMERS} pods, which is the limit"));
    }
    Ok(())
}
