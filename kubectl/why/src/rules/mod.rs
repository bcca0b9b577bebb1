//! The rules, by kind of object and kind of fault.

pub mod access;
pub mod container;
pub mod crash;
pub mod creation;
pub mod generic;
pub mod hosts;
pub mod image;
pub mod job;
pub mod logs;
pub mod pod;
pub mod probe;
pub mod references;
pub mod sockets;
#[cfg(test)]
mod tests;
pub mod workload;

use crate::cluster::Cluster;
use crate::finding::Diagnosis;
use crate::kinds::{self, Kind};
use crate::object::text;
use serde_json::Value;

/// The kinds that a survey examines. Of two findings for one fault, that of the earlier kind is shown.
pub const SURVEYED: &[Kind] = &[
    kinds::DEPLOYMENT,
    kinds::STATEFUL_SET,
    kinds::DAEMON_SET,
    kinds::CRON_JOB,
    kinds::JOB,
    kinds::REPLICA_SET,
    kinds::REPLICATION_CONTROLLER,
    kinds::POD,
];

/// Further kinds that a survey lists once, because rules read them for many objects.
pub const PRELOADED: &[Kind] = &[kinds::EVENT, kinds::SERVICE];

/// Examines an object of any kind.
pub fn diagnose<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    let mut diagnosis = match kind_of(object) {
        Some(kinds::POD) => return pod::diagnose(cluster, object),
        Some(kinds::JOB) => job::diagnose(cluster, object),
        Some(kinds::CRON_JOB) => job::diagnose_cron_job(cluster, object),
        _ if is_workload(object) => workload::diagnose(cluster, object),
        _ => generic::diagnose(cluster, object),
    };
    diagnosis.findings.extend(generic::stuck_deletion(cluster, object));
    diagnosis
}

/// Whether an object is a built-in controller of pods.
pub fn is_workload(object: &Value) -> bool {
    kind_of(object).is_some_and(|kind| {
        matches!(kinds::group(kind.api_version), "apps" | "batch")
            || kind == kinds::REPLICATION_CONTROLLER
    })
}

fn kind_of(object: &Value) -> Option<Kind> {
    Kind::find(text(&object["apiVersion"]), text(&object["kind"]))
}
