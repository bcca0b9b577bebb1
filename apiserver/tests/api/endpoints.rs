//! Endpoints: generated for Services with a selector, and mirrored to EndpointSlices for the others.

use crate::common::{Client, Harness, PODS, pod};
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const MERGE: &str = "application/merge-patch+json";

fn service(name: &str, selector: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "labels": {"team": "x"}},
        "spec": {"selector": selector, "ports": [{"port": 80, "targetPort": 8080}]}})
}

fn endpoints(name: &str, ip: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name},
        "subsets": [{"addresses": [{"ip": ip}], "ports": [{"port": 9090}]}]})
}

/// Waits until the named Endpoints object satisfies `holds`, and returns it.
async fn until(admin: &Client, name: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let named = |all: &[Value]| all.iter().find(|o| o["metadata"]["name"] == name).cloned();
    let all = admin.until(ENDPOINTS, |all| named(all).is_some_and(|o| holds(&o))).await;
    named(&all).unwrap()
}

async fn until_gone(admin: &Client, name: &str) {
    admin.until(ENDPOINTS, |all| all.iter().all(|o| o["metadata"]["name"] != name)).await;
}

/// Waits until the slices that mirror the named Endpoints have these addresses.
async fn mirrored(admin: &Client, name: &str, addresses: &[&str]) {
    let of_name = |slice: &&Value| {
        let labels = &slice["metadata"]["labels"];
        labels["kubernetes.io/service-name"] == name
            && labels["endpointslice.kubernetes.io/managed-by"]
                == "endpointslicemirroring-controller.k8s.io"
    };
    let holds = |all: &[Value]| {
        let slices = all.iter().filter(of_name);
        let found: Vec<_> = slices.map(|s| s["endpoints"][0]["addresses"][0].clone()).collect();
        found == addresses
    };
    admin.until(SLICES, holds).await;
}

#[tokio::test]
async fn service_with_a_condition_without_a_time_is_reconciled_like_any_other() {
    let h = Harness::with_controllers(&["endpoints"]).await;
    let admin = h.admin();
    admin.post(SERVICES, &service("before", json!({"app": "web"}))).await.expect(201);
    until(&admin, "before", |_| true).await;
    let condition = json!({"type": "Probe", "status": "True", "reason": "R", "message": "m"});
    let status = json!({"status": {"conditions": [condition]}});
    let before = format!("{SERVICES}/before");
    admin.patch(&format!("{before}/status"), MERGE, &status).await.expect(200);
    admin.patch(&before, MERGE, &json!({"metadata": {"labels": {"team": "y"}}})).await.expect(200);
    until(&admin, "before", |endpoints| endpoints["metadata"]["labels"]["team"] == "y").await;
    admin.delete(&before).await.expect(200);
    admin.post(SERVICES, &service("after", json!({"app": "web"}))).await.expect(201);
    until(&admin, "after", |_| true).await;
    h.stop().await;
}

#[tokio::test]
async fn a_service_that_selects_pods_has_endpoints() {
    let h = Harness::with_controllers(&["endpoints"]).await;
    let admin = h.admin();
    admin.post(SERVICES, &service("web", json!({"app": "web"}))).await.expect(201);
    let empty = until(&admin, "web", |_| true).await;
    assert_eq!(empty["subsets"], Value::Null);
    let labels = json!({"team": "x", "endpoints.kubernetes.io/managed-by": "endpoint-controller"});
    assert_eq!(empty["metadata"]["labels"], labels);
    let created = admin.post(PODS, &pod("web")).await.expect(201);
    let serves = |ready: &str| {
        json!({"status": {"phase": "Running", "podIP": "10.42.0.5", "podIPs": [{"ip": "10.42.0.5"}],
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}})
    };
    let status = format!("{PODS}/web/status");
    admin.patch(&status, MERGE, &serves("True")).await.expect(200);
    let full = until(&admin, "web", |o| o["subsets"][0]["addresses"].is_array()).await;
    let target = json!({"kind": "Pod", "namespace": "default", "name": "web", "uid": created["metadata"]["uid"]});
    let subset = json!([{"addresses": [{"ip": "10.42.0.5", "targetRef": target}],
        "ports": [{"port": 8080, "protocol": "TCP"}]}]);
    assert_eq!(full["subsets"], subset);
    let trigger = "endpoints.kubernetes.io/last-change-trigger-time";
    assert_eq!(full["metadata"]["annotations"][trigger], "2026-01-01T00:00:00Z");
    admin.patch(&status, MERGE, &serves("False")).await.expect(200);
    until(&admin, "web", |o| o["subsets"][0]["notReadyAddresses"].is_array()).await;
    // A deleted Endpoints object is recreated.
    admin.delete(&format!("{ENDPOINTS}/web")).await.expect(200);
    until(&admin, "web", |o| o["metadata"]["uid"] != full["metadata"]["uid"]).await;
    // Endpoints without a Service are left alone.
    admin.post(ENDPOINTS, &endpoints("alone", "10.0.0.1")).await.expect(201);
    admin.delete(&format!("{SERVICES}/web")).await.expect(200);
    until_gone(&admin, "web").await;
    admin.get(&format!("{ENDPOINTS}/alone")).await.expect(200);
    h.stop().await;
}

#[tokio::test]
async fn manual_endpoints_are_mirrored() {
    let h = Harness::with_controllers(&["endpoints", "endpointslice-mirroring"]).await;
    let admin = h.admin();
    admin.post(SERVICES, &service("db", Value::Null)).await.expect(201);
    admin.post(ENDPOINTS, &endpoints("db", "10.0.0.1")).await.expect(201);
    mirrored(&admin, "db", &["10.0.0.1"]).await;
    let path = format!("{ENDPOINTS}/db");
    admin.patch(&path, MERGE, &endpoints("db", "10.0.0.2")).await.expect(200);
    mirrored(&admin, "db", &["10.0.0.2"]).await;
    let label = |value: &str| json!({"metadata": {"labels": {"endpointslice.kubernetes.io/skip-mirror": value}}});
    admin.patch(&path, MERGE, &label("true")).await.expect(200);
    mirrored(&admin, "db", &[]).await;
    admin.patch(&path, MERGE, &label("false")).await.expect(200);
    mirrored(&admin, "db", &["10.0.0.2"]).await;
    admin.delete(&path).await.expect(200);
    mirrored(&admin, "db", &[]).await;
    h.stop().await;
}
