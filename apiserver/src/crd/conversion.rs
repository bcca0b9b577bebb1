//! Calls conversion webhooks for custom objects and validates their responses.

use crate::crd::served::DEFINITIONS;
use crate::ids;
use crate::outbound::webhook_client::{Target, WebhookClient};
use anyhow::{Context as _, Result, anyhow, bail};
use rkube_api::ApiError;
use rkube_api::meta::{metadata_str, split_api_version};
use rkube_api::object::text;
use rkube_api::patch::managed;
use rkube_api::registry::custom::{Custom, Webhook};
use rkube_store::Key;
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout of a conversion webhook call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const GROUP: &str = "apiextensions.k8s.io";

/// The webhook that converts a kind, if it has one. A plan calls it only if the real cluster would call the same one,
/// and otherwise changes only `apiVersion`.
pub fn webhook<'a>(webhooks: &WebhookClient, custom: &'a Custom) -> Option<&'a Webhook> {
    let webhook = custom.webhook.as_deref()?;
    let Some(sandbox) = webhooks.sandbox() else { return Some(webhook) };
    let real = sandbox.base().get(&Key::new(DEFINITIONS, "", &custom.definition));
    let real: Value =
        real.and_then(|real| serde_json::from_slice(&real.json()).ok()).unwrap_or_default();
    let conversion = &real["spec"]["conversion"];
    let is_real = conversion["strategy"] == "Webhook"
        && conversion["webhook"]["clientConfig"] == webhook.client_config
        && !Target::parse(&webhook.client_config).is_ok_and(|target| target.is_changed_by(sandbox));
    if !is_real {
        let what = format!("conversion webhook of {:?}", custom.definition);
        sandbox.skip(what, "the plan creates or changes its configuration or its Service");
    }
    is_real.then_some(webhook)
}

/// Converts objects to another version in one webhook call.
///
/// # Errors
///
/// 500 if the call fails or the response is invalid.
pub async fn convert(
    webhooks: &WebhookClient,
    webhook: &Webhook,
    mut objects: Vec<&mut Value>,
    wanted: &str,
) -> Result<(), ApiError> {
    let Some(first) = objects.first() else { return Ok(()) };
    let about = gvk(first);
    let failed = |why: anyhow::Error| {
        ApiError::internal(format!("conversion webhook for {about} failed: {why:#}"))
    };
    for object in &mut objects {
        managed::unpack(object);
    }
    let uid = ids::uuid();
    let request = review(webhook, &uid, &objects, wanted).map_err(failed)?;
    let target = Target::parse(&webhook.client_config).map_err(|e| failed(anyhow!("{e}")))?;
    let result = webhooks.call(&target, &request, CALL_TIMEOUT).await;
    let reply = result.map_err(|e| failed(anyhow!("{e}")))?;
    let converted = converted_objects(&request, &reply, &uid).map_err(failed)?;
    if converted.len() != objects.len() {
        let why = format!("returned {} objects, expected {}", converted.len(), objects.len());
        return Err(ApiError::internal(format!("conversion webhook for {about} {why}")));
    }
    for (index, (object, new)) in objects.into_iter().zip(converted).enumerate() {
        let new = checked(object, new, wanted).map_err(|why| {
            ApiError::internal(format!(
                "conversion webhook for {about} returned invalid converted object at index {index}: {why:#}"
            ))
        })?;
        *object = new;
        managed::pack(object);
    }
    Ok(())
}

/// Formats an object's group, version and kind as `stable.example.com/v1, Kind=CronTab`.
fn gvk(object: &Value) -> String {
    let api_version = object["apiVersion"].as_str();
    let kind = object["kind"].as_str();
    let (group, version) = split_api_version(api_version.unwrap_or(""));
    format!("{group}/{version}, Kind={}", kind.unwrap_or(""))
}

/// Builds the ConversionReview.
fn review(
    webhook: &Webhook,
    uid: &str,
    objects: &[&mut Value],
    desired_version: &str,
) -> Result<Value> {
    let known = |v: &&String| matches!(v.as_str(), "v1" | "v1beta1");
    let version = webhook.review_versions.iter().find(known);
    let version = version.context("no supported conversion review versions")?;
    Ok(json!({
        "kind": "ConversionReview", "apiVersion": format!("{GROUP}/{version}"),
        "request": {"uid": uid, "desiredAPIVersion": desired_version, "objects": objects},
    }))
}

/// Validates a response and returns its converted objects.
fn converted_objects(request: &Value, reply: &Value, uid: &str) -> Result<Vec<Value>> {
    let response = &reply["response"];
    if request["apiVersion"] == format!("{GROUP}/v1") {
        let expected = format!("{GROUP}/v1, Kind=ConversionReview");
        let got = gvk(reply);
        if got != expected {
            bail!("expected webhook response of {expected}, got {got}");
        }
        let named = text(&response["uid"]);
        if response.is_object() && named != uid {
            bail!("expected response.uid={uid:?}, got {named:?}");
        }
    }
    if !response.is_object() {
        bail!("no response provided");
    }
    let result = &response["result"];
    let status = text(&result["status"]);
    match (status, result["message"].as_str().filter(|m| !m.is_empty())) {
        ("Success", _) => Ok(response["convertedObjects"].as_array().cloned().unwrap_or_default()),
        (_, Some(message)) => Err(anyhow!("{message}")),
        (status, None) => Err(anyhow!("response.result.status was '{status}', not 'Success'")),
    }
}

/// Validates a converted object. Of its metadata, only the labels and annotations are used.
fn checked(old: &Value, mut new: Value, desired_version: &str) -> Result<Value> {
    let got = text(&new["apiVersion"]);
    if got != desired_version {
        bail!("invalid groupVersion (expected {desired_version}, received {got})");
    }
    if old["kind"] != new["kind"] {
        let kind = |v: &Value| text(&v["kind"]).to_owned();
        bail!("invalid kind (expected {}, received {})", kind(old), kind(&new));
    }
    for key in ["name", "namespace", "uid"] {
        let before = metadata_str(old, key);
        let after = metadata_str(&new, key);
        if before != after {
            bail!("must have the same {key}: {before} != {after}");
        }
    }
    let mut metadata = old["metadata"].clone();
    for key in ["labels", "annotations"] {
        match new["metadata"].get(key).filter(|v| v.as_object().is_some_and(|m| !m.is_empty())) {
            Some(value) => metadata[key] = value.clone(),
            None => {
                if let Some(map) = metadata.as_object_mut() {
                    map.remove(key);
                }
            }
        }
    }
    new["metadata"] = metadata;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    fn object(version: &str) -> Value {
        json!({"apiVersion": format!("a.b/{version}"), "kind": "X",
            "metadata": {"name": "x", "uid": "1", "labels": {"a": "b"}, "generation": 3}})
    }

    #[test]
    fn webhook_can_change_only_labels_and_annotations_in_metadata() {
        let mut new = object("v2");
        new["metadata"] = json!({"name": "x", "uid": "1", "annotations": {"c": "d"}});
        let got = checked(&object("v1"), new, "a.b/v2").unwrap();
        let want = json!({"name": "x", "uid": "1", "annotations": {"c": "d"}, "generation": 3});
        assert_eq!(got["metadata"], want);
    }

    #[test]
    fn invalid_responses_are_rejected() {
        let webhook = Webhook { client_config: json!({}), review_versions: vec!["v1".into()] };
        let request = review(&webhook, "7", &[], "a.b/v2").unwrap();
        let good = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
            "response": {"uid": "7", "result": {"status": "Success"}, "convertedObjects": [1]}});
        assert_eq!(converted_objects(&request, &good, "7").unwrap(), [json!(1)]);
        for (path, value, want) in [
            (
                "/kind",
                json!("Y"),
                "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got apiextensions.k8s.io/v1, Kind=Y",
            ),
            ("/response/uid", json!("8"), "expected response.uid=\"7\", got \"8\""),
            ("/response", json!(null), "no response provided"),
            ("/response/result", json!({"status": "Failed", "message": "no"}), "no"),
            ("/response/result", json!({}), "response.result.status was '', not 'Success'"),
        ] {
            let mut bad = good.clone();
            *bad.pointer_mut(path).unwrap() = value;
            assert_eq!(converted_objects(&request, &bad, "7").error_text(), want);
        }
        for (new, want) in [
            (object("v3"), "invalid groupVersion (expected a.b/v2, received a.b/v3)"),
            (
                json!({"apiVersion": "a.b/v2", "kind": "X", "metadata": {"name": "y"}}),
                "must have the same name: x != y",
            ),
        ] {
            assert_eq!(checked(&object("v1"), new, "a.b/v2").error_text(), want);
        }
    }
}
