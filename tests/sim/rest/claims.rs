//! Convergence of claims and volumes: every claim that can be bound is bound, and each volume's phase matches its
//! claim.

use super::{State, is_terminating, stuck_terminating};
use crate::history::name_of;
use crate::provisioner::is_provided;
use serde_json::Value;

pub(super) fn claim(state: &State, claim: &Value) -> Option<String> {
    if is_terminating(claim) && is_used(state, claim) {
        return None;
    }
    let mut volumes = state.kind("PersistentVolume");
    let is_free =
        is_provided(claim) || volumes.any(|(_, volume)| volume["status"]["phase"] == "Available");
    let phase = &claim["status"]["phase"];
    stuck_terminating(claim)
        .or_else(|| (phase != "Bound" && is_free).then(|| format!("{phase}, and a volume is free")))
}

/// Whether a scheduled pod uses the claim, which delays the claim's deletion.
fn is_used(state: &State, claim: &Value) -> bool {
    let (namespace, name) = name_of(claim);
    let mut pods = state.kind("Pod").filter(|(pod, _)| pod.0 == namespace);
    pods.any(|(_, pod)| pod["spec"]["nodeName"].is_string() && claim_of(pod) == Some(&name))
}

/// The claim of a StatefulSet pod.
pub fn claim_of(pod: &Value) -> Option<&str> {
    let mut volumes = pod["spec"]["volumes"].as_array()?.iter();
    volumes.find_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

pub(super) fn volume(state: &State, volume: &Value) -> Option<String> {
    let holder = &volume["spec"]["claimRef"]["uid"];
    let mut claims = state.kind("PersistentVolumeClaim");
    let right = if holder.is_null() {
        "Available"
    } else if claims.any(|(_, claim)| claim["metadata"]["uid"] == *holder) {
        "Bound"
    } else {
        "Released"
    };
    let phase = &volume["status"]["phase"];
    stuck_terminating(volume)
        .or_else(|| (phase != right).then(|| format!("{phase}, should be {right}")))
}
