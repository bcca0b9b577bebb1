//! Resolves a pod's `resourceClaims`, and checks whether a claim can be reserved.

use k8s_openapi::api::core::v1::PodResourceClaim;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use rkube_runtime::resource_claim::{claim_name, consumers, entries, is_reserved_for, needs_claim};
use rkube_runtime::{ObjectKey, Pod};
use std::sync::Arc;

/// An entry of a pod's `resourceClaims`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimRef {
    /// A claim that the pod references by name and may share with other pods.
    Named(ObjectKey),
    /// A claim that was generated for it from a template.
    Generated(ObjectKey),
    /// The entry of this name, whose claim has not been created yet.
    Pending(String),
}

impl ClaimRef {
    /// All entries of a pod, except those that need no claim according to its status.
    pub(crate) fn all(pod: &Pod, namespace: &str) -> Box<[ClaimRef]> {
        let resolve = |entry: &PodResourceClaim| match claim_name(pod.status.as_ref(), entry)
            .map(|name| ObjectKey::new(namespace, name))
        {
            Some(key) if entry.resource_claim_name.is_some() => ClaimRef::Named(key),
            Some(key) => ClaimRef::Generated(key),
            None => ClaimRef::Pending(entry.name.clone()),
        };
        entries(pod.spec.as_deref())
            .filter(|entry| needs_claim(pod.status.as_ref(), entry))
            .map(resolve)
            .collect()
    }

    /// The key of the claim, once it is known.
    pub(crate) fn key(&self) -> Option<&ObjectKey> {
        match self {
            ClaimRef::Named(key) | ClaimRef::Generated(key) => Some(key),
            ClaimRef::Pending(_) => None,
        }
    }
}

/// A claim with the allocation that a pod relies on.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub claim: ObjectKey,
    /// Distinguishes it from an earlier claim of the same name.
    pub uid: String,
    pub allocation: Arc<AllocationResult>,
}

impl Reservation {
    pub fn of(claim: &ResourceClaim, allocation: Arc<AllocationResult>) -> Self {
        let uid = claim.metadata.uid.clone().unwrap_or_default();
        Reservation { claim: ObjectKey::of(&claim.metadata), uid, allocation }
    }
}

/// Checks that the pod with this UID is or can become a consumer of the claim.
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
