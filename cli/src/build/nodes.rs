//! Chooses the node that builds. The choice is stable, so that later builds find the cache of earlier ones.

use super::agent::explain_denial;
use crate::client::{Http, escape};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::scope::Scope;
use http::{Method, StatusCode};
use k8s_openapi::api::core::v1 as core;
use rkube_api::object::typed::{has_node_condition, is_node_ready};
use rkube_dockerfile::Platform;
use std::time::Duration;
use tokio::time::timeout;

const SIMULATED: &str = "is simulated";
const NOT_READY: &str = "is not Ready";
/// Exceeds the time for which the API server tries to connect to an agent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that can build.
pub struct Node {
    pub name: String,
    pub platform: Platform,
}

/// The name of the node that builds unless the user chooses one.
pub async fn choose_node(ctx: &Context) -> Result<String> {
    Ok(select(ctx, None, None).await?.name)
}

/// Whether the cluster has nodes, and all are simulated.
pub async fn is_simulated(ctx: &Context) -> bool {
    let nodes = async { Scope::of(ctx).await?.nodes(ctx.http().await?).await };
    let nodes = nodes.await.unwrap_or_default();
    !nodes.is_empty() && nodes.iter().all(|node| platform(node).is_err_and(|why| why == SIMULATED))
}

/// The named node, or the best one for images of `platform` that responds. A failed node stays Ready for some seconds.
pub async fn select(
    ctx: &Context,
    name: Option<&str>,
    platform: Option<&Platform>,
) -> Result<Node> {
    let mut nodes = builders(ctx, name).await?;
    let is_native = |node: &Node| platform.is_some_and(|wanted| node.platform.executes(wanted));
    if nodes.iter().any(is_native) {
        nodes.retain(is_native);
    }
    let last = nodes.pop().expect("a node that can build");
    let http = ctx.http().await?;
    let scope = Scope::of(ctx).await?;
    for node in nodes {
        match silence(http, &scope, &node.name).await {
            Some(cause) => ctx.io.warn(&format!("skipping node {}: {cause}", node.name)),
            None => return Ok(node),
        }
    }
    Ok(last)
}

/// Why a node's agent cannot be reached. Any other error is left to the request that needs the node.
async fn silence(http: &Http, scope: &Scope, node: &str) -> Option<String> {
    let path = scope.node_path(node, "livez");
    let request = http.bytes(Method::GET, &path, "*/*", "", Vec::new());
    let Ok(response) = timeout(RESPONSE_TIMEOUT, request).await else {
        return Some("its agent does not respond".into());
    };
    let error = response.err()?;
    let status = error.status()?;
    (status.code == StatusCode::SERVICE_UNAVAILABLE).then(|| status.message.clone())
}

/// The named node, or all nodes that can build, best first. The list is never empty.
pub async fn builders(ctx: &Context, name: Option<&str>) -> Result<Vec<Node>> {
    let http = ctx.http().await?;
    let scope = Scope::of(ctx).await?;
    let nodes = match name {
        Some(name) if scope == Scope::Cluster => {
            http.get_typed(&format!("/api/v1/nodes/{}", escape(name))).await.map(|node| vec![node])
        }
        _ => scope.nodes(http).await,
    };
    let mut nodes = nodes.map_err(explain_denial)?;
    if let Some(name) = name {
        nodes.retain(|node| node.metadata.name.as_deref() == Some(name));
        if nodes.is_empty() {
            return Err(Error::msg(format!("cannot build: the cluster has no node {name}")));
        }
    }
    rank(nodes).map_err(Error::Message)
}

/// The nodes that could build if they were Ready.
pub async fn unready_agents(ctx: &Context) -> Result<Vec<String>> {
    let mut nodes = Scope::of(ctx).await?.nodes(ctx.http().await?).await?;
    nodes.retain(|node| platform(node).err() == Some(NOT_READY));
    Ok(nodes.into_iter().filter_map(|node| node.metadata.name).collect())
}

/// Prefers healthy nodes, then the oldest, so that a new node does not change the choice.
fn rank(mut nodes: Vec<core::Node>) -> Result<Vec<Node>, String> {
    nodes.sort_by_cached_key(|node| {
        let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        let created = node.metadata.creation_timestamp.clone();
        let is_disk_full = has_node_condition(node, "DiskPressure", "True");
        (is_disk_full, is_cordoned, created, node.metadata.name.clone())
    });
    let mut usable = Vec::new();
    let mut first_problem = None;
    for node in &nodes {
        let name = node.metadata.name.clone().unwrap_or_default();
        match platform(node) {
            Ok(platform) => usable.push(Node { name, platform }),
            Err(problem) => drop(first_problem.get_or_insert(format!("node {name} {problem}"))),
        }
    }
    match first_problem {
        _ if !usable.is_empty() => Ok(usable),
        Some(problem) if nodes.len() == 1 => Err(format!("cannot build: {problem}")),
        Some(problem) => Err(format!("none of the {} nodes can build: {problem}", nodes.len())),
        None => Err("cannot build: the cluster has no nodes".into()),
    }
}

/// The node's platform, or why it cannot build.
fn platform(node: &core::Node) -> Result<Platform, &'static str> {
    match node.status.as_ref().and_then(|status| status.node_info.as_ref()) {
        Some(info) if !info.kubelet_version.contains("+rkube") => Err("does not run rkube's agent"),
        Some(info) if info.container_runtime_version.starts_with("hollow:") => Err(SIMULATED),
        Some(info) if is_node_ready(node) => Ok(Platform::linux(&info.architecture)),
        _ => Err(NOT_READY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str, year: u32, version: &str, ready: &str, cordoned: bool) -> core::Node {
        serde_json::from_value(json!({
            "metadata": {"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")},
            "spec": {"unschedulable": cordoned},
            "status": {"conditions": [{"type": "Ready", "status": ready}],
                "nodeInfo": {"kubeletVersion": version, "architecture": "amd64"}},
        }))
        .unwrap()
    }

    #[test]
    fn oldest_healthy_rkube_node_is_chosen() {
        let ours = &rkube_process::version::of_kubernetes(rkube_api::version::API);
        let foreign = node("foreign", 2020, "v1.37.0", "True", false);
        let down = node("down", 2021, ours, "Unknown", false);
        let all = vec![
            node("a-new", 2025, ours, "True", false),
            node("cordoned", 2022, ours, "True", true),
            node("old", 2023, ours, "True", false),
            foreign.clone(),
            down.clone(),
        ];
        assert_eq!(
            Vec::from_iter(rank(all).unwrap().iter().map(|node| &node.name)),
            ["old", "a-new", "cordoned"]
        );
        assert_eq!(
            rank(vec![foreign]).err().unwrap(),
            "cannot build: node foreign does not run rkube's agent"
        );
        assert_eq!(rank(vec![down]).err().unwrap(), "cannot build: node down is not Ready");
    }
}
