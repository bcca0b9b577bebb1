//! Admission webhooks on real HTTPS servers: the reviews that they receive, and the effect of their responses.

use crate::common::hooks::{HookServer, allowed, denied, patched};
use crate::common::{self, ApiResponse, Client, Harness, MAPS, config_map};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

pub const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
pub const VALIDATING: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

pub fn rule(operations: &[&str], resource: &str) -> Value {
    json!({"operations": operations, "apiGroups": ["*"], "apiVersions": ["*"],
        "resources": [resource]})
}

/// Replaces a configuration, which requires its current `resourceVersion`.
async fn replace(admin: &Client, name: &str, config: &Value) -> ApiResponse {
    let path = format!("{VALIDATING}/{name}");
    let mut config = config.clone();
    let known = admin.get(&path).await.expect(200);
    config["metadata"]["resourceVersion"] = known["metadata"]["resourceVersion"].clone();
    admin.put(&path, &config).await
}

/// Builds a webhook configuration with a single webhook.
fn configuration(kind: &str, name: &str, server: &HookServer, change: Value) -> Value {
    let mut hook = json!({
        "name": format!("{name}.rkube.test"), "admissionReviewVersions": ["v1"],
        "sideEffects": "None", "clientConfig": server.by_url("/"),
        "rules": [rule(&["CREATE"], "configmaps")],
        // The tests' webhooks must not block the cluster's own objects.
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}},
    });
    for (key, value) in change.as_object().unwrap() {
        hook[key] = value.clone();
    }
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind,
        "metadata": {"name": name}, "webhooks": [hook],
    })
}

pub fn mutating(name: &str, server: &HookServer, change: Value) -> Value {
    configuration("MutatingWebhookConfiguration", name, server, change)
}

pub fn validating(name: &str, server: &HookServer, change: Value) -> Value {
    configuration("ValidatingWebhookConfiguration", name, server, change)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_validating_webhook_allows_and_denies() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::start(|review| {
        let request = &review["request"];
        if request["object"]["data"]["a"] == "bad" {
            denied(
                &review,
                json!({"message": "the data is bad", "code": 403, "reason": "Forbidden"}),
            )
        } else {
            allowed(&review, &["think about it"])
        }
    })
    .await;
    let change = json!({"rules": [rule(&["CREATE", "UPDATE", "DELETE"], "configmaps")]});
    admin.post(VALIDATING, &validating("deny", &server, change)).await.expect(201);
    let created = admin.post(MAPS, &config_map("fine")).await;
    assert_eq!(created.headers["warning"], "299 - \"think about it\"");
    created.expect(201);
    let mut bad = config_map("bad");
    bad["data"]["a"] = "bad".into();
    let message = admin.post(MAPS, &bad).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        "admission webhook \"deny.rkube.test\" denied the request: the data is bad"
    );
    let patch = json!({"data": {"a": "bad"}});
    let merge = "application/merge-patch+json";
    admin.patch(&format!("{MAPS}/fine"), merge, &patch).await.rejected(403, "Forbidden");
    let review = server.last();
    let request = &review["request"];
    assert_eq!(request["operation"], "UPDATE");
    assert_eq!(request["oldObject"]["data"]["a"], "1");
    assert_eq!(request["name"], "fine");
    assert_eq!(request["namespace"], "default");
    assert_eq!(request["kind"], json!({"group": "", "version": "v1", "kind": "ConfigMap"}));
    assert_eq!(request["userInfo"]["username"], "kubernetes-admin");
    assert_eq!(request["options"]["kind"], "PatchOptions");
    admin.delete(&format!("{MAPS}/fine")).await.expect(200);
    let request = &server.last()["request"];
    assert_eq!(request["operation"], "DELETE");
    assert_eq!(
        (&request["object"], &request["oldObject"]["data"]["a"]),
        (&Value::Null, &json!("1"))
    );
    // All calls went over one connection.
    assert_eq!(server.connections.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_mutated_and_defaulted_afterwards() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::start(|review| {
        let add = json!([{"op": "add", "path": "/spec/initContainers",
            "value": [{"name": "added", "image": "x:1"}]}]);
        patched(&review, &add)
    })
    .await;
    let change = json!({"rules": [rule(&["CREATE"], "pods")]});
    admin.post(MUTATING, &mutating("add", &server, change)).await.expect(201);
    let pod = admin.post("/api/v1/namespaces/default/pods", &common::pod("p")).await.expect(201);
    let added = &pod["spec"]["initContainers"][0];
    assert_eq!(added["terminationMessagePolicy"], "File");
    assert_eq!(added["imagePullPolicy"], "IfNotPresent");
    // Validation catches a patch that makes the object invalid.
    let server = HookServer::start(|review| {
        patched(&review, &json!([{"op": "add", "path": "/data/not ok", "value": "x"}]))
    })
    .await;
    admin.post(MUTATING, &mutating("spoil", &server, json!({}))).await.expect(201);
    let message = admin.post(MAPS, &config_map("m")).await.rejected(422, "Invalid");
    assert!(message.contains("data[not ok]"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_is_reinvoked_if_needed() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    // The first webhook records how many keys it saw. The second one then adds a key.
    let count = HookServer::start(|review| {
        let keys = review["request"]["object"]["data"].as_object().map_or(0, |d| d.len());
        patched(&review, &json!([{"op": "add", "path": "/metadata/labels", "value": {"keys": keys.to_string()}}]))
    })
    .await;
    let add = HookServer::start(|review| {
        patched(&review, &json!([{"op": "add", "path": "/data/more", "value": "x"}]))
    })
    .await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    admin.post(MUTATING, &mutating("a-count", &count, again)).await.expect(201);
    admin.post(MUTATING, &mutating("b-add", &add, json!({}))).await.expect(201);
    let created = admin.post(MAPS, &config_map("m")).await.expect(201);
    assert_eq!(created["metadata"]["labels"]["keys"], "2");
    assert_eq!((count.calls(), add.calls()), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_timeouts_follow_the_failure_policy() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::slow().await;
    let slow = |policy: &str| {
        let change = json!({"timeoutSeconds": 1, "failurePolicy": policy});
        validating("slow", &server, change)
    };
    admin.post(VALIDATING, &slow("Fail")).await.expect(201);
    let message = admin.post(MAPS, &config_map("m")).await.rejected(500, "InternalError");
    assert!(
        message.starts_with("Internal error occurred: failed calling webhook \"slow.rkube.test\": failed to call webhook: Post \"https://localhost:"),
        "{message}"
    );
    assert!(message.ends_with("?timeout=1s\": context deadline exceeded"), "{message}");
    replace(&admin, "slow", &slow("Ignore")).await.expect(200);
    admin.post(MAPS, &config_map("m")).await.expect(201);
    admin.delete(&format!("{VALIDATING}/slow")).await.expect(200);
    // First a closed port, then the wrong CA.
    let mut closed = validating("closed", &server, json!({}));
    closed["webhooks"][0]["clientConfig"]["url"] = "https://localhost:1/".into();
    admin.post(VALIDATING, &closed).await.expect(201);
    let message = admin.post(MAPS, &config_map("n")).await.rejected(500, "InternalError");
    assert!(message.contains("connection refused"), "{message}");
    let other = HookServer::slow().await;
    closed["webhooks"][0]["clientConfig"] = server.by_url("/");
    closed["webhooks"][0]["clientConfig"]["caBundle"] = other.ca_bundle().into();
    replace(&admin, "closed", &closed).await.expect(200);
    let message = admin.post(MAPS, &config_map("n")).await.rejected(500, "InternalError");
    assert!(message.contains("x509: certificate signed by unknown authority"), "{message}");
    // A configuration that blocks everything can still be removed.
    let mut all = closed.clone();
    all["webhooks"][0]["rules"] = json!([rule(&["*"], "*/*")]);
    all["webhooks"][0]["namespaceSelector"] = json!({});
    replace(&admin, "closed", &all).await.expect(200);
    admin.delete(&format!("{MAPS}/m")).await.rejected(500, "InternalError");
    admin.delete(&format!("{VALIDATING}/closed")).await.expect(200);
    admin.delete(&format!("{MAPS}/m")).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn selectors_scopes_and_dry_run_decide_which_webhooks_are_called() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::start(|review| denied(&review, Value::Null)).await;
    let change = json!({"objectSelector": {"matchLabels": {"held": "yes"}}});
    let mut config = validating("held", &server, change);
    admin.post(VALIDATING, &config).await.expect(201);
    admin.post(MAPS, &config_map("free")).await.expect(201);
    let mut held = config_map("held");
    held["metadata"]["labels"] = json!({"held": "yes"});
    let message = admin.post(MAPS, &held).await.expect(400)["message"].as_str().unwrap().to_owned();
    assert_eq!(
        message,
        "admission webhook \"held.rkube.test\" denied the request without explanation"
    );
    // Another namespace is not selected.
    admin.post("/api/v1/namespaces/kube-public/configmaps", &held).await.expect(201);
    // Only the selected object was sent to the webhook.
    assert_eq!(server.calls(), 1);
    config["webhooks"][0]["objectSelector"] = json!({});
    config["webhooks"][0]["rules"] = json!([rule(&["*"], "*")]);
    config["webhooks"][0]["rules"][0]["scope"] = "Cluster".into();
    config["webhooks"][0]["namespaceSelector"] = json!({});
    config["webhooks"][0]["sideEffects"] = "NoneOnDryRun".into();
    replace(&admin, "held", &config).await.expect(200);
    admin.post(MAPS, &held).await.expect(201);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}});
    admin.post("/api/v1/nodes?dryRun=All", &node).await.expect(400);
    assert_eq!(server.last()["request"]["dryRun"], true);
    // A webhook with side effects is invalid.
    let mut unsafe_hook = config.clone();
    unsafe_hook["webhooks"][0]["sideEffects"] = "Some".into();
    let message = replace(&admin, "held", &unsafe_hook).await.rejected(422, "Invalid");
    assert!(message.contains("webhooks[0].sideEffects: Unsupported value: \"Some\""), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_service_reference_is_resolved_by_the_api_server() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::start(|review| denied(&review, json!({"message": "no"}))).await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        "spec": {"type": "ExternalName", "externalName": "localhost",
            "ports": [{"port": server.port()}]}});
    let change = json!({"clientConfig": {"caBundle": server.ca_bundle(), "service": {
        "name": "hook", "namespace": "default", "path": "/here", "port": server.port()}}});
    admin.post(VALIDATING, &validating("service", &server, change)).await.expect(201);
    let message = admin.post(MAPS, &config_map("m")).await.rejected(500, "InternalError");
    assert!(message.ends_with("service \"hook\" not found"), "{message}");
    admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    let response = admin.post(MAPS, &config_map("m")).await.expect(400);
    assert_eq!(
        response["message"],
        "admission webhook \"service.rkube.test\" denied the request: no"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn subresources_are_admitted_with_their_own_kind() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let server = HookServer::start(|review| allowed(&review, &[])).await;
    let change = json!({"rules": [rule(&["*"], "*/*")]});
    admin.post(VALIDATING, &validating("all", &server, change)).await.expect(201);
    let deployment = common::deployment("web");
    let path = "/apis/apps/v1/namespaces/default/deployments";
    admin.post(path, &deployment).await.expect(201);
    let merge = "application/merge-patch+json";
    let scale = json!({"spec": {"replicas": 3}});
    admin.patch(&format!("{path}/web/scale"), merge, &scale).await.expect(200);
    let request = server.last_for("scale");
    assert_eq!(request["operation"], "UPDATE");
    assert_eq!(request["kind"], json!({"group": "autoscaling", "version": "v1", "kind": "Scale"}));
    assert_eq!(request["object"]["spec"]["replicas"], 3);
    let pods = "/api/v1/namespaces/default/pods";
    admin.post(pods, &common::pod("p")).await.expect(201);
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"},
        "target": {"kind": "Node", "name": "n1"}});
    admin.post(&format!("{pods}/p/binding"), &binding).await.expect(201);
    assert_eq!(server.last_for("binding")["object"]["target"]["name"], "n1");
    // The node does not exist, but admission runs before the node is looked up.
    admin.post(&format!("{pods}/p/attach?stdout=true"), &Value::Null).await;
    let request = server.last_for("attach");
    assert_eq!(
        (&request["operation"], &request["object"]["stdout"]),
        (&json!("CONNECT"), &json!(true))
    );
}
