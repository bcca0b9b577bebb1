//! Reports a pod that can hardly start another process or open another file, from the events of its node.

use super::case::{Case, Container};
use crate::finding::Finding;
use crate::object::{last_seen, time};
use crate::remedy::Remedy;
use rkube_api::object::text;
use rkube_wire::diagnostics::AT_LIMIT_REASON;

/// The event is outdated once a container has started again.
pub fn exhausted(case: &Case) -> Option<Finding> {
    let event = case.event(&[AT_LIMIT_REASON])?;
    let has_started_since =
        |container: Container| time(&container.state("running")["startedAt"]) > last_seen(event);
    if !case.cluster.is_repeated(event) || Container::all(case.pod).any(has_started_since) {
        return None;
    }
    let remedy = Remedy::new("restart it, and look for a leak or a loop in the application");
    let finding = Finding::warning("AtProcessLimit", &case.workload, text(&event["message"]));
    Some(finding.remedy(case.workload.restart(remedy)))
}
