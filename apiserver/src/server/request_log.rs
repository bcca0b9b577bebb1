//! Serves [`rkube_wire::requests`] from the agents, to those who may read the logs of the namespace.

use super::usage::{MAX_CONCURRENT_FETCHES, all_nodes, creation_time, fetch};
use crate::authz::Attributes;
use crate::core::Core;
use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::response;
use crate::identity::Identity;
use futures::StreamExt;
use http::{Response, StatusCode};
use rkube_api::ApiError;
use rkube_api::uri::escape;
use rkube_wire::requests::{AGENT_ROUTE, LoggedRequest, RequestLog};

pub async fn serve(
    api: &Core,
    identity: &Identity,
    query: &Query,
) -> Result<Response<Body>, ApiError> {
    let [namespace, site] = ["namespace", "site"].map(|name| query.get(name).unwrap_or_default());
    if namespace.is_empty() || site.is_empty() {
        return Err(ApiError::bad_request("namespace and site are required"));
    }
    let attributes = Attributes {
        is_resource: true,
        verb: "get",
        resource: "pods",
        subresource: "log",
        namespace,
        ..Attributes::default()
    };
    api.authorizer.authorize(identity, &attributes).await?;

    let view = api.storage.view();
    let nodes = all_nodes(&view)?;
    let created = creation_time(&view, namespace);
    let created = created.ok_or_else(|| ApiError::not_found("", "namespaces", namespace))?;
    drop(view);
    let path = &format!("/{AGENT_ROUTE}/{}/{}", escape(namespace), escape(site));
    let fetches = Vec::from_iter(nodes.iter().map(|node| fetch(api, node, path)));
    let mut results = futures::stream::iter(fetches).buffered(MAX_CONCURRENT_FETCHES);
    let mut log = RequestLog::default();
    while let Some((node, requests)) = results.next().await {
        let Some(requests): Option<Vec<LoggedRequest>> = requests else {
            log.silent.push(node);
            continue;
        };
        let own = requests.into_iter().filter(|request| request.time >= created);
        log.requests.extend(own.map(|request| LoggedRequest { node: node.clone(), ..request }));
    }
    log.requests.sort();
    let json = serde_json::to_vec(&log).map_err(ApiError::internal)?;
    Ok(response::bytes(StatusCode::OK, "application/json", json))
}
