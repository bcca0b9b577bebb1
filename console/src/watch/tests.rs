//! Sources against an API server that responds from a script.

use crate::page::Page;
use crate::source::Loaded;
use crate::testing::page_with_client;
use http::{Request, Response};
use kube::client::Body;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::LocalSet;

/// A part of the expected request, and the lines of the response. Without lines, the connection fails.
type Step = (&'static str, Vec<Value>);

/// After the script, requests get no response.
fn page(script: Vec<Step>) -> Page {
    let script = Arc::new(Mutex::new(VecDeque::from(script)));
    let send = move |request: Request<Body>| {
        let step = script.lock().unwrap().pop_front();
        async move {
            let Some((expected, lines)) = step else { return std::future::pending().await };
            assert!(
                request.uri().to_string().contains(expected),
                "{} lacks {expected}",
                request.uri()
            );
            let first = lines.first().ok_or(std::io::Error::other("connection refused"))?;
            let response = Response::builder().status(first["code"].as_u64().unwrap_or(200) as u16);
            let body = String::from_iter(lines.iter().map(|line| format!("{line}\n")));
            response.body(Body::from(body.into_bytes())).map_err(std::io::Error::other)
        }
    };
    page_with_client("/", kube::Client::new(tower::service_fn(send), "default"))
}

fn pod(name: &str, revision: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": revision}})
}

fn list(items: &[Value], revision: &str, next: &str) -> Vec<Value> {
    vec![json!({"metadata": {"resourceVersion": revision, "continue": next}, "items": items})]
}

fn event(kind: &str, object: Value) -> Value {
    json!({"type": kind, "object": object})
}

fn status(code: u16) -> Value {
    json!({"kind": "Status", "code": code, "message": "rejected"})
}

/// Waits for each expected state of a source in turn.
async fn expect_states(page: &Page, read: impl Fn() -> Loaded<String>, expected: &[&str]) {
    let state = || match read() {
        Ok(value) if page.sources.is_disconnected() => format!("{value} (disconnected)"),
        Ok(value) => value.to_string(),
        Err(missing) => missing.error().map_or("loading".into(), |error| error.unprefixed()),
    };
    let waiting = async {
        for wanted in expected {
            while state() != *wanted {
                let change = tokio::time::timeout(Duration::from_secs(60), page.sources.changed());
                change.await.unwrap_or_else(|_| panic!("expected {wanted:?}, found {:?}", state()));
            }
        }
    };
    LocalSet::new().run_until(waiting).await;
}

fn names(page: &Page) -> Loaded<String> {
    let pods = page
        .watch("/api/v1/pods", |pod: Value| pod["metadata"]["name"].as_str().map(str::to_owned))?;
    Ok(Vec::from_iter(pods.iter().cloned()).join(" ").into())
}

#[tokio::test]
async fn collection_follows_pages_events_and_an_expired_revision() {
    let page = page(vec![
        ("pods?limit=", list(&[pod("a", "1")], "5", "x y")),
        ("continue=x%20y", list(&[pod("b", "2")], "5", "")),
        (
            "resourceVersion=5",
            vec![event("DELETED", pod("a", "6")), event("BOOKMARK", pod("", "9"))],
        ),
        ("resourceVersion=9", vec![event("ERROR", status(410))]),
        ("pods?limit=", list(&[pod("c", "10")], "10", "")),
    ]);
    expect_states(&page, || names(&page), &["loading", "b", "c"]).await;
}

#[tokio::test]
async fn data_stays_while_the_server_is_unreachable_but_not_after_a_denial() {
    let page = page(vec![
        ("limit=", list(&[pod("a", "1")], "1", "")),
        ("watch=true", vec![]),
        ("limit=", vec![status(403)]),
        ("limit=", list(&[pod("b", "2")], "2", "")),
    ]);
    expect_states(&page, || names(&page), &["a (disconnected)", "rejected", "b"]).await;
}

#[tokio::test]
async fn object_is_watched_from_the_revision_of_a_list_or_else_polled() {
    let watched = vec![
        ("fieldSelector=metadata.name%3Da", list(&[pod("a", "1")], "7", "")),
        ("resourceVersion=7", vec![event("BOOKMARK", pod("", "8"))]),
        (
            "resourceVersion=8",
            vec![event("DELETED", pod("a", "9")), event("ADDED", pod("other", "10"))],
        ),
    ];
    let polled =
        vec![("fieldSelector=", vec![status(403)]), ("pods/a", vec![json!({"kind": "Pod"})])];
    for (script, expected) in [(watched, &["\"Pod\"", "none"][..]), (polled, &["\"Pod\""])] {
        let page = page(script);
        let kind = || {
            let object = page.object(&page.resource("pods")?, "default", "a")?;
            Ok(object.as_ref().as_ref().map_or("none".into(), |pod| pod["kind"].to_string()).into())
        };
        expect_states(&page, kind, expected).await;
    }
}

#[tokio::test]
async fn source_stops_when_a_render_does_not_read_it() {
    let page = page(Vec::new());
    let stopping = async {
        let (held, released) = tokio::sync::oneshot::channel::<()>();
        let _ = page.source::<()>("key", async move |_| {
            let _held = &held;
            std::future::pending().await
        });
        page.sources.stop_unused();
        assert!(page.sources.is_loading());
        page.sources.stop_unused();
        released.await.unwrap_err();
    };
    LocalSet::new().run_until(stopping).await;
}

#[tokio::test]
async fn table_shows_its_first_page_early_and_follows_new_columns() {
    let table = |column: &str, name: &str, next: &str| {
        json!({
            "kind": "Table", "apiVersion": "meta.k8s.io/v1",
            "metadata": {"resourceVersion": "1", "continue": next},
            "columnDefinitions": [{"name": column}], "rows": [{"object": pod(name, "1")}],
        })
    };
    let changed = vec![
        ("limit=", vec![table("Old", "a", "x")]),
        ("continue=x", vec![table("Old", "b", "")]),
        ("watch=true", vec![event("ADDED", table("New", "c", ""))]),
        ("limit=", vec![table("New", "c", "")]),
    ];
    let incomplete = changed[..1].to_vec();
    for (script, expected) in
        [(incomplete, &["1 Old, partial"][..]), (changed, &["2 Old", "1 New"])]
    {
        let page = page(script);
        let state = || {
            let rows = page.table("/api/v1/pods", |_: Value| Some(()))?;
            let partial = if rows.is_partial { ", partial" } else { "" };
            Ok(format!("{} {}{partial}", rows.items.len(), rows.columns[0].name).into())
        };
        expect_states(&page, state, expected).await;
    }
}
