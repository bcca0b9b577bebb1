//! Admission and conversion webhooks, selected by the request path.

use super::{FullResponse, convert, json, text};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use http::Request;
use serde_json::{Value, json as value};
use std::time::Duration;

/// How long the slow webhook takes.
const DELAY: Duration = Duration::from_secs(5);
/// The label or data key with which an object selects the webhook's behaviour.
const TEST_KEY: &str = "webhook-e2e-test";

/// The webhook's decision on a review.
enum Verdict {
    Allowed,
    Denied(String),
    /// The request is allowed with this JSON patch.
    Patched(Value),
    /// Never respond.
    Silent,
}

pub fn respond(request: Request<Bytes>) -> BoxFuture<'static, FullResponse> {
    Box::pin(async move {
        let path = request.uri().path().to_owned();
        if path == "/readyz" {
            return text(200, "ok");
        }
        let Ok(review) = serde_json::from_slice::<Value>(request.body()) else {
            return text(400, "no review");
        };
        if path == "/crdconvert" {
            return json(&convert::respond(&review));
        }
        if path == "/always-allow-delay-5s" {
            tokio::time::sleep(DELAY).await;
        }
        let admission = &review["request"];
        let response = match decide(&path, admission) {
            None => return text(404, "404 page not found\n"),
            Some(Verdict::Silent) => return pending().await,
            Some(Verdict::Allowed) => value!({"uid": admission["uid"], "allowed": true}),
            Some(Verdict::Denied(message)) => value!({
                "uid": admission["uid"], "allowed": false, "status": {"message": message}}),
            Some(Verdict::Patched(patch)) => value!({
                "uid": admission["uid"], "allowed": true, "patchType": "JSONPatch",
                "patch": STANDARD.encode(patch.to_string())}),
        };
        let (version, kind) = (&review["apiVersion"], &review["kind"]);
        json(&value!({"apiVersion": version, "kind": kind, "response": response}))
    })
}

fn decide(path: &str, request: &Value) -> Option<Verdict> {
    let object = &request["object"];
    let denied = |message: &str| Verdict::Denied(message.to_owned());
    let labelled = object["metadata"]["labels"][TEST_KEY] == "webhook-disallow";
    Some(match path {
        "/always-deny" => denied("this webhook denies all requests"),
        "/always-allow-delay-5s" => Verdict::Allowed,
        "/add-label" => add_label(object),
        "/pods" => pod(object),
        "/pods/attach" if request["name"] == "to-be-attached-pod" => {
            denied("attaching to pod 'to-be-attached-pod' is not allowed")
        }
        "/pods/attach" => Verdict::Allowed,
        "/mutating-pods" if object["metadata"]["name"] == "webhook-to-be-mutated" => {
            let added = value!({"image": "webhook-added-image",
                "name": "webhook-added-init-container", "resources": {}});
            Verdict::Patched(
                value!([{"op": "add", "path": "/spec/initContainers", "value": [added]}]),
            )
        }
        "/mutating-pods" => Verdict::Allowed,
        "/configmaps" => data(request, "configmap", "key and value"),
        "/custom-resource" => data(request, "custom resource", "data"),
        "/mutating-configmaps" | "/mutating-custom-resource" => stage(object),
        "/crd" if labelled => denied("the crd contains unwanted label"),
        "/crd" => Verdict::Allowed,
        _ => return None,
    })
}

fn add_label(object: &Value) -> Verdict {
    let (path, value) = match object["metadata"]["labels"].is_object() {
        true => ("/metadata/labels/added-label", value!("yes")),
        false => ("/metadata/labels", value!({"added-label": "yes"})),
    };
    Verdict::Patched(value!([{"op": "add", "path": path, "value": value}]))
}

fn pod(pod: &Value) -> Verdict {
    let label = &pod["metadata"]["labels"][TEST_KEY];
    if label == "wait-forever" {
        return Verdict::Silent;
    }
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let mut names = containers.filter_map(|c| c["name"].as_str());
    let mut errors = String::new();
    if names.any(|name| name.contains("webhook-disallow")) {
        errors.push_str("the pod contains unwanted container name; ");
    }
    if label == "webhook-disallow" {
        errors.push_str("the pod contains unwanted label; ");
    }
    if errors.is_empty() { Verdict::Allowed } else { Verdict::Denied(errors) }
}

/// Decides by the object's data.
fn data(request: &Value, what: &str, unwanted: &str) -> Verdict {
    let value_of = |object: &Value| object["data"][TEST_KEY].as_str().unwrap_or("").to_owned();
    let operation = request["operation"].as_str().unwrap_or("");
    match (
        operation,
        value_of(&request["object"]).as_str(),
        value_of(&request["oldObject"]).as_str(),
    ) {
        ("CREATE" | "UPDATE", "webhook-disallow", _) => {
            Verdict::Denied(format!("the {what} contains unwanted {unwanted}"))
        }
        ("DELETE", _, "webhook-nondeletable") => Verdict::Denied(format!(
            "the {what} cannot be deleted because it contains unwanted key and value"
        )),
        _ => Verdict::Allowed,
    }
}

/// Each stage adds its key if the key of the previous stage is present.
fn stage(object: &Value) -> Verdict {
    let has = |key: &str| object["data"][key] == "yes";
    let add = |key: &str| {
        let path = format!("/data/{key}");
        Verdict::Patched(value!([{"op": "add", "path": path, "value": "yes"}]))
    };
    match (has("mutation-start"), has("mutation-stage-1")) {
        (_, true) => add("mutation-stage-2"),
        (true, false) => add("mutation-stage-1"),
        (false, false) => Verdict::Allowed,
    }
}
