//! Tests of both ResourceClaim reconcilers.

use super::{pods, release};
use crate::{common::name, testing::at};
use k8s_openapi::api::resource::v1::ResourceClaim;
use pods::Action::{Create, Record, Reserve, Warn};
use release::Action::{Confirm, Deallocate, Delete, Keep};
use rkube_runtime::{Pod, Reconcile, resource_claim::consumers};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;

const THEN: &str = "2026-01-01T00:00:00Z";

fn patched<T: DeserializeOwned>(mut object: Value, patch: Value) -> Arc<T> {
    rkube_api::patch::merge(&mut object, &patch);
    serde_json::from_value(object).unwrap()
}

fn pod(patch: Value) -> Arc<Pod> {
    let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
    patched(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec}), patch)
}

/// A claim created for the pod, allocated and reserved.
fn claim(patch: Value) -> Arc<ResourceClaim> {
    let claim = json!({
        "metadata": {"name": "c", "finalizers": ["resource.kubernetes.io/delete-protection"],
            "ownerReferences": [{"uid": "u", "controller": true}]},
        "status": {"allocation": {}, "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]}});
    patched(claim, patch)
}

fn for_pod(patch: Value, claims: &[Arc<ResourceClaim>]) -> Vec<pods::Action> {
    let templates = vec![patched(json!({}), json!({"metadata": {"name": "t"}}))];
    let view = pods::View { pod: pod(patch), claims: claims.to_vec(), templates };
    pods::Reconciler.reconcile(&view, at(0)).actions
}

fn for_claim(patch: Value, pods: &[Arc<Pod>]) -> Vec<release::Action> {
    release::Reconciler
        .reconcile(&release::View { claim: claim(patch), pods: pods.to_vec() }, at(0))
        .actions
}

fn created(actions: Vec<pods::Action>) -> Arc<ResourceClaim> {
    let [Create(claim)] = &actions[..] else { panic!("{actions:?}") };
    claim.clone().into()
}

#[test]
fn claim_name_is_stable_unless_an_unrelated_claim_has_it() {
    let made = created(for_pod(json!({}), &[]));
    assert_eq!(created(for_pod(json!({}), &[])), made);
    let unrelated = patched(json!(made), json!({"metadata": {"ownerReferences": null}}));
    let second = created(for_pod(json!({}), &[unrelated]));
    assert_ne!(second.metadata.name, made.metadata.name);
    let record = Record { entry: "gpu".into(), claim: name(&second.metadata).into() };
    assert_eq!(
        for_pod(json!({}), &[second]),
        [record],
        "even after the unrelated claim is deleted"
    );
}

#[test]
fn no_claim_is_created_if_unneeded_or_template_is_missing() {
    assert_eq!(for_pod(json!({"status": {"phase": "Failed"}}), &[]), []);
    assert_eq!(for_pod(json!({"status": {"resourceClaimStatuses": [{"name": "gpu"}]}}), &[]), []);
    let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "x"}]});
    let why = "PodResourceClaim gpu: ResourceClaimTemplate \"x\" not found";
    assert_eq!(for_pod(json!({"spec": spec}), &[]), [Warn(why.into())]);
}

#[test]
fn pod_that_bypassed_the_scheduler_reserves_an_allocated_claim() {
    let entries = json!([{"name": "gpu", "resourceClaimName": "c"}]);
    let on = |node: &str| json!({"spec": {"nodeName": node, "resourceClaims": entries}});
    let open = || claim(json!({"status": {"reservedFor": null}}));
    assert_eq!(for_pod(on("n1"), &[open()]), [Reserve(open())]);
    assert_eq!(for_pod(on(""), &[open()]), []);
    assert_eq!(for_pod(on("n1"), &[claim(json!({}))]), []);
    assert_eq!(for_pod(on("n1"), &[claim(json!({"status": null}))]), []);
}

#[test]
fn claim_is_deallocated_once_last_pod_is_confirmed_done() {
    let own = consumers(&claim(json!({})))[0].clone();
    let deleted =
        |node| pod(json!({"metadata": {"deletionTimestamp": THEN}, "spec": {"nodeName": node}}));
    let ended = json!({"status": {"phase": "Failed"}});
    let namesake = json!({"metadata": {"uid": "v"}});
    for pods in [vec![], vec![pod(ended)], vec![pod(namesake)], vec![deleted("")]] {
        assert_eq!(for_claim(json!({}), &pods), [Confirm(own.clone()), Deallocate]);
    }
    assert_eq!(for_claim(json!({"metadata": {"deletionTimestamp": THEN}}), &[deleted("n1")]), []);

    let other = super::Consumer { resource: "machines".into(), ..own.clone() };
    let shared = json!({"status": {"reservedFor": [own, other]}});
    assert_eq!(for_claim(shared, &[]), [Confirm(own.clone()), Keep(vec![other])]);
    let by_hand = json!({"metadata": {"finalizers": null}});
    assert_eq!(for_claim(by_hand, &[]), [Confirm(own), Keep(vec![])]);
}

#[test]
fn unused_claim_is_unchanged_until_deleted_or_its_pod_terminates() {
    let unused = || json!({"status": null});
    assert_eq!(for_claim(unused(), &[pod(json!({}))]), []);
    assert_eq!(for_claim(unused(), &[]), []);
    assert_eq!(for_claim(unused(), &[pod(json!({"status": {"phase": "Succeeded"}}))]), [Delete]);
    let deleted = json!({"metadata": {"deletionTimestamp": THEN}, "status": null});
    assert_eq!(for_claim(deleted, &[]), [Deallocate]);
}
