//! Plans the actions for the slices that mirror an Endpoints object.

use crate::{
    common::name,
    endpointslice::{
        self,
        slices::{Groups, MANAGED_BY, SERVICE_NAME, Wanted, plan},
    },
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service},
    discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
};
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Plan, Reconcile};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

/// The maximum number of addresses mirrored per subset, in one slice.
const PER_SUBSET: usize = 1000;
/// This controller's value for the `managed-by` label.
pub(super) const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label that opts Endpoints out of mirroring.
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints that are used as a legacy leader election lock.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are not copied to the slices.
const UNMIRRORED_ANNOTATIONS: [&str; 2] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// A Service and its Endpoints, if they exist, with the slices that mirror them.
#[derive(Clone, Debug)]
pub struct View {
    pub service: Option<Arc<Service>>,
    /// The Endpoints object with the Service's name.
    pub endpoints: Option<Arc<Endpoints>>,
    /// The slices that this controller created.
    pub slices: Vec<Arc<EndpointSlice>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write a slice.
    Write(endpointslice::Action),
    /// Verify with a live read that there is nothing to mirror, then delete these slices.
    Withdraw(Vec<Arc<EndpointSlice>>),
    /// Record a warning about the Endpoints.
    Warn { reason: &'static str, message: String },
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let service = view.service.as_deref();
        let endpoints = view.endpoints.as_deref();
        let Some(endpoints) = endpoints.filter(|all| is_mirrored(service, all)) else {
            let slices = view.slices.clone();
            let actions = if slices.is_empty() { vec![] } else { vec![Action::Withdraw(slices)] };
            return Plan::of(actions);
        };
        let mut groups = Groups::default();
        let mut skipped = Skipped::default();
        for subset in endpoints.subsets.iter().flatten() {
            add(&mut groups, &mut skipped, subset);
        }
        let wanted = Wanted {
            owner: &endpoints.metadata,
            kind: "Endpoints",
            labels: labels(endpoints),
            annotations: Some(annotations(endpoints)),
            changed: None,
            per_slice: PER_SUBSET,
            groups,
        };
        let mut actions = skipped.warnings();
        actions.extend(plan(wanted, &view.slices).into_iter().map(Action::Write));
        Plan::of(actions)
    }
}

/// Whether the Endpoints are mirrored: their Service has no selector, and they have not opted out.
pub(super) fn is_mirrored(service: Option<&Service>, endpoints: &Endpoints) -> bool {
    let selector = |service: &Service| service.spec.as_ref().and_then(|s| s.selector.clone());
    let skips = endpoints.metadata.labels.as_ref().and_then(|l| l.get(SKIP_MIRROR_LABEL));
    service.is_some_and(|service| selector(service).is_none_or(|s| s.is_empty()))
        && skips.is_none_or(|value| value != "true")
        && find_annotation(&endpoints.metadata, LEADER_ANNOTATION).is_none()
}

/// Addresses that are not mirrored.
#[derive(Default)]
struct Skipped {
    invalid: usize,
    surplus: usize,
}

impl Skipped {
    fn warnings(self) -> Vec<Action> {
        let mut warnings = Vec::new();
        if self.invalid > 0 {
            let message = format!(
                "Skipped {} invalid IP addresses when mirroring to EndpointSlices",
                self.invalid
            );
            warnings.push(Action::Warn { reason: "InvalidIPAddress", message });
        }
        if self.surplus > 0 {
            let message = format!(
                "A max of {PER_SUBSET} addresses can be mirrored to EndpointSlices per Endpoints subset. {} addresses were skipped",
                self.invalid + self.surplus
            );
            warnings.push(Action::Warn { reason: "TooManyAddressesToMirror", message });
        }
        warnings
    }
}

fn add(groups: &mut Groups, skipped: &mut Skipped, subset: &EndpointSubset) {
    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: port.protocol.clone(),
        app_protocol: port.app_protocol.clone(),
    });
    let ports: Vec<_> = ports.collect();
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    let others = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
    let mut remaining = PER_SUBSET;
    for (address, ready) in ready.chain(others) {
        match address.ip.parse::<IpAddr>() {
            _ if remaining == 0 => skipped.surplus += 1,
            Err(_) => skipped.invalid += 1,
            Ok(ip) => {
                let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
                groups.add(family, ports.clone(), [endpoint(address, ready)]);
                remaining -= 1;
            }
        }
    }
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..Default::default() }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn labels(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), name(&endpoints.metadata).into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels
}

fn annotations(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !UNMIRRORED_ANNOTATIONS.contains(&key.as_str()));
    annotations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::{Value, json};

    fn service(spec: Value) -> Option<Arc<Service>> {
        let service = json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": spec});
        Some(serde_json::from_value(service).unwrap())
    }

    fn endpoints(metadata: Value, subsets: Value) -> Option<Arc<Endpoints>> {
        let mut endpoints = json!({"subsets": subsets,
            "metadata": {"name": "db", "namespace": "shop", "uid": "e"}});
        let metadata = metadata.as_object().unwrap().clone();
        endpoints["metadata"].as_object_mut().unwrap().extend(metadata);
        Some(serde_json::from_value(endpoints).unwrap())
    }

    fn actions(view: &View) -> Vec<Action> {
        Reconciler.reconcile(view, at(0)).actions
    }

    fn slices(actions: &[Action]) -> Vec<Arc<EndpointSlice>> {
        let slice = |action: &Action| match action {
            Action::Write(endpointslice::Action::Create(slice)) => Arc::new(slice.as_ref().clone()),
            other => panic!("{other:?}"),
        };
        actions.iter().map(slice).collect()
    }

    fn port(number: i32) -> Value {
        json!([{"name": "sql", "port": number, "protocol": "TCP"}])
    }

    #[test]
    fn endpoints_are_mirrored_into_slices_grouped_by_ports() {
        let metadata = json!({"labels": {"team": "x"}, "annotations": {"a": "b", UNMIRRORED_ANNOTATIONS[0]: "t", UNMIRRORED_ANNOTATIONS[1]: "{}"}});
        let subsets = json!([
            {"addresses": [{"ip": "10.0.0.1", "nodeName": "n1"}],
             "notReadyAddresses": [{"ip": "10.0.0.2"}], "ports": port(1)},
            {"addresses": [{"ip": "10.0.0.1"}], "ports": port(2)},
        ]);
        let mut view = View {
            service: service(json!({})),
            endpoints: endpoints(metadata, subsets),
            slices: Vec::new(),
        };
        view.slices = slices(&actions(&view));
        let [first, second] = &view.slices[..] else { panic!("{view:?}") };
        let expected = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": first.metadata.name,
                "generateName": "db-",
                "namespace": "shop",
                "labels": {"team": "x", SERVICE_NAME: "db", MANAGED_BY: MANAGER},
                "annotations": {"a": "b"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Endpoints", "name": "db", "uid": "e",
                    "controller": true, "blockOwnerDeletion": true}],
            },
            "addressType": "IPv4",
            "endpoints": [
                {"addresses": ["10.0.0.1"], "conditions": {"ready": true}, "nodeName": "n1"},
                {"addresses": ["10.0.0.2"], "conditions": {"ready": false}},
            ],
            "ports": port(1),
        });
        assert_eq!(json!(first), expected);
        assert_eq!(json!(second.ports), port(2));
        assert_eq!(actions(&view), []);
        // One subset changes, the other is removed.
        let subsets = json!([{"addresses": [{"ip": "10.0.0.9"}], "ports": port(2)}]);
        let metadata = json!({"labels": {"team": "x"}, "annotations": {"a": "c"}});
        view.endpoints = endpoints(metadata, subsets);
        let patch = json!({
            "metadata": {"resourceVersion": null, "annotations": {"a": "c"}},
            "endpoints": [{"addresses": ["10.0.0.9"], "conditions": {"ready": true}}],
        });
        let expected = [
            endpointslice::Action::Patch { slice: second.clone(), patch },
            endpointslice::Action::Delete(first.clone()),
        ];
        assert_eq!(actions(&view), expected.map(Action::Write));
    }

    #[test]
    fn only_endpoints_of_services_without_selector_are_mirrored() {
        let subsets = json!([{"addresses": [{"ip": "10.0.0.1"}]}]);
        let plain = || endpoints(json!({}), subsets.clone());
        let mut view = View { service: service(json!({})), endpoints: plain(), slices: vec![] };
        let mirrored = slices(&actions(&view));
        for (service, endpoints) in [
            (None, plain()),
            (service(json!({"selector": {"app": "db"}})), plain()),
            (service(json!({})), None),
            (
                service(json!({})),
                endpoints(json!({"labels": {SKIP_MIRROR_LABEL: "true"}}), subsets.clone()),
            ),
            (
                service(json!({})),
                endpoints(json!({"annotations": {LEADER_ANNOTATION: "x"}}), subsets.clone()),
            ),
        ] {
            view = View { service, endpoints, slices: vec![] };
            assert_eq!(actions(&view), [], "{view:?}");
            view.slices = mirrored.clone();
            assert_eq!(actions(&view), [Action::Withdraw(mirrored.clone())], "{view:?}");
        }
    }

    #[test]
    fn at_most_1000_addresses_per_subset_are_mirrored() {
        let address = |n: usize| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250 + 1)});
        let addresses: Vec<Value> = (0..1002).map(address).collect();
        let subsets = json!([{"addresses": addresses}]);
        let endpoints = endpoints(json!({}), subsets);
        let view = View { service: service(json!({})), endpoints, slices: vec![] };
        let actions = actions(&view);
        let message = "A max of 1000 addresses can be mirrored to EndpointSlices per Endpoints subset. 2 addresses were skipped";
        let warning =
            Action::Warn { reason: "TooManyAddressesToMirror", message: message.to_owned() };
        assert_eq!(actions[0], warning);
        assert_eq!(slices(&actions[1..])[0].endpoints.as_ref().unwrap().len(), 1000);
    }
}
