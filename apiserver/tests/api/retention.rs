//! Lists, continue tokens and watches do not show expired revisions, or those of an earlier namespace.

use crate::common::{Client, Harness, soon};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use std::time::Duration;

const NAMESPACES: &str = "/api/v1/namespaces";
const SECRETS: &str = "/api/v1/namespaces/tenant/secrets";

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn revision_of(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

/// Creates the namespace, and creates and deletes a Secret. Returns the revision at which it existed.
async fn deleted_secret(admin: &Client) -> u64 {
    admin.post(NAMESPACES, &named("tenant")).await.expect(201);
    let revision = revision_of(&admin.post(SECRETS, &named("password")).await.expect(201));
    admin.delete(&format!("{SECRETS}/password")).await.expect(200);
    revision
}

fn exact(path: &str, revision: u64) -> String {
    format!("{path}?resourceVersion={revision}&resourceVersionMatch=Exact")
}

/// Reads at `revision` with an exact list, a forged continue token and a watch. Each result is an object name or a
/// status code.
async fn read_at(admin: &Client, revision: u64) -> [Value; 3] {
    let shown = |object: &Value| {
        if object["kind"] == "Status" {
            object["code"].clone()
        } else {
            object.pointer("/items/0").unwrap_or(object)["metadata"]["name"].clone()
        }
    };
    let since = jiff::Timestamp::now().as_second();
    let token = json!({"v": "meta.k8s.io/v1", "rv": revision, "start": "tenant/a", "since": since});
    let page = format!("{SECRETS}?continue={}", URL_SAFE_NO_PAD.encode(token.to_string()));
    let watch = format!("{SECRETS}?watch=1&resourceVersion={revision}");
    [
        shown(&admin.get(&exact(SECRETS, revision)).await.json()),
        shown(&admin.get(&page).await.json()),
        shown(&admin.watch(&watch, "*/*").await.next().await.unwrap()["object"]),
    ]
}

#[tokio::test]
async fn deleted_secret_expires_with_the_watch_history() {
    let h = Harness::with(|config| config.watch_history = Duration::from_millis(500)).await;
    let admin = h.admin();
    let revision = deleted_secret(&admin).await;
    soon(async {
        while read_at(&admin, revision).await != [410, 410, 410] {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    // The current revision never expires. The server's own writes may replace it between two requests.
    soon(async {
        loop {
            let current = revision_of(&admin.get(SECRETS).await.expect(200));
            if admin.get(&exact(SECRETS, current)).await.status == 200 {
                break;
            }
        }
    })
    .await;
    h.stop().await;
}

#[tokio::test]
async fn restart_keeps_recent_revisions_and_does_not_revive_expired_ones() {
    let h = Harness::start().await;
    let revision = deleted_secret(&h.admin()).await;
    let dir = h.stop().await;
    let restart = async || Harness::with(|config| config.data_dir = dir.path().into()).await;
    let h = restart().await;
    assert_eq!(read_at(&h.admin(), revision).await, ["password"; 3]);
    h.stop().await;

    // The same data a day later: the log still holds the Secret, and is replayed.
    let path = dir.path().join("server/revision-times.json");
    let mut file: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    for checkpoint in file["checkpoints"].as_array_mut().unwrap() {
        let seconds = &mut checkpoint["time"]["secs_since_epoch"];
        *seconds = (seconds.as_u64().unwrap() - 24 * 3600).into();
    }
    std::fs::write(&path, file.to_string()).unwrap();
    let h = restart().await;
    assert_eq!(read_at(&h.admin(), revision).await, [410; 3]);
    h.stop().await;
}

#[tokio::test]
async fn recreated_namespace_shows_nothing_of_its_predecessor() {
    let h = Harness::with_controllers(&["namespace"]).await;
    let admin = h.admin();
    let revision = deleted_secret(&admin).await;
    assert_eq!(read_at(&admin, revision).await, ["password"; 3]);
    admin.delete(&format!("{NAMESPACES}/tenant")).await.expect(200);
    admin.until(NAMESPACES, |all| all.iter().all(|ns| ns["metadata"]["name"] != "tenant")).await;
    let between = revision_of(&admin.get(SECRETS).await.expect(200));

    admin.post(NAMESPACES, &named("tenant")).await.expect(201);
    let new = revision_of(&admin.post(SECRETS, &named("new")).await.expect(201));
    assert_eq!(read_at(&admin, revision).await, [410; 3]);
    let selected =
        exact("/api/v1/secrets", revision) + "&fieldSelector=metadata.namespace%3Dtenant";
    admin.get(&selected).await.rejected(410, "Expired");
    // A watch that began before the namespace was created has missed nothing.
    assert_eq!(read_at(&admin, between).await, [json!(410), json!(410), json!("new")]);
    admin.delete(&format!("{SECRETS}/new")).await.expect(200);
    assert_eq!(read_at(&admin, new).await, ["new"; 3]);
    h.stop().await;
}
