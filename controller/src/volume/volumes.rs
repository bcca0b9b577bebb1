//! Plans the actions for a volume: updates its phase, and releases it when its claim is gone.

use crate::common::{name, seconds, uid};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use rkube_api::claims::{BOUND_BY_CONTROLLER, PROVISIONED_BY, is_of_mode, refers_to, volume_name};
use rkube_api::object::typed::annotation;
use rkube_runtime::{EventType, Plan, Reconcile};
use serde_json::{Value, json};
use std::sync::Arc;

/// A volume and the claim that its `claimRef` names.
#[derive(Clone, Debug)]
pub struct View {
    pub volume: Arc<PersistentVolume>,
    pub claim: Option<Arc<PersistentVolumeClaim>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Apply this merge patch to the status.
    Status(Value),
    /// Verify that its claim no longer holds it, then merge this into the status.
    Release(Value),
    /// Verify that its claim no longer holds it, then merge this into the volume, with a resource version precondition.
    Free(Value),
    /// Record an event about the volume.
    RecordEvent(EventType, &'static str, String),
    /// Record an event about the claim.
    RecordClaimEvent(EventType, &'static str, String),
}

#[derive(Debug)]
pub struct Reconciler;

/// How a volume's claim relates to it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ClaimState {
    /// The claim's `volumeName` is this volume.
    Bound,
    /// The claim has no `volumeName` yet.
    Reserved,
    /// The claim is bound to another volume.
    Elsewhere,
    /// The claim no longer exists.
    Gone,
}

/// The state of the claim that a volume's `claimRef` refers to.
pub(super) fn hold(
    volume: &PersistentVolume,
    reference: &ObjectReference,
    claim: Option<&PersistentVolumeClaim>,
) -> ClaimState {
    let Some(claim) = claim.filter(|claim| refers_to(reference, claim)) else {
        return ClaimState::Gone;
    };
    match volume_name(claim) {
        "" => ClaimState::Reserved,
        named if named == name(&volume.metadata) => ClaimState::Bound,
        _ => ClaimState::Elsewhere,
    }
}

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let volume = &view.volume;
        let spec = volume.spec.as_ref();
        let Some(reference) = spec.and_then(|spec| spec.claim_ref.as_ref()) else {
            return Plan::of(phase(volume, "Available", now).into_iter().collect());
        };
        // Reserved for a claim that may not exist yet.
        if reference.uid.as_deref().unwrap_or("").is_empty() {
            return Plan::of(phase(volume, "Available", now).into_iter().collect());
        }
        let deletes = reclaim_policy(volume) == "Delete";
        let is_made = !annotation(&volume.metadata, PROVISIONED_BY).is_empty();
        Plan::of(match hold(volume, reference, view.claim.as_deref()) {
            ClaimState::Bound => phase(volume, "Bound", now).into_iter().collect(),
            ClaimState::Reserved => same_mode(volume, view.claim.as_deref()),
            ClaimState::Elsewhere if !(deletes && is_made) => vec![free(volume)],
            ClaimState::Elsewhere | ClaimState::Gone => release(volume, now),
        })
    }
}

/// The volume's `persistentVolumeReclaimPolicy`.
pub(super) fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or("Retain")
}

fn phase_of(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("")
}

fn phase(volume: &PersistentVolume, wanted: &str, now: Timestamp) -> Option<Action> {
    let is_so = phase_of(volume) == wanted;
    (!is_so).then(|| Action::Status(in_phase(wanted, None, now)))
}

fn in_phase(phase: &str, why: Option<(&str, &str)>, now: Timestamp) -> Value {
    let (reason, message) = why.unzip();
    json!({"phase": phase, "reason": reason, "message": message,
        "lastPhaseTransitionTime": seconds(now)})
}

/// The claim's sync will bind the volume; only a `volumeMode` mismatch is reported here.
fn same_mode(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Vec<Action> {
    let Some(claim) = claim else { return Vec::new() };
    if is_of_mode(volume, claim) {
        return Vec::new();
    }
    let volume = name(&volume.metadata);
    let claim = name(&claim.metadata);
    let of_volume = format!(
        "Cannot bind PersistentVolume to requested PersistentVolumeClaim {claim:?} due to incompatible volumeMode."
    );
    let of_claim = format!(
        "Cannot bind PersistentVolume {volume:?} to requested PersistentVolumeClaim due to incompatible volumeMode."
    );
    vec![
        Action::RecordEvent(EventType::Warning, "VolumeMismatch", of_volume),
        Action::RecordClaimEvent(EventType::Warning, "VolumeMismatch", of_claim),
    ]
}

/// Clears the `claimRef`, or only its uid if a user reserved the volume for the claim.
fn free(volume: &PersistentVolume) -> Action {
    let by_us = !annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_empty();
    Action::Free(if by_us {
        json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: null}},
            "spec": {"claimRef": null}})
    } else {
        json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}})
    })
}

/// Releases a volume whose claim is gone. With the policy `Delete`, its provisioner deletes it. A CSI driver's
/// provisioner also deletes statically provisioned volumes.
fn release(volume: &PersistentVolume, now: Timestamp) -> Vec<Action> {
    let has_provisioner = !annotation(&volume.metadata, PROVISIONED_BY).is_empty()
        || volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    let failed = match reclaim_policy(volume) {
        "Delete" if !has_provisioner => Some((
            "VolumeFailedDelete",
            "cannot delete a volume that no provisioner created; remove its data manually, then delete the \
             PersistentVolume",
        )),
        "Recycle" => Some((
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume! The Recycle reclaim policy is deprecated: use dynamic \
             provisioning instead, or remove the volume's data and then its spec.claimRef",
        )),
        _ => None,
    };
    match (phase_of(volume), failed) {
        ("Released" | "Failed", None) | ("Failed", Some(_)) => Vec::new(),
        (_, None) => vec![Action::Release(in_phase("Released", None, now))],
        (_, Some((reason, message))) => vec![
            Action::Release(in_phase("Failed", failed, now)),
            Action::RecordEvent(EventType::Warning, reason, message.to_owned()),
        ],
    }
}

/// The `claimRef` for a claim.
pub(super) fn reference_to(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: Some(uid(&claim.metadata).to_owned()),
        ..ObjectReference::default()
    }
}
