//! Tests of the whole overview.

use crate::testing::{self, MARKUP};
use serde_json::{Value, json};

fn node(name: &str, ready: &str) -> Value {
    json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2", "memory": "4Gi"},
        "conditions": [{"type": "Ready", "status": ready}]}})
}

fn pod(name: &str, node: &str) -> Value {
    json!({"metadata": {"namespace": "shop", "name": name},
        "spec": {"nodeName": node, "containers": [{"name": "c", "resources": {"requests": {"cpu": "250m"}}}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
}

fn evicted(name: &str, node: &str) -> Value {
    let mut pod = pod(name, node);
    pod["status"] = json!({"phase": "Failed", "reason": "Evicted", "message": name});
    pod
}

fn items(items: impl IntoIterator<Item = Value>) -> Value {
    json!({"items": Vec::from_iter(items)})
}

/// Renders the overview of a cluster that has these responses, and otherwise empty lists but no metrics.
async fn overview(url: &str, responses: Vec<(&'static str, Value)>) -> String {
    let page = testing::page(url, move |target| {
        let path = target.split('?').next().unwrap_or_default();
        match (responses.iter().find(|(known, _)| *known == path), path) {
            (Some((_, response)), _) => Some(response.clone()),
            (None, "/api") => Some(json!({"versions": []})),
            (None, "/apis") => Some(json!({"groups": []})),
            _ => target.contains("limit=500").then(|| items([])),
        }
    });
    testing::settled(&page, |page| super::view(page).body).await
}

#[track_caller]
fn assert_contains(html: &str, parts: &[&str]) {
    for part in parts {
        assert!(html.contains(part), "{part:?} is not in {html}");
    }
}

#[tokio::test]
async fn a_healthy_cluster_shows_its_load() {
    let metrics = json!({"metadata": {"name": "a"}, "usage": {"cpu": "1", "memory": "1Gi"}});
    let responses = vec![
        ("/api/v1/nodes", items([node("a", "True")])),
        ("/api/v1/pods", items([pod("web", "a"), pod("db", "a")])),
        ("/apis/metrics.k8s.io/v1beta1/nodes", items([metrics])),
    ];
    let cpu = "CPU: 1 core used, 500 mCPU requested, 2 cores allocatable";
    let parts = ["No problems found<", cpu, "50% ", "of 2 ready", r#"href="/apps/shop/pod/web""#];
    assert_contains(&overview("/", responses).await, &parts);
}

#[tokio::test]
async fn forbidden_pods_make_the_result_inconclusive_and_leave_the_nodes() {
    let forbidden = json!({"kind": "Status", "code": 403, "reason": "Forbidden", "message": "no"});
    let responses =
        vec![("/api/v1/nodes", items([node("a", "True")])), ("/api/v1/pods", forbidden)];
    let html = overview("/", responses).await;
    let parts = [
        "is inconclusive",
        "not permitted to list pods",
        "Access denied",
        "/objects/-/node/a",
        "no metrics API",
    ];
    assert_contains(&html, &parts);
    assert!(!html.contains("No problems found"), "{html}");
}

#[tokio::test]
async fn a_namespace_needs_no_access_to_nodes() {
    let forbidden = json!({"kind": "Status", "code": 403, "reason": "Forbidden", "message": "no"});
    let responses = vec![
        ("/api/v1/nodes", forbidden),
        ("/api/v1/namespaces/shop", json!({"metadata": {"name": "shop"}})),
        ("/api/v1/namespaces/shop/pods", items([evicted("web", "a"), evicted("waiting", "")])),
    ];
    let html = overview("/?ns=shop", responses).await;
    assert_contains(
        &html,
        &["the pod was evicted", "shop/web: Evicted", "Waiting for a node", "Access denied"],
    );
    assert!(!html.contains("Deleted"), "{html}");
}

#[tokio::test]
async fn a_large_cluster_shows_its_faults_first_in_bounded_markup() {
    let nodes = (0..40).map(|i| node(&format!("n{i}"), if i == 33 { "Unknown" } else { "True" }));
    let pods = (0..2400).map(|i| pod(&format!("web-6cf4bf754c-{i:05}"), &format!("n{}", i % 40)));
    let pods = pods.chain([evicted("zz", "n25")]);
    let html =
        overview("/", vec![("/api/v1/nodes", items(nodes)), ("/api/v1/pods", items(pods))]).await;
    let cards = html.split(r#"<article class="node-card"#).skip(1);
    let names = Vec::from_iter(cards.filter_map(|card| card.split('"').nth(2)));
    assert_eq!(names, ["n33", "n25", "n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"]);
    assert_contains(
        &html,
        &["its agent has stopped reporting", "shop/zz: Evicted", "+21 more", "1–12 of 40"],
    );
    assert!(html.len() < 120_000, "{} bytes", html.len());
}

#[tokio::test]
async fn untrusted_text_stays_text() {
    let mut pod = evicted(MARKUP, MARKUP);
    pod["metadata"]["namespace"] = MARKUP.into();
    pod["status"]["reason"] = MARKUP.into();
    let responses =
        vec![("/api/v1/nodes", items([node(MARKUP, "False")])), ("/api/v1/pods", items([pod]))];
    let html = overview("/", responses).await;
    assert_contains(&html, &["stopped or rejected the pod: &quot;'&gt;&lt;img", "pod-tiles"]);
    assert!(!html.contains("<img"), "{html}");
}
