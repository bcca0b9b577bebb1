//! Authorizes and serves the routes of [`rkube_api::extensions::tenancy`], whose header has the guarantees.

mod agent;
mod catalog;
mod logins;
mod route;

use crate::admission::namespace_key;
use crate::admission::ownership::{may_create, network_status};
use crate::authz::Attributes;
use crate::context::Cx;
use crate::core::Core;
use crate::http::body::{Body, RequestBody};
use crate::http::response;
use crate::identity::Identity;
use crate::rest;
use http::{Request, Response, StatusCode};
use rkube_api::ApiError;
use rkube_api::extensions::docker::directory_class;
use rkube_api::extensions::pod_network::MACHINE_ADDRESSES;
use rkube_api::object::{self, list};
use rkube_store::{Key, Scope, View};
use route::Route;
use serde_json::{Value, json};
use std::sync::Arc;

const STORAGE_CLASSES: (&str, &str, &str) = ("storage.k8s.io", "v1", "storageclasses");

/// A user who may run pods in a namespace.
struct Tenant<'a> {
    api: &'a Arc<Core>,
    identity: &'a Identity,
    namespace: &'a str,
    namespace_object: Value,
    /// A linearizable read from the start of the request.
    view: View,
}

/// Serves the decoded path that follows the routes' prefix.
pub async fn serve(
    api: &Arc<Core>,
    identity: &Identity,
    path: &str,
    request: Request<RequestBody>,
) -> Result<Response<Body>, ApiError> {
    let segments = Vec::from_iter(path.split('/'));
    let (namespace, rest) = segments.split_first().ok_or_else(ApiError::no_route)?;
    if request.method() == http::Method::POST && rest == [rkube_wire::logins::ROUTE] {
        api.authorizer
            .authorize(
                identity,
                &Attributes { resource: "secrets", ..on_pods("create", namespace) },
            )
            .await?;
        let sealed = logins::seal(api, identity, namespace, request.into_body()).await?;
        return Ok(response::json(StatusCode::OK, &sealed));
    }
    let route = Route::parse(request.method(), namespace, rest);
    for permission in required_permissions(route.as_ref(), namespace) {
        api.authorizer.authorize(identity, &permission).await?;
    }
    let route = route.ok_or_else(ApiError::no_route)?;
    let view = api.storage.fresh_view().await?;
    let namespace_object = read(&view, &namespace_key(namespace))?;
    let missing = || ApiError::not_found("", "namespaces", namespace);
    let namespace_object = match route {
        // A project asks before its namespace exists.
        Route::Network { .. } => namespace_object.unwrap_or_default(),
        _ => namespace_object.ok_or_else(missing)?,
    };
    let tenant = Tenant { api, identity, namespace, namespace_object, view };
    let result = match route {
        Route::Nodes => nodes(&tenant.view)?,
        Route::ReadCatalog => catalog::read(&tenant)?,
        Route::WriteCatalog => catalog::write(&tenant, request.into_body()).await?,
        Route::DirectoryClass => create_directory_class(api).await?,
        Route::Network { project, name } => {
            let policies = ("networking.k8s.io", "networkpolicies");
            let may_write = |owner: &str| may_create(&api.authorizer, identity, policies, owner);
            json!(network_status(&tenant.view, name, (namespace, project), may_write)?)
        }
        Route::Agent { node, subject, path } => {
            return agent::forward(&tenant, node, &subject, path, request).await;
        }
    };
    Ok(response::json(StatusCode::OK, &result))
}

/// Every user who can join a network may read its status, because a project must obey what the network imposes.
fn required_permissions<'a>(route: Option<&Route<'_>>, namespace: &'a str) -> Vec<Attributes<'a>> {
    let create_pods = || on_pods("create", namespace);
    if matches!(route, Some(Route::Network { .. })) {
        return vec![Attributes {
            group: "networking.k8s.io",
            resource: "networkpolicies",
            ..create_pods()
        }];
    }
    vec![create_pods(), Attributes { subresource: "exec", ..create_pods() }]
}

fn on_pods<'a>(verb: &'static str, namespace: &'a str) -> Attributes<'a> {
    Attributes { is_resource: true, verb, resource: "pods", namespace, ..Attributes::default() }
}

fn read(view: &View, key: &Key) -> Result<Option<Value>, ApiError> {
    let parsed = view.get(key).map(|object| serde_json::from_slice(&object.json()));
    parsed.transpose().map_err(ApiError::internal)
}

fn nodes(view: &View) -> Result<Value, ApiError> {
    let mut items = Vec::new();
    for stored in view.range(&Scope::all("nodes"), None) {
        let node: Value = serde_json::from_slice(&stored.json()).map_err(ApiError::internal)?;
        let info = &node["status"]["nodeInfo"];
        let addresses = &node["metadata"]["annotations"][MACHINE_ADDRESSES];
        let conditions = list(&node["status"]["conditions"]).iter();
        let conditions = conditions.map(|c| json!({"type": c["type"], "status": c["status"]}));
        items.push(json!({
            "metadata": {
                "name": object::name(&node),
                "creationTimestamp": node["metadata"]["creationTimestamp"],
                "annotations": {MACHINE_ADDRESSES: addresses.as_str().unwrap_or_default()},
            },
            "spec": {"unschedulable": node["spec"]["unschedulable"]},
            "status": {
                "conditions": Vec::from_iter(conditions),
                "nodeInfo": {
                    "architecture": info["architecture"],
                    "kubeletVersion": info["kubeletVersion"],
                    "containerRuntimeVersion": info["containerRuntimeVersion"],
                },
            },
        }));
    }
    Ok(json!({"items": items}))
}

async fn create_directory_class(api: &Arc<Core>) -> Result<Value, ApiError> {
    let cx = Cx::own(STORAGE_CLASSES, "")?;
    let kind = api.kind(STORAGE_CLASSES)?;
    rest::create_value(api, &cx, kind, directory_class(), false, false).await?;
    Ok(directory_class())
}
