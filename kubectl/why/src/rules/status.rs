//! The signs of a fault that every kind can show: conditions, Warning events and finalizers.

use crate::cluster::Cluster;
use crate::finding::Finding;
use crate::object::{
    ObjectRef, duration_text, event_text, is_terminating, joined, last_seen, list, text, time,
};
use crate::remedy::Remedy;
use jiff::SignedDuration;
use serde_json::{Value, json};

/// How long a finalizer may take.
const FINALIZER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// An older Warning event says nothing about the present.
const MAX_EVENT_AGE: SignedDuration = SignedDuration::from_mins(10);
const MAX_EVENTS: usize = 5;

/// The conditions that are true, and those that are false, for a healthy object.
const GOOD_CONDITIONS: [&str; 9] = [
    "Ready",
    "Available",
    "Healthy",
    "Synced",
    "Reconciled",
    "Established",
    "Accepted",
    "Programmed",
    "Succeeded",
];
const BAD_CONDITIONS: [&str; 6] =
    ["Failed", "FailureTarget", "ReplicaFailure", "Degraded", "Stalled", "Error"];

pub fn is_failing(condition: &Value) -> bool {
    let kind = text(&condition["type"]);
    match text(&condition["status"]) {
        "False" => {
            GOOD_CONDITIONS.contains(&kind) || condition["reason"] == "ProgressDeadlineExceeded"
        }
        "True" => BAD_CONDITIONS.contains(&kind),
        _ => false,
    }
}

/// The recent Warning events of an object as lines, newest first.
pub fn recent_warnings(cluster: &Cluster, object: &Value) -> Vec<String> {
    let is_recent = |event: &&Value| {
        last_seen(event).is_none_or(|seen| cluster.now().duration_since(seen) < MAX_EVENT_AGE)
    };
    cluster
        .warnings(object)
        .into_iter()
        .filter(is_recent)
        .take(MAX_EVENTS)
        .map(event_text)
        .collect()
}

/// The remedy of a fault that no rule recognizes.
pub fn inspect(object: impl Into<ObjectRef>) -> Remedy {
    let object = object.into();
    Remedy::new("no specific remedy is known; inspect the object and its events")
        .run(&object.namespace, &["describe", &object.to_string()])
}

/// Reports the finalizers that have blocked a deletion for too long.
pub fn stuck_deletion(cluster: &Cluster, object: &Value) -> Option<Finding> {
    let metadata = &object["metadata"];
    let (finalizers, age) =
        (list(&metadata["finalizers"]), cluster.age(&metadata["deletionTimestamp"]));
    if !is_terminating(object) || finalizers.is_empty() || age < FINALIZER_TIMEOUT {
        return None;
    }
    let cause = format!("finalizer {} blocks the deletion", joined(finalizers.iter().map(text)));
    let remove = Remedy::new(
        "start the controller that handles the finalizer; if it is gone, remove the finalizer, which skips its cleanup",
    );
    let finding = Finding::error("FinalizerBlocksDeletion", object, cause)
        .evidence(format!("terminating for {}", duration_text(age)))
        .since(time(&metadata["deletionTimestamp"]));
    Some(
        finding.remedy(
            remove.patch(object, &json!([{"op": "remove", "path": "/metadata/finalizers"}])),
        ),
    )
}
