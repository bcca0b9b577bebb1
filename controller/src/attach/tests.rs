//! Tests of the attach/detach reconciler, asserting complete action lists.

use super::plan::{Action, Reconciler, View, needs_volumes};
use crate::testing::at;
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume},
    storage::v1::VolumeAttachment,
};
use rkube_runtime::{EventType, Plan, Pod, Reconcile};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

const VOLUME_NAME: &str = "kubernetes.io/csi/d^h";

fn pod(name: &str, namespace: &str, age: i64) -> Arc<Pod> {
    let metadata = json!({"name": name, "namespace": namespace, "uid": name,
        "creationTimestamp": at(age).to_string()});
    serde_json::from_value(json!({"metadata": metadata})).unwrap()
}

fn attachment(node: &str, status: Value) -> Arc<VolumeAttachment> {
    let spec = json!({"attacher": "d", "nodeName": node,
        "source": {"persistentVolumeName": "pv"}});
    let object = json!({"metadata": {"name": node}, "spec": spec, "status": status});
    serde_json::from_value(object).unwrap()
}

/// A node with its readiness, `volumesInUse` and `volumesAttached`.
fn node(ready: &str, in_use: &[&str], attached: &[&str]) -> Arc<Node> {
    let attached: Vec<_> =
        attached.iter().map(|name| json!({"name": name, "devicePath": ""})).collect();
    let status = json!({"conditions": [{"type": "Ready", "status": ready}],
        "volumesInUse": in_use, "volumesAttached": attached});
    serde_json::from_value(json!({"status": status})).unwrap()
}

fn view(mode: &str) -> View {
    let volume: PersistentVolume = serde_json::from_value(json!({
        "metadata": {"name": "pv"}, "spec": {"accessModes": [mode]}}))
    .unwrap();
    View {
        name: VOLUME_NAME.into(),
        volume: volume.into(),
        users: Default::default(),
        attachments: Vec::new(),
        nodes: ["n1", "n2"].map(|name| (name.to_owned(), node("True", &[], &[]))).into(),
        unused: Default::default(),
    }
}

fn actions(view: &View) -> Vec<Action> {
    Reconciler.reconcile(view, at(1000)).actions
}

fn warning(pod: &Arc<Pod>, message: &str) -> Action {
    Action::RecordEvent(pod.clone(), EventType::Warning, "FailedAttachVolume", message.into())
}

#[test]
fn single_node_volume_attaches_only_to_node_of_oldest_pod() {
    let old = pod("old", "a", 1);
    let new = pod("new", "a", 2);
    let mut view = view("ReadWriteOnce");
    view.users = [("n1".into(), vec![new.clone()]), ("n2".into(), vec![old])].into();
    let message = "Multi-Attach error for volume \"pv\" Volume is already used by pod(s) old";
    let multi_attach = warning(&new, message);
    assert_eq!(actions(&view), [Action::Attach("n2".into(), true), multi_attach.clone()]);
    view.attachments = vec![attachment("n2", json!({"attached": false}))];
    assert_eq!(actions(&view), [multi_attach]);

    view.users = [("n1".into(), vec![new.clone()]), ("n2".into(), vec![pod("far", "b", 1)])].into();
    let message = "Multi-Attach error for volume \"pv\" Volume is already used by 1 pod(s) in different \
        namespaces";
    assert_eq!(actions(&view), [warning(&new, message)]);

    // The previous pod is gone, but its attachment remains.
    view.users.remove("n2");
    let message = "Multi-Attach error for volume \"pv\" Volume is already exclusively attached to one node \
        and can't be attached to another";
    let detach = Action::Detach(view.attachments[0].clone());
    assert_eq!(actions(&view), [detach, warning(&new, message)]);
}

#[test]
fn shared_volume_attaches_to_all_existing_nodes() {
    let mut view = view("ReadWriteMany");
    let nodes = ["n1", "n2", "gone"];
    view.users = nodes.map(|node| (node.to_owned(), vec![pod(node, "a", 1)])).into();
    let attach = |node: &str| Action::Attach(node.into(), false);
    assert_eq!(actions(&view), [attach("n1"), attach("n2")]);
}

#[test]
fn volumes_attached_is_updated_once() {
    let user = pod("p", "a", 1);
    let mut view = view("ReadWriteOnce");
    view.users = [("n1".into(), vec![user.clone()])].into();
    view.attachments = vec![attachment("n1", json!({"attached": true}))];
    let message = "AttachVolume.Attach succeeded for volume \"pv\"".to_owned();
    let event =
        Action::RecordEvent(user.clone(), EventType::Normal, "SuccessfulAttachVolume", message);
    assert_eq!(actions(&view), [Action::Report("n1".into(), true), event]);
    view.nodes.insert("n1".into(), node("True", &[], &[VOLUME_NAME]));
    assert_eq!(actions(&view), []);

    let failed = json!({"attached": false, "attachError": {"message": "no such disk"}});
    view.attachments = vec![attachment("n1", failed)];
    let message = "AttachVolume.Attach failed for volume \"pv\" : no such disk";
    assert_eq!(actions(&view), [Action::Report("n1".into(), false), warning(&user, message)]);
}

#[test]
fn mounted_volume_is_force_detached_only_from_lost_node() {
    let mut view = view("ReadWriteOnce");
    view.attachments = vec![attachment("n1", json!({"attached": true}))];
    view.unused = [("n1".into(), at(900))].into();
    let plan = |view: &View, now: i64| Reconciler.reconcile(view, at(now));
    let none = |recheck: Option<u64>| Plan {
        actions: Vec::new(),
        recheck_after: recheck.map(Duration::from_secs),
    };
    view.nodes.insert("n1".into(), node("True", &[VOLUME_NAME], &[VOLUME_NAME]));
    assert_eq!(plan(&view, 9999), none(None), "a ready node reports when it has unmounted");

    view.nodes.insert("n1".into(), node("Unknown", &[VOLUME_NAME], &[VOLUME_NAME]));
    assert_eq!(plan(&view, 1200), none(Some(60)));
    let seize = Action::ForceDetach(view.attachments[0].clone());
    assert_eq!(plan(&view, 1260).actions, std::slice::from_ref(&seize));

    let mut out_of_service = Node::clone(&view.nodes["n1"]);
    let taint =
        json!({"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]});
    out_of_service.spec = serde_json::from_value(taint).unwrap();
    view.nodes.insert("n1".into(), out_of_service.into());
    assert_eq!(plan(&view, 1000).actions, [seize]);

    view.nodes.remove("n1");
    assert_eq!(plan(&view, 1000).actions, [Action::Detach(view.attachments[0].clone())]);
}

#[test]
fn pod_needs_volumes_until_its_containers_have_stopped() {
    let needs = |deleted: bool, phase: &str, state: Value| {
        let deleted = deleted.then_some("2020-01-01T00:00:00Z");
        let containers = json!([{"name": "c", "image": "i", "imageID": "", "ready": false,
            "restartCount": 0, "state": state}]);
        let pod = json!({"metadata": {"deletionTimestamp": deleted},
            "status": {"phase": phase, "containerStatuses": containers}});
        needs_volumes(&serde_json::from_value(pod).unwrap())
    };
    let running = json!({"running": {}});
    let ended = json!({"terminated": {"exitCode": 0}});
    assert!(needs(false, "Running", running.clone()));
    assert!(needs(false, "Running", ended.clone()), "it may start again");
    assert!(needs(true, "Running", running));
    assert!(!needs(true, "Running", ended.clone()));
    assert!(!needs(false, "Succeeded", ended));
}
