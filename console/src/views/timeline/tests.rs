//! Tests of the whole view, against an API server that is a function.

use super::view;
use crate::page::Page;
use crate::testing::{MARKUP, page, settled};
use jiff::{SignedDuration, Timestamp};
use maud::Html;
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::Duration;

fn body(page: &Page) -> Html {
    view(page).body
}

fn ago(seconds: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_secs(seconds)
}

fn pod(name: &str, owner: &str, phase: &str) -> Value {
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": owner, "controller": true});
    let metadata = json!({
        "name": name, "namespace": "shop", "uid": name, "creationTimestamp": ago(600), "ownerReferences": [owner],
    });
    json!({"metadata": metadata, "status": {"phase": phase}})
}

fn warning(pod: &str, text: &str) -> Value {
    json!({
        "metadata": {"name": pod, "namespace": "shop"}, "lastTimestamp": ago(30), "type": "Warning",
        "involvedObject": {"kind": "Pod", "name": pod, "namespace": "shop"}, "reason": text, "message": text,
    })
}

fn change(revision: u64, operation: &str, resource: &str, text: &str) -> Value {
    json!({
        "revision": revision, "time": ago(60), "origin": "User", "operation": operation,
        "author": {"user": text, "client": text},
        "object": {"resource": resource, "kind": text, "namespace": "shop", "name": text, "uid": text},
        "diff": {"fields": [{"path": text, "old": text, "new": text}]},
        "effects": [{"kind": text, "resource": text, "created": 1}],
    })
}

/// Responds with these pods, events and history.
fn cluster(pods: Vec<Value>, events: Vec<Value>, history: Value) -> impl Fn(&str) -> Option<Value> {
    move |path| match path {
        _ if path.contains("?revision=") => Some(json!({"before": pod("gone", "web", "Running")})),
        _ if path.starts_with("/rkube/") => Some(history.clone()),
        _ if path.contains("/pods?") => Some(json!({"items": pods})),
        _ => Some(json!({"items": events})),
    }
}

#[tokio::test]
async fn untrusted_strings_stay_text() {
    let history = json!({
        "changes": [change(5, "Update", "configmaps", MARKUP)],
        "gaps": [{"from": ago(200), "to": ago(100), "reason": MARKUP}],
        "member": MARKUP, "retainedSince": ago(900), "startReason": MARKUP,
    });
    let server =
        cluster(vec![pod(MARKUP, MARKUP, "Running")], vec![warning(MARKUP, MARKUP)], history);
    let html = settled(&page("/timeline?q=%3Cimg", server), body).await;
    assert!(!html.contains("<img"), "{html}");
    for part in
        ["entry change", "entry event", "lane pod", "Gap in the history", "starts here", "Undo"]
    {
        assert!(html.contains(part), "{part}: {html}");
    }
}

#[tokio::test]
async fn events_and_pods_remain_without_the_history() {
    let denial = json!({"kind": "Status", "code": 403, "message": "alice lacks the verb"});
    let server = cluster(vec![pod("a", "web", "Pending")], vec![warning("a", "BackOff")], denial);
    let html = settled(&page("/timeline?ns=shop", server), body).await;
    for part in
        ["Without the history", "alice lacks the verb", "BackOff", r#"aria-label="Pending""#]
    {
        assert!(html.contains(part), "{part}: {html}");
    }
}

#[tokio::test]
async fn timeline_of_an_object_has_only_its_pods_and_their_events() {
    let pods = vec![pod("ours", "web", "Running"), pod("theirs", "db", "Running")];
    let events = vec![warning("ours", "OurEvent"), warning("theirs", "TheirEvent")];
    let page = page("/timeline?object=shop/daemonset/web", cluster(pods, events, json!({})));
    let html = settled(&page, body).await;
    assert!(html.contains("OurEvent") && !html.to_lowercase().contains("their"), "{html}");
}

#[tokio::test]
async fn object_in_the_url_cannot_select_another_endpoint() {
    for object in ["shop/pod/web/proxy", "shop/pod/..", "shop/pod/a%252Fb", "-/pod/web", "web"] {
        let page = page(&format!("/timeline?object={object}"), |_| None);
        assert!(settled(&page, body).await.contains("invalid object"), "{object}");
    }
}

#[tokio::test]
async fn chart_of_many_pods_is_bounded_and_keeps_the_unhealthy_one() {
    let pods = (0..2000).map(|i| pod(&format!("p{i}"), &format!("w{}", i % 40), "Running"));
    let pods = pods.chain([pod("stuck", "w9", "Pending")]).collect();
    let html = settled(&page("/timeline", cluster(pods, Vec::new(), json!({}))), body).await;
    assert_eq!(html.matches("lane pod").count(), 30);
    assert!(html.contains("30 of 2001 pods") && html.contains(">stuck<"), "{html}");
}

#[tokio::test]
async fn idle_history_is_polled_only_for_new_writes_and_has_deleted_pods() {
    let history = json!({"changes": [change(5, "Delete", "pods", "gone")]});
    let server = cluster(Vec::new(), Vec::new(), history);
    let (sender, requests) = mpsc::channel();
    let page = page("/timeline?ns=shop", move |path| {
        sender.send(path.to_owned()).unwrap();
        server(path)
    });
    let mut paths = Vec::new();
    let count = |paths: &[String], part: &str| paths.iter().filter(|p| p.contains(part)).count();
    let polling = async {
        while count(&paths, "unfold=true") < 3 {
            body(&page);
            page.sources.changed().await;
            paths.extend(requests.try_iter());
        }
        body(&page).into_string()
    };
    let polling = tokio::time::timeout(Duration::from_secs(60), polling);
    let html = tokio::task::LocalSet::new().run_until(polling).await.unwrap();
    assert!(html.contains("lane pod deleted"), "{html}");
    assert!(!html.contains("Undo"), "the pod had a controller: {html}");
    assert_eq!((count(&paths, "limit=200"), count(&paths, "?revision=5")), (1, 1), "{paths:?}");
}
