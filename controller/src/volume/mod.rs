//! PersistentVolumes and their claims: binding, provisioning and reclaiming.
//!
//! [`claims`] and [`volumes`] are the two halves of upstream's binder. A volume's `claimRef` is written first, with a
//! resource version precondition, so that two claims never get the same volume. [`provision`] and [`reclaim`] form the
//! provisioner of node-local volumes, which interacts with the binder like any external provisioner. [`ephemeral`]
//! creates the claims of generic ephemeral volumes.

mod binder;
mod claims;
mod dirs;
mod ephemeral;
mod expand;
mod provision;
mod provisioner;
mod reclaim;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;
mod volumes;

pub(crate) use binder::start as start_binder;
pub(crate) use ephemeral::start as start_ephemeral;
pub(crate) use expand::start as start_expander;
pub(crate) use provisioner::start as start_provisioner;

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use rkube_api::claims::claim_name;
use rkube_runtime::{Client, ClientError, ObjectKey, Pod};
use volumes::{ClaimState, hold};

/// The names of the claims that a pod uses.
pub(crate) fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().filter_map(|volume| claim_name(&pod.metadata, volume))
}

/// The volume's `claimRef` and that claim's key.
fn claim_of(volume: &PersistentVolume) -> Option<(&ObjectReference, ObjectKey)> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    Some((reference, ObjectKey::new(part(&reference.namespace), part(&reference.name))))
}

/// Whether a live read shows that the volume's claim no longer holds it; the claim and volume caches are not
/// synchronized.
async fn is_unclaimed(client: &Client, volume: &PersistentVolume) -> Result<bool, ClientError> {
    let Some((reference, key)) = claim_of(volume) else { return Ok(true) };
    let claim = client.get_live::<PersistentVolumeClaim>(&key).await?;
    Ok(match hold(volume, reference, claim.as_ref()) {
        ClaimState::Gone | ClaimState::Elsewhere => true,
        // A terminating volume is never bound to a claim.
        ClaimState::Reserved => volume.metadata.deletion_timestamp.is_some(),
        ClaimState::Bound => false,
    })
}
