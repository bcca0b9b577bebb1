//! The state of a pod, as far as the store's header shows it, and its readiness.

use jiff::Timestamp;
use rkube_api::object::{condition, text};
use rkube_apiserver::plans::Object;
use serde_json::Value;

/// Reads the phase among the pod's selectable fields, none of which can have the same value.
fn has_phase(pod: &Object, phase: &str) -> bool {
    pod.header.fields.iter().any(|value| **value == *phase)
}

pub fn is_pending(pod: &Object) -> bool {
    has_phase(pod, "Pending")
}

pub fn is_running(pod: &Object) -> bool {
    has_phase(pod, "Running")
}

/// Whether the pod is neither terminating nor terminal.
pub fn is_active(pod: &Object) -> bool {
    !pod.header.terminating && !has_phase(pod, "Succeeded") && !has_phase(pod, "Failed")
}

/// The node to which the pod is bound.
pub fn node(pod: &Object) -> Option<&str> {
    pod.header.index.iter().find_map(|term| term.strip_prefix("node="))
}

/// When the pod became ready; `None` if it is not.
pub fn ready_since(pod: &Value) -> Option<Timestamp> {
    let ready = condition(pod, "Ready");
    let since = || text(&ready["lastTransitionTime"]).parse().unwrap_or(Timestamp::UNIX_EPOCH);
    (ready["status"] == "True").then(since)
}
