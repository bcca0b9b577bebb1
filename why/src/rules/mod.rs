//! The rules, by kind of object and kind of fault.

mod autoscaler;
mod binding;
mod capacity;
mod compose;
mod control_plane;
pub mod creation;
mod disruption;
mod extension;
pub mod generic;
mod go_live;
pub mod helm;
pub mod job;
mod labels;
mod namespace;
mod network;
mod node;
pub mod pods;
mod purpose;
mod quota;
pub mod releases;
mod replicas;
mod scheduling;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod webhooks;
pub mod workload;

pub use control_plane::{lost_quorum, with_silence};

use crate::cluster::Cluster;
use crate::finding::Diagnosis;
use crate::remedy::Workload;
use network::{front, gateway, ingress, policy, service};
use pods::pod;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{is_ready, name};
use serde_json::Value;
use storage::{claim, unprotected};

/// The kinds that a survey examines. Of two findings for one fault, that of the earlier kind is shown.
pub const SURVEYED: &[Kind] = &[
    kinds::NODE,
    kinds::DEPLOYMENT,
    kinds::STATEFUL_SET,
    kinds::DAEMON_SET,
    kinds::CRON_JOB,
    kinds::JOB,
    kinds::REPLICA_SET,
    kinds::REPLICATION_CONTROLLER,
    kinds::POD,
    kinds::SERVICE,
    kinds::INGRESS,
    kinds::GATEWAY,
    kinds::HTTP_ROUTE,
    kinds::GRPC_ROUTE,
    kinds::NETWORK_POLICY,
    kinds::CLAIM,
    kinds::AUTOSCALER,
    kinds::DISRUPTION_BUDGET,
    kinds::ROLE_BINDING,
    kinds::CLUSTER_ROLE_BINDING,
    kinds::NAMESPACE,
    kinds::API_SERVICE,
    kinds::MUTATING_WEBHOOKS,
    kinds::VALIDATING_WEBHOOKS,
];

/// Further kinds that a survey lists once, because rules read them for many objects.
pub const PRELOADED: &[Kind] = &[kinds::EVENT, kinds::ENDPOINT_SLICE];

/// Examines an object of any kind.
pub fn diagnose<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    if let Some(idle) = compose::idle(cluster, object) {
        return idle;
    }
    let mut diagnosis = match Kind::of(object) {
        Some(kinds::POD) => {
            let mut diagnosis = pod::diagnose(cluster, object);
            if is_ready(object) {
                diagnosis.absorb(front::of_workload(cluster, Workload::of(cluster, object).object));
            }
            return diagnosis;
        }
        Some(kinds::CLAIM) => {
            let mut diagnosis = claim::diagnose(cluster, object);
            // Only the logs of its pods show that a volume is full. A survey examines those pods anyway.
            if !cluster.is_survey()
                && diagnosis.findings.iter().all(|finding| {
                    finding.code.starts_with("Backup")
                        || matches!(
                            &*finding.code,
                            "NoBackup"
                                | "VolumeUnprotected"
                                | "VolumeFailedOver"
                                | "VolumeDiverged"
                                | "VolumeAlmostFull"
                        )
                })
                && object["status"]["phase"] == "Bound"
            {
                let mut users = cluster.users_of_claim(object);
                users.retain(|pod| !is_ready(pod));
                let found = pod::diagnose_all(cluster, &users).findings.into_iter();
                diagnosis.findings.extend(found.filter(|finding| finding.object == object.into()));
            }
            return diagnosis;
        }
        Some(kinds::SERVICE) => service::diagnose(cluster, object),
        Some(kinds::INGRESS) => ingress::diagnose(cluster, object),
        Some(kinds::GATEWAY) => gateway::diagnose(cluster, object),
        Some(kinds::NETWORK_POLICY) => policy::diagnose(cluster, object),
        Some(kinds::AUTOSCALER) => autoscaler::diagnose(cluster, object),
        Some(kinds::DISRUPTION_BUDGET) => disruption::diagnose(cluster, object),
        Some(kinds::ROLE_BINDING | kinds::CLUSTER_ROLE_BINDING) => {
            binding::diagnose(cluster, object)
        }
        Some(kinds::NODE) => node::diagnose(cluster, object),
        Some(kinds::NAMESPACE) => {
            let mut diagnosis = namespace::diagnose(cluster, object);
            diagnosis.findings.extend(helm::of_namespace(cluster, name(object)));
            diagnosis.findings.extend(releases::of_namespace(cluster, object));
            if name(object) == control_plane::NAMESPACE {
                diagnosis.findings.extend(control_plane::findings(cluster));
                diagnosis.findings.extend(go_live::findings(cluster));
            }
            diagnosis
        }
        Some(kinds::API_SERVICE) => extension::api_service(cluster, object),
        Some(kinds::MUTATING_WEBHOOKS | kinds::VALIDATING_WEBHOOKS) => {
            extension::webhooks(cluster, object)
        }
        _ if gateway::is_route(object) => gateway::diagnose_route(cluster, object),
        _ if is_workload(object) => {
            let mut diagnosis = workload::of_any_kind(cluster, object);
            diagnosis.absorb(front::of_workload(cluster, object));
            diagnosis.findings.extend(autoscaler::of_workload(cluster, object));
            diagnosis.findings.extend(helm::of_workload(cluster, object));
            diagnosis.findings.extend(releases::of_workload(cluster, object));
            diagnosis.findings.extend(unprotected::of_workload(cluster, object));
            diagnosis
        }
        _ => generic::diagnose(cluster, object),
    };
    let deletion = claim::still_bound(object).or_else(|| status::stuck_deletion(cluster, object));
    diagnosis.findings.extend(deletion);
    if is_workload(object) || object["kind"] == kinds::NODE.name {
        let events = cluster.quietly(|| cluster.events(object));
        diagnosis.findings.extend(status::failing_updates(cluster, object, &events));
    }
    diagnosis
}

/// Whether an object is a built-in controller of pods.
pub fn is_workload(object: &Value) -> bool {
    Kind::of(object).is_some_and(|kind| {
        matches!(kinds::group(kind.api_version), "apps" | "batch")
            || kind == kinds::REPLICATION_CONTROLLER
    })
}
