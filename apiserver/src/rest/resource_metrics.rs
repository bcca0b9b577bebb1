//! The `metrics.k8s.io` group: the resource usage of nodes and pods, fetched from their kubelets.

use crate::core::Core;
use crate::usage::{Amount, NodeUsage};
use futures::StreamExt;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::object::list;
use rkube_api::quantity::canonical;
use rkube_api::registry::usage::GROUP;
use rkube_store::{Key, Object, Scope};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The maximum number of kubelets queried concurrently.
const MAX_CONCURRENT_FETCHES: usize = 64;

/// The NodeMetrics of one node, or of all if `name` is empty. Nodes that do not respond are omitted.
///
/// # Errors
///
/// 404 if there is no such node.
pub async fn nodes(api: &Core, name: &str) -> Result<Vec<Value>, ApiError> {
    let view = api.storage.view();
    let nodes: Vec<Arc<Object>> = match name {
        "" => view.range(&Scope::all("nodes"), None).filter(|node| is_reachable(node)).collect(),
        name => {
            let node = view.get(&Key::new("nodes", "", name));
            vec![node.ok_or_else(|| ApiError::not_found("", "nodes", name))?]
        }
    };
    let usages =
        fetch_usages(api, nodes.iter().map(|node| node.key.name.to_string()).collect()).await;
    let metrics = nodes.iter().filter_map(|node| {
        let amount = usages.get(&*node.key.name)?.node()?;
        let mut metrics = metrics("NodeMetrics", node, amount);
        metrics["usage"] = usage(amount);
        Some(metrics)
    });
    Ok(metrics.collect())
}

/// The PodMetrics of the pods with running containers: of one pod, a namespace, or all namespaces.
///
/// # Errors
///
/// 404 if there is no such pod.
pub async fn pods(api: &Core, namespace: &str, name: &str) -> Result<Vec<Value>, ApiError> {
    let view = api.storage.view();
    let pods: Vec<Arc<Object>> = match (namespace, name) {
        ("", _) => view.range(&Scope::all("pods"), None).collect(),
        (_, "") => view.range(&Scope::namespace("pods", namespace), None).collect(),
        _ => {
            let missing = || ApiError::not_found("", "pods", &format!("{namespace}/{name}"));
            vec![view.get(&Key::new("pods", namespace, name)).ok_or_else(missing)?]
        }
    };
    let usages =
        fetch_usages(api, pods.iter().filter_map(|pod| node_of(pod)).map(str::to_owned).collect());
    let usages = usages.await;
    let metrics = pods.iter().filter_map(|pod| {
        let usage_of_node = usages.get(node_of(pod)?)?;
        let containers = usage_of_node.containers(&pod.key.namespace, &pod.key.name);
        let oldest = containers.iter().map(|(_, amount)| *amount).min_by_key(|amount| amount.at)?;
        let mut metrics = metrics("PodMetrics", pod, oldest);
        metrics["metadata"]["namespace"] = (&*pod.key.namespace).into();
        let container_metrics =
            |(name, amount): &(&str, &Amount)| json!({"name": name, "usage": usage(amount)});
        metrics["containers"] = containers.iter().map(container_metrics).collect();
        Some(metrics)
    });
    Ok(metrics.collect())
}

/// Fetches the usage of these nodes. Nodes that do not respond are omitted.
async fn fetch_usages(api: &Core, nodes: BTreeSet<String>) -> HashMap<String, Arc<NodeUsage>> {
    let fetches = nodes.into_iter().map(async |node| {
        let usage = api.usages.of(&node).await?;
        Some((node, usage))
    });
    let results = futures::stream::iter(fetches).buffer_unordered(MAX_CONCURRENT_FETCHES);
    results.filter_map(std::future::ready).collect().await
}

/// Returns the node that a pod is bound to, according to the store's index.
fn node_of(pod: &Object) -> Option<&str> {
    pod.header.index.iter().find_map(|term| term.strip_prefix("node="))
}

/// Whether the node's `Ready` condition is not `Unknown`. Other nodes are skipped, so that a list does not wait for
/// them.
pub fn is_reachable(node: &Object) -> bool {
    let node: Value = serde_json::from_slice(&node.json()).unwrap_or_default();
    let mut conditions = list(&node["status"]["conditions"]).iter();
    !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "Unknown")
}

/// Builds the fields that NodeMetrics and PodMetrics have in common.
fn metrics(kind: &str, object: &Object, amount: &Amount) -> Value {
    let time = |at: Timestamp| at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let at = Timestamp::from_millisecond(amount.at).unwrap_or_default();
    let mut metadata =
        json!({"name": &*object.key.name, "creationTimestamp": time(Timestamp::now())});
    for (key, value) in &object.header.labels {
        metadata["labels"][&**key] = (&**value).into();
    }
    let window = format!("{}.{:03}", amount.window / 1000, amount.window % 1000);
    let window = window.trim_end_matches('0').trim_end_matches('.');
    json!({"apiVersion": format!("{GROUP}/v1beta1"), "kind": kind, "metadata": metadata,
        "timestamp": time(at), "window": format!("{window}s")})
}

fn usage(amount: &Amount) -> Value {
    let text = |text: String| canonical(&text).unwrap_or(text);
    json!({"cpu": text(format!("{}n", amount.nanocores)),
        "memory": text(format!("{}Ki", amount.working_set / 1024))})
}
