//! Reports an Ingress or a route whose requests keep failing, from the events of the nodes' proxies.

use crate::cluster::Cluster;
use crate::object::last_seen;
use crate::{Finding, Remedy};
use rkube_api::object::{name, namespace, text};
use rkube_wire::requests::{FAILING_REASON, RECOVERED_REASON};
use serde_json::Value;

/// A node repeats its event while the requests fail.
pub fn failing(cluster: &Cluster<'_>, site: &Value) -> Option<Finding> {
    let events = cluster.quietly(|| cluster.events(site));
    let has_ended = |failure: &Value| {
        events.iter().any(|event| {
            event["reason"] == RECOVERED_REASON
                && event["source"] == failure["source"]
                && last_seen(event) >= last_seen(failure)
        })
    };
    let event =
        events.iter().find(|event| event["reason"] == FAILING_REASON && !has_ended(event))?;
    if !cluster.is_repeated(event) {
        return None;
    }
    let site_name = format!("{}/{}", text(&site["kind"]).to_lowercase(), name(site));
    let remedy = Remedy::new("see the requests, with their pods and reasons");
    let finding = Finding::warning("RequestsFailing", site, text(&event["message"]));
    Some(finding.remedy(remedy.run(namespace(site), "logs {}", &[&site_name])))
}
