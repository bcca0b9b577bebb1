//! Finds the admission webhooks that reject an object's updates because their server is down.

use super::network::selection;
use crate::cluster::{Cluster, Read};
use rkube_api::kinds;
use rkube_api::object::{is_ready, list, namespace, text};
use rkube_api::selector::LabelSelector;
use serde_json::Value;

/// Whether the Service that a webhook or an APIService refers to is missing or has no ready pod.
pub fn is_down(cluster: &Cluster<'_>, reference: &Value) -> bool {
    let Some(name) = reference["name"].as_str() else { return false };
    match cluster.get(kinds::SERVICE, text(&reference["namespace"]), name) {
        Read::Found(service) => {
            selection::pods(cluster, service).is_some_and(|pods| !pods.into_iter().any(is_ready))
        }
        read => read.is_absent(),
    }
}

/// The configurations with an unreachable webhook that must approve the updates of an object.
pub fn rejecting_updates<'a>(cluster: &Cluster<'a>, object: &Value) -> Vec<&'a Value> {
    let group = kinds::group(text(&object["apiVersion"]));
    let kind = text(&object["kind"]).to_lowercase();
    let has = |list_of: &Value, wanted: &str| {
        list(list_of).iter().any(|item| item == "*" || item == wanted)
    };
    // The plural is not part of an object.
    let is_plural = |name: &str| {
        name.starts_with('*')
            || name.strip_prefix(kind.trim_end_matches('y')).is_some_and(|end| end.len() <= 3)
    };
    let covers = |rule: &Value| {
        has(&rule["operations"], "UPDATE")
            && has(&rule["apiGroups"], group)
            && list(&rule["resources"]).iter().map(text).any(is_plural)
    };
    let selects = |selector: &Value, of: &Value| {
        LabelSelector::from_value(selector)
            .is_ok_and(|selector| selector.matches(&of["metadata"]["labels"]))
            || selector.is_null()
    };
    let rejects = |webhook: &Value| {
        webhook["failurePolicy"] != "Ignore"
            && list(&webhook["rules"]).iter().any(covers)
            && selects(&webhook["objectSelector"], object)
            && cluster
                .get(kinds::NAMESPACE, "", namespace(object))
                .found()
                .is_none_or(|own| selects(&webhook["namespaceSelector"], own))
            && is_down(cluster, &webhook["clientConfig"]["service"])
    };
    cluster.quietly(|| {
        let all = [kinds::MUTATING_WEBHOOKS, kinds::VALIDATING_WEBHOOKS]
            .map(|kind| cluster.list(kind, ""));
        all.into_iter()
            .flatten()
            .flatten()
            .filter(|found| list(&found["webhooks"]).iter().any(rejects))
            .collect()
    })
}
