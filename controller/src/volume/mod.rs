//! Claims and volumes: which volume a claim gets, who makes one, and what becomes of it afterwards.
//!
//! [`claims`] and [`volumes`] are the two halves of upstream's binder. A volume is taken for a claim
//! before the claim names it, with the version that was seen, so that two claims never get one volume.
//! [`provision`] and [`reclaim`] are those of the provisioner for volumes on the nodes' own disks, which
//! knows no more of the binder than any provisioner does. [`ephemeral`] makes the claims of pods.

mod binder;
mod claims;
mod ephemeral;
mod expand;
mod folders;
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
use volumes::{Hold, hold};

/// The claims of a pod.
pub(crate) fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().filter_map(|volume| claim_name(&pod.metadata, volume))
}

/// The claim that a volume is kept for.
fn claim_of(volume: &PersistentVolume) -> Option<(&ObjectReference, ObjectKey)> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    Some((reference, ObjectKey::new(part(&reference.namespace), part(&reference.name))))
}

/// Whether the API server says that a volume's claim has let go of it: the caches of claims and of volumes
/// are not from one moment.
async fn is_let_go(client: &Client, volume: &PersistentVolume) -> Result<bool, ClientError> {
    let Some((reference, key)) = claim_of(volume) else { return Ok(true) };
    let claim = client.get_live::<PersistentVolumeClaim>(&key).await?;
    Ok(match hold(volume, reference, claim.as_ref()) {
        Hold::Gone | Hold::Elsewhere => true,
        // A claim is given no volume that is being deleted.
        Hold::Reserved => volume.metadata.deletion_timestamp.is_some(),
        Hold::Bound => false,
    })
}
