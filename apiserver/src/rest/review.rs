//! Token, access and rules reviews. They are evaluated and never stored.

use super::strings;
use crate::authz::Attributes;
use crate::authz::rbac::Rule;
use crate::context::Cx;
use crate::core::Core;
use crate::discovery::{VIRTUAL_RESOURCES, VirtualResource};
use crate::http::body::Body;
use crate::http::request_info::RequestInfo;
use crate::http::{codec, response};
use crate::identity::Identity;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use rkube_api::meta::api_version;
use rkube_api::schema::{FieldValidation, decode::expect_kind};
use rkube_api::{ApiError, FieldError, GroupVersionKind};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the virtual resource that a request is for, if any.
pub fn find(info: &RequestInfo) -> Option<&'static VirtualResource> {
    VIRTUAL_RESOURCES.iter().find(|v| {
        v.group == info.group
            && info.version == "v1"
            && v.plural == info.resource
            && info.subresource.is_empty()
            && v.namespaced != info.namespace.is_empty()
    })
}

/// Handles a review.
///
/// # Errors
///
/// 400, 415 or 422 for an invalid review, 503 if this member cannot do a linearizable read.
pub async fn create(
    api: &Arc<Core>,
    cx: &Cx,
    entry: &VirtualResource,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let gvk = GroupVersionKind::new(&api_version(entry.group, "v1"), entry.kind);
    let id = api
        .schema
        .id_of_kind(&gvk.group, &gvk.version, &gvk.kind)
        .ok_or_else(|| ApiError::internal(format!("the schema has no type {gvk}")))?;
    let encoding = crate::http::negotiate::content_encoding(Some(cx.header(header::CONTENT_TYPE)))?;
    let mut review = codec::decode(api.schema, id, encoding, body, FieldValidation::Ignore)?.value;
    expect_kind(&mut review, &gvk)?;
    // The review must reflect every write that was acknowledged before it.
    api.storage.fresh_view().await?;
    let spec = &review["spec"];
    review["status"] = match entry.kind {
        "SelfSubjectReview" => json!({"userInfo": cx.identity.user_info()}),
        "TokenReview" => token(api, spec).await?,
        "SelfSubjectRulesReview" => rules(api, &cx.identity, spec)?,
        "SelfSubjectAccessReview" => {
            check(entry, cx, spec)?;
            access(api, &cx.identity, spec)
        }
        _ => {
            check(entry, cx, spec)?;
            access(api, &subject(entry, spec)?, spec)
        }
    };
    if !review["metadata"].is_object() {
        review["metadata"] = json!({});
    }
    Ok(response::encoded(StatusCode::CREATED, &review, cx.accepted.encoding))
}

fn invalid(entry: &VirtualResource, path: &str, value: Value, detail: &str) -> ApiError {
    let error = FieldError::Invalid { path: path.into(), value, detail: detail.into() };
    ApiError::invalid(entry.group, entry.kind, "", &[error])
}

/// The status of a TokenReview.
async fn token(api: &Core, spec: &Value) -> Result<Value, ApiError> {
    let bearer = spec["token"].as_str().unwrap_or("");
    if bearer.is_empty() {
        return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences = strings(&spec["audiences"]);
    Ok(match api.authenticator.identify(bearer, &audiences).await? {
        Ok((identity, audiences)) => json!({
            "authenticated": true, "user": identity.user_info(), "audiences": audiences,
        }),
        Err(why) => json!({"user": {}, "error": format!("[invalid bearer token, {why}]")}),
    })
}

/// Validates the spec of an access review.
fn check(entry: &VirtualResource, cx: &Cx, spec: &Value) -> Result<(), ApiError> {
    let [resource, other] =
        ["resourceAttributes", "nonResourceAttributes"].map(|key| spec[key].is_object());
    if entry.namespaced {
        let namespace = &spec["resourceAttributes"]["namespace"];
        if resource && namespace.as_str().unwrap_or("") != cx.info.namespace {
            let path = "spec.resourceAttributes.namespace";
            return Err(invalid(entry, path, namespace.clone(), "must match metadata.namespace"));
        }
        if other {
            let path = "spec.nonResourceAttributes";
            let value = &spec["nonResourceAttributes"];
            return Err(invalid(entry, path, value.clone(), "disallowed on this kind of request"));
        }
    }
    match (resource, other) {
        (true, true) => Err(invalid(
            entry,
            "spec.nonResourceAttributes",
            spec["nonResourceAttributes"].clone(),
            "cannot be specified in combination with resourceAttributes",
        )),
        (false, false) => Err(invalid(
            entry,
            "spec.resourceAttributes",
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )),
        _ => Ok(()),
    }
}

/// The subject of a SubjectAccessReview.
fn subject(entry: &VirtualResource, spec: &Value) -> Result<Identity, ApiError> {
    let text = |key: &str| spec[key].as_str().unwrap_or("").to_owned();
    let user = text("user");
    let groups = strings(&spec["groups"]);
    if user.is_empty() && groups.is_empty() {
        let detail = "at least one of user or group must be specified";
        return Err(invalid(entry, "spec.user", "".into(), detail));
    }
    let extra = spec["extra"].as_object().into_iter().flatten();
    let extra: BTreeMap<_, _> = extra.map(|(k, list)| (k.clone(), strings(list))).collect();
    Ok(Identity { user, groups, uid: text("uid"), extra, ..Identity::default() })
}

fn access(api: &Core, identity: &Identity, spec: &Value) -> Value {
    let text = |part: &'static str, field: &str| spec[part][field].as_str().unwrap_or("");
    let resource = |field: &str| text("resourceAttributes", field);
    let is_resource = spec["resourceAttributes"].is_object();
    let selector = selector(&spec["resourceAttributes"]["fieldSelector"]);
    let attributes = Attributes {
        is_resource,
        path: text("nonResourceAttributes", "path"),
        verb: if is_resource { resource("verb") } else { text("nonResourceAttributes", "verb") },
        group: resource("group"),
        resource: resource("resource"),
        subresource: resource("subresource"),
        namespace: resource("namespace"),
        name: resource("name"),
        field_selector: &selector,
    };
    let (allowed, why) = match api.authorizer.decide(identity, &attributes) {
        Ok(why) => (true, why),
        Err(why) => (false, why),
    };
    let mut status = json!({"allowed": allowed});
    if !why.is_empty() {
        status["reason"] = why.into();
    }
    status
}

/// A review's field selector as a string.
fn selector(selector: &Value) -> String {
    if let Some(raw) = selector["rawSelector"].as_str().filter(|r| !r.is_empty()) {
        return raw.to_owned();
    }
    let requirements = selector["requirements"].as_array().into_iter().flatten();
    let terms =
        requirements.filter_map(|r| match (&r["operator"], r["values"].as_array()?.as_slice()) {
            (Value::String(operator), [one]) if operator == "In" => {
                Some(format!("{}={}", r["key"].as_str()?, one.as_str()?))
            }
            _ => None,
        });
    terms.collect::<Vec<_>>().join(",")
}

/// The status of a SelfSubjectRulesReview: everything that the user may do in a namespace.
fn rules(api: &Core, identity: &Identity, spec: &Value) -> Result<Value, ApiError> {
    let namespace = spec["namespace"].as_str().unwrap_or("");
    if namespace.is_empty() {
        return Err(ApiError::bad_request("no namespace on request"));
    }
    let (mut held, errors) = api.authorizer.roles().rules(identity, namespace);
    if identity.is_in(crate::identity::MASTERS) && held.is_empty() {
        held.extend(Rule::all());
    }
    let (urls, resources): (Vec<&Rule>, Vec<&Rule>) = held.iter().partition(|r| !r.urls.is_empty());
    let mut status = json!({
        "incomplete": identity.node_name().is_some() || !errors.is_empty(),
        "resourceRules": resources.iter().map(|r| r.to_value()).collect::<Vec<_>>(),
        "nonResourceRules": urls.iter().map(|r| r.to_value()).collect::<Vec<_>>(),
    });
    if identity.node_name().is_some() {
        status["evaluationError"] = "node authorizer does not support user rule resolution".into();
    } else if !errors.is_empty() {
        status["evaluationError"] = errors.join(", ").into();
    }
    Ok(status)
}
