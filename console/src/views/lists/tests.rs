//! Tests of whole lists.

use super::*;
use crate::testing::{self, MARKUP, settled};
use rkube_api::uri::escape;
use serde_json::{Value, json};

fn table(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Value {
    let column =
        |name| json!({"name": name, "description": name, "priority": i32::from(name == "Node")});
    let row = |cells: Vec<String>| {
        let metadata = json!({"name": cells[0], "namespace": "a"});
        json!({"object": {"metadata": metadata}, "cells": cells})
    };
    let columns = Vec::from_iter(columns.iter().copied().map(column));
    json!({"columnDefinitions": columns, "rows": Vec::from_iter(rows.into_iter().map(row))})
}

async fn render(url: &str, response: Value) -> String {
    let page = testing::page(url, move |_| Some(response.clone()));
    settled(&page, |page| crate::views::render(page).body).await
}

fn names(html: &str) -> Vec<&str> {
    html.split("<tr data-key=\"a/").skip(1).filter_map(|row| row.split('"').next()).collect()
}

#[tokio::test]
async fn url_selects_the_rows_and_their_order() {
    let row = |n: usize| {
        let status = if n.is_multiple_of(100) { "Pending" } else { "Running" };
        vec![format!("p{n:03}"), status.into(), (n % 101).to_string(), format!("node-{n}")]
    };
    let pods = table(&["Name", "Status", "Restarts", "Node"], (0..203).map(row));
    for (query, expected) in [
        ("page=3", &["p200", "p201", "p202"][..]),
        ("status=Pending&sort=-restarts", &["p100", "p200", "p000"]),
        ("filter=PEND+p1", &["p100"]),
        ("filter=node-202", &[]),
        ("filter=node-202&wide=1", &["p202"]),
        ("sort=-name&page=99", &["p002", "p001", "p000"]),
    ] {
        let html = render(&format!("/resources/pods?{query}"), pods.clone()).await;
        assert_eq!(names(&html), expected, "{query}");
    }
}

#[tokio::test]
async fn markup_in_a_table_stays_text() {
    let columns =
        ["Name", "Type", "Object", "Ready", "Restarts", "Node", "Last Seen", "Message", MARKUP];
    let events = table(&columns, [vec![format!("{MARKUP}/{MARKUP}"); columns.len()]]);
    let url = format!("/resources/events?wide=1&filter={0}&sort={0}", escape(MARKUP));
    let html = render(&url, events).await;
    assert!(names(&html).len() == 1 && !html.contains("<img"), "{html}");
}

#[tokio::test]
async fn objects_without_a_table_have_a_name_and_an_age() {
    let metadata =
        json!({"name": "x", "namespace": "a", "creationTimestamp": "2026-01-01T00:00:00Z"});
    let html = render("/resources/pods?ns=a", json!({"items": [{"metadata": metadata}]})).await;
    assert!(
        html.contains("/objects/a/pods/x?ns=a") && html.contains("2026-01-01T00:00:00Z"),
        "{html}"
    );
}

#[tokio::test]
async fn denied_list_of_all_namespaces_suggests_one() {
    let denied = json!({"kind": "Status", "code": 403, "reason": "Forbidden", "message": "no"});
    let hint = "href=\"/resources/pods?ns=default\"";
    assert!(render("/resources/pods", denied.clone()).await.contains(hint));
    assert!(!render("/resources/pods?ns=a", denied).await.contains(hint));
}

#[tokio::test]
async fn invalid_selector_is_reported() {
    let html = render("/resources/pods?selector=a+in", json!({})).await;
    assert!(html.contains("Invalid label selector"), "{html}");
}

#[test]
fn titles_have_the_capitals_of_the_kind() {
    for (kind, plural, title) in [
        ("NetworkPolicy", "networkpolicies", "NetworkPolicies"),
        ("Endpoints", "endpoints", "Endpoints"),
        ("PodMetrics", "pods", "PodMetrics"),
    ] {
        let resource =
            ApiResource { kind: kind.into(), plural: plural.into(), ..Default::default() };
        assert_eq!(plural_title(&resource), title);
    }
}
