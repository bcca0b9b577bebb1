//! Serves [`rkube_wire::usage`] from the agents, to those who may read the present usage from `metrics.k8s.io`.

use crate::authz::Attributes;
use crate::core::Core;
use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::response;
use crate::identity::Identity;
use crate::rest::resource_metrics::is_reachable;
use futures::StreamExt;
use http::{Response, StatusCode};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::object::text;
use rkube_api::registry::usage::GROUP;
use rkube_api::selector::LabelSelector;
use rkube_api::uri::escape;
use rkube_store::{Key, Object, Scope, View};
use rkube_wire::usage::{AGENT_PATH, Day, Series};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;

pub(super) const MAX_CONCURRENT_FETCHES: usize = 16;
/// The pods of a namespace may have run on any node, so all nodes get the request.
const MAX_NODES: usize = 200;
const MAX_SAMPLES: usize = 1_000_000;

pub async fn day(
    api: &Core,
    identity: &Identity,
    query: &Query,
) -> Result<Response<Body>, ApiError> {
    let [node, namespace, selector] =
        ["node", "namespace", "labelSelector"].map(|name| query.get(name).unwrap_or_default());
    if node.is_empty() == namespace.is_empty() {
        return Err(ApiError::bad_request("either node or namespace is required"));
    }
    LabelSelector::parse(selector).map_err(|error| ApiError::bad_request(error.0))?;
    let may_list = async |resource| {
        let is_resource = true;
        let verb = "list";
        let group = GROUP;
        let attributes =
            Attributes { is_resource, verb, group, resource, namespace, ..Attributes::default() };
        api.authorizer.authorize(identity, &attributes).await
    };
    may_list(if node.is_empty() { "pods" } else { "nodes" }).await?;
    let shows_pods = may_list("pods").await.is_ok();

    let view = api.storage.view();
    let nodes: Vec<Arc<Object>> = match node {
        "" => all_nodes(&view)?,
        _ => Vec::from_iter(view.get(&Key::new("nodes", "", node))),
    };
    let first_minute = if node.is_empty() { creation_minute(&view, namespace) } else { 0 };
    drop(view);
    let path =
        &format!("{AGENT_PATH}?namespace={}&labelSelector={}", escape(namespace), escape(selector));
    let fetches = Vec::from_iter(nodes.iter().map(|node| fetch::<Vec<Series>>(api, node, path)));
    let mut results = futures::stream::iter(fetches).buffered(MAX_CONCURRENT_FETCHES);
    let mut day = Day::default();
    let mut samples = 0;
    while let Some((name, all)) = results.next().await {
        day.silent.extend(all.is_none().then_some(name));
        for series in all.into_iter().flatten() {
            // An earlier namespace of this name may have had another tenant.
            let is_visible = series.start >= first_minute
                && (namespace.is_empty() || series.namespace == namespace)
                && (shows_pods || series.pod.is_empty());
            samples += series.samples.len();
            day.series.extend(is_visible.then_some(series));
        }
        if samples > MAX_SAMPLES {
            return Err(ApiError::bad_request("the selector matches too many pods"));
        }
    }
    let json = serde_json::to_vec(&day).map_err(ApiError::internal)?;
    Ok(response::bytes(StatusCode::OK, "application/json", json))
}

/// The name of a node, and its agent's response if there is one.
pub(super) async fn fetch<T: DeserializeOwned>(
    api: &Core,
    node: &Object,
    path: &str,
) -> (String, Option<T>) {
    let name = node.key.name.to_string();
    let body = if is_reachable(node) { api.usages.get(&name, path).await.ok() } else { None };
    (name, body.and_then(|body| serde_json::from_slice(&body).ok()))
}

/// All nodes, unless they are too many to send each a request.
pub(super) fn all_nodes(view: &View) -> Result<Vec<Arc<Object>>, ApiError> {
    let nodes = Vec::from_iter(view.range(&Scope::all("nodes"), None).take(MAX_NODES + 1));
    if nodes.len() > MAX_NODES {
        return Err(ApiError::bad_request(format!("the cluster has more than {MAX_NODES} nodes")));
    }
    Ok(nodes)
}

/// When a namespace was created. An earlier one of that name may have had another tenant.
pub(super) fn creation_time(view: &View, namespace: &str) -> Option<Timestamp> {
    let object = view.get(&Key::new("namespaces", "", namespace))?;
    let object: Value = serde_json::from_slice(&object.json()).ok()?;
    text(&object["metadata"]["creationTimestamp"]).parse().ok()
}

/// The first whole minute after a namespace was created.
fn creation_minute(view: &View, namespace: &str) -> i64 {
    creation_time(view, namespace).map_or(i64::MAX, |time| time.as_second() / 60 + 1)
}
