//! Creates the `Local` APIServices of the built-in group versions.

use crate::aggregation::remote::RESOURCE;
use crate::core::Core;
use crate::storage::Proposed;
use crate::storage::origin::Origin;
use crate::{ids, object};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::registry::usage;
use rkube_store::{Precondition, Write};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Upstream's group priorities, which set the order in which clients resolve resource names.
const PRIORITIES: [(&str, i64); 19] = [
    ("", 18000),
    ("apps", 17800),
    ("events.k8s.io", 17750),
    ("authentication.k8s.io", 17700),
    ("authorization.k8s.io", 17600),
    ("autoscaling", 17500),
    ("batch", 17400),
    ("certificates.k8s.io", 17300),
    ("networking.k8s.io", 17200),
    ("policy", 17100),
    ("rbac.authorization.k8s.io", 17000),
    ("storage.k8s.io", 16800),
    ("apiextensions.k8s.io", 16700),
    ("admissionregistration.k8s.io", 16700),
    ("scheduling.k8s.io", 16600),
    ("coordination.k8s.io", 16500),
    ("node.k8s.io", 16300),
    ("discovery.k8s.io", 16200),
    ("flowcontrol.apiserver.k8s.io", 16100),
];
/// The label that marks the APIServices that this server manages, and how it manages them.
pub(super) const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The label value for an APIService that is created at startup if missing and not reconciled afterwards.
const MANAGED_ON_START: &str = "onstart";
/// The message of the `Available` condition of a local APIService.
pub const LOCAL_AVAILABLE_MESSAGE: &str = "Local APIServices are always available";
/// The priority of a group that is not in `PRIORITIES`.
const DEFAULT_GROUP_PRIORITY: i64 = 1000;

/// The priority of a version within its group.
fn version_priority(group: &str, version: &str) -> i64 {
    match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        _ => 15,
    }
}

/// Creates the missing APIServices in one transaction, already marked as available.
pub async fn publish(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let kind = api.kind(RESOURCE)?;
    let kinds = api.registry.kinds.iter();
    let versions: BTreeSet<(&str, &str)> =
        kinds.map(|kind| (kind.group.as_str(), kind.version.as_str())).collect();
    let view = api.storage.view();
    let now = Timestamp::now();
    let mut preconditions = Vec::new();
    let mut writes = Vec::new();
    // As in upstream, the apiregistration group has no APIService. The metrics group has none either, so that a user
    // can install a server for it.
    let has_one = |group: &str| ![RESOURCE.0, usage::GROUP].contains(&group);
    for (group, version) in versions.into_iter().filter(|(group, _)| has_one(group)) {
        let key = object::key_of(kind, "", &format!("{version}.{group}"));
        if view.get(&key).is_none() {
            let minimum = PRIORITIES
                .iter()
                .find(|(name, _)| *name == group)
                .map_or(DEFAULT_GROUP_PRIORITY, |p| p.1);
            let spec = spec(group, version, minimum, version_priority(group, version));
            let object = object(&spec, MANAGED_ON_START, now);
            writes.push(Write::Put(
                key.clone(),
                object::encode(kind, &object, now, api.config.event_ttl)?,
            ));
            preconditions.push(Precondition::Absent(key));
        }
    }
    if writes.is_empty() {
        return Ok(());
    }
    let origin = Origin::task("api-services", "update").in_term(Some(term));
    match api.storage.propose(origin, preconditions, writes).await? {
        Proposed::Applied(_) => Ok(()),
        Proposed::PreconditionFailed { .. } => Err(ApiError::internal(
            "failed to create the built-in APIServices: they were modified concurrently",
        )),
    }
}

/// The spec of a local APIService.
pub(super) fn spec(group: &str, version: &str, minimum: i64, priority: i64) -> Value {
    json!({"group": group, "version": version, "groupPriorityMinimum": minimum,
        "versionPriority": priority})
}

/// A local APIService with its permanent `Available` condition.
pub(super) fn object(spec: &Value, managed: &str, now: Timestamp) -> Value {
    let time = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let text = |key: &str| spec[key].as_str().unwrap_or_default();
    json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": format!("{}.{}", text("version"), text("group")), "uid": ids::uuid(),
            "creationTimestamp": time, "labels": {AUTOMANAGED_LABEL: managed}},
        "spec": spec,
        "status": {"conditions": [{"type": "Available", "status": "True", "reason": "Local",
            "message": LOCAL_AVAILABLE_MESSAGE, "lastTransitionTime": time}]},
    })
}
