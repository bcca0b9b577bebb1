//! Checks evictions against PodDisruptionBudgets and records them there.

use super::metadata;
use super::update::{Change, modify_value};
use crate::context::Cx;
use crate::core::Core;
use crate::object::value_of;
use jiff::{SignedDuration, Timestamp};
use rkube_api::meta::metadata_str;
use rkube_api::object::{self};
use rkube_api::registry::Target;
use rkube_api::selector::LabelSelector;
use rkube_api::{ApiError, Cause, Reason};
use rkube_store::Scope;
use serde_json::{Value, json};
use std::sync::Arc;

const RESOURCE: (&str, &str, &str) = ("policy", "v1", "poddisruptionbudgets");
/// The maximum number of evictions that the controller has not confirmed yet, as in upstream.
const MAX_DISRUPTED_PODS: usize = 2000;
/// The `Retry-After` for a budget that the controller has not processed yet.
const RETRY_AFTER_SECONDS: u32 = 10;

/// The condition under which an eviction is allowed.
#[derive(Debug, PartialEq)]
pub enum Allowed {
    /// Even if the pod changes in the meantime.
    Always,
    /// Only if the pod is unchanged, because it would count against the budget once it becomes ready.
    IfUnchanged,
}

/// Allows or rejects the eviction of a pod. An eviction that counts is first recorded in the budget.
///
/// # Errors
///
/// 429 if the budget is exhausted, 500 if the pod has more than one budget.
pub async fn spend(api: &Arc<Core>, cx: &Cx, pod: &Value, dry: bool) -> Result<Allowed, ApiError> {
    if let Some(allowed) = exempt_from_budgets(pod) {
        return Ok(allowed);
    }
    let kind = api.kind(RESOURCE)?;
    let view = api.storage.view();
    let mut budgets = Vec::new();
    for object in view.range(&Scope::namespace(&kind.store_resource(), &cx.info.namespace), None) {
        let budget = value_of(kind, &object)?;
        if covers(&budget, pod) {
            budgets.push(budget);
        }
    }
    let budget = match budgets.as_slice() {
        [] => return Ok(Allowed::Always),
        [budget] => budget,
        _ => {
            return Err(ApiError::new(
                Reason::InternalError,
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
    };
    if may_evict_unready(budget, pod) {
        return Ok(Allowed::IfUnchanged);
    }
    let mut budget_cx = Cx::own(RESOURCE, &cx.info.namespace)?.in_term(cx.term);
    budget_cx.info.name = object::name(budget).to_owned();
    let change = Change { trusted: true, ..Change::plain(Target::Status, "status", dry) };
    let spent =
        modify_value(api, &budget_cx, kind, &change, |old| spend_one(old, pod, cx.now)).await;
    spent.map(|_| Allowed::Always)
}

/// Allows the eviction of pods that never count against a budget: terminating, finished and pending ones.
fn exempt_from_budgets(pod: &Value) -> Option<Allowed> {
    match pod["status"]["phase"].as_str() {
        _ if pod["metadata"]["deletionTimestamp"].is_string() => Some(Allowed::Always),
        Some("Succeeded" | "Failed") => Some(Allowed::Always),
        Some("Pending") => Some(Allowed::IfUnchanged),
        _ => None,
    }
}

/// A budget without a selector covers no pod.
fn covers(budget: &Value, pod: &Value) -> bool {
    let empty = json!({});
    let labels = pod["metadata"].get("labels").unwrap_or(&empty);
    match LabelSelector::from_value(&budget["spec"]["selector"]) {
        Ok(selector) => selector.matches(labels),
        Err(_) => false,
    }
}

/// Whether a pod that is not ready may be evicted without counting against the budget.
fn may_evict_unready(budget: &Value, pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
    if ready {
        return false;
    }
    if budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow" {
        return true;
    }
    let count = |key: &str| budget["status"][key].as_i64().unwrap_or(0);
    count("desiredHealthy") > 0 && count("currentHealthy") >= count("desiredHealthy")
}

/// The budget with one allowed disruption less and the pod added to `disruptedPods`.
fn spend_one(budget: &Value, pod: &Value, now: Timestamp) -> Result<Value, ApiError> {
    let name = object::name(budget);
    let status = &budget["status"];
    let observed = status["observedGeneration"].as_i64().unwrap_or(0);
    if observed < budget["metadata"]["generation"].as_i64().unwrap_or(0) {
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return Err(budget_violation(why, Some(RETRY_AFTER_SECONDS)));
    }
    let forbidden = |why| Err(ApiError::forbidden("policy", "poddisruptionbudgets", name, why));
    let left = status["disruptionsAllowed"].as_i64().unwrap_or(0);
    if left < 0 {
        return forbidden("pdb disruptions allowed is negative");
    }
    if status["disruptedPods"].as_object().is_some_and(|pods| pods.len() > MAX_DISRUPTED_PODS) {
        return forbidden(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
        );
    }
    if left == 0 {
        let count = |key: &str| status[key].as_i64().unwrap_or(0);
        let why = format!(
            "The disruption budget {name} needs {} healthy pods and has {} currently",
            count("desiredHealthy"),
            count("currentHealthy")
        );
        return Err(budget_violation(why, None));
    }
    let mut new = budget.clone();
    let status = &mut new["status"];
    status["disruptionsAllowed"] = (left - 1).into();
    if !status["disruptedPods"].is_object() {
        status["disruptedPods"] = json!({});
    }
    status["disruptedPods"][object::name(pod)] = metadata::time(disruption_time(pod, now)).into();
    if left == 1 {
        set_used_up(status, &metadata::time(now));
    }
    Ok(new)
}

/// The time to record in `disruptedPods`. The entry has no UID, so the controller recognizes a new pod of the same name
/// by its being created after this time. Timestamps have whole seconds, and the new pod may be created within this
/// second.
fn disruption_time(pod: &Value, now: Timestamp) -> Timestamp {
    let created = metadata_str(pod, "creationTimestamp").parse().unwrap_or(now);
    created.max(now - SignedDuration::from_secs(1))
}

/// Sets the `DisruptionAllowed` condition to false.
fn set_used_up(status: &mut Value, time: &str) {
    let observed = status["observedGeneration"].clone();
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    let Some(list) = status["conditions"].as_array_mut() else { return };
    let new = json!({
        "type": "DisruptionAllowed",
        "status": "False",
        "reason": "InsufficientPods",
        "message": "",
        "lastTransitionTime": time,
        "observedGeneration": observed,
    });
    match list.iter_mut().find(|c| c["type"] == new["type"]) {
        Some(had) => *had = new,
        None => list.push(new),
    }
}

fn budget_violation(why: String, retry_after_seconds: Option<u32>) -> ApiError {
    let mut error = ApiError::new(
        Reason::TooManyRequests,
        "Cannot evict pod as it would violate the pod's disruption budget.",
    );
    error.causes.push(Cause {
        reason: "DisruptionBudget".into(),
        message: why,
        field: String::new(),
    });
    error.retry_after_seconds = retry_after_seconds;
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(allowed: i64) -> Value {
        json!({"metadata": {"name": "b", "generation": 1},
            "spec": {"selector": {"matchLabels": {"a": "b"}}},
            "status": {"observedGeneration": 1, "disruptionsAllowed": allowed,
                "desiredHealthy": 2, "currentHealthy": 2}})
    }

    fn pod(name: &str) -> Value {
        json!({"metadata": {"name": name, "creationTimestamp": "1970-01-01T00:00:00Z"}})
    }

    #[test]
    fn disruption_time_is_before_any_successor_but_not_before_the_pod() {
        let at = |second| Timestamp::from_second(second).unwrap();
        assert_eq!(
            [9, 1, 0, -5].map(|now| disruption_time(&pod("p"), at(now))),
            [8, 0, 0, 0].map(at)
        );
    }

    #[test]
    fn evictions_consume_the_budget_until_it_is_exhausted() {
        let now = Timestamp::UNIX_EPOCH;
        let spent = spend_one(&budget(1), &pod("p"), now).unwrap();
        assert_eq!(spent["status"]["disruptionsAllowed"], 0);
        assert_eq!(spent["status"]["disruptedPods"], json!({"p": "1970-01-01T00:00:00Z"}));
        assert_eq!(spent["status"]["conditions"][0]["reason"], "InsufficientPods");
        assert!(spend_one(&budget(2), &pod("p"), now).unwrap()["status"]["conditions"].is_null());
        let error = spend_one(&spent, &pod("q"), now).unwrap_err();
        assert_eq!(error.reason, Reason::TooManyRequests);
        let why = "The disruption budget b needs 2 healthy pods and has 2 currently";
        assert_eq!(error.causes[0].message, why);
    }

    #[test]
    fn unobserved_budget_blocks_evictions() {
        let mut new = budget(5);
        new["metadata"]["generation"] = 2.into();
        let error = spend_one(&new, &pod("p"), Timestamp::UNIX_EPOCH).unwrap_err();
        assert_eq!(error.retry_after_seconds, Some(RETRY_AFTER_SECONDS));
    }

    #[test]
    fn budget_covers_selected_pods_except_unready_and_finished_ones() {
        let pod = |labels: Value, ready: &str| {
            json!({"metadata": {"labels": labels},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}})
        };
        let ours = pod(json!({"a": "b"}), "True");
        assert!(covers(&budget(1), &ours));
        assert!(!covers(&budget(1), &pod(json!({}), "True")));
        assert!(!covers(&json!({"spec": {}}), &ours));
        assert!(!may_evict_unready(&budget(0), &ours));
        assert!(may_evict_unready(&budget(0), &pod(json!({}), "False")));
        assert_eq!(exempt_from_budgets(&ours), None);
        let phase = |phase: &str| exempt_from_budgets(&json!({"status": {"phase": phase}}));
        assert_eq!(phase("Pending"), Some(Allowed::IfUnchanged));
        assert_eq!(phase("Failed"), Some(Allowed::Always));
    }
}
