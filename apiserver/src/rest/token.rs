//! The `token` subresource, which issues ServiceAccount tokens.

use super::strings;
use crate::context::Cx;
use crate::core::Core;
use crate::http::body::Body;
use crate::http::{codec, negotiate, response};
use crate::identity::{Identity, service_account_user};
use crate::ids;
use crate::rest::metadata;
use crate::service_account::claims::{Claims, ObjectRef};
use crate::storage::graph::Graph;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use rkube_api::schema::{self, decode::expect_kind};
use rkube_api::{ApiError, FieldError, GroupVersionKind};
use rkube_store::{Key, Object, View};
use serde_json::{Value, json};
use std::sync::Arc;

const GROUP: &str = "authentication.k8s.io";
const KIND: &str = "TokenRequest";
/// The minimum, default and maximum token lifetimes.
const MIN_SECONDS: i64 = 600;
const DEFAULT_SECONDS: i64 = 3600;
const MAX_SECONDS: i64 = 1 << 32;

/// Handles a POST to `serviceaccounts/NAME/token`.
pub async fn create_token(
    api: &Arc<Core>,
    cx: &Cx,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let keys = api.keys.now();
    let mut request = decode(api, cx, body)?;
    check_names(cx, &request)?;
    let audiences = &mut request["spec"]["audiences"];
    if audiences.as_array().is_none_or(Vec::is_empty) {
        *audiences = json!([keys.token_key.issuer()]);
    }
    let seconds = lifetime(&mut request)?;
    // The pod may have just been bound through another member.
    let view = api.storage.fresh_view().await?;
    let bound = &request["spec"]["boundObjectRef"];
    if let Some(node) = cx.identity.node_name() {
        let issuer = keys.token_key.issuer();
        check_node(&cx.identity, node, &view, &cx.info.namespace, &request["spec"], issuer)
            .map_err(|why| ApiError::forbidden("", "serviceaccounts", &cx.info.name, why))?;
    }
    let now = cx.now.as_second();
    let mut claims = bind(&view, cx, bound)?;
    claims.issuer = keys.token_key.issuer().into();
    claims.audiences = strings(&request["spec"]["audiences"]);
    claims.expires = Some(now + seconds);
    claims.not_before = now;
    claims.id = ids::uuid();
    let token = keys.token_key.sign(&claims.to_value(now))?;
    let end = jiff::Timestamp::from_second(now + seconds).map_err(ApiError::internal)?;
    request["status"] = json!({"token": token, "expirationTimestamp": metadata::time(end)});
    request["metadata"] = json!({
        "name": cx.info.name, "namespace": cx.info.namespace,
        "creationTimestamp": metadata::time(cx.now),
    });
    Ok(response::encoded(StatusCode::CREATED, &request, cx.accepted.encoding))
}

fn decode(api: &Core, cx: &Cx, body: &Bytes) -> Result<Value, ApiError> {
    let id = codec::type_named(api.schema, "authentication.v1.TokenRequest")?;
    let encoding = negotiate::content_encoding(Some(cx.header(header::CONTENT_TYPE)))?;
    let mode = cx.field_validation("CreateOptions")?;
    let decoded = codec::decode(api.schema, id, encoding, body, mode)?;
    cx.warn(decoded.warnings);
    let mut request = decoded.value;
    expect_kind(&mut request, &GroupVersionKind::new("authentication.k8s.io/v1", KIND))?;
    schema::apply_defaults(api.schema, id, &mut request);
    Ok(request)
}

fn check_names(cx: &Cx, request: &Value) -> Result<(), ApiError> {
    let text = |key: &str| request["metadata"][key].as_str().unwrap_or("");
    if !text("name").is_empty() && text("name") != cx.info.name {
        return Err(ApiError::bad_request(
            "name in URL does not match name in TokenRequest object",
        ));
    }
    if !text("namespace").is_empty() && text("namespace") != cx.info.namespace {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// Defaults and validates `expirationSeconds`, and returns it.
fn lifetime(request: &mut Value) -> Result<i64, ApiError> {
    let spec = &mut request["spec"]["expirationSeconds"];
    let seconds = spec.as_i64().unwrap_or(DEFAULT_SECONDS);
    *spec = seconds.into();
    let detail = match seconds {
        ..MIN_SECONDS => "may not specify a duration less than 10 minutes",
        _ if seconds > MAX_SECONDS => "may not specify a duration larger than 2^32 seconds",
        _ => return Ok(seconds),
    };
    let error = FieldError::Invalid {
        path: "spec.expirationSeconds".into(),
        value: seconds.into(),
        detail: detail.into(),
    };
    Err(ApiError::invalid(GROUP, KIND, "", &[error]))
}

/// Builds the token claims for the requested service account, bound to the object in `bound` if one is specified.
fn bind(view: &View, cx: &Cx, bound: &Value) -> Result<Claims, ApiError> {
    let namespace = cx.info.namespace.as_str();
    let name = cx.info.name.as_str();
    let find = |resource: &str, namespace: &str, name: &str| {
        let object = view.get(&Key::new(resource, namespace, name));
        object.ok_or_else(|| ApiError::not_found("", resource, name))
    };
    let account = find("serviceaccounts", namespace, name)?;
    let mut claims = Claims {
        subject: service_account_user(namespace, name),
        namespace: namespace.into(),
        account: name.into(),
        account_uid: account.header.uid.to_string(),
        ..Claims::default()
    };
    if !bound.is_object() {
        return Ok(claims);
    }
    let text = |key: &str| bound[key].as_str().unwrap_or("");
    let version = text("apiVersion");
    let kind = text("kind");
    let target = text("name");
    let check_uid = |object: &Object| match text("uid") {
        "" => Ok(named(object)),
        uid if uid == &*object.header.uid => Ok(named(object)),
        uid => Err(ApiError::conflict(
            "",
            kind,
            target,
            format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
            ),
        )),
    };
    match (version, kind) {
        ("v1", "Pod") => {
            let pod = find("pods", namespace, target)?;
            claims.pod = Some(check_uid(&pod)?);
            let pod: Value = serde_json::from_slice(&pod.json()).map_err(ApiError::internal)?;
            if pod["spec"]["serviceAccountName"] != name {
                return Err(ApiError::bad_request(format!(
                    "cannot bind token for serviceaccount {name:?} to pod running with different serviceaccount name."
                )));
            }
            claims.node = pod["spec"]["nodeName"].as_str().filter(|n| !n.is_empty()).map(|node| {
                let object = view.get(&Key::new("nodes", "", node));
                let bare = || ObjectRef { name: node.into(), uid: String::new() };
                object.map_or_else(bare, |o| self::named(&o))
            });
        }
        ("v1", "Secret") => claims.secret = Some(check_uid(&*find("secrets", namespace, target)?)?),
        ("v1", "Node") => claims.node = Some(check_uid(&*find("nodes", "", target)?)?),
        _ => {
            let (group, version) = rkube_api::meta::split_api_version(version);
            return Err(ApiError::bad_request(format!(
                "cannot bind token to object of type {group}/{version}, Kind={kind}"
            )));
        }
    }
    Ok(claims)
}

fn named(object: &Object) -> ObjectRef {
    ObjectRef { name: object.key.name.to_string(), uid: object.header.uid.to_string() }
}

/// A node may request tokens only for its own pods, and only for the audiences that those pods use.
fn check_node(
    identity: &Identity,
    node: &str,
    view: &View,
    namespace: &str,
    spec: &Value,
    issuer: &str,
) -> Result<(), String> {
    let bound = &spec["boundObjectRef"];
    let text = |key: &str| bound[key].as_str().unwrap_or("");
    if !bound.is_object()
        || (text("apiVersion"), text("kind")) != ("v1", "Pod")
        || text("name").is_empty()
    {
        return Err("node requested token not bound to a pod".into());
    }
    if text("uid").is_empty() {
        return Err("node requested token with a pod binding without a uid".into());
    }
    let pod = view.get(&Key::new("pods", namespace, text("name")));
    let pod = pod.ok_or_else(|| format!("pod {:?} not found", text("name")))?;
    if text("uid") != &*pod.header.uid {
        return Err(format!(
            "the UID in the bound object reference ({}) does not match the UID in record ({})",
            text("uid"),
            pod.header.uid
        ));
    }
    let pod: Value = serde_json::from_slice(&pod.json()).map_err(|e| e.to_string())?;
    if pod["spec"]["nodeName"] != node {
        return Err("node requested token bound to a pod scheduled on a different node".into());
    }
    let requested = strings(&spec["audiences"]);
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let sources = volumes.flat_map(|v| v["projected"]["sources"].as_array().into_iter().flatten());
    let tokens = sources.map(|s| &s["serviceAccountToken"]).filter(|t| t.is_object());
    let of_files = tokens.map(|t| t["audience"].as_str().unwrap_or("").to_owned());
    let of_drivers = Graph::new(view.clone()).audiences_of_drivers(&pod);
    let known: Vec<String> = of_files.chain(of_drivers).collect();
    let is_known = |audience: &&String| {
        known.contains(audience) || *audience == issuer && known.iter().any(String::is_empty)
    };
    match requested.iter().find(|audience| !is_known(audience)) {
        None => Ok(()),
        Some(audience) => Err(format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
            identity.user
        )),
    }
}
