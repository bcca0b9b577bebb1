//! Services of a Compose project that `rkubectl compose stop` has stopped. Their workloads are paused or suspended, their
//! pods have exceeded a deadline, and their Services have no endpoints, none of which is a fault.

use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding};
use crate::remedy::Remedy;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{is_terminating, namespace};
use serde_json::Value;

/// The label with the name of a service's workload.
const COMPOSE_SERVICE: &str = "compose.rkube.dev/service";

/// The diagnosis of a workload, pod or Service that belongs to a stopped service.
pub fn stopped<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Option<Diagnosis> {
    let service = object["metadata"]["labels"][COMPOSE_SERVICE].as_str()?;
    let within = namespace(object);
    let workload = match Kind::of(object)? {
        _ if is_terminating(object) => return None,
        kinds::DEPLOYMENT | kinds::JOB => object,
        kinds::POD | kinds::SERVICE => [kinds::DEPLOYMENT, kinds::JOB]
            .into_iter()
            .find_map(|kind| cluster.quietly(|| cluster.get(kind, within, service)).found())?,
        _ => return None,
    };
    if workload["spec"]["paused"] != true && workload["spec"]["suspend"] != true {
        return None;
    }
    let start =
        Remedy::new("start it, in the project's directory").run(within, "compose start", &[]);
    let finding =
        Finding::info("ComposeServiceStopped", workload, "the Compose service is stopped");
    Some(Diagnosis { findings: vec![finding.remedy(start)], ..Diagnosis::new("stopped") })
}
