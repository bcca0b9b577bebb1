//! Computes the status of a PodDisruptionBudget.

use super::scale::{Scales, scaled};
use crate::common::{after, is_active, is_ready, name, seconds, typed_diff};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    apimachinery::pkg::{
        apis::meta::v1::{Condition, LabelSelector, OwnerReference, Time},
        util::intstr::IntOrString,
    },
};
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// An eviction whose pod is not terminating after this long is assumed to have failed, as upstream does.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// A PodDisruptionBudget and its pods.
#[derive(Clone, Debug)]
pub struct View {
    pub budget: Arc<PodDisruptionBudget>,
    /// The pods that the budget selects.
    pub pods: Vec<Arc<Pod>>,
    /// The known scales of their controllers.
    pub scales: Scales,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Fetch these controllers' scales, then plan again.
    FetchScales(Vec<OwnerReference>),
    /// Record an event on the budget.
    RecordEvent { warning: bool, reason: &'static str, message: String },
    /// Record an event on a pod that was evicted but not deleted in time.
    RecordNotDeleted(Arc<Pod>),
    /// Merge this into the status, with a resource version precondition.
    PatchStatus(Value),
}

#[derive(Clone, Copy, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let unknown = view.scales.unknown(&view.pods);
        if !unknown.is_empty() && needs_scales(&view.budget) {
            let mut plan = Plan::of(vec![Action::FetchScales(unknown)]);
            expect_deletions(&mut plan, view, now);
            return plan;
        }
        plan_with_scales(view, now)
    }
}

/// The plan once all scales have been fetched.
pub(super) fn plan_with_scales(view: &View, now: Timestamp) -> Plan<Action> {
    let mut plan = Plan::none();
    let disrupted = expect_deletions(&mut plan, view, now);
    let (expected, desired_healthy) = match wanted(view, &mut plan) {
        Ok(wanted) => wanted,
        Err(why) => {
            plan.actions.extend(failed(&view.budget, &why, now));
            return plan;
        }
    };
    let old = view.budget.status.as_ref();
    // A pod that was marked as failed with its node may still have a true `Ready` condition.
    let counts = |pod: &&Arc<Pod>| {
        is_active(pod) && is_ready(pod) && !disrupted.contains_key(name(&pod.metadata))
    };
    let healthy = count(view.pods.iter().filter(counts).count());
    let allowed = if expected <= 0 { 0 } else { (healthy - desired_healthy).max(0) };
    let mut new = PodDisruptionBudgetStatus {
        conditions: old.and_then(|status| status.conditions.clone()),
        current_healthy: Some(healthy),
        desired_healthy: Some(desired_healthy),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected),
        observed_generation: view.budget.metadata.generation,
    };
    let (status, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    set_condition(&mut new, status, reason, "", now);
    if let Some(patch) = typed_diff(old, &new) {
        if view.pods.is_empty() {
            let message = "No matching pods found".into();
            plan.push(Action::RecordEvent { warning: false, reason: "NoPods", message });
        }
        plan.push(Action::PatchStatus(patch));
    }
    plan
}

/// The actions if the scales cannot be determined: no eviction is allowed until they can.
pub fn failed(budget: &PodDisruptionBudget, why: &str, now: Timestamp) -> Vec<Action> {
    let old = budget.status.clone().unwrap_or_default();
    let mut new = old.clone();
    new.disruptions_allowed = Some(0);
    set_condition(&mut new, "False", "SyncFailed", why, now);
    let Some(patch) = typed_diff(Some(&old), &new) else { return Vec::new() };
    let message = format!("Failed to calculate the number of expected pods: {why}");
    let reason = "CalculateExpectedPodCountFailed";
    vec![Action::RecordEvent { warning: true, reason, message }, Action::PatchStatus(patch)]
}

/// Whether the budget depends on the expected number of pods.
fn needs_scales(budget: &PodDisruptionBudget) -> bool {
    let spec = budget.spec.as_ref();
    let share = |spec: &k8s_openapi::api::policy::v1::PodDisruptionBudgetSpec| {
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
    };
    spec.is_some_and(share)
}

/// The expected and the desired healthy number of pods.
fn wanted(view: &View, plan: &mut Plan<Action>) -> Result<(i32, i32), String> {
    let Some(spec) = &view.budget.spec else { return Ok((0, 0)) };
    let value = spec.max_unavailable.as_ref().or(spec.min_available.as_ref());
    let Some(value) = value else { return Ok((0, 0)) };
    if !needs_scales(&view.budget) {
        return Ok((count(view.pods.len()), scaled(value, 0)?));
    }
    let expected = view.scales.expected(&view.pods)?;
    if expected.unmanaged && is_new_generation(&view.budget) {
        plan.push(unmanaged(spec.selector.as_ref()));
    }
    let share = scaled(value, expected.count)?;
    Ok(match spec.max_unavailable {
        Some(_) => (expected.count, (expected.count - share).max(0)),
        None => (expected.count, share),
    })
}

/// Whether this generation of the budget has not been observed yet.
fn is_new_generation(budget: &PodDisruptionBudget) -> bool {
    let observed = budget.status.as_ref().and_then(|status| status.observed_generation);
    observed != budget.metadata.generation
}

fn unmanaged(selector: Option<&LabelSelector>) -> Action {
    let labels = selector.and_then(|s| s.match_labels.clone()).unwrap_or_default();
    let labels: String = labels.iter().map(|(k, v)| format!("{k}: {v},")).collect();
    let message = format!(
        "Pods selected by this PodDisruptionBudget (selector: &LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{}},}}) were found to be unmanaged. As a result, the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \".spec.minAvailable\" field of the PDB to an integer value."
    );
    Action::RecordEvent { warning: true, reason: "UnmanagedPods", message }
}

/// The evicted pods that are not terminating yet. Overdue ones are dropped and get an event.
fn expect_deletions(
    plan: &mut Plan<Action>,
    view: &View,
    now: Timestamp,
) -> BTreeMap<String, Time> {
    let mut waiting = BTreeMap::new();
    let noted = view.budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
    let Some(noted) = noted else { return waiting };
    for pod in view.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
        let Some(since) = noted.get(name(&pod.metadata)) else { continue };
        // A StatefulSet's replacement pod, if the deletion of the evicted one was not observed.
        if pod.metadata.creation_timestamp.as_ref().is_some_and(|created| created.0 > since.0) {
            continue;
        }
        let due = after(since.0, DELETION_TIMEOUT);
        if due < now {
            plan.push(Action::RecordNotDeleted(pod.clone()));
        } else {
            plan.recheck_at(after(due, SignedDuration::from_secs(1)), now);
            waiting.insert(name(&pod.metadata).to_owned(), since.clone());
        }
    }
    waiting
}

fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let conditions = status.conditions.get_or_insert_default();
    let old = conditions.iter().position(|c| c.type_ == DISRUPTION_ALLOWED);
    let since = old.map(|at| &conditions[at]).filter(|c| c.status == value);
    let new = Condition {
        last_transition_time: since.map_or(seconds(now), |c| c.last_transition_time.clone()),
        message: message.into(),
        observed_generation: status.observed_generation,
        reason: reason.into(),
        status: value.into(),
        type_: DISRUPTION_ALLOWED.into(),
    };
    match old {
        Some(at) => conditions[at] = new,
        None => conditions.push(new),
    }
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, pod_of, ready, set};
    use serde_json::json;
    use std::assert_matches;

    fn view(spec: Value, status: Value, pods: Vec<Pod>) -> View {
        let budget = json!({
            "metadata": {"name": "b", "namespace": "default", "generation": 1},
            "spec": spec, "status": status,
        });
        View {
            budget: Arc::new(serde_json::from_value(budget).unwrap()),
            pods: pods.into_iter().map(Arc::new).collect(),
            scales: Scales { known: [("uid-web".into(), ("uid-web".into(), 3))].into() },
        }
    }

    fn three() -> Vec<Pod> {
        let set = set("web", 3);
        ["a", "b", "c"].map(|name| ready(pod_of(&set, name), 1)).into()
    }

    fn patch(view: &View) -> Value {
        let plan = Reconciler.reconcile(view, at(100));
        let last_patch = plan.actions.into_iter().rev().find_map(|action| match action {
            Action::PatchStatus(patch) => Some(patch),
            _ => None,
        });
        last_patch.unwrap_or_default()
    }

    fn empty() -> Value {
        json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0})
    }

    #[test]
    fn allowed_disruptions_are_healthy_minus_desired() {
        for (spec, desired, allowed) in [
            (json!({"minAvailable": 2}), 2, 1),
            (json!({"minAvailable": "67%"}), 3, 0),
            (json!({"maxUnavailable": 1}), 2, 1),
            (json!({"maxUnavailable": "50%"}), 1, 2),
            (json!({"maxUnavailable": 9}), 0, 3),
        ] {
            let new = patch(&view(spec.clone(), empty(), three()));
            let number = |key: &str| new.get(key).map_or(0, |v| v.as_i64().unwrap());
            assert_eq!(number("desiredHealthy"), desired, "{spec}");
            assert_eq!(number("disruptionsAllowed"), allowed, "{spec}");
            assert_eq!(number("expectedPods"), 3, "{spec}");
            let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
            assert_eq!(new["conditions"][0]["reason"], reason);
        }
    }

    #[test]
    fn failed_pod_is_not_healthy_even_if_ready() {
        let mut pods = three();
        pods[0].status.as_mut().unwrap().phase = Some("Failed".into());
        let new = patch(&view(json!({"minAvailable": 2}), empty(), pods));
        assert_eq!((&new["currentHealthy"], &new["disruptionsAllowed"]), (&json!(2), &Value::Null));
    }

    #[test]
    fn unchanged_status_is_not_rewritten() {
        let spec = json!({"minAvailable": 2});
        let mut status = empty();
        let first = patch(&view(spec.clone(), status.clone(), three()));
        status.as_object_mut().unwrap().extend(first.as_object().unwrap().clone());
        assert_eq!(Reconciler.reconcile(&view(spec, status, three()), at(500)).actions, []);
    }

    #[test]
    fn evicted_pod_is_not_healthy_until_deletion_times_out() {
        let note = |second: i64| {
            let mut status = empty();
            status["disruptedPods"] =
                json!({"a": seconds(at(second)), "gone": seconds(at(second))});
            status
        };
        let fresh = view(json!({"minAvailable": 2}), note(90), three());
        let new = patch(&fresh);
        assert_eq!(new["currentHealthy"], 2);
        assert_eq!(new["disruptedPods"], json!({"gone": null}));
        let plan = Reconciler.reconcile(&fresh, at(100));
        assert_eq!(plan.recheck_after, Some(std::time::Duration::from_secs(111)));
        let late = view(json!({"minAvailable": 2}), note(-100), three());
        let plan = Reconciler.reconcile(&late, at(100));
        assert_matches!(plan.actions[0], Action::RecordNotDeleted(_));
        assert_eq!(patch(&late)["currentHealthy"], 3);
        assert_eq!(patch(&late)["disruptedPods"], Value::Null);
        let healthy_if_made_at = |second| {
            let mut pods = three();
            pods[0].metadata.creation_timestamp = Some(seconds(at(second)));
            patch(&view(json!({"minAvailable": 2}), note(90), pods))["currentHealthy"].clone()
        };
        assert_eq!([90, 91].map(healthy_if_made_at), [2, 3], "the evicted pod, and its successor");
    }

    #[test]
    fn unknown_scale_is_fetched_and_missing_owner_blocks_evictions() {
        let mut unknown = view(json!({"maxUnavailable": 1}), empty(), three());
        unknown.scales = Scales::default();
        let plan = Reconciler.reconcile(&unknown, at(100));
        let [Action::FetchScales(owners)] = &plan.actions[..] else { panic!("{plan:?}") };
        assert_eq!(owners.len(), 1);
        let plan = plan_with_scales(&unknown, at(100));
        let [Action::RecordEvent { reason, .. }, Action::PatchStatus(patch)] = &plan.actions[..]
        else {
            panic!("{plan:?}")
        };
        assert_eq!(*reason, "CalculateExpectedPodCountFailed");
        assert_eq!(patch["conditions"][0]["reason"], "SyncFailed");
        assert_eq!(patch["conditions"][0]["message"], "found no controllers for pod \"a\"");
    }

    #[test]
    fn unmanaged_pods_are_reported_once_per_generation() {
        let mut loose = three();
        loose.iter_mut().for_each(|pod| pod.metadata.owner_references = None);
        let mut view = view(json!({"maxUnavailable": 1}), empty(), loose);
        let plan = Reconciler.reconcile(&view, at(100));
        assert_matches!(&plan.actions[0], Action::RecordEvent { reason: "UnmanagedPods", .. });
        let mut seen = view.budget.as_ref().clone();
        seen.status.get_or_insert_default().observed_generation = Some(1);
        view.budget = Arc::new(seen);
        let plan = Reconciler.reconcile(&view, at(100));
        assert!(matches!(&plan.actions[..], [Action::PatchStatus(_)]), "{plan:?}");
    }
}
