//! Watches from revisions that cannot be served. Once the request is parsed and authorized, the client gets 200 and one
//! ERROR event, as upstream, and must relist.

use crate::common::{Client, Harness, MAPS, config_map};
use http::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// A server that compacts its watch history immediately.
async fn without_history() -> Harness {
    Harness::with(|config| config.watch_history = Duration::from_millis(1)).await
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), future).await.expect("in time")
}

/// Returns a ConfigMap revision that is too old to watch from.
async fn expired_revision(admin: &Client) -> String {
    admin.post(MAPS, &config_map("busy")).await.expect(201);
    let list = admin.get(MAPS).await.expect(200);
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    let path = format!("{MAPS}?watch=1&resourceVersion={revision}");
    let change = async {
        for n in 0.. {
            let patch = json!({"data": {"n": n.to_string()}});
            let merge = "application/merge-patch+json";
            admin.patch(&format!("{MAPS}/busy"), merge, &patch).await.expect(200);
            let first = admin.watch(&path, "application/json").await.next().await.unwrap();
            if first["type"] == "ERROR" {
                break;
            }
        }
    };
    in_time(change).await;
    revision
}

/// The only event of a watch.
async fn only_event(admin: &Client, query: &str, accept: &str) -> Value {
    let mut events = admin.watch(&format!("{MAPS}?watch=1&{query}"), accept).await;
    let event = events.next().await.unwrap();
    assert_eq!(events.next().await, None, "the watch ends");
    assert_eq!(event["type"], "ERROR", "{event}");
    event["object"].clone()
}

#[tokio::test]
async fn an_expired_revision_is_reported_in_the_clients_encoding() {
    let h = without_history().await;
    let admin = h.admin();
    let revision = expired_revision(&admin).await;
    let from = format!("resourceVersion={revision}");
    for accept in [
        "application/json",
        "application/json;as=Table;v=v1;g=meta.k8s.io",
        "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    ] {
        let status = only_event(&admin, &from, accept).await;
        let fields = ["kind", "status", "reason", "code"].map(|field| &status[field]);
        assert_eq!(json!(fields), json!(["Status", "Failure", "Expired", 410]), "{accept}");
        let message = status["message"].as_str().unwrap();
        assert!(message.starts_with(&format!("too old resource version: {revision} (")));
    }

    let path = format!("{MAPS}?watch=1&{from}");
    let accept = [("accept", "application/vnd.kubernetes.protobuf;stream=watch")];
    let response = admin.send(Method::GET, &path, &accept, "").await;
    assert_eq!(response.status, 200);
    let length = u32::from_be_bytes(response.bytes[..4].try_into().unwrap());
    assert_eq!(length as usize, response.bytes.len() - 4, "one frame");
    let text = String::from_utf8_lossy(&response.bytes).into_owned();
    assert!(text.contains("ERROR") && text.contains("Expired"), "{text}");
    assert!(response.bytes.windows(4).any(|four| four == b"k8s\0"), "an enveloped Status");
    h.stop().await;
}

#[tokio::test]
async fn an_expired_revision_is_reported_over_a_websocket() {
    let h = without_history().await;
    let admin = h.admin();
    let path = format!("{MAPS}?watch=1&resourceVersion={}", expired_revision(&admin).await);
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    let response = admin.try_send(Method::GET, &path, &upgrade, "").await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains("\"code\":410") {
        let read = in_time(socket.read_buf(&mut text)).await.unwrap();
        assert!(read > 0, "{}", String::from_utf8_lossy(&text));
    }
    assert!(String::from_utf8_lossy(&text).contains("{\"type\":\"ERROR\""));
    h.stop().await;
}

#[tokio::test]
async fn watch_from_a_future_revision_fails_instead_of_hanging() {
    let h = Harness::start().await;
    let admin = h.admin();
    let future = "resourceVersion=999999999";
    // This cluster never issued this revision.
    assert_eq!(only_event(&admin, future, "*/*").await["code"], 410);
    let all = format!(
        "{future}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let status = only_event(&admin, &all, "*/*").await;
    assert_eq!(status["code"], 504);
    assert_eq!(status["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
    // Invalid options are rejected with an HTTP error.
    for (query, code) in [
        ("resourceVersion=abc", 400),
        ("resourceVersion=1&resourceVersionMatch=Exact", 422),
        ("sendInitialEvents=true&resourceVersion=1", 422),
    ] {
        assert_eq!(admin.get(&format!("{MAPS}?watch=1&{query}")).await.status, code, "{query}");
    }
    h.stop().await;
}
