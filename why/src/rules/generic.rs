//! Findings for a kind without a rule, from its status and from what it owns.

use super::pods::pod;
use super::status::{inspect, is_failing, recent_warnings};
use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding};
use crate::object::{condition_text, joined, time};
use jiff::SignedDuration;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{list, name, namespace, text};
use serde_json::Value;

/// How long a new object may be unready.
const SETTLING_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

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
            .quoting(text(&first["message"]))
            .all_evidence(rest.iter().map(|c| condition_text(c)).chain(warnings))
            .since(time(&first["lastTransitionTime"]))
            .remedy(inspect(object)),
        ),
        // Conditions are more recent than events.
        None if !conditions.is_empty() => diagnosis.details.extend(warnings),
        None => diagnosis.findings.extend(warnings.split_first().map(|(first, rest)| {
            Finding::warning("WarningEvent", object, format!("has the {first}"))
                .quoting_causes_in(first)
                .all_evidence(rest.to_vec())
                .remedy(inspect(object))
        })),
    }
    diagnosis
}

/// Examines the workloads and pods of a custom resource. A survey examines them on their own.
fn owned<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Vec<Diagnosis> {
    let within = namespace(object);
    let uid = &object["metadata"]["uid"];
    if cluster.is_survey() || within.is_empty() || Kind::of(object).is_some() {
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
