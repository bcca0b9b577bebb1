//! Findings for any kind, from conditions, Warning events and finalizers.

use super::pod;
use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding};
use crate::kinds::{self, Kind};
use crate::object::{
    ObjectRef, condition_text, duration_text, event_text, is_terminating, joined, last_seen, list,
    name, namespace, text, time,
};
use crate::remedy::Remedy;
use jiff::SignedDuration;
use serde_json::{Value, json};

/// How long a finalizer may take.
const FINALIZER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// How long a new object may be unready.
const SETTLING_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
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

/// The kinds that an operator creates for a custom resource.
const OWNED: [Kind; 8] = [
    kinds::DEPLOYMENT,
    kinds::STATEFUL_SET,
    kinds::DAEMON_SET,
    kinds::REPLICA_SET,
    kinds::REPLICATION_CONTROLLER,
    kinds::CRON_JOB,
    kinds::JOB,
    kinds::POD,
];

/// Examines an object for which no specific rule exists.
pub fn diagnose<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    let conditions = list(&object["status"]["conditions"]);
    let failing = Vec::from_iter(conditions.iter().filter(|c| is_failing(c)));
    let mut diagnosis = Diagnosis::new(match (text(&object["status"]["phase"]), conditions) {
        ("", []) => "no status is available for this kind".into(),
        ("", _) => joined(
            conditions.iter().map(|c| format!("{}={}", text(&c["type"]), text(&c["status"]))),
        ),
        (phase, _) => phase.to_owned(),
    });
    for owned in owned(cluster, object) {
        diagnosis.in_progress |= owned.in_progress;
        diagnosis.findings.extend(owned.findings.into_iter().map(|f| f.affects(object, "")));
    }
    if !diagnosis.findings.is_empty() {
        diagnosis.details.extend(failing.into_iter().map(condition_text));
        return diagnosis;
    }
    let is_young = cluster.age(&object["metadata"]["creationTimestamp"]) < SETTLING_TIMEOUT;
    let warnings = recent_warnings(cluster, object);
    match failing.split_first() {
        Some(_) if warnings.is_empty() && (is_young || diagnosis.in_progress) => {
            diagnosis.in_progress = true;
            diagnosis.details.extend(failing.into_iter().map(condition_text));
        }
        Some((first, rest)) => diagnosis.findings.push(
            Finding::error(
                "ConditionFailing",
                object,
                format!("reports {}", condition_text(first)),
            )
            .all_evidence(rest.iter().map(|c| condition_text(c)).chain(warnings))
            .since(time(&first["lastTransitionTime"]))
            .remedy(inspect(object)),
        ),
        // Conditions are more recent than events.
        None if !conditions.is_empty() => diagnosis.details.extend(warnings),
        None => diagnosis.findings.extend(warnings.split_first().map(|(first, rest)| {
            Finding::warning("WarningEvent", object, format!("has the {first}"))
                .all_evidence(rest.to_vec())
                .remedy(inspect(object))
        })),
    }
    diagnosis
}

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

/// Examines the workloads and pods of a custom resource. A survey examines them on their own.
fn owned<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Vec<Diagnosis> {
    let (within, uid) = (namespace(object), &object["metadata"]["uid"]);
    if cluster.is_survey() || within.is_empty() || super::kind_of(object).is_some() {
        return Vec::new();
    }
    let is_owned = |item: &&Value| {
        list(&item["metadata"]["ownerReferences"]).iter().any(|owner| owner["uid"] == *uid)
    };
    let mut found = Vec::new();
    for kind in OWNED {
        let items = cluster.metadata(kind, within).into_iter().flatten().filter(is_owned);
        found.extend(items.filter_map(|item| cluster.get(kind, within, name(item)).found()));
    }
    let (pods, workloads): (Vec<_>, Vec<_>) = found.into_iter().partition(|o| o["kind"] == "Pod");
    let workloads = workloads.into_iter().map(|workload| super::diagnose(cluster, workload));
    workloads.chain([pod::diagnose_all(cluster, &pods)]).collect()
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
