//! Plans the actions for a Service's Endpoints.

use super::subsets::{subsets, truncate, uid_of};
use crate::{
    common::{merge_diff, pod_condition, uid},
    endpointslice::{HEADLESS, has_pods},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{EndpointSubset, Endpoints, Service},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The label that names the managing controller.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// This controller's value for that label.
const MANAGER: &str = "endpoint-controller";
/// The annotation with the time of the event that triggered the last change.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// The annotation that marks truncated Endpoints.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// A Service with its pods and Endpoints.
#[derive(Clone, Debug)]
pub struct View {
    /// `None` if the Service has been deleted.
    pub service: Option<Arc<Service>>,
    /// The pods that the Service selects.
    pub pods: Vec<Arc<Pod>>,
    /// The Endpoints object with the Service's name.
    pub endpoints: Option<Arc<Endpoints>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Create(Box<Endpoints>),
    /// Merge this into the object, with a resource version precondition.
    Patch(Arc<Endpoints>, Value),
    /// Verify with a live read that the Service is gone, then delete the object.
    Delete(Arc<Endpoints>),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let Some(service) = view.service.as_deref() else {
            return Plan::of(view.endpoints.iter().cloned().map(Action::Delete).collect());
        };
        if !has_pods(service) || service.metadata.deletion_timestamp.is_some() {
            return Plan::none();
        }
        let mut subsets = subsets(service, &view.pods);
        let over_capacity = truncate(&mut subsets);
        let action = match &view.endpoints {
            None => Some(create(service, subsets, over_capacity)),
            Some(old) => change(view, service, old, subsets, over_capacity),
        };
        Plan::of(action.into_iter().collect())
    }
}

/// Whether this controller created the object.
pub(super) fn is_managed(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels.and_then(|l| l.get(MANAGED_BY)).is_some_and(|manager| manager == MANAGER)
}

/// The Service's labels, plus the headless and `managed-by` labels.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    let address = service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref());
    labels.remove(HEADLESS);
    if matches!(address, None | Some("" | "None")) {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels
}

/// The existing annotations, with the trigger time and over-capacity annotations updated.
fn annotations(
    old: &ObjectMeta,
    trigger: Option<Timestamp>,
    over_capacity: bool,
) -> BTreeMap<String, String> {
    let mut annotations = old.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| key != TRIGGER_TIME && key != OVER_CAPACITY);
    annotations.extend(trigger.map(|at| (TRIGGER_TIME.into(), at.to_string())));
    annotations.extend(over_capacity.then(|| (OVER_CAPACITY.into(), "truncated".into())));
    annotations
}

fn create(service: &Service, subsets: Vec<EndpointSubset>, over_capacity: bool) -> Action {
    let created = service.metadata.creation_timestamp.as_ref().map(|at| at.0);
    Action::Create(Box::new(Endpoints {
        metadata: ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels(service)),
            annotations: Some(annotations(&ObjectMeta::default(), created, over_capacity)),
            ..ObjectMeta::default()
        },
        subsets: (!subsets.is_empty()).then_some(subsets),
    }))
}

/// The patch for existing Endpoints. A new trigger time alone does not cause a write.
fn change(
    view: &View,
    service: &Service,
    old: &Arc<Endpoints>,
    subsets: Vec<EndpointSubset>,
    over_capacity: bool,
) -> Option<Action> {
    let before = old.subsets.as_deref().unwrap_or_default();
    let old_labels = old.metadata.labels.clone().unwrap_or_default();
    let labels = labels(service);
    let was_over_capacity = find_annotation(&old.metadata, OVER_CAPACITY).is_some();
    if before == subsets && old_labels == labels && was_over_capacity == over_capacity {
        return None;
    }
    let trigger = trigger(before, &subsets, &view.pods);
    let annotations = annotations(&old.metadata, trigger, over_capacity);
    let mut patch = json!({ "metadata": {
        "labels": merge_diff(&json!(old_labels), &json!(labels)),
        "annotations": merge_diff(&json!(old.metadata.annotations), &json!(annotations)),
    } });
    if before != subsets {
        patch["subsets"] = if subsets.is_empty() { Value::Null } else { json!(subsets) };
    }
    Some(Action::Patch(old.clone(), patch))
}

/// The earliest readiness transition among the pods that are new or whose readiness has changed.
fn trigger(
    before: &[EndpointSubset],
    after: &[EndpointSubset],
    pods: &[Arc<Pod>],
) -> Option<Timestamp> {
    let before = states(before);
    let after = states(after);
    let changed = pods.iter().filter(|pod| {
        let uid = uid(&pod.metadata);
        after.contains_key(uid) && before.get(uid) != after.get(uid)
    });
    let since =
        |pod: &Arc<Pod>| Some(pod_condition(pod, "Ready")?.last_transition_time.as_ref()?.0);
    changed.filter_map(since).min()
}

/// The readiness of each pod, keyed by uid.
fn states(subsets: &[EndpointSubset]) -> HashMap<&str, bool> {
    let ready = subsets.iter().flat_map(|s| s.addresses.iter().flatten());
    let others = subsets.iter().flat_map(|s| s.not_ready_addresses.iter().flatten());
    let ready = ready.map(|address| (uid_of(address), true));
    ready.chain(others.map(|address| (uid_of(address), false))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, pod_of, ready, set};

    fn service(spec: Value) -> Option<Arc<Service>> {
        let mut service = json!({
            "metadata": {"name": "web", "namespace": "default", "labels": {"team": "x"},
                "creationTimestamp": "1970-01-01T00:00:05Z"},
            "spec": {"selector": {"app": "web"}, "clusterIP": "10.43.0.9", "ports": [{"port": 80}]},
        });
        let spec = spec.as_object().unwrap().clone();
        service["spec"].as_object_mut().unwrap().extend(spec);
        Some(serde_json::from_value(service).unwrap())
    }

    fn pod(name: &str, ip: &str, since: i64) -> Arc<Pod> {
        let mut pod = ready(pod_of(&set("web", 1), name), since);
        pod.status.as_mut().unwrap().pod_ip = Some(ip.into());
        Arc::new(pod)
    }

    fn actions(view: &View) -> Vec<Action> {
        Reconciler.reconcile(view, at(100)).actions
    }

    fn address(name: &str, ip: &str) -> Value {
        let target = json!({"kind": "Pod", "namespace": "default", "name": name, "uid": format!("uid-{name}")});
        json!({"ip": ip, "targetRef": target})
    }

    #[test]
    fn endpoints_are_updated_when_pods_change() {
        let pods = vec![pod("a", "10.0.0.1", 7)];
        let mut view = View { service: service(json!({})), pods, endpoints: None };
        let first = actions(&view);
        let [Action::Create(made)] = &first[..] else { panic!("{first:?}") };
        let expected = json!({
            "apiVersion": "v1",
            "kind": "Endpoints",
            "metadata": {
                "name": "web",
                "namespace": "default",
                "labels": {"team": "x", MANAGED_BY: MANAGER},
                "annotations": {TRIGGER_TIME: "1970-01-01T00:00:05Z"},
            },
            "subsets": [{"addresses": [address("a", "10.0.0.1")], "ports": [{"port": 80, "protocol": "TCP"}]}],
        });
        assert_eq!(json!(made), expected);
        let made: Arc<Endpoints> = Arc::new(made.as_ref().clone());
        view.endpoints = Some(made.clone());
        assert_eq!(actions(&view), []);
        view.pods.push(pod("b", "10.0.0.2", 9));
        let patch = json!({
            "metadata": {"labels": {}, "annotations": {TRIGGER_TIME: "1970-01-01T00:00:09Z"}},
            "subsets": [{"addresses": [address("a", "10.0.0.1"), address("b", "10.0.0.2")],
                "ports": [{"port": 80, "protocol": "TCP"}]}],
        });
        assert_eq!(actions(&view), [Action::Patch(made.clone(), patch)]);
        view.pods.clear();
        let patch = json!({"metadata": {"labels": {}, "annotations": {TRIGGER_TIME: null}}, "subsets": null});
        assert_eq!(actions(&view), [Action::Patch(made.clone(), patch)]);
        view.service = None;
        assert_eq!(actions(&view), [Action::Delete(made)]);
    }

    #[test]
    fn labels_and_over_capacity_annotation_are_set() {
        let pods =
            (0..1001).map(|n| pod(&format!("p{n}"), &format!("10.0.{}.{}", n / 250, n % 250), 7));
        let service = service(json!({"clusterIP": "None"}));
        let view = View { service, pods: pods.collect(), endpoints: None };
        let all = actions(&view);
        let [Action::Create(made)] = &all[..] else { panic!("{all:?}") };
        let labels = json!({"team": "x", MANAGED_BY: MANAGER, HEADLESS: ""});
        assert_eq!(json!(made.metadata.labels), labels);
        assert_eq!(made.metadata.annotations.as_ref().unwrap()[OVER_CAPACITY], "truncated");
        let made = Some(Arc::new(made.as_ref().clone()));
        assert_eq!(actions(&View { endpoints: made, ..view }), []);
    }

    #[test]
    fn services_without_selector_and_external_names_are_ignored() {
        let endpoints = Some(Arc::new(Endpoints::default()));
        for spec in [json!({"selector": null}), json!({"type": "ExternalName"})] {
            let view = View { service: service(spec), pods: vec![], endpoints: endpoints.clone() };
            assert_eq!(actions(&view), []);
        }
    }
}
