//! The pods, workloads and endpoints that belong to a Service.

use crate::Diagnosis;
use crate::cluster::{Cluster, labels};
use crate::remedy::Workload;
use crate::rules::labels::of_pods;
use crate::rules::replicas;
use rkube_api::kinds;
use rkube_api::object::{controller, is_finished, is_ready, is_terminating, name, namespace, text};
use rkube_api::selector::LabelSelector;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub fn has_selector(service: &Value) -> bool {
    service["spec"]["type"] != "ExternalName"
        && service["spec"]["selector"].as_object().is_some_and(|labels| !labels.is_empty())
}

pub fn is_headless(service: &Value) -> bool {
    service["spec"]["clusterIP"] == "None"
}

/// Whether a Service selects the pods of a workload.
pub fn selects(service: &Value, workload: &Value) -> bool {
    has_selector(service) && labels(&service["spec"]["selector"]).matches(of_pods(workload))
}

/// The pods that can become endpoints of a Service.
pub fn pods<'a>(cluster: &Cluster<'a>, service: &Value) -> Option<Vec<&'a Value>> {
    if !has_selector(service) {
        return None;
    }
    let selector = labels(&service["spec"]["selector"]);
    let mut pods = replicas::select(cluster, namespace(service), &selector)?;
    pods.retain(|pod| !is_finished(pod) && !is_terminating(pod));
    Some(pods)
}

pub fn slices<'a>(cluster: &Cluster<'a>, service: &Value) -> Option<Vec<&'a Value>> {
    let selector = LabelSelector::from_map([("kubernetes.io/service-name", name(service))]);
    cluster.select(kinds::ENDPOINT_SLICE, namespace(service), &selector)
}

/// One pod for each of at most `max` workloads: the newest, and a ready one if possible.
pub fn samples<'a>(cluster: &Cluster<'a>, pods: &[&'a Value], max: usize) -> Vec<&'a Value> {
    let mut pods = pods.to_vec();
    pods.sort_by_cached_key(|&pod| {
        Reverse((is_ready(pod), text(&pod["metadata"]["creationTimestamp"])))
    });
    let mut owners = BTreeSet::new();
    let mut workloads = BTreeSet::new();
    pods.retain(|&pod| controller(pod).is_none_or(|owner| owners.insert(text(&owner["uid"]))));
    // Two ReplicaSets of a Deployment count as one workload.
    pods.truncate(2 * max);
    pods.retain(|pod| workloads.insert(Workload::of(cluster, pod).reference));
    pods.truncate(max);
    pods
}

/// Folds the symptom of an object under all findings of a diagnosis.
pub fn affecting(mut diagnosis: Diagnosis, object: &Value, symptom: &str) -> Diagnosis {
    let findings = diagnosis.findings.into_iter();
    diagnosis.findings = findings.map(|finding| finding.affects(object, symptom)).collect();
    diagnosis
}

/// The Service and the namespace in a name such as `db.shop.svc.cluster.local`.
pub fn cluster_name(host: &str) -> Option<(&str, &str)> {
    match Vec::from_iter(host.trim_end_matches('.').split('.'))[..] {
        [.., service, namespace, "svc"] | [.., service, namespace, "svc", "cluster", "local"] => {
            Some((service, namespace))
        }
        _ => None,
    }
}
