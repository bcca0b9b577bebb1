//! Plans the actions for a Service's EndpointSlices.

use super::{
    endpoint::{endpoint, is_candidate, ports},
    hints::{self, Capacity, preference},
    slices::{self, Action, Groups, MANAGED_BY, SERVICE_NAME, Wanted},
};
use crate::common::name;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use rkube_runtime::{Plan, Pod, Reconcile};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The maximum number of endpoints in a slice.
const MAX_ENDPOINTS_PER_SLICE: usize = 100;
/// This controller's value for the `managed-by` label.
pub(super) const MANAGER: &str = "endpointslice-controller.k8s.io";
/// The label that marks a headless Service's endpoints.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// A Service, the pods that it selects and its slices.
#[derive(Clone, Debug)]
pub struct View {
    pub service: Arc<Service>,
    /// The pods that the Service selects.
    pub pods: Vec<Arc<Pod>>,
    /// The nodes of those pods.
    pub nodes: HashMap<String, Arc<Node>>,
    /// The slices that this controller created for it.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// The CPU of each zone, if the Service uses Topology Aware Routing.
    pub capacity: Capacity,
    /// The time of the earliest change since the last sync, if any.
    pub changed: Option<Timestamp>,
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        if !has_pods(&view.service) || view.service.metadata.deletion_timestamp.is_some() {
            return Plan::none();
        }
        let wanted = Wanted {
            owner: &view.service.metadata,
            kind: "Service",
            labels: labels(&view.service),
            annotations: None,
            changed: view.changed,
            per_slice: MAX_ENDPOINTS_PER_SLICE,
            groups: groups(view),
        };
        Plan::of(slices::plan(wanted, &view.slices))
    }
}

/// Whether the Service's endpoints are the pods that it selects.
pub(crate) fn has_pods(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        let selects = spec.selector.as_ref().is_some_and(|s| !s.is_empty());
        selects && spec.type_.as_deref() != Some("ExternalName")
    })
}

/// The Service's IP families, primary first.
pub(crate) fn families(service: &Service) -> Vec<String> {
    let families = service.spec.as_ref().and_then(|s| s.ip_families.clone());
    families.filter(|f| !f.is_empty()).unwrap_or_else(|| vec!["IPv4".into()])
}

/// Groups the endpoints by IP family and ports.
fn groups(view: &View) -> Groups {
    let mut groups = Groups::default();
    let mut pods: Vec<_> = view.pods.iter().filter(|pod| is_candidate(pod)).collect();
    pods.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    for family in families(&view.service) {
        let of_pod = |pod: &&Arc<Pod>| {
            let node = pod.spec.as_ref().and_then(|s| s.node_name.as_ref());
            let node = node.and_then(|n| view.nodes.get(n)).map(Arc::as_ref);
            let endpoint = endpoint(pod, &view.service, node, &family)?;
            Some((ports(pod, &view.service), endpoint))
        };
        let mut all: Vec<_> = pods.iter().copied().filter_map(|pod| of_pod(&pod)).collect();
        let mut endpoints: Vec<_> = all.iter_mut().map(|(_, endpoint)| endpoint).collect();
        hints::set(preference(&view.service), &view.capacity, &mut endpoints);
        for (ports, endpoint) in all {
            groups.add(&family, ports, [endpoint]);
        }
        if !groups.has(&family) {
            // A Service without endpoints has one empty slice, which distinguishes it from an unmanaged Service.
            let known = view.slices.iter().filter(|slice| slice.address_type == family);
            let first = known.min_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
            groups.add(&family, first.and_then(|s| s.ports.clone()).unwrap_or_default(), []);
        }
    }
    groups
}

/// The Service's labels, plus the labels that this controller manages.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    let headless = service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref()) == Some("None");
    labels.remove(HEADLESS);
    if headless {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(SERVICE_NAME.into(), name(&service.metadata).into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::{Value, json};
    use std::collections::HashSet;

    fn service(extra: Value) -> Arc<Service> {
        let mut service = json!({
            "metadata": {"name": "web", "namespace": "shop", "uid": "s", "labels": {"team": "x"}},
            "spec": {"selector": {"app": "web"}, "ipFamilies": ["IPv4"],
                     "ports": [{"port": 80, "targetPort": "http"}]},
        });
        let fields = extra.as_object().unwrap().clone();
        service["spec"].as_object_mut().unwrap().extend(fields);
        Arc::new(serde_json::from_value(service).unwrap())
    }

    fn pod(n: usize, ready: bool) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": format!("p{n:04}"), "namespace": "shop", "uid": format!("u{n}")},
            "spec": {"nodeName": "n1", "containers": [
                {"name": "c", "ports": [{"name": "http", "containerPort": 8080}]},
            ]},
            "status": {"phase": "Running", "podIPs": [{"ip": format!("10.42.{}.{}", n / 250, n % 250)}],
                       "conditions": [{"type": "Ready", "status": if ready {"True"} else {"False"}}]},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn view(service: Arc<Service>, pods: Vec<Arc<Pod>>, slices: Vec<EndpointSlice>) -> View {
        let slices = slices.into_iter().map(Arc::new).collect();
        let nodes = HashMap::new();
        let capacity = Capacity::new();
        View { service, pods, nodes, slices, capacity, changed: None }
    }

    fn created(plan: &Plan<Action>) -> Vec<EndpointSlice> {
        let slice = |a: &Action| match a {
            Action::Create(slice) => slice.as_ref().clone(),
            other => panic!("{other:?}"),
        };
        plan.actions.iter().map(slice).collect()
    }

    fn reconcile(view: &View) -> Plan<Action> {
        Reconciler.reconcile(view, at(0))
    }

    #[test]
    fn slice_matches_snapshot() {
        let plan = reconcile(&view(service(json!({})), vec![pod(1, true), pod(2, false)], vec![]));
        let [slice] = &created(&plan)[..] else { panic!() };
        insta::assert_snapshot!(serde_json::to_string_pretty(slice).unwrap(), @r#"
        {
          "apiVersion": "discovery.k8s.io/v1",
          "kind": "EndpointSlice",
          "addressType": "IPv4",
          "endpoints": [
            {
              "addresses": [
                "10.42.0.1"
              ],
              "conditions": {
                "ready": true,
                "serving": true,
                "terminating": false
              },
              "nodeName": "n1",
              "targetRef": {
                "kind": "Pod",
                "name": "p0001",
                "namespace": "shop",
                "uid": "u1"
              }
            },
            {
              "addresses": [
                "10.42.0.2"
              ],
              "conditions": {
                "ready": false,
                "serving": false,
                "terminating": false
              },
              "nodeName": "n1",
              "targetRef": {
                "kind": "Pod",
                "name": "p0002",
                "namespace": "shop",
                "uid": "u2"
              }
            }
          ],
          "metadata": {
            "generateName": "web-",
            "labels": {
              "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
              "kubernetes.io/service-name": "web",
              "team": "x"
            },
            "name": "web-bscff",
            "namespace": "shop",
            "ownerReferences": [
              {
                "apiVersion": "v1",
                "blockOwnerDeletion": true,
                "controller": true,
                "kind": "Service",
                "name": "web",
                "uid": "s"
              }
            ]
          },
          "ports": [
            {
              "name": "",
              "port": 8080,
              "protocol": "TCP"
            }
          ]
        }
        "#);
    }

    #[test]
    fn up_to_date_slices_are_not_rewritten() {
        let service = service(json!({}));
        let pods = (0..250).map(|n| pod(n, true)).collect::<Vec<_>>();
        let slices = created(&reconcile(&view(service.clone(), pods.clone(), vec![])));
        let sizes: Vec<_> = slices.iter().map(|s| s.endpoints.as_ref().unwrap().len()).collect();
        assert_eq!(sizes, [100, 100, 50]);
        let names: HashSet<_> = slices.iter().map(|s| s.metadata.name.clone()).collect();
        assert_eq!(names.len(), 3);
        assert_eq!(reconcile(&view(service, pods, slices)), Plan::none());
    }

    #[test]
    fn change_to_one_pod_updates_one_slice() {
        let service = service(json!({}));
        let mut pods = (0..250).map(|n| pod(n, true)).collect::<Vec<_>>();
        let slices = created(&reconcile(&view(service.clone(), pods.clone(), vec![])));
        pods[120] = pod(120, false);
        let plan = reconcile(&view(service.clone(), pods.clone(), slices.clone()));
        let [Action::Patch { slice, patch }] = &plan.actions[..] else { panic!() };
        assert_eq!(slice.metadata.name, slices[1].metadata.name);
        assert_eq!(patch["endpoints"].as_array().unwrap().len(), 100);
        // One pod is replaced by another: the new one goes into the slice that is written anyway.
        pods[120] = pod(700, true);
        let plan = reconcile(&view(service, pods, slices.clone()));
        let [Action::Patch { slice, patch }] = &plan.actions[..] else {
            panic!("{:?}", plan.actions)
        };
        assert_eq!(slice.metadata.name, slices[1].metadata.name);
        assert_eq!(patch["endpoints"][99]["targetRef"]["name"], "p0700");
    }

    #[test]
    fn slices_that_lose_all_endpoints_are_deleted() {
        let service = service(json!({}));
        let pods = Vec::from_iter((0..250).map(|n| pod(n, true)));
        let slices = created(&reconcile(&view(service.clone(), pods.clone(), vec![])));
        let plan = reconcile(&view(service, pods[..100].to_vec(), slices.clone()));
        let [Action::Delete(first), Action::Delete(second)] = &plan.actions[..] else {
            panic!("{:?}", plan.actions)
        };
        assert!([first, second].iter().all(|slice| slice.metadata.name != slices[0].metadata.name));
    }

    #[test]
    fn slice_has_last_change_trigger_time() {
        let key = "endpoints.kubernetes.io/last-change-trigger-time";
        let mut view = view(service(json!({})), vec![pod(1, true)], vec![]);
        view.changed = Some(at(7));
        let slices = created(&reconcile(&view));
        let trigger_time = slices[0].metadata.annotations.as_ref().map(|all| all[key].as_str());
        assert_eq!(trigger_time, Some("1970-01-01T00:00:07Z"));
        // A new trigger time alone does not cause a write.
        view.slices = slices.into_iter().map(Arc::new).collect();
        view.changed = Some(at(8));
        assert_eq!(reconcile(&view), Plan::none());
        // A change without a timestamp removes the annotation.
        view.pods = vec![pod(1, false)];
        view.changed = None;
        let [Action::Patch { patch, .. }] = &reconcile(&view).actions[..] else { panic!() };
        assert_eq!(patch["metadata"]["annotations"], json!({ key: null }));
    }

    #[test]
    fn a_service_without_endpoints_keeps_one_empty_slice() {
        let empty = created(&reconcile(&view(service(json!({})), vec![], vec![])));
        assert_eq!((empty.len(), empty[0].endpoints.as_deref()), (1, Some(&[][..])));
        assert_eq!(reconcile(&view(service(json!({})), vec![], empty.clone())), Plan::none());
        let plan = reconcile(&view(service(json!({})), vec![pod(1, true)], empty.clone()));
        let kinds: Vec<_> = plan.actions.iter().map(|a| matches!(a, Action::Delete(_))).collect();
        assert_eq!(
            kinds,
            [false, true],
            "the slice with ports is created before the empty one is deleted"
        );
    }

    #[test]
    fn services_without_selector_and_external_names_are_ignored() {
        for extra in
            [json!({"selector": null}), json!({"selector": {}}), json!({"type": "ExternalName"})]
        {
            let plan = reconcile(&view(service(extra), vec![pod(1, true)], vec![]));
            assert_eq!(plan, Plan::none());
        }
    }

    #[test]
    fn headless_label_and_publish_not_ready_are_applied() {
        let extra = json!({"clusterIP": "None", "publishNotReadyAddresses": true});
        let [slice] = &created(&reconcile(&view(service(extra), vec![pod(1, false)], vec![])))[..]
        else {
            panic!()
        };
        let labels = slice.metadata.labels.as_ref().unwrap();
        assert_eq!(labels.get("service.kubernetes.io/headless").map(String::as_str), Some(""));
        let conditions = slice.endpoints.as_ref().unwrap()[0].conditions.clone().unwrap();
        assert_eq!((conditions.ready, conditions.serving), (Some(true), Some(false)));
    }
}
