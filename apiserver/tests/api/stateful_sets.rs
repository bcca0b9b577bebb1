//! StatefulSets with the real controller. The tests simulate the nodes.

use crate::common::{Client, Harness, PODS};
use serde_json::{Value, json};

const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const MERGE: &str = "application/merge-patch+json";

/// A StatefulSet whose pods are bound from the start, so that their deletion waits for the node.
fn set(replicas: i64) -> Value {
    let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}}});
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"},
        "spec": {
            "replicas": replicas,
            "serviceName": "web",
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "a:1"}]},
            },
            "volumeClaimTemplates": [claim],
        },
    })
}

fn names(items: &[Value]) -> Vec<&str> {
    items.iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

async fn until_status(admin: &Client, fits: impl Fn(&Value) -> bool) -> Value {
    let sets = admin.until(SETS, |sets| sets.iter().any(|set| fits(&set["status"]))).await;
    sets[0]["status"].clone()
}

/// Reports a pod as running and ready, as its kubelet would.
async fn ready(admin: &Client, pod: &str) {
    let condition =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let status = json!({"status": {"phase": "Running", "conditions": [condition]}});
    admin.patch(&format!("{PODS}/{pod}/status"), MERGE, &status).await.expect(200);
}

/// Completes a pod's deletion, as its kubelet would.
async fn ended(admin: &Client, pod: &str) {
    admin.delete(&format!("{PODS}/{pod}?gracePeriodSeconds=0")).await.expect(200);
}

/// Simulates a healthy node until the StatefulSet's status satisfies `fits`.
async fn run_until(admin: &Client, fits: impl Fn(&Value) -> bool) {
    let arrived = |sets: &[Value]| {
        let status = &sets[0]["status"];
        status["observedGeneration"] == sets[0]["metadata"]["generation"] && fits(status)
    };
    tokio::select! {
        _ = admin.until(SETS, arrived) => {}
        () = run_pods(admin) => {}
    }
}

async fn run_pods(admin: &Client) {
    let is_terminating = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
    let needs_kubelet = |pod: &Value| is_terminating(pod) || pod["status"]["phase"] == "Pending";
    loop {
        let pods = admin.until(PODS, |pods| pods.iter().any(needs_kubelet)).await;
        for pod in pods.iter().filter(|pod| needs_kubelet(pod)) {
            let name = pod["metadata"]["name"].as_str().unwrap();
            if is_terminating(pod) { ended(admin, name).await } else { ready(admin, name).await }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_are_created_in_order_with_claims_and_at_most_one_per_ordinal() {
    let h = Harness::with_controllers(&["statefulset"]).await;
    let admin = h.admin();
    let created = admin.post(SETS, &set(2)).await;
    assert_eq!(created.headers.get("warning"), None, "the kind has a controller");
    created.expect(201);
    until_status(&admin, |status| status["replicas"] == 1).await;
    let pods = admin.until(PODS, |pods| !pods.is_empty()).await;
    assert_eq!(names(&pods), ["web-0"]);
    let spec = &pods[0]["spec"];
    assert_eq!([&spec["hostname"], &spec["subdomain"]], ["web-0", "web"]);
    assert_eq!(spec["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-web-0");
    assert_eq!(names(&admin.until(CLAIMS, |_| true).await), ["data-web-0"]);
    ready(&admin, "web-0").await;
    let pods = admin.until(PODS, |pods| pods.len() == 2).await;
    let first = pods[1]["metadata"]["uid"].clone();
    ready(&admin, "web-1").await;
    let status = until_status(&admin, |status| status["readyReplicas"] == 2).await;
    assert_eq!(status["currentRevision"], status["updateRevision"]);

    // The node is partitioned: the pod is terminating, but no kubelet confirms the deletion.
    admin.delete(&format!("{PODS}/web-1")).await.expect(200);
    until_status(&admin, |status| status["currentReplicas"] == 1).await;
    let pods = admin.until(PODS, |_| true).await;
    assert_eq!(names(&pods), ["web-0", "web-1"]);
    assert_eq!(pods[1]["metadata"]["uid"], first);
    ended(&admin, "web-1").await;
    let pods = admin.until(PODS, |pods| pods.len() == 2).await;
    assert_ne!(pods[1]["metadata"]["uid"], first);

    let events = admin
        .until("/api/v1/namespaces/default/events", |events| {
            events
                .iter()
                .any(|event| event["message"] == "create Pod web-1 in StatefulSet web successful")
        })
        .await;
    let claimed = "create Claim data-web-0 Pod web-0 in StatefulSet web success";
    assert!(events.iter().any(|event| event["message"] == claimed), "{events:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn template_is_rolled_out_and_rolled_back_from_its_revision() {
    let h = Harness::with_controllers(&["statefulset"]).await;
    let admin = h.admin();
    admin.post(SETS, &set(2)).await.expect(201);
    run_until(&admin, |status| status["readyReplicas"] == 2).await;
    let path = format!("{SETS}/web");
    let before = admin.get(&path).await.expect(200);
    let image = json!([{"op": "replace", "path": "/spec/template/spec/containers/0/image",
        "value": "a:2"}]);
    admin.patch(&path, "application/json-patch+json", &image).await.expect(200);
    let is_done = |status: &Value| {
        status["updatedReplicas"] == 2 && status["currentRevision"] == status["updateRevision"]
    };
    run_until(&admin, is_done).await;
    let images = |pods: Vec<Value>| -> Vec<Value> {
        pods.iter().map(|pod| pod["spec"]["containers"][0]["image"].clone()).collect()
    };
    assert_eq!(images(admin.until(PODS, |_| true).await), ["a:2", "a:2"]);

    // Roll back in the same way as `kubectl rollout undo`.
    let number = |revision: &Value| revision["revision"].as_i64().unwrap();
    let mut revisions = admin.until(REVISIONS, |_| true).await;
    revisions.sort_by_key(number);
    assert_eq!(revisions.iter().map(number).collect::<Vec<_>>(), [1, 2]);
    let undo = "application/strategic-merge-patch+json";
    let back = admin.patch(&path, undo, &revisions[0]["data"]).await.expect(200);
    assert_eq!(back["spec"], before["spec"]);
    run_until(&admin, is_done).await;
    assert_eq!(images(admin.until(PODS, |_| true).await), ["a:1", "a:1"]);
    let again = admin.until(REVISIONS, |_| true).await;
    let of_first = again.iter().find(|r| r["metadata"]["uid"] == revisions[0]["metadata"]["uid"]);
    assert_eq!((again.len(), of_first.map(number)), (2, Some(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_are_deleted_according_to_the_retention_policy() {
    let h = Harness::with_controllers(&["statefulset", "garbage-collector"]).await;
    let admin = h.admin();
    let mut set = set(2);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenDeleted": "Delete", "whenScaled": "Delete"});
    admin.post(SETS, &set).await.expect(201);
    run_until(&admin, |status| status["readyReplicas"] == 2).await;
    let path = format!("{SETS}/web");
    admin.patch(&path, MERGE, &json!({"spec": {"replicas": 1}})).await.expect(200);
    run_until(&admin, |status| status["replicas"] == 1).await;
    // The claim's finalizer belongs to another controller, which the test simulates.
    let no_finalizers = json!({"metadata": {"finalizers": null}});
    let is_terminating = |claim: &Value| claim["metadata"]["deletionTimestamp"].is_string();
    let claims = admin.until(CLAIMS, |claims| claims.iter().any(is_terminating)).await;
    assert_eq!(claims.iter().map(is_terminating).collect::<Vec<_>>(), [false, true]);
    admin.patch(&format!("{CLAIMS}/data-web-1"), MERGE, &no_finalizers).await.expect(200);
    admin.delete(&path).await.expect(200);
    admin.until(CLAIMS, |claims| claims.iter().all(is_terminating)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_set_adopts_orphaned_pods() {
    let h = Harness::with_controllers(&["statefulset", "garbage-collector"]).await;
    let admin = h.admin();
    admin.post(SETS, &set(1)).await.expect(201);
    run_until(&admin, |status| status["readyReplicas"] == 1).await;
    let uid = admin.until(PODS, |_| true).await[0]["metadata"]["uid"].clone();
    admin.delete(&format!("{SETS}/web?propagationPolicy=Orphan")).await.expect(200);
    admin.until(SETS, |sets| sets.is_empty()).await;
    let new = admin.post(SETS, &set(1)).await.expect(201);
    until_status(&admin, |status| status["readyReplicas"] == 1).await;
    let pods = admin.until(PODS, |_| true).await;
    assert_eq!((pods.len(), &pods[0]["metadata"]["uid"]), (1, &uid));
    let owner = &new["metadata"]["uid"];
    assert_eq!(pods[0]["metadata"]["ownerReferences"][0]["uid"], *owner);
    let is_owned = |r: &Value| r["metadata"]["ownerReferences"][0]["uid"] == *owner;
    admin.until(REVISIONS, |revisions| revisions.len() == 1 && is_owned(&revisions[0])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_pod_is_reported_in_an_event() {
    let h = Harness::with_controllers(&["statefulset"]).await;
    let admin = h.admin();
    let mut set = set(1);
    set["metadata"]["name"] = "no.hostname".into();
    admin.post(SETS, &set).await.expect(201);
    let about = "create Pod no.hostname-0 in StatefulSet no.hostname failed error: ";
    let events = admin
        .until("/api/v1/namespaces/default/events", |events| {
            events.iter().any(|event| event["reason"] == "FailedCreate")
        })
        .await;
    let failed = events.iter().find(|event| event["reason"] == "FailedCreate").unwrap();
    assert!(failed["message"].as_str().unwrap().starts_with(about), "{failed}");
    assert_eq!(failed["type"], "Warning");
    let status = until_status(&admin, |status| status["observedGeneration"] == 1).await;
    assert_eq!(status["replicas"], 0);
}
