//! Whether a command reaches the nodes' agents as an administrator or as a [tenant](rkube_api::extensions::tenancy).

use crate::client::{Http, escape};
use crate::context::Context;
use crate::error::Result;
use k8s_openapi::api::core::v1::Node;
use rkube_api::extensions::tenancy;
use serde_json::json;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// To whom images, build caches and uploads belong.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Scope {
    /// Requests use `nodes/proxy`. This is also the scope of a user who may use neither, and gets their errors.
    Cluster,
    Namespace(String),
}

impl Scope {
    /// The scope of a command in the context's namespace.
    pub async fn of(ctx: &Context) -> Result<Self> {
        Self::in_namespace(ctx, &ctx.namespace().await?).await
    }

    pub async fn in_namespace(ctx: &Context, namespace: &str) -> Result<Self> {
        let mut known = ctx.scopes.lock().await;
        if let Some(scope) = known.get(namespace) {
            return Ok(scope.clone());
        }
        let scope = Self::find(ctx.http().await?, namespace).await?;
        known.insert(namespace.to_owned(), scope.clone());
        Ok(scope)
    }

    /// Makes the command act on what belongs to a namespace, also for an administrator.
    pub async fn confine(ctx: &Context, namespace: &str) {
        let scope = Scope::Namespace(namespace.to_owned());
        ctx.scopes.lock().await.insert(namespace.to_owned(), scope);
    }

    async fn find(http: &Http, namespace: &str) -> Result<Self> {
        let attributes = json!({"verb": "create", "resource": "nodes", "subresource": "proxy"});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": attributes}});
        if http.post(REVIEWS, &review).await?["status"]["allowed"] == true {
            return Ok(Scope::Cluster);
        }
        match http.get(&tenancy::path(namespace, "catalog")).await {
            Ok(_) => Ok(Scope::Namespace(namespace.to_owned())),
            // The user is no tenant, or the namespace does not exist yet.
            Err(error) if error.is_forbidden() || error.is_not_found() => Ok(Scope::Cluster),
            Err(error) => Err(error),
        }
    }

    pub fn namespace(&self) -> Option<&str> {
        match self {
            Scope::Cluster => None,
            Scope::Namespace(namespace) => Some(namespace),
        }
    }

    /// The API path of a route of a node's agent.
    pub fn node_path(&self, node: &str, route: &str) -> String {
        let node = escape(node);
        match self {
            Scope::Cluster => format!("/api/v1/nodes/{node}/proxy/{route}"),
            Scope::Namespace(namespace) => {
                tenancy::path(namespace, &format!("nodes/{node}/{route}"))
            }
        }
    }

    /// All nodes. A tenant gets only the fields that decide where an image is built and kept.
    pub async fn nodes(&self, http: &Http) -> Result<Vec<Node>> {
        match self {
            Scope::Cluster => http.nodes().await,
            Scope::Namespace(namespace) => http.nodes_at(&tenancy::path(namespace, "nodes")).await,
        }
    }
}
