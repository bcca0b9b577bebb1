//! The `metrics.k8s.io` API, served from the agents' metrics or by an installed metrics server.

use crate::common::kubelet::{fake_kubelet, with_pod};
use crate::common::{Client, Harness, PODS, node};
use http::{Method, Response};
use http_body_util::Full;
use serde_json::{Value, json};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

const GROUP: &str = "/apis/metrics.k8s.io/v1beta1";
const POD_METRICS: &str = "/apis/metrics.k8s.io/v1beta1/namespaces/default/pods";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/// A cluster whose node uses half a core and whose pod uses a quarter. The agent counts its scrapes, and its clock
/// advances ten seconds with each.
async fn cluster() -> (Harness, Arc<AtomicI64>) {
    let h = Harness::start().await;
    let scrapes = Arc::new(AtomicI64::new(0));
    let count = Arc::clone(&scrapes);
    let port = fake_kubelet(&h, "n1", move |request| {
        assert_eq!(request.uri().path(), "/metrics/resource");
        let time = (count.fetch_add(1, Ordering::SeqCst) + 1) * 10;
        let at = time * 1000;
        let node = time * 500;
        let container = time * 250;
        let names = r#"{container="c",namespace="default",pod="p"}"#;
        let text = format!(
            "node_cpu_usage_seconds_total {node}e-3 {at}\n\
             node_memory_working_set_bytes 3145728 {at}\n\
             container_cpu_usage_seconds_total{names} {container}e-3 {at}\n\
             container_memory_working_set_bytes{names} 1048576 {at}\n"
        );
        ready(Ok(Response::new(Full::from(text))))
    });
    with_pod(&h, port.await).await;
    // This node has no agent.
    h.admin().post("/api/v1/nodes", &node("n2")).await.expect(201);
    (h, scrapes)
}

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_scrapes() {
    let (h, scrapes) = cluster().await;
    let admin = h.admin();
    let [nodes, pods] = ["nodes", "pods"].map(|all| format!("{GROUP}/{all}"));
    let one = format!("{POD_METRICS}/p");
    assert_eq!(scrapes.load(Ordering::SeqCst), 0, "no scrape without a request");
    let (nodes, pods, one) = tokio::join!(admin.get(&nodes), admin.get(&pods), admin.get(&one));
    let nodes = nodes.expect(200);
    let pods = pods.expect(200);
    let one = one.expect(200);
    assert_eq!(scrapes.load(Ordering::SeqCst), 2, "a rate needs two samples");
    assert_eq!((names(&nodes), &nodes["kind"]), (vec!["n1"], &json!("NodeMetricsList")));
    let n1 = &nodes["items"][0];
    assert_eq!(n1["usage"], json!({"cpu": "500m", "memory": "3Mi"}));
    assert_eq!((&n1["window"], &n1["timestamp"]), (&json!("10s"), &json!("1970-01-01T00:00:20Z")));
    let usage = json!({"cpu": "250m", "memory": "1Mi"});
    assert_eq!(one["containers"], json!([{"name": "c", "usage": usage}]));
    assert_eq!(one["metadata"]["labels"], json!({"app": "p"}));
    assert_eq!(
        (names(&pods), &pods["items"][0]["metadata"]["namespace"]),
        (vec!["p"], &json!("default"))
    );
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_support_selectors_tables_and_protobuf() {
    let (h, _) = cluster().await;
    let admin = h.admin();
    for (query, expected) in [
        ("labelSelector=app%3Dp", vec!["p"]),
        ("labelSelector=app%3Dq", vec![]),
        ("fieldSelector=metadata.name%3Dp", vec!["p"]),
        ("fieldSelector=metadata.name%3Dq", vec![]),
    ] {
        let list = admin.get(&format!("{POD_METRICS}?{query}")).await.expect(200);
        assert_eq!(names(&list), expected, "{query}");
    }
    let elsewhere = admin.get(&format!("{GROUP}/namespaces/other/pods")).await.expect(200);
    assert!(names(&elsewhere).is_empty());
    let table = admin.send(Method::GET, POD_METRICS, &[("accept", TABLE)], "").await.expect(200);
    assert_eq!(table["rows"][0]["cells"], json!(["p", "250m", "1Mi", "10s"]));
    let protobuf = [("accept", "application/vnd.kubernetes.protobuf")];
    let list = admin.send(Method::GET, POD_METRICS, &protobuf, "").await;
    assert!(list.status == 200 && list.bytes.starts_with(b"k8s\0"), "{}", list.text());
    admin.get(&format!("{POD_METRICS}?watch=1")).await.rejected(405, "MethodNotAllowed");
    let missing =
        async |path: &str| admin.get(&format!("{GROUP}/{path}")).await.rejected(404, "NotFound");
    assert_eq!(missing("nodes/n2").await, "nodes.metrics.k8s.io \"n2\" not found");
    assert_eq!(missing("nodes/n3").await, "nodes \"n3\" not found");
    let pods = "namespaces/default/pods";
    assert_eq!(missing(&format!("{pods}/q")).await, "pods \"default/q\" not found");
    let mut waits = crate::common::pod("waits");
    waits["spec"]["nodeName"] = "n1".into();
    admin.post(PODS, &waits).await.expect(201);
    let message = missing(&format!("{pods}/waits")).await;
    assert_eq!(message, "pods.metrics.k8s.io \"default/waits\" not found");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_view_role_allows_reading_pod_metrics() {
    let (h, _) = cluster().await;
    let jane = h.user("jane", None);
    jane.get(POD_METRICS).await.rejected(403, "Forbidden");
    let rbac = "rbac.authorization.k8s.io";
    let binding = json!({"apiVersion": format!("{rbac}/v1"), "kind": "RoleBinding",
        "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "view"},
        "subjects": [{"apiGroup": rbac, "kind": "User", "name": "jane"}]});
    let bindings = format!("/apis/{rbac}/v1/namespaces/default/rolebindings");
    h.admin().post(&bindings, &binding).await.expect(201);
    assert_eq!(names(&jane.get(POD_METRICS).await.expect(200)), ["p"]);
    jane.get(&format!("{GROUP}/nodes")).await.rejected(403, "Forbidden");
    h.stop().await;
}

/// The versions of the group that discovery lists.
async fn versions(admin: &Client) -> Value {
    let groups = admin.get("/apis").await.expect(200);
    let mut groups = groups["groups"].as_array().unwrap().iter();
    groups.find(|group| group["name"] == "metrics.k8s.io").unwrap()["versions"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn installed_metrics_server_takes_precedence_over_the_built_in_api() {
    let h = Harness::start().await;
    let admin = h.admin();
    let own = versions(&admin).await;
    assert_eq!(own, json!([{"groupVersion": "metrics.k8s.io/v1beta1", "version": "v1beta1"}]));
    let list = admin.get(GROUP).await.expect(200);
    assert_eq!(
        (&list["resources"][1]["kind"], &list["resources"][1]["verbs"]),
        (&json!("PodMetrics"), &json!(["get", "list"]))
    );
    let service = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1beta1.metrics.k8s.io"},
        "spec": {"group": "metrics.k8s.io", "version": "v1beta1", "insecureSkipTLSVerify": true,
            "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"namespace": "kube-system", "name": "metrics-server"}}});
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    // The APIService name is unused, so installers need not take over an existing object.
    admin.post(services, &service).await.expect(201);
    let response = admin.get(&format!("{GROUP}/nodes")).await;
    assert_eq!((response.status.as_u16(), response.text().trim()), (503, "service unavailable"));
    assert_eq!(versions(&admin).await, own, "the version is listed once");
    admin.delete(&format!("{services}/v1beta1.metrics.k8s.io")).await.expect(200);
    assert!(names(&admin.get(&format!("{GROUP}/nodes")).await.expect(200)).is_empty());
    h.stop().await;
}
