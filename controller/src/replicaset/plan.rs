//! Plans the actions for a ReplicaSet.

use super::{owner::Owner, rank::victims};
use crate::{
    claim::claim,
    common::{
        available_at, controlled_by, fnv32, generated_name, is_active, is_ready, is_terminating,
        name, seconds, suffix_of, typed_diff, uid,
    },
    pods::burst,
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
        core::v1::PodTemplateSpec,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_api::object::typed::controller_of;
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The maximum number of pods created or deleted in one sync.
const BURST_REPLICAS: usize = 500;

/// A ReplicaSet and the pods that it might own.
#[derive(Debug)]
pub struct View {
    /// The owner's actual kind.
    pub owner: &'static Owner,
    /// The ReplicaSet, or a ReplicationController converted to one.
    pub set: Arc<ReplicaSet>,
    /// The pods of its namespace that it owns or that have no controller.
    pub pods: Vec<Arc<Pod>>,
    /// The number of active pods per node, for this ReplicaSet and those with the same owner.
    pub on_node: HashMap<String, usize>,
    /// Pod names that a new pod could collide with, whatever their owner.
    pub taken: HashSet<String>,
    /// A counter of the ReplicaSet's pods, including deleted ones, so that the next pod gets a different name.
    pub arrivals: i64,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Adopt a pod.
    Adopt(Arc<Pod>),
    /// Release a pod.
    Release(Arc<Pod>),
    /// Create these pods concurrently.
    Create(Vec<Pod>),
    /// Delete these pods concurrently.
    Delete(Vec<Arc<Pod>>),
    /// Apply this merge patch to the status.
    PatchStatus(Value),
}

/// The condition that reports pods that could not be created or deleted.
const REPLICA_FAILURE: &str = "ReplicaFailure";

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let spec = &view.set.spec;
        if spec.template.is_none() {
            return Plan::none();
        }
        // An invalid selector selects nothing; the API server rejects those anyway.
        let selector =
            LabelSelector::from_typed(&spec.selector).unwrap_or_else(|_| LabelSelector::nothing());
        let claimed = claim(&view.set.metadata, &selector, &view.pods);
        let mut plan = Plan::none();
        claimed.adopt.iter().cloned().for_each(|pod| plan.push(Action::Adopt(pod)));
        claimed.release.into_iter().for_each(|pod| plan.push(Action::Release(pod)));
        let owned: Vec<_> = claimed.owned.into_iter().chain(claimed.adopt).collect();
        let active: Vec<_> = owned.iter().filter(|pod| is_active(pod)).cloned().collect();
        let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
        let scale = match view.set.metadata.deletion_timestamp {
            Some(_) => None,
            None => scale(view, &owned, &active, wanted),
        };
        match scale {
            // The pod changes trigger the next sync, which updates the status.
            Some(action) => plan.push(action),
            None => status(&mut plan, view, &owned, &active, now),
        }
        plan
    }
}

fn scale(view: &View, owned: &[Arc<Pod>], active: &[Arc<Pod>], wanted: usize) -> Option<Action> {
    if active.len() < wanted {
        let count = burst((wanted - active.len()).min(BURST_REPLICAS), &view.set.spec.template);
        return Some(Action::Create(new_pods(view, owned, count)));
    }
    let surplus = (active.len() - wanted).min(BURST_REPLICAS);
    (surplus > 0).then(|| Action::Delete(victims(active, &view.on_node, surplus)))
}

/// Builds pods from the template. Their names are derived deterministically from the view.
fn new_pods(view: &View, owned: &[Arc<Pod>], count: usize) -> Vec<Pod> {
    let mut uids: Vec<&str> = owned.iter().map(|pod| uid(&pod.metadata)).collect();
    uids.sort_unstable();
    let set = view.set.as_ref();
    let arrivals = view.arrivals.to_le_bytes();
    let uids = [uid(&set.metadata)].into_iter().chain(uids).map(str::as_bytes);
    let seed = fnv32(uids.chain([&arrivals[..]]));
    let template = set.spec.template.clone().unwrap_or_default();
    let mut taken = view.taken.clone();
    (0u32..)
        .map(|n| suffix_of(fnv32([&seed.to_le_bytes()[..], &n.to_le_bytes()[..]])))
        .map(|suffix| generated_name(name(&set.metadata), &suffix))
        .filter(|name| taken.insert(name.clone()))
        .take(count)
        .map(|name| new_pod(view, &template, name))
        .collect()
}

fn new_pod(view: &View, template: &PodTemplateSpec, pod_name: String) -> Pod {
    let set = view.set.as_ref();
    let owner = view.owner;
    let of_template = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        name: Some(pod_name),
        generate_name: Some(format!("{}-", name(&set.metadata))),
        namespace: set.metadata.namespace.clone(),
        labels: of_template.labels,
        annotations: rkube_api::extensions::kept::inherit(of_template.annotations, &set.metadata),
        finalizers: of_template.finalizers,
        owner_references: Some(vec![controlled_by(&set.metadata, owner.api_version, owner.kind)]),
        ..Default::default()
    };
    Pod { metadata, spec: template.spec.clone().map(Into::into), status: None }
}

/// Plans the status patch. The number of pods is right, so any `ReplicaFailure` condition is removed.
fn status(
    plan: &mut Plan<Action>,
    view: &View,
    owned: &[Arc<Pod>],
    active: &[Arc<Pod>],
    now: Timestamp,
) {
    let mut new = counts(view, owned, active, now);
    new.conditions = without_failure(view.set.status.as_ref());
    plan.actions.extend(typed_diff(view.set.status.as_ref(), &new).map(Action::PatchStatus));
    let min_ready = min_ready_seconds(view);
    let next = active.iter().filter_map(|pod| available_at(pod, min_ready)).filter(|at| *at > now);
    if let Some(at) = next.min() {
        plan.recheck_at(at, now);
    }
}

fn min_ready_seconds(view: &View) -> i32 {
    view.set.spec.min_ready_seconds.unwrap_or(0)
}

/// The status without its conditions.
fn counts(
    view: &View,
    owned: &[Arc<Pod>],
    active: &[Arc<Pod>],
    now: Timestamp,
) -> ReplicaSetStatus {
    let min_ready = min_ready_seconds(view);
    let count = |pods: &[Arc<Pod>], test: &dyn Fn(&Pod) -> bool| {
        i32::try_from(pods.iter().filter(|pod| test(pod)).count()).unwrap_or(i32::MAX)
    };
    let some = |n: i32| (n > 0).then_some(n);
    let template = view.set.spec.template.as_ref().and_then(|t| t.metadata.as_ref());
    let labels = template.and_then(|m| m.labels.clone()).unwrap_or_default();
    let labeled = |pod: &Pod| {
        labels
            .iter()
            .all(|(k, v)| pod.metadata.labels.as_ref().is_some_and(|l| l.get(k) == Some(v)))
    };
    let available = |pod: &Pod| available_at(pod, min_ready).is_some_and(|at| at <= now);
    ReplicaSetStatus {
        replicas: count(active, &|_| true),
        fully_labeled_replicas: some(count(active, &labeled)),
        ready_replicas: some(count(active, &is_ready)),
        available_replicas: some(count(active, &available)),
        terminating_replicas: view.owner.counts_terminating.then(|| count(owned, &is_terminating)),
        observed_generation: view.set.metadata.generation,
        conditions: None,
    }
}

fn without_failure(status: Option<&ReplicaSetStatus>) -> Option<Vec<ReplicaSetCondition>> {
    let conditions = status?.conditions.iter().flatten();
    let kept: Vec<_> =
        conditions.filter(|c| c.type_.as_deref() != Some(REPLICA_FAILURE)).cloned().collect();
    (!kept.is_empty()).then_some(kept)
}

/// The status patch with the current counts and a `ReplicaFailure` condition; `None` if nothing changes. An existing
/// condition with the same reason is kept.
pub(super) fn failure(view: &View, reason: &str, message: &str, now: Timestamp) -> Option<Value> {
    let old = view.set.status.clone().unwrap_or_default();
    let owned: Vec<_> = view
        .pods
        .iter()
        .filter(|pod| {
            controller_of(&pod.metadata).is_some_and(|o| o.uid == uid(&view.set.metadata))
        })
        .cloned()
        .collect();
    let active: Vec<_> = owned.iter().filter(|pod| is_active(pod)).cloned().collect();
    let mut new = counts(view, &owned, &active, now);
    let reported = old.conditions.iter().flatten();
    let has_same_reason = |c: &&ReplicaSetCondition| {
        c.type_.as_deref() == Some(REPLICA_FAILURE) && c.reason.as_deref() == Some(reason)
    };
    let condition = reported.into_iter().find(has_same_reason).cloned();
    let mut conditions = without_failure(Some(&old)).unwrap_or_default();
    conditions.push(condition.unwrap_or_else(|| ReplicaSetCondition {
        type_: Some(REPLICA_FAILURE.into()),
        status: Some("True".into()),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(seconds(now)),
    }));
    new.conditions = Some(conditions);
    typed_diff(Some(&old), &new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicaset::{REPLICA_SET, REPLICATION_CONTROLLER},
        testing::{at, pod_of, ready, set},
    };
    use serde_json::json;
    use std::assert_matches;

    fn view(set: &ReplicaSet, pods: Vec<Pod>) -> View {
        View {
            owner: REPLICA_SET,
            set: Arc::new(set.clone()),
            pods: pods.into_iter().map(Arc::new).collect(),
            on_node: HashMap::new(),
            taken: HashSet::new(),
            arrivals: 0,
        }
    }

    fn reconcile(set: &ReplicaSet, pods: Vec<Pod>) -> Plan<Action> {
        Reconciler.reconcile(&view(set, pods), at(100))
    }

    #[test]
    fn missing_pods_are_created_with_deterministic_names() {
        let set = set("web", 3);
        let pods = vec![pod_of(&set, "a")];
        let [Action::Create(first)] = &reconcile(&set, pods.clone()).actions[..] else { panic!() };
        let [Action::Create(again)] = &reconcile(&set, pods).actions[..] else { panic!() };
        assert_eq!(first, again);
        let names: HashSet<_> = first.iter().map(|p| name(&p.metadata)).collect();
        assert_eq!(names.len(), 2);
        assert!(names.iter().all(|n| n.starts_with("web-") && n.len() == 9), "{names:?}");
        assert_eq!(first[0].metadata.generate_name.as_deref(), Some("web-"));
        let [Action::Create(other)] = &reconcile(&set, vec![pod_of(&set, "b")]).actions[..] else {
            panic!()
        };
        assert!(other.iter().all(|p| !names.contains(name(&p.metadata))));
    }

    #[test]
    fn successive_only_pods_have_different_names() {
        let set = set("web", 1);
        let name_after = |arrivals| {
            let pods = new_pods(&View { arrivals, ..view(&set, vec![]) }, &[], 1);
            name(&pods[0].metadata).to_owned()
        };
        let names: HashSet<_> = (0..100).map(name_after).collect();
        assert_eq!(names.len(), 100);
    }

    #[test]
    fn surplus_pods_are_deleted_and_terminal_pods_replaced() {
        let set = set("web", 1);
        let kept = ready(pod_of(&set, "kept"), 1);
        let mut ended = pod_of(&set, "ended");
        ended.status.get_or_insert_default().phase = Some("Failed".into());
        let extra = pod_of(&set, "extra");
        let plan = reconcile(&set, vec![kept, extra.clone(), ended.clone()]);
        assert_eq!(plan.actions, [Action::Delete(vec![Arc::new(extra)])]);
        let plan = reconcile(&set, vec![ended]);
        assert_matches!(&plan.actions[..], [Action::Create(pods)] if pods.len() == 1);
    }

    #[test]
    fn status_counts_pods_as_available_after_min_ready_seconds() {
        let mut set = set("web", 2);
        set.spec.min_ready_seconds = Some(10);
        let pods = vec![ready(pod_of(&set, "a"), 50), ready(pod_of(&set, "b"), 95)];
        let plan = reconcile(&set, pods);
        let status = json!({
            "availableReplicas": 1, "fullyLabeledReplicas": 2, "observedGeneration": 1,
            "readyReplicas": 2, "replicas": 2, "terminatingReplicas": 0,
        });
        assert_eq!(plan.actions, [Action::PatchStatus(status)]);
        assert_eq!(plan.recheck_after, Some(std::time::Duration::from_secs(5)));
    }

    #[test]
    fn matching_orphan_is_adopted_and_counted() {
        let set = set("web", 1);
        let mut orphan = pod_of(&set, "a");
        orphan.metadata.owner_references = None;
        let plan = reconcile(&set, vec![orphan.clone()]);
        assert_eq!(plan.actions[0], Action::Adopt(Arc::new(orphan)));
        assert_matches!(plan.actions[1], Action::PatchStatus(_));
        assert_eq!(plan.actions.len(), 2);
    }

    #[test]
    fn replica_failure_is_reported_once_and_cleared() {
        let mut set = set("web", 1);
        let patch = failure(&view(&set, vec![]), "FailedCreate", "quota", at(1)).unwrap();
        assert_eq!(patch["conditions"][0]["message"], "quota");
        set.status = Some(
            serde_json::from_value(json!({
                "replicas": 0, "terminatingReplicas": 0, "observedGeneration": 1,
                "conditions": patch["conditions"],
            }))
            .unwrap(),
        );
        assert_eq!(failure(&view(&set, vec![]), "FailedCreate", "again", at(2)), None);
        let some = view(&set, vec![pod_of(&set, "a")]);
        let patch = failure(&some, "FailedCreate", "again", at(2)).unwrap();
        assert_eq!(patch, json!({"replicas": 1, "fullyLabeledReplicas": 1}));
        let plan = reconcile(&set, vec![pod_of(&set, "a")]);
        let [Action::PatchStatus(patch)] = &plan.actions[..] else { panic!() };
        assert_eq!(patch["conditions"], Value::Null);
    }

    #[test]
    fn replication_controller_owns_pods_and_omits_terminating_replicas() {
        let set = set("web", 1);
        let mut of = view(&set, vec![]);
        of.owner = REPLICATION_CONTROLLER;
        let [Action::Create(pods)] = &Reconciler.reconcile(&of, at(1)).actions[..] else {
            panic!()
        };
        let owner = &pods[0].metadata.owner_references.as_ref().unwrap()[0];
        assert_eq!(
            (owner.api_version.as_str(), owner.kind.as_str()),
            ("v1", "ReplicationController")
        );
        of.pods = vec![Arc::new(pod_of(&set, "a"))];
        let status = json!({"fullyLabeledReplicas": 1, "observedGeneration": 1, "replicas": 1});
        assert_eq!(Reconciler.reconcile(&of, at(1)).actions, [Action::PatchStatus(status)]);
    }
}
