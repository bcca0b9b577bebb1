//! The signs of a fault that every kind can show: conditions, Warning events and finalizers.

use super::webhooks::rejecting_updates;
use crate::cluster::Cluster;
use crate::finding::Finding;
use crate::object::{ObjectRef, duration_text, event_text, joined, last_seen, shown, time};
use crate::remedy::Remedy;
use jiff::SignedDuration;
use rkube_api::object::{is_terminating, list, text};
use rkube_wire::diagnostics::STATUS_FAILURE_REASON;
use serde_json::{Value, json};

/// How long a finalizer may take.
const FINALIZER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// An older Warning event says nothing about the present.
const MAX_EVENT_AGE: SignedDuration = SignedDuration::from_mins(10);
/// The API server repeats the event about rejected status updates more often than this.
const STATUS_FAILURE_AGE: SignedDuration = SignedDuration::from_secs(90);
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
    Remedy::new("no specific remedy is known; inspect the object and its events").run(
        &object.namespace,
        "describe {}",
        &[&object.to_string()],
    )
}

/// Reports the finalizers that have blocked a deletion for too long.
pub fn stuck_deletion(cluster: &Cluster, object: &Value) -> Option<Finding> {
    let metadata = &object["metadata"];
    let finalizers = list(&metadata["finalizers"]);
    let age = cluster.age(&metadata["deletionTimestamp"]);
    if !is_terminating(object) || finalizers.is_empty() || age < FINALIZER_TIMEOUT {
        return None;
    }
    let cause = format!("finalizer {} blocks the deletion", joined(finalizers.iter().map(text)));
    let webhooks = rejecting_updates(cluster, object);
    let first = if webhooks.is_empty() { "" } else { "delete its webhook configuration and " };
    let remove = Remedy::new(format!(
        "start the controller that handles the finalizer; if it is gone, {first}remove the finalizer, which skips its cleanup",
    ));
    let finding = Finding::error("FinalizerBlocksDeletion", object, cause)
        .evidence(format!("terminating for {}", duration_text(age)))
        .since(time(&metadata["deletionTimestamp"]));
    let unreachable = webhooks.iter().map(|found| {
        format!("{} rejects its updates, because the webhook is unreachable", shown(found))
    });
    let remove =
        webhooks.iter().fold(remove, |remedy, found| remedy.run("", "delete {}", &[&shown(found)]));
    let patch = json!([{"op": "remove", "path": "/metadata/finalizers"}]);
    Some(finding.all_evidence(unreachable).remedy(remove.patch(object, &patch)))
}

/// Reports an object whose status is out of date, given its events.
pub fn failing_updates(cluster: &Cluster, object: &Value, events: &[&Value]) -> Option<Finding> {
    let event = events.iter().find(|event| event["reason"] == STATUS_FAILURE_REASON)?;
    let cause = "its status is out of date, because the API server rejects the updates";
    let remedy =
        Remedy::new("correct what the message names, such as an admission webhook or policy");
    (cluster.now().duration_since(last_seen(event)?) < STATUS_FAILURE_AGE).then(|| {
        Finding::warning("StatusUpdateFailed", object, cause)
            .evidence(text(&event["message"]))
            .remedy(remedy)
    })
}
