//! Tests that every kind can be created, read, listed, watched, patched, printed and deleted.

use crate::server::local::LocalService;
use crate::{ApiServer, ApiServerConfig, Identity};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use rkube_api::meta::split_api_version;
use rkube_api::registry::Kind;
use serde_json::{Value, json};
use std::sync::Arc;
use tower::Service;

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const MERGE: &str = "application/merge-patch+json";

/// The groups whose objects take effect as soon as they are created.
const TESTED_ELSEWHERE: [&str; 4] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "certificates.k8s.io",
];

struct TestServer {
    api: Arc<ApiServer>,
    _dir: tempfile::TempDir,
}

impl TestServer {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let api = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        TestServer { api, _dir: dir }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        (name, value): (&str, &str),
        body: &Value,
    ) -> (u16, Value) {
        let (head, text) = self.send_raw(method, path, (name, value), body).await;
        (head.status.as_u16(), serde_json::from_str(&text).unwrap_or(Value::Null))
    }

    /// Sends a request and returns the response's head and text.
    async fn send_raw(
        &self,
        method: Method,
        path: &str,
        (name, value): (&str, &str),
        body: &Value,
    ) -> (http::response::Parts, String) {
        let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(name, value)
            .body(Full::new(bytes))
            .unwrap();
        let mut service: LocalService = self.api.local(Identity::component("test"));
        let (head, body) = service.call(request).await.unwrap().into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (head, String::from_utf8(bytes.into()).unwrap())
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        self.send(Method::GET, path, ("accept", "application/json"), &Value::Null).await
    }

    async fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        self.send(Method::POST, path, ("content-type", "application/json"), body).await
    }

    async fn patch(&self, path: &str, body: &Value) -> (u16, Value) {
        self.send(Method::PATCH, path, ("content-type", MERGE), body).await
    }

    /// Watches `path` and returns the event with the given revision. Other events are skipped, because the leader may
    /// write to the object too.
    async fn event_of(&self, path: &str, revision: &Value) -> Value {
        let request = Request::builder().uri(path).body(Full::new(Bytes::new())).unwrap();
        let mut service = self.api.local(Identity::component("test"));
        let mut body = service.call(request).await.unwrap().into_body();
        loop {
            let bytes = body.frame().await.unwrap().unwrap().into_data().unwrap();
            let events = bytes.split(|b| *b == b'\n').filter(|line| !line.is_empty());
            let mut events = events.map(|line| serde_json::from_slice::<Value>(line).unwrap());
            let brings = |e: &Value| e["object"]["metadata"]["resourceVersion"] == *revision;
            if let Some(event) = events.find(brings) {
                return event;
            }
        }
    }
}

/// Returns a small sample object of each kind whose defaults are known, and of some others.
fn samples() -> Vec<Value> {
    let known = include_str!("../../../api/src/registry/testdata/defaults.json");
    let known: Vec<Value> = serde_json::from_str(known).unwrap();
    let mut all: Vec<Value> = known.into_iter().map(|pair| pair["sent"].clone()).collect();
    let more = include_str!("../../../api/src/registry/testdata/samples.json");
    all.extend(serde_json::from_str::<Vec<Value>>(more).unwrap());
    all
}

fn collection(kind: &Kind) -> String {
    let root = match kind.group.as_str() {
        "" => format!("/api/{}", kind.version),
        group => format!("/apis/{group}/{}", kind.version),
    };
    let namespace = if kind.namespaced { "/namespaces/default" } else { "" };
    format!("{root}{namespace}/{}", kind.plural)
}

#[tokio::test]
async fn every_kind_supports_the_standard_verbs() {
    let host = TestServer::start().await;
    let samples = samples();
    let can_be_made = |kind: &&Arc<Kind>| kind.verbs.iter().any(|verb| verb == "create");
    for kind in host.api.core.registry.kinds.iter().filter(can_be_made) {
        let of_kind = |sample: &&Value| {
            let (group, version) = split_api_version(sample["apiVersion"].as_str().unwrap());
            (group, version) == (&kind.group, &kind.version) && sample["kind"] == *kind.kind
        };
        let Some(sample) = samples.iter().find(of_kind) else {
            let elsewhere = TESTED_ELSEWHERE.contains(&kind.group.as_str());
            assert!(elsewhere, "api/src/registry/testdata/samples.json has no {}", kind.kind);
            continue;
        };
        let mut object = sample.clone();
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        if kind.namespaced {
            object["metadata"]["namespace"] = "default".into();
        }
        check_verbs(&host, kind, &name, &object).await;
    }
}

async fn check_verbs(host: &TestServer, kind: &Kind, name: &str, object: &Value) {
    let all = collection(kind);
    let one = format!("{all}/{name}");
    let what = &kind.plural;
    let (code, made) = host.post(&all, object).await;
    assert_eq!(code, 201, "{what}: {made}");
    assert_eq!(host.get(&one).await, (200, made.clone()), "{what}");
    let (code, list) = host.get(&all).await;
    assert_eq!((code, &list["kind"]), (200, &json!(format!("{}List", kind.kind))), "{what}");
    let (code, patched) =
        host.patch(&one, &json!({"metadata": {"labels": {"new": "label"}}})).await;
    assert_eq!((code, &patched["metadata"]["labels"]["new"]), (200, &json!("label")), "{patched}");
    let generation = |o: &Value| o["metadata"]["generation"].clone();
    assert_eq!(generation(&patched), generation(&made), "{what}: a label is no change of the spec");
    let since = made["metadata"]["resourceVersion"].as_str().unwrap();
    let watch =
        format!("{all}?watch=1&resourceVersion={since}&fieldSelector=metadata.name%3D{name}");
    let event = host.event_of(&watch, &patched["metadata"]["resourceVersion"]).await;
    assert_eq!((&event["type"], &event["object"]), (&json!("MODIFIED"), &patched), "{what}");
    let (_, table) = host.send(Method::GET, &all, ("accept", TABLE), &Value::Null).await;
    let columns = table["columnDefinitions"].as_array().unwrap().len();
    assert_eq!(columns, kind.columns.len(), "{what}");
    let rows = table["rows"].as_array().unwrap();
    let row = rows.iter().find(|r| r["object"]["metadata"]["name"] == name);
    let cells = row.unwrap_or_else(|| panic!("no row of {what}"))["cells"].as_array().unwrap();
    assert_eq!(cells.len(), columns, "{what}");
    let apply = format!("{one}?fieldManager=other&force=true");
    let mut config = object.clone();
    config["metadata"]["labels"] = json!({"applied": "label"});
    // The sample's UID differs from that of the created object.
    config["metadata"].as_object_mut().unwrap().remove("uid");
    let apply_type = ("content-type", "application/apply-patch+yaml");
    let (code, applied) = host.send(Method::PATCH, &apply, apply_type, &config).await;
    assert_eq!(
        (code, &applied["metadata"]["labels"]["applied"]),
        (200, &json!("label")),
        "{applied}"
    );
    assert_eq!(applied["spec"], patched["spec"], "{what}: applying what is there changes nothing");
    let (_, patched) = host.get(&one).await;
    if kind.has_status && kind.subresource("status").is_some() {
        let (code, fetched) = host.get(&format!("{one}/status")).await;
        assert_eq!((code, fetched), (200, patched), "{what}/status");
    }
    let body = json!({"propagationPolicy": "Background"});
    let json_type = ("content-type", "application/json");
    let (code, gone) = host.send(Method::DELETE, &one, json_type, &body).await;
    assert_eq!(code, 200, "{what}: {gone}");
}

#[tokio::test]
async fn autoscaler_v1_and_v2_serve_the_same_object() {
    let host = TestServer::start().await;
    let path =
        |v: &str| format!("/apis/autoscaling/{v}/namespaces/default/horizontalpodautoscalers");
    let new = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "x"}, "spec": {"maxReplicas": 3,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    assert_eq!(host.post(&path("v2"), &new).await.0, 201);
    let one = format!("{}/x", path("v1"));
    let (_, old) = host.get(&one).await;
    assert_eq!(old["apiVersion"], "autoscaling/v1");
    assert_eq!(old["spec"]["targetCPUUtilizationPercentage"], 80);
    let change = json!({"spec": {"targetCPUUtilizationPercentage": 50}});
    assert_eq!(host.patch(&one, &change).await.0, 200);
    let (_, new) = host.get(&format!("{}/x", path("v2"))).await;
    assert_eq!(new["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 50);
    let (_, group) = host.get("/apis/autoscaling").await;
    assert_eq!(group["preferredVersion"]["version"], "v2");
}

#[tokio::test]
async fn job_pod_template_has_the_generated_job_name_and_uid() {
    let host = TestServer::start().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": "j-"},
        "spec": {"template": {"spec": {"restartPolicy": "Never",
            "containers": [{"name": "c", "image": "a:1"}]}}}});
    let (code, made) = host.post(jobs, &job).await;
    assert_eq!(code, 201, "{made}");
    let labels = &made["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels["batch.kubernetes.io/job-name"], made["metadata"]["name"]);
    assert_eq!(labels["batch.kubernetes.io/controller-uid"], made["metadata"]["uid"]);
    // Without a propagation policy, a Job's pods are orphaned.
    let one = format!("{jobs}/{}", made["metadata"]["name"].as_str().unwrap());
    let none = ("content-type", "application/json");
    let (_, terminating) = host.send(Method::DELETE, &one, none, &json!({})).await;
    assert_eq!(terminating["metadata"]["finalizers"], json!(["orphan"]), "{terminating}");
}

#[tokio::test]
async fn resize_and_ephemeral_containers_subresources_update_the_pod() {
    let host = TestServer::start().await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "containers": [{"name": "c", "image": "a:1", "resources": {"requests": {"cpu": "1"}}}]}});
    assert_eq!(host.post(pods, &pod).await.0, 201);
    let cpu = json!({"spec": {"containers": [{"name": "c", "image": "a:2",
        "resources": {"requests": {"cpu": "2"}}}]}});
    assert_eq!(host.patch(&format!("{pods}/p"), &cpu).await.0, 422);
    let (code, resized) = host.patch(&format!("{pods}/p/resize"), &cpu).await;
    assert_eq!(code, 200, "{resized}");
    let container = &resized["spec"]["containers"][0];
    assert_eq!(
        (&container["resources"]["requests"]["cpu"], &container["image"]),
        (&json!("2"), &json!("a:1"))
    );
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "b:1"}]}});
    let (code, pod) = host.patch(&format!("{pods}/p/ephemeralcontainers"), &debug).await;
    assert_eq!((code, &pod["spec"]["ephemeralContainers"][0]["name"]), (200, &json!("d")), "{pod}");
}

#[tokio::test]
async fn creating_an_unimplemented_kind_returns_a_warning() {
    let host = TestServer::start().await;
    let claim = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": "c"}, "spec": {}});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    let rule = json!({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceTaintRule",
        "metadata": {"name": "r"}, "spec": {"taint": {"key": "k", "effect": "NoExecute"}}});
    for (scope, plural, object, warns) in [
        ("/apis/resource.k8s.io/v1", "devicetaintrules", &rule, true),
        ("/apis/resource.k8s.io/v1/namespaces/default", "resourceclaims", &claim, false),
        ("/api/v1/namespaces/default", "configmaps", &map, false),
    ] {
        let path = format!("{scope}/{plural}");
        let json_type = ("content-type", "application/json");
        let (head, text) = host.send_raw(Method::POST, &path, json_type, object).await;
        assert_eq!(head.status, 201, "{text}");
        let warning = head.headers.get("warning").map(|v| v.to_str().unwrap().to_owned());
        assert_eq!(warning.is_some_and(|w| w.contains("but nothing will")), warns, "{plural}");
    }
}

#[tokio::test]
async fn admin_access_to_devices_needs_a_label_on_the_namespace() {
    let host = TestServer::start().await;
    let scope = "/apis/resource.k8s.io/v1/namespaces/default";
    let label = async |value: &str| {
        let patch = json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": value}}});
        assert_eq!(host.patch("/api/v1/namespaces/default", &patch).await.0, 200);
    };
    let exactly = json!({"deviceClassName": "gpu", "adminAccess": true});
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}});
    for (kind, spec) in [("ResourceClaimTemplate", json!({"spec": spec})), ("ResourceClaim", spec)]
    {
        let path = format!("{scope}/{}s", kind.to_lowercase());
        let object = json!({"apiVersion": "resource.k8s.io/v1", "kind": kind,
            "metadata": {"name": "c"}, "spec": spec});
        for (value, code) in [("yes", 422), ("true", 201)] {
            label(value).await;
            let json_type = ("content-type", "application/json");
            let (head, text) = host.send_raw(Method::POST, &path, json_type, &object).await;
            assert_eq!(head.status, code, "{text}");
        }
    }
    let result =
        json!({"request": "r", "driver": "a.io", "pool": "p", "device": "d", "adminAccess": true});
    let granted = json!({"allocation": {"devices": {"results": [result]}}});
    let reserved = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "p"}]});
    let path = format!("{scope}/resourceclaims/c/status");
    for (value, status, code) in
        [("", &granted, 422), ("true", &granted, 200), ("", &reserved, 200)]
    {
        label(value).await;
        let (actual, claim) = host.patch(&path, &json!({"status": status})).await;
        assert_eq!(actual, code, "{claim}");
    }
}

#[tokio::test]
async fn namespace_is_dropped_from_cluster_scoped_objects() {
    let host = TestServer::start().await;
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "r", "namespace": "default"}, "rules": []});
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let (code, made) = host.post(roles, &role).await;
    assert_eq!((code, &made["metadata"]["namespace"]), (201, &Value::Null), "{made}");
}

#[tokio::test]
async fn resource_quantities_are_stored_in_canonical_form() {
    let host = TestServer::start().await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "containers": [{"name": "c", "image": "a:1", "resources": {
            "requests": {"cpu": "1500u", "memory": 256_000_000}, "limits": {"cpu": 0.5}}}]}});
    let (code, made) = host.post("/api/v1/namespaces/default/pods", &pod).await;
    assert_eq!(code, 201, "{made}");
    let kept = json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "2m", "memory": "256M"}});
    assert_eq!(made["spec"]["containers"][0]["resources"], kept);
}

#[tokio::test]
async fn generated_responses_have_upstream_key_order() {
    let host = TestServer::start().await;
    for (path, accept, text) in [
        (
            "/api/v1/namespaces/default/pods/nope",
            "application/json",
            r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"pods \"nope\" not found","reason":"NotFound","details":{"name":"nope","kind":"pods"},"code":404}"#,
        ),
        (
            "/apis/batch",
            "application/json",
            r#"{"kind":"APIGroup","apiVersion":"v1","name":"batch","versions":[{"groupVersion":"batch/v1","version":"v1"}],"preferredVersion":{"groupVersion":"batch/v1","version":"v1"}}"#,
        ),
        (
            "/api/v1/namespaces/default/events?limit=1&fieldSelector=metadata.name=nope",
            TABLE,
            r#"{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{"resourceVersion":""#,
        ),
    ] {
        let (_, body) = host.send_raw(Method::GET, path, ("accept", accept), &Value::Null).await;
        assert!(body.starts_with(text), "{path}: {body}");
    }
}

#[tokio::test]
async fn every_cluster_has_the_mandatory_objects() {
    let host = TestServer::start().await;
    for path in [
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/exempt",
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/catch-all",
        "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/exempt",
        "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/catch-all",
        "/apis/networking.k8s.io/v1/servicecidrs/kubernetes",
    ] {
        assert_eq!(host.get(path).await.0, 200, "{path}");
    }
    let (code, parts) = host.get("/api/v1/componentstatuses").await;
    assert_eq!(code, 200);
    assert_eq!(parts["items"][0]["conditions"][0]["status"], "True", "{parts}");
}

#[tokio::test]
async fn pod_peer_exposes_only_a_few_fields_of_the_pod() {
    let host = TestServer::start().await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "image": "i", "env": [{"name": "K", "value": "secret"}],
            "ports": [{"name": "http", "containerPort": 80}]}]}});
    let (code, made) = host.post("/api/v1/namespaces/default/pods", &pod).await;
    assert_eq!(code, 201, "{made}");
    let peers = "/apis/rkube.dev/v1/pods";
    let (code, list) = host.get(peers).await;
    assert_eq!((code, &list["kind"]), (200, &json!("PodPeerList")), "{list}");
    let [peer] = list["items"].as_array().unwrap().as_slice() else { panic!("{list}") };
    assert_eq!(peer["spec"]["ports"], json!([{"name": "http", "port": 80, "protocol": "TCP"}]));
    assert!(!list.to_string().contains("secret"), "{list}");

    let since = made["metadata"]["resourceVersion"].as_str().unwrap();
    let change = json!({"metadata": {"labels": {"a": "c"}}});
    let (_, changed) = host.patch("/api/v1/namespaces/default/pods/p", &change).await;
    let watch = format!("{peers}?watch=1&resourceVersion={since}");
    let event = host.event_of(&watch, &changed["metadata"]["resourceVersion"]).await;
    assert_eq!((&event["type"], &event["object"]["kind"]), (&json!("MODIFIED"), &json!("PodPeer")));
    assert_eq!(event["object"]["metadata"]["labels"], json!({"a": "c"}));
    assert!(!event.to_string().contains("secret"), "{event}");
    for (method, path) in [
        (Method::POST, "/apis/rkube.dev/v1/namespaces/default/pods".to_owned()),
        (Method::DELETE, "/apis/rkube.dev/v1/namespaces/default/pods/p".into()),
    ] {
        let (code, body) = host.send(method, &path, ("accept", "*/*"), &pod).await;
        assert_eq!(code, 405, "{body}");
    }
}
