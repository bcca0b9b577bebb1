//! Helpers for the references between pods and ResourceClaims, shared by the components that must agree on them.

use k8s_openapi::api::{
    core::v1::{PodResourceClaim, PodResourceClaimStatus, PodSpec, PodStatus},
    resource::v1::{
        AllocationResult, DeviceRequestAllocationResult, ResourceClaim,
        ResourceClaimConsumerReference,
    },
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_api::object::typed::is_controlled_by;

/// Set by the scheduler: it keeps a claim until the controller has deallocated its devices.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// A pod's `resourceClaims`.
pub fn entries(pod: Option<&PodSpec>) -> impl Iterator<Item = &PodResourceClaim> {
    pod.into_iter().flat_map(|spec| &spec.resource_claims).flatten()
}

/// The name of an entry's claim; `None` until the claim of a template has been created.
pub fn claim_name<'a>(pod: Option<&'a PodStatus>, entry: &'a PodResourceClaim) -> Option<&'a str> {
    let generated = || status_of(pod, entry)?.resource_claim_name.as_deref();
    entry.resource_claim_name.as_deref().or_else(generated)
}

/// False if the pod's status records that the template entry needs no claim.
pub fn needs_claim(pod: Option<&PodStatus>, entry: &PodResourceClaim) -> bool {
    claim_name(pod, entry).is_some() || status_of(pod, entry).is_none()
}

fn status_of<'a>(
    pod: Option<&'a PodStatus>,
    entry: &PodResourceClaim,
) -> Option<&'a PodResourceClaimStatus> {
    pod?.resource_claim_statuses.as_ref()?.iter().find(|s| s.name == entry.name)
}

/// Whether the pod is the claim's controller, as it is for claims generated from its templates.
pub fn is_controlled_by_pod(claim: &ResourceClaim, pod: &ObjectMeta) -> bool {
    pod.uid.as_ref().is_some_and(|uid| is_controlled_by(&claim.metadata, uid))
}

/// The claim's allocation result.
pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// The allocated devices.
pub fn results(of: &AllocationResult) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    of.devices.iter().flat_map(|devices| &devices.results).flatten()
}

/// Whether the claim has the [`FINALIZER`].
pub fn is_protected(claim: &ResourceClaim) -> bool {
    claim.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER)
}

/// The claim's `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

/// Whether the claim is reserved for the pod with this uid.
pub fn is_reserved_for(claim: &ResourceClaim, pod: &str) -> bool {
    consumers(claim).iter().any(|consumer| consumer.uid == pod)
}
