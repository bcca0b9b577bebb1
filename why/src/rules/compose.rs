//! Services of a Compose project that are stopped or have completed. Their pods are not ready and their Services have no
//! endpoints, neither of which is a fault.

use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding};
use crate::remedy::{Remedy, Workload};
use rkube_api::extensions::compose;
use rkube_api::extensions::kept::Rest;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{is_terminating, namespace};
use serde_json::Value;

const WORKLOADS: [Kind; 3] = [kinds::DEPLOYMENT, kinds::JOB, kinds::DAEMON_SET];

/// The name of the service to which a workload, a pod or a Service belongs.
pub fn service(object: &Value) -> Option<&str> {
    object["metadata"]["labels"][compose::SERVICE].as_str()
}

/// The remedy that lets the proxy reach a port, if a pod or a Service belongs to a Compose service.
pub fn open_port(object: &Value, port: &str) -> Option<Remedy> {
    let service = service(object)?;
    let action =
        format!("give {service} `x-rkube: {{port: {port}}}` in the Compose file, and apply it");
    Some(Remedy::new(action).run(namespace(object), "compose up -d", &[]))
}

/// The finding about a workload whose service is stopped.
pub fn stopped<'a>(cluster: &Cluster<'a>, workload: &'a Value) -> Finding {
    let owner = Workload::of(cluster, workload);
    let (cause, action) = if owner.is_docker() {
        ("the container is stopped", "start it")
    } else {
        ("the Compose service is stopped", "start it, in the project's directory")
    };
    Finding::info("ComposeServiceStopped", workload, cause)
        .remedy(owner.start_service(Remedy::new(action), "compose start"))
}

/// The diagnosis of a workload, pod or Service that belongs to an idle service.
pub fn idle<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Option<Diagnosis> {
    let own = compose::workload_of(object)?;
    let within = namespace(object);
    let workload = match Kind::of(object)? {
        _ if is_terminating(object) => return None,
        kind if WORKLOADS.contains(&kind) => object,
        kinds::POD | kinds::SERVICE => WORKLOADS
            .into_iter()
            .find_map(|kind| cluster.quietly(|| cluster.get(kind, within, own)).found())?,
        _ => return None,
    };
    // Release 85ef82b7 paused or suspended the workload.
    let is_held = workload["spec"]["paused"] == true || workload["spec"]["suspend"] == true;
    match Rest::of_workload(workload).or(is_held.then_some(Rest::Stopped))? {
        Rest::Failed => None,
        Rest::Completed => Some(Diagnosis::new("completed")),
        Rest::Stopped => Some(Diagnosis {
            findings: vec![stopped(cluster, workload)],
            ..Diagnosis::new("stopped")
        }),
    }
}
