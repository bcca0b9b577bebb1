//! Node join: creates join tokens and issues certificates to nodes that present one.
//!
//! A token has the form `<id>.<secret>` and is stored as a Secret of type `bootstrap.kubernetes.io/token` in
//! kube-system, usually with an expiration. It entitles a node to a certificate for its name and addresses, which must
//! not belong to anything else ([`node_claims`]). A node that rejoins under its name gets a new certificate. A token
//! with the role `any` also allows joining the control plane ([`crate::membership::requests`]), and so gives access to
//! the cluster's keys. A token without a role is for nodes only.

pub mod renewal;

use crate::authn::join_token::{
    Grant, ID_LENGTH, NAMESPACE, NODE_NAME_KEY, SECRET_LENGTH, TOKEN_TYPE, TokenRole, check_grant,
    secret_name,
};
use crate::context::Cx;
use crate::core::Core;
use crate::http::body::{self, Body, RequestBody};
use crate::http::negotiate::PLAIN;
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::http::response;
use crate::identity::Identity;
use crate::ids;
use crate::membership::node_claims::{self, Claim, check_name};
use crate::rest::create_value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use jiff::{SignedDuration, Timestamp};
use rkube_api::{ApiError, Reason};
use rkube_store::Key;
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The path of the node join endpoint.
pub const PATH: &str = "/rkube/v1/join";
/// A token's node name that allows any node name. Only in-process callers can create such a token.
const ANY_NODE: &str = "*";
/// The default lifetime of a token.
const DEFAULT_TTL: Duration = Duration::from_secs(24 * 3600);

/// The body of a join request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinRequest {
    node_name: String,
    #[serde(default)]
    addresses: Vec<IpAddr>,
    csr: String,
}

/// The body of a request to create a token.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TokenRequest {
    /// 0 for a token that never expires.
    ttl_seconds: Option<u64>,
    description: String,
    role: TokenRole,
    /// Restricts the token to this node name. The node may then replace a live node of that name.
    node: String,
}

impl TokenRequest {
    fn check(self) -> Result<NewToken, ApiError> {
        let lifetime = self.ttl_seconds.map_or(DEFAULT_TTL, Duration::from_secs);
        if !self.node.is_empty() {
            check_name(&self.node)?;
            if self.role == TokenRole::Any {
                return Err(ApiError::bad_request(
                    "a token restricted to one node must have the role \"node\"",
                ));
            }
        }
        let life = (!lifetime.is_zero()).then_some(lifetime);
        Ok(NewToken { ttl: life, description: self.description, role: self.role, node: self.node })
    }
}

/// The validated properties of a new token.
pub struct NewToken {
    /// `None` for a token that never expires.
    ttl: Option<Duration>,
    description: String,
    role: TokenRole,
    /// The node name that the token is restricted to, [`ANY_NODE`], or empty.
    node: String,
}

impl NewToken {
    /// A token for any node name, for use by this process.
    pub fn trusted(life: Duration) -> Self {
        let role = TokenRole::Node;
        let node = ANY_NODE.into();
        NewToken { ttl: Some(life), description: String::new(), role, node }
    }

    fn expiration(&self, now: Timestamp) -> Result<Option<String>, ApiError> {
        let Some(life) = self.ttl else { return Ok(None) };
        let until = SignedDuration::try_from(life).ok().and_then(|life| now.checked_add(life).ok());
        let until = until.ok_or_else(|| {
            ApiError::bad_request(
                "the token's TTL is too long; use 0 for a token that never expires",
            )
        })?;
        Ok(Some(until.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()))
    }
}

/// Creates and stores a token, and returns its full text including the CA hash.
pub async fn create_token(
    api: &Arc<Core>,
    new: &NewToken,
    requester: Option<&Identity>,
) -> Result<String, ApiError> {
    let now = Timestamp::now();
    let id = ids::token_part(ID_LENGTH);
    let secret = ids::token_part(SECRET_LENGTH);
    let b64 = |text: &str| STANDARD.encode(text);
    let mut object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": TOKEN_TYPE,
        "metadata": {"name": secret_name(&id)},
        "data": {
            "token-id": b64(&id), "token-secret": b64(&secret),
            "description": b64(&new.description), "role": b64(new.role.name()),
            "usage-bootstrap-authentication": b64("true"),
        },
    });
    if let Some(end) = new.expiration(now)? {
        object["data"]["expiration"] = b64(&end).into();
    }
    if !new.node.is_empty() {
        object["data"][NODE_NAME_KEY] = b64(&new.node).into();
    }
    let kind = api.kind(("", "v1", "secrets"))?;
    let info = RequestInfo {
        is_resource: true,
        verb: "create",
        version: "v1".into(),
        resource: "secrets".into(),
        namespace: NAMESPACE.into(),
        ..RequestInfo::default()
    };
    let identity = Identity::component("rkube-token");
    let mut cx = Cx::new(info, identity, Query::default(), HeaderMap::new(), now)?;
    cx.requester = requester.cloned();
    create_value(api, &cx, kind, object, false, false).await?;
    let hash = api.pki().ca_hash().map_err(ApiError::internal)?;
    Ok(format!("{id}.{secret}:sha256:{hash}"))
}

/// Handles `POST /rkube/v1/tokens`. The caller is already authorized.
pub async fn create_join_token(
    api: &Arc<Core>,
    identity: &Identity,
    request: Request<RequestBody>,
) -> Response<Body> {
    let work = async {
        let body = body::read(request.into_body()).await?;
        let spec: TokenRequest = if body.is_empty() {
            TokenRequest::default()
        } else {
            serde_json::from_slice(&body).map_err(|e| {
                ApiError::bad_request(format!("failed to decode the token request: {e}"))
            })?
        };
        create_token(api, &spec.check()?, Some(identity)).await
    };
    match work.await {
        Ok(token) => response::json(StatusCode::CREATED, &json!({"token": token})),
        Err(error) => response::error(&error, PLAIN),
    }
}

/// Handles `POST /rkube/v1/join`.
pub async fn join_node(api: &Arc<Core>, request: Request<RequestBody>) -> Response<Body> {
    if request.method() != Method::POST {
        return response::error(&response::method_not_allowed(), PLAIN);
    }
    match join(api, request).await {
        Ok(body) => response::json(StatusCode::CREATED, &body),
        Err(error) => response::error(&error, PLAIN),
    }
}

async fn join(api: &Arc<Core>, request: Request<RequestBody>) -> Result<Value, ApiError> {
    let grant = check_grant(&api.storage, request.headers()).await?;
    let body = body::read(request.into_body()).await?;
    let joining: JoinRequest = serde_json::from_slice(&body)
        .map_err(|e| ApiError::bad_request(format!("failed to decode the join request: {e}")))?;
    check_name(&joining.node_name)?;
    check_claim(api, &grant, Claim { name: &joining.node_name, addresses: &joining.addresses })?;
    let pki = api.pki();
    let certificate = pki
        .sign_node(&joining.csr, &joining.node_name, &joining.addresses, SystemTime::now())
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    tracing::info!(node = joining.node_name, "node joined");
    let config = &api.config;
    Ok(json!({
        "certificate": certificate, "ca": pki.bundle(),
        "clusterCIDR": config.cluster_cidr, "serviceCIDR": config.service_cidr,
        "clusterDNS": config.cluster_dns(), "clusterDomain": config.cluster_domain,
        "clusterID": cluster_id(api),
    }))
}

/// Rejects a node whose name or addresses belong to a Service, a member or another node.
fn check_claim(api: &Core, grant: &Grant, claim: Claim<'_>) -> Result<(), ApiError> {
    api.settings.check_node(claim.name)?;
    node_claims::check_services(claim, &api.config)?;
    match grant.node.as_str() {
        // The holder of a member token could obtain the cluster's keys and sign any certificate anyway.
        "" if grant.role == TokenRole::Any => Ok(()),
        "" => {
            node_claims::check_members(claim, &api.config, &api.storage.members())?;
            let view = api.storage.view();
            node_claims::check_nodes(claim, &view, api.config.node_grace, Timestamp::now())
        }
        node if node == ANY_NODE || node == claim.name => Ok(()),
        node => {
            let why = format!("this token is for the node {node:?}, not for {:?}", claim.name);
            Err(ApiError::new(Reason::Forbidden, why))
        }
    }
}

/// The cluster ID is the UID of the kube-system namespace.
fn cluster_id(api: &Core) -> String {
    let object = api.storage.view().get(&Key::new("namespaces", "", NAMESPACE));
    object.map_or_else(String::new, |o| o.header.uid.to_string())
}
