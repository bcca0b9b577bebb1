//! DaemonSets. The tests simulate the kubelets and the scheduler, which has nothing to decide.

use crate::common::{Client, Harness, PODS, node};
use serde_json::{Value, json};

const SETS: &str = "/apis/apps/v1/namespaces/default/daemonsets";
const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
const NODES: &str = "/api/v1/nodes";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

fn daemon_set(max_surge: i32) -> Value {
    let labels = json!({"app": "agent"});
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"},
        "spec": {
            "selector": {"matchLabels": labels},
            "updateStrategy": {"rollingUpdate": {"maxSurge": max_surge, "maxUnavailable": 1 - max_surge}},
            "template": {"metadata": {"labels": labels},
                "spec": {"containers": [{"name": "c", "image": "a:1"}]}},
        },
    })
}

/// The node that a pod's affinity pins it to.
fn node_of(pod: &Value) -> &str {
    let term = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0";
    pod.pointer(&format!("{term}/matchFields/0/values/0")).and_then(Value::as_str).unwrap()
}

fn nodes_of(pods: &[Value]) -> Vec<&str> {
    let mut nodes: Vec<_> = pods.iter().map(node_of).collect();
    nodes.sort();
    nodes
}

/// Creates a node and removes the not-ready taint that the API server adds to new nodes.
async fn join(admin: &Client, name: &str) {
    admin.post(NODES, &node(name)).await.expect(201);
    let untainted = json!({"spec": {"taints": null}});
    let merge = "application/merge-patch+json";
    admin.patch(&format!("{NODES}/{name}"), merge, &untainted).await.expect(200);
}

async fn set_pod_status(admin: &Client, pod: &Value, phase: &str, ready: &str) {
    let path = format!("{PODS}/{}/status", pod["metadata"]["name"].as_str().unwrap());
    let status = json!({"status": {"phase": phase, "conditions": [
        {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
    let response = admin.patch(&path, STRATEGIC, &status).await;
    // The pod may have been deleted in the meantime.
    assert!(matches!(response.status.as_u16(), 200 | 404), "{}", response.text());
}

/// Marks pending pods ready until the DaemonSet's status satisfies `holds`.
async fn serve_until(admin: &Client, holds: impl Fn(&Value) -> bool) -> Value {
    let mut sets = admin.watch(&format!("{SETS}?watch=1&resourceVersion=0"), "*/*").await;
    let mut pods_change = admin.watch(&format!("{PODS}?watch=1&resourceVersion=0"), "*/*").await;
    loop {
        let pods = admin.get(PODS).await.expect(200);
        for pod in pods["items"].as_array().unwrap() {
            if pod["status"]["phase"] == "Pending" {
                set_pod_status(admin, pod, "Running", "True").await;
            }
        }
        let set = admin.get(&format!("{SETS}/agent")).await.expect(200);
        if holds(&set["status"]) {
            return set;
        }
        let event = tokio::select! {
            event = sets.next() => event,
            event = pods_change.next() => event,
        };
        event.expect("an event");
    }
}

fn all_updated(nodes: i64, generation: i64) -> impl Fn(&Value) -> bool {
    move |status| {
        status["observedGeneration"] == generation
            && status["updatedNumberScheduled"] == nodes
            && status["numberAvailable"] == nodes
    }
}

#[tokio::test]
async fn daemon_set_runs_one_pod_per_node() {
    let h = Harness::with_controllers(&["daemonset"]).await;
    let admin = h.admin();
    join(&admin, "n1").await;
    admin.post(SETS, &daemon_set(0)).await.expect(201);
    join(&admin, "n2").await;
    let pods = admin.until(PODS, |pods| pods.len() == 2).await;
    assert_eq!(nodes_of(&pods), ["n1", "n2"]);
    let set = serve_until(&admin, all_updated(2, 1)).await;
    assert_eq!(set["status"]["numberReady"], 2);
    assert_eq!(set["status"]["numberUnavailable"], Value::Null);
    // A failed pod is reported in an event and replaced.
    set_pod_status(&admin, &pods[0], "Failed", "False").await;
    let failed = pods[0]["metadata"]["uid"].clone();
    let replaced =
        |now: &[Value]| now.len() == 2 && now.iter().all(|pod| pod["metadata"]["uid"] != failed);
    let now = admin.until(PODS, replaced).await;
    assert_eq!(nodes_of(&now), ["n1", "n2"]);
    let names = |pods: &[Value]| -> Vec<Value> {
        pods.iter().map(|pod| pod["metadata"]["name"].clone()).collect()
    };
    assert!(!names(&now).contains(&pods[0]["metadata"]["name"]), "the replacement has a new name");
    let events = "/api/v1/namespaces/default/events";
    let reason = |events: &[Value]| events.iter().any(|e| e["reason"] == "FailedDaemonPod");
    admin.until(events, reason).await;
    // An unbound pod is deleted with its node.
    admin.delete(&format!("{NODES}/n1")).await.expect(200);
    let left = admin.until(PODS, |pods| pods.len() == 1).await;
    assert_eq!(nodes_of(&left), ["n2"]);
    h.stop().await;
}

#[tokio::test]
async fn new_template_is_rolled_out_and_rolled_back() {
    for max_surge in [0, 1] {
        let h = Harness::with_controllers(&["daemonset"]).await;
        let admin = h.admin();
        for name in ["n1", "n2", "n3"] {
            join(&admin, name).await;
        }
        admin.post(SETS, &daemon_set(max_surge)).await.expect(201);
        serve_until(&admin, all_updated(3, 1)).await;
        let image = json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "a:2"}]}}}});
        admin.patch(&format!("{SETS}/agent"), STRATEGIC, &image).await.expect(200);
        serve_until(&admin, all_updated(3, 2)).await;
        let of_image = |image: &'static str| {
            move |pods: &[Value]| {
                pods.len() == 3
                    && pods.iter().all(|pod| pod["spec"]["containers"][0]["image"] == image)
            }
        };
        admin.until(PODS, of_image("a:2")).await;
        let revisions = admin.until(REVISIONS, |all| all.len() == 2).await;
        let first = revisions.iter().find(|r| r["revision"] == 1).unwrap();
        admin.patch(&format!("{SETS}/agent"), STRATEGIC, &first["data"]).await.expect(200);
        serve_until(&admin, all_updated(3, 3)).await;
        let pods = admin.until(PODS, of_image("a:1")).await;
        let hash = &first["metadata"]["labels"]["controller-revision-hash"];
        assert_eq!(pods[0]["metadata"]["labels"]["controller-revision-hash"], *hash);
        let numbers = |all: &[Value]| {
            let mut numbers: Vec<_> = all.iter().map(|r| r["revision"].as_i64().unwrap()).collect();
            numbers.sort();
            numbers == [2, 3]
        };
        admin.until(REVISIONS, numbers).await;
        h.stop().await;
    }
}
