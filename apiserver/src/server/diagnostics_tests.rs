//! Tests of the facts for `rkubectl why` that the API server handles: denials, verdicts and the paths below `pods/log`.

use crate::{ApiServer, ApiServerConfig, Identity};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use rkube_wire::diagnostics::{Denial, PodDiagnostics, Verdict};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tower::Service;

const POD: &str = "/api/v1/namespaces/default/pods/p";

/// A server with one unscheduled pod.
struct TestServer {
    api: Arc<ApiServer>,
    uid: String,
    _dir: tempfile::TempDir,
}

impl TestServer {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let api = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        let mut server = TestServer { api, uid: String::new(), _dir: dir };
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "image": "private"}]}});
        let created = server.admin(Method::POST, "/api/v1/namespaces/default/pods", pod, 201).await;
        server.uid = created["metadata"]["uid"].as_str().unwrap().to_owned();
        server
    }

    async fn send(
        &self,
        who: Identity,
        method: Method,
        path: &str,
        body: Value,
        code: u16,
    ) -> Value {
        let kind = match method {
            Method::PATCH => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let response = self.api.local(who).call(request.body(Full::new(bytes)).unwrap()).await;
        let (head, body) = response.unwrap().into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert_eq!(head.status, code, "{path}: {body:?}");
        serde_json::from_slice(&body).unwrap_or_default()
    }

    async fn admin(&self, method: Method, path: &str, body: Value, code: u16) -> Value {
        self.send(Identity::component("test"), method, path, body, code).await
    }

    /// Waits until the namespace's events satisfy a condition, and returns them sorted by message.
    async fn events(&self, is_ready: impl Fn(&Value) -> bool) -> Vec<Value> {
        let wait = async {
            loop {
                let path = "/api/v1/namespaces/default/events";
                let list = self.admin(Method::GET, path, Value::Null, 200).await;
                let mut events = list["items"].as_array().cloned().unwrap_or_default();
                if events.iter().any(&is_ready) {
                    events.sort_by_key(|event| event["message"].to_string());
                    return events;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), wait).await.unwrap()
    }
}

fn token_of_pod(uid: &str) -> Identity {
    let extra =
        |key, value: &str| (format!("authentication.kubernetes.io/{key}"), vec![value.into()]);
    Identity {
        extra: [extra("pod-name", "p"), extra("pod-uid", uid)].into(),
        ..Identity::new("system:serviceaccount:default:default", [])
    }
}

#[tokio::test]
async fn denied_requests_of_a_pod_become_events() {
    let s = TestServer::start().await;
    let get = async |uid: &str, path: &str| {
        s.send(token_of_pod(uid), Method::GET, path, Value::Null, 403).await
    };
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "delete", "resource": "nodes"}}});
    let reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    s.send(token_of_pod(&s.uid), Method::POST, reviews, review, 201).await;
    get("earlier-pod", "/api/v1/nodes").await;
    let scale = "/apis/apps/v1/namespaces/other/deployments/web/scale";
    for path in [scale, scale, "/metrics"] {
        get(&s.uid, path).await;
    }
    let messages = [
        r#"Service account "default" cannot get deployments.apps/scale "web" in the namespace "other""#,
        r#"Service account "default" cannot get path "/metrics""#,
    ];
    let events = s.events(|event| event["message"] == messages[1]).await;
    assert_eq!(Vec::from_iter(events.iter().map(|e| e["message"].as_str().unwrap())), messages);
    let annotations = serde_json::from_value(events[0]["metadata"]["annotations"].clone()).unwrap();
    assert_eq!(Denial::of(&annotations).unwrap().to_string(), messages[0]);
    assert_eq!(
        (&events[0]["involvedObject"]["uid"], &events[0]["count"]),
        (&json!(s.uid), &json!(1))
    );

    // A member that has not seen the denial updates the same event.
    s.api.core.denials.evict_expired(std::time::Instant::now() + Duration::from_secs(3600));
    get(&s.uid, scale).await;
    assert_eq!(s.events(|event| event["count"] == 2).await.len(), 2);
}

#[tokio::test]
async fn status_update_that_keeps_failing_becomes_an_event() {
    let s = TestServer::start().await;
    let key = || rkube_store::Key::new("pods", "default", "p");
    let earlier = std::time::Instant::now() - Duration::from_secs(10);
    s.api.core.status_failures.observe(key, Some(&rkube_api::ApiError::internal("")), earlier);
    let patch = json!({"status": {"hostIP": "10.0.0.1", "hostIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]}});
    s.admin(Method::PATCH, &format!("{POD}/status"), patch, 422).await;
    let events = s.events(|event| event["reason"] == "StatusUpdateFailed").await;
    assert_eq!(events[0]["involvedObject"]["uid"], s.uid);
    assert!(events[0]["message"].as_str().unwrap().contains("status.hostIPs"), "{events:?}");
}

#[tokio::test]
async fn verdict_is_written_with_the_status_and_removed_by_the_binding() {
    let s = TestServer::start().await;
    let patch = json!({"metadata": {"annotations": {Verdict::ANNOTATION: "{}"}}});
    let patched = s.admin(Method::PATCH, &format!("{POD}/status"), patch, 200).await;
    assert_eq!(patched["metadata"]["annotations"][Verdict::ANNOTATION], "{}");
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"}, "target": {"name": "n"}});
    s.admin(Method::POST, &format!("{POD}/binding"), binding, 201).await;
    let bound = s.admin(Method::GET, POD, Value::Null, 200).await;
    assert_eq!(bound["metadata"].get("annotations"), None);
}

#[tokio::test]
async fn paths_below_the_log_reveal_only_container_names() {
    let s = TestServer::start().await;
    let names = s.admin(Method::GET, &format!("{POD}/log/containers"), Value::Null, 200).await;
    assert_eq!(names["spec"]["containers"], json!([{"name": "c"}]));
    let unbound =
        s.admin(Method::GET, &PodDiagnostics::path("default", "p"), Value::Null, 400).await;
    assert_eq!(unbound["message"], "pod p does not have a host assigned");
}
