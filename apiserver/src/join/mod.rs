//! Nodes that join: tokens, and certificates for those who show one.
//!
//! A token is `<id>.<secret>`, kept as a Secret of type `bootstrap.kubernetes.io/token` in
//! kube-system, mostly with an end. It buys a certificate for a node's name and addresses, which must be its
//! own ([`node_claims`]); a node that joins again under its name gets a new certificate. One whose Secret
//! has the role `any` also buys membership in the control plane ([`crate::membership::requests`]), and with it
//! the cluster's keys; a Secret that says nothing is for nodes.

pub mod renewal;

use crate::authn::join_token::{
    Grant, ID, NAMESPACE, NODE, SECRET, TOKEN_TYPE, TokenRole, check_grant, secret_name,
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

/// Where nodes join.
pub const PATH: &str = "/rkube/v1/join";
/// In its place: whichever node, and whatever it is called. No request can ask for it.
const ANY_NODE: &str = "*";
/// How long a token lives unless something else is said.
const DEFAULT_LIFE: Duration = Duration::from_secs(24 * 3600);

/// What a joining node sends.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinRequest {
    node_name: String,
    #[serde(default)]
    addresses: Vec<IpAddr>,
    csr: String,
}

/// What is sent to make a token.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TokenRequest {
    /// 0 for a token without an end.
    ttl_seconds: Option<u64>,
    description: String,
    role: TokenRole,
    /// The one node that may join, and have this name whoever has it.
    node: String,
}

impl TokenRequest {
    fn check(self) -> Result<NewToken, ApiError> {
        let life = self.ttl_seconds.map_or(DEFAULT_LIFE, Duration::from_secs);
        if !self.node.is_empty() {
            check_name(&self.node)?;
            if self.role == TokenRole::Any {
                return Err(ApiError::bad_request(
                    "a token restricted to one node must have the role \"node\"",
                ));
            }
        }
        let life = (!life.is_zero()).then_some(life);
        Ok(NewToken { life, description: self.description, role: self.role, node: self.node })
    }
}

/// What a new token is to be.
pub struct NewToken {
    /// None for a token without an end.
    life: Option<Duration>,
    description: String,
    role: TokenRole,
    /// The node that it is for; [`ANY_NODE`] or nothing.
    node: String,
}

impl NewToken {
    /// For this process' own use.
    pub fn trusted(life: Duration) -> Self {
        let (role, node) = (TokenRole::Node, ANY_NODE.into());
        NewToken { life: Some(life), description: String::new(), role, node }
    }

    fn end(&self, now: Timestamp) -> Result<Option<String>, ApiError> {
        let Some(life) = self.life else { return Ok(None) };
        let until = SignedDuration::try_from(life).ok().and_then(|life| now.checked_add(life).ok());
        let until = until.ok_or_else(|| {
            ApiError::bad_request(
                "the token's TTL is too long; use 0 for a token that never expires",
            )
        })?;
        Ok(Some(until.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()))
    }
}

/// Makes a token and gives its whole text, the hash of the CA in it.
///
/// # Errors
/// If it can't be stored.
pub async fn create_token(api: &Arc<Core>, new: &NewToken) -> Result<String, ApiError> {
    let now = Timestamp::now();
    let (id, secret) = (ids::token_part(ID), ids::token_part(SECRET));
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
    if let Some(end) = new.end(now)? {
        object["data"]["expiration"] = b64(&end).into();
    }
    if !new.node.is_empty() {
        object["data"][NODE] = b64(&new.node).into();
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
    let cx = Cx::new(info, identity, Query::default(), HeaderMap::new(), now)?;
    create_value(api, &cx, kind, object, false, false).await?;
    let hash = api.pki().ca_hash().map_err(ApiError::internal)?;
    Ok(format!("{id}.{secret}:sha256:{hash}"))
}

/// Answers `POST /rkube/v1/tokens`; the caller was authorized.
pub async fn create_join_token(api: &Arc<Core>, request: Request<RequestBody>) -> Response<Body> {
    let work = async {
        let body = body::read(request.into_body()).await?;
        let asked: TokenRequest = if body.is_empty() {
            TokenRequest::default()
        } else {
            serde_json::from_slice(&body).map_err(|e| {
                ApiError::bad_request(format!("failed to decode the token request: {e}"))
            })?
        };
        create_token(api, &asked.check()?).await
    };
    match work.await {
        Ok(token) => response::json(StatusCode::CREATED, &json!({"token": token})),
        Err(error) => response::error(&error, PLAIN),
    }
}

/// Answers `POST /rkube/v1/join`.
pub async fn join_node(api: &Arc<Core>, request: Request<RequestBody>) -> Response<Body> {
    if request.method() != Method::POST {
        return response::error(&response::method_not_allowed(), PLAIN);
    }
    match join(api, request).await {
        Ok(answer) => response::json(StatusCode::CREATED, &answer),
        Err(error) => response::error(&error, PLAIN),
    }
}

async fn join(api: &Arc<Core>, request: Request<RequestBody>) -> Result<Value, ApiError> {
    let grant = check_grant(&api.storage, request.headers()).await?;
    let body = body::read(request.into_body()).await?;
    let asked: JoinRequest = serde_json::from_slice(&body)
        .map_err(|e| ApiError::bad_request(format!("failed to decode the join request: {e}")))?;
    check_name(&asked.node_name)?;
    check_claim(api, &grant, Claim { name: &asked.node_name, addresses: &asked.addresses })?;
    let pki = api.pki();
    let certificate = pki
        .sign_node(&asked.csr, &asked.node_name, &asked.addresses, SystemTime::now())
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    tracing::info!(node = asked.node_name, "node joined");
    let config = &api.config;
    Ok(json!({
        "certificate": certificate, "ca": pki.bundle(),
        "clusterCIDR": config.cluster_cidr, "serviceCIDR": config.service_cidr,
        "clusterDNS": config.cluster_dns(), "clusterDomain": config.cluster_domain,
        "clusterID": cluster_id(api),
    }))
}

/// Refuses a node whose name or addresses are somebody else's.
fn check_claim(api: &Core, grant: &Grant, claim: Claim<'_>) -> Result<(), ApiError> {
    api.settings.check_node(claim.name)?;
    node_claims::check_services(claim, &api.config)?;
    match grant.node.as_str() {
        // Whoever has one for members may get the cluster's keys and sign for himself.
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

/// The cluster is known by the uid of its first namespace.
fn cluster_id(api: &Core) -> String {
    let object = api.storage.view().get(&Key::new("namespaces", "", NAMESPACE));
    object.map_or_else(String::new, |o| o.header.uid.to_string())
}
