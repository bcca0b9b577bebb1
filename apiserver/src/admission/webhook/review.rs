//! Builds AdmissionReview requests and parses the responses.

use super::super::attributes::Attributes;
use crate::ids;
use anyhow::{Context as _, Result, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::object::list;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Reason};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A webhook's response.
#[derive(Debug, PartialEq)]
pub struct AdmissionResponse {
    pub allowed: bool,
    /// The `Status` that explains a denial.
    pub status: Value,
    /// The JSON patch, or empty if there is none.
    pub patch: Vec<u8>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// Audit annotations.
    pub annotations: BTreeMap<String, String>,
}

/// Builds an AdmissionReview of the given version, with the objects as `kind`. Returns its UID and its body.
pub fn request(
    a: &Attributes<'_>,
    kind: &Kind,
    version: &str,
    (object, old): (Value, Value),
) -> (String, Value) {
    let uid = ids::uuid();
    let requested = &a.object_kind;
    // The object of a subresource does not depend on the version of its parent resource.
    let own = requested.kind == a.kind.kind && requested.group == a.kind.group;
    let seen = if own {
        json!({"group": kind.group, "version": kind.version, "kind": kind.kind})
    } else {
        json!({"group": requested.group, "version": requested.version, "kind": requested.kind})
    };
    let resource = |k: &Kind| json!({"group": k.group, "version": k.version, "resource": k.plural});
    let mut request = json!({
        "uid": uid,
        "kind": seen,
        "resource": resource(kind),
        "requestKind": {"group": requested.group, "version": requested.version, "kind": requested.kind},
        "requestResource": resource(a.kind),
        "operation": a.operation.as_str(),
        "userInfo": a.identity().user_info(),
        "object": object,
        "oldObject": old,
        "dryRun": a.dry_run,
        "options": a.options,
    });
    for (key, text) in [("name", a.name.as_str()), ("namespace", a.namespace.as_str())] {
        if !text.is_empty() {
            request[key] = text.into();
        }
    }
    if !a.subresource.is_empty() {
        request["subResource"] = a.subresource.into();
        request["requestSubResource"] = a.subresource.into();
    }
    let review = json!({
        "kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"),
        "request": request,
    });
    (uid, review)
}

/// Parses a webhook's response.
///
/// # Errors
///
/// Upstream's message for an invalid response.
pub fn parse_response(
    uid: &str,
    version: &str,
    review: &Value,
    mutating: bool,
) -> Result<AdmissionResponse> {
    let response = &review["response"];
    if !response.is_object() {
        bail!("webhook response was absent");
    }
    let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
    let patch = STANDARD
        .decode(text(&response["patch"]))
        .context("webhook returned response.patch that is not valid base64")?;
    if version == "v1" {
        let api_version = text(&review["apiVersion"]);
        let kind = text(&review["kind"]);
        if (api_version.as_str(), kind.as_str()) != ("admission.k8s.io/v1", "AdmissionReview") {
            bail!(
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {api_version}, Kind={kind}"
            );
        }
        let given = text(&response["uid"]);
        if given != uid {
            bail!("expected response.uid={uid:?}, got {given:?}");
        }
        check_patch(&patch, &text(&response["patchType"]), mutating)?;
    }
    let warnings = list(&response["warnings"]).iter();
    let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
    Ok(AdmissionResponse {
        allowed: response["allowed"].as_bool().unwrap_or(false),
        status: response["status"].clone(),
        patch: if mutating { patch } else { Vec::new() },
        warnings: warnings.filter_map(|w| w.as_str().map(str::to_owned)).collect(),
        annotations: annotations.map(|(key, value)| (key.clone(), text(value))).collect(),
    })
}

fn check_patch(patch: &[u8], patch_type: &str, mutating: bool) -> Result<()> {
    if !mutating {
        return match (patch.is_empty(), patch_type.is_empty()) {
            (false, _) => Err(anyhow!("validating webhook may not return response.patch")),
            (_, false) => Err(anyhow!("validating webhook may not return response.patchType")),
            (true, true) => Ok(()),
        };
    }
    match (patch.is_empty(), patch_type) {
        (true, "") | (false, "JSONPatch") => Ok(()),
        (false, "") => Err(anyhow!("webhook returned response.patch but not response.patchType")),
        (true, _) => Err(anyhow!("webhook returned response.patchType but not response.patch")),
        (false, other) => Err(anyhow!("invalid value of response.patchType: {other:?}")),
    }
}

/// The error for a webhook's denial, with the status that the webhook returned.
pub fn denied(name: &str, given: &Value) -> ApiError {
    let text = |key: &str| given[key].as_str().filter(|t| !t.is_empty());
    let head = format!("admission webhook {name:?} denied the request");
    let message = match (text("message"), text("reason")) {
        (Some(why), _) | (None, Some(why)) => format!("{head}: {why}"),
        (None, None) => format!("{head} without explanation"),
    };
    let code = given["code"].as_u64().filter(|c| (400..=599).contains(c)).unwrap_or(400);
    let mut status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "code": code,
    });
    for key in ["reason", "details"] {
        if !given[key].is_null() {
            status[key] = given[key].clone();
        }
    }
    let mut error = ApiError::new(Reason::BadRequest, message);
    error.status = Some(Box::new(status));
    error
}

/// The error for a failed call to a webhook that fails closed.
pub fn failed(name: &str, why: &str) -> ApiError {
    ApiError::internal(format!("failed calling webhook {name:?}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn invalid_responses_are_rejected() {
        let review = |response: Value| json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
        let fine = review(json!({"uid": "u", "allowed": true, "warnings": ["w"]}));
        let read = parse_response("u", "v1", &fine, true).unwrap();
        assert!(read.allowed && read.warnings == ["w"]);
        for (response, mutating, wanted) in [
            (json!({"uid": "x", "allowed": true}), true, "expected response.uid=\"u\", got \"x\""),
            (
                json!({"uid": "u", "patch": "W10="}),
                true,
                "webhook returned response.patch but not response.patchType",
            ),
            (
                json!({"uid": "u", "patchType": "JSONPatch"}),
                true,
                "webhook returned response.patchType but not response.patch",
            ),
            (
                json!({"uid": "u", "patch": "W10=", "patchType": "JSONPatch"}),
                false,
                "validating webhook may not return response.patch",
            ),
        ] {
            assert_eq!(parse_response("u", "v1", &review(response), mutating).error_text(), wanted);
        }
        assert_eq!(
            parse_response("u", "v1", &json!({}), true).error_text(),
            "webhook response was absent"
        );
    }

    #[test]
    fn denial_carries_the_webhook_status() {
        let error = denied("a.b.c", &json!({"message": "no", "code": 403, "reason": "Forbidden"}));
        assert_eq!(error.message, "admission webhook \"a.b.c\" denied the request: no");
        assert_eq!(error.code(), 403);
        assert_eq!(error.to_status()["reason"], "Forbidden");
        let error = denied("a.b.c", &Value::Null);
        assert_eq!(
            (error.code(), error.message.as_str()),
            (400, "admission webhook \"a.b.c\" denied the request without explanation")
        );
    }
}
