//! Conversion webhooks for custom resources.

use crate::common::hooks::HookServer;
use crate::common::{self, Client, Harness};
use serde_json::{Value, json};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Converts between v1, which has `host: a:1`, and v2, which has `host: a` and `port: 1`.
pub fn convert(review: &Value) -> Value {
    let request = &review["request"];
    let wanted = request["desiredAPIVersion"].as_str().unwrap_or("");
    let objects = request["objects"].as_array().cloned().unwrap_or_default();
    let converted: Vec<Value> = objects
        .into_iter()
        .map(|mut object| {
            let host = object["host"].as_str().unwrap_or("").to_owned();
            if wanted.ends_with("v2") {
                let (name, port) = host.split_once(':').unwrap_or((&host, ""));
                object["host"] = name.into();
                object["port"] = port.into();
            } else {
                let port = object["port"].as_str().unwrap_or("").to_owned();
                object["host"] = format!("{host}:{port}").into();
                object.as_object_mut().map(|o| o.remove("port"));
            }
            object["apiVersion"] = wanted.into();
            object
        })
        .collect();
    json!({"kind": "ConversionReview", "apiVersion": review["apiVersion"], "response": {
        "uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": converted}})
}

pub fn definition(client_config: &Value) -> Value {
    let version = |name: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {
                "host": {"type": "string"}, "port": {"type": "string"}}}}})
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "ends.net.example.com"},
        "spec": {"group": "net.example.com", "scope": "Cluster",
            "names": {"plural": "ends", "kind": "End"},
            "versions": [version("v1", true), version("v2", false)],
            "conversion": {"strategy": "Webhook", "webhook": {
                "clientConfig": client_config, "conversionReviewVersions": ["v1", "v1beta1"]}}},
    })
}

pub async fn established(client: &Client) {
    let mut events = client.watch(&format!("{DEFINITIONS}?watch=1"), "application/json").await;
    loop {
        let object = events.next().await.expect("an event")["object"].take();
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        if conditions.iter().any(|c| c["type"] == "Established" && c["status"] == "True") {
            return;
        }
    }
}

#[tokio::test]
async fn conversion_webhook_is_called_on_reads_and_writes() {
    let hook = HookServer::start(|review| convert(&review)).await;
    let h = Harness::start().await;
    let admin = h.admin();
    admin.post(DEFINITIONS, &definition(&hook.by_url("/convert"))).await.expect(201);
    established(&admin).await;
    let one = "/apis/net.example.com/v1/ends";
    let two = "/apis/net.example.com/v2/ends";
    let first = json!({"apiVersion": "net.example.com/v1", "kind": "End",
        "metadata": {"name": "a", "labels": {"x": "y"}}, "host": "a:1"});
    admin.post(one, &first).await.expect(201);
    let seen = admin.get(&format!("{two}/a")).await.expect(200);
    assert_eq!((&seen["host"], &seen["port"]), (&json!("a"), &json!("1")));
    assert_eq!(seen["metadata"]["labels"], json!({"x": "y"}));
    let second = json!({"apiVersion": "net.example.com/v2", "kind": "End",
        "metadata": {"name": "b"}, "host": "b", "port": "2"});
    let created = admin.post(two, &second).await.expect(201);
    assert_eq!(
        (&created["apiVersion"], &created["port"]),
        (&json!("net.example.com/v2"), &json!("2"))
    );
    assert_eq!(admin.get(&format!("{one}/b")).await.expect(200)["host"], "b:2");
    // Lists objects that were created in different versions.
    let list = admin.get(two).await.expect(200);
    let ports: Vec<&Value> = list["items"].as_array().unwrap().iter().map(|i| &i["port"]).collect();
    assert_eq!(ports, ["1", "2"]);
    let mut events = admin.watch(&format!("{two}?watch=1"), "application/json").await;
    assert_eq!(events.next().await.unwrap()["object"]["port"], "1");
    let port = json!({"port": "3"});
    let merge = "application/merge-patch+json";
    admin.patch(&format!("{two}/a"), merge, &port).await.expect(200);
    assert_eq!(admin.get(&format!("{one}/a")).await.expect(200)["host"], "a:3");
    // The error names the unreachable webhook.
    drop(hook);
    let message = admin.get(&format!("{two}/a")).await.rejected(500, "InternalError");
    assert!(
        message.contains("conversion webhook for net.example.com/v1, Kind=End failed: "),
        "{message}"
    );
    admin.get(&format!("{one}/a")).await.expect(200);
}

#[tokio::test]
async fn admission_webhook_receives_objects_in_its_registered_version() {
    let hook = HookServer::start(|review| {
        if review["kind"] == "ConversionReview" {
            convert(&review)
        } else if review["request"]["operation"] == "CREATE" {
            common::hooks::patched(
                &review,
                &json!([{"op": "replace", "path": "/port", "value": "2"}]),
            )
        } else {
            common::hooks::allowed(&review, &[])
        }
    })
    .await;
    let h = Harness::start().await;
    let admin = h.admin();
    admin.post(DEFINITIONS, &definition(&hook.by_url("/convert"))).await.expect(201);
    established(&admin).await;
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "ends"},
        "webhooks": [{"name": "ends.example.com", "clientConfig": hook.by_url("/admit"),
            "admissionReviewVersions": ["v1"], "sideEffects": "None", "matchPolicy": "Equivalent",
            "rules": [{"apiGroups": ["net.example.com"], "apiVersions": ["v2"],
                "operations": ["CREATE", "UPDATE"], "resources": ["ends"]}]}]});
    let all = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
    admin.post(all, &configuration).await.expect(201);
    let one = "/apis/net.example.com/v1/ends";
    let first = json!({"apiVersion": "net.example.com/v1", "kind": "End",
        "metadata": {"name": "a"}, "host": "a:1"});
    let created = admin.post(one, &first).await.expect(201);
    assert_eq!(
        (&created["host"], &created["apiVersion"]),
        (&json!("a:2"), &json!("net.example.com/v1"))
    );
    let request = hook.last_where(|review| review["kind"] == "AdmissionReview")["request"].take();
    assert_eq!(
        (&request["object"]["host"], &request["object"]["port"]),
        (&json!("a"), &json!("1"))
    );
    assert_eq!(
        (&request["kind"]["version"], &request["requestKind"]["version"]),
        (&json!("v2"), &json!("v1"))
    );
    let patch = json!({"host": "b:3"});
    admin.patch(&format!("{one}/a"), "application/merge-patch+json", &patch).await.expect(200);
    let request = hook.last_where(|review| review["kind"] == "AdmissionReview")["request"].take();
    assert_eq!(
        (&request["oldObject"]["port"], &request["object"]["port"]),
        (&json!("2"), &json!("3"))
    );
}
