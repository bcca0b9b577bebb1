//! Resolves `POD`, `TYPE/NAME` or a selector to pods, and selects a container.

use crate::client::{JSON, escape};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::printers::text::selector_text;
use crate::resource::{self, Info};
use futures::StreamExt;
use rkube_api::object::{list, text};
use serde_json::Value;
use std::cmp::Reverse;
use std::time::Duration;

/// The annotation that names a pod's default container.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// Resolves a name to the pod itself or to the pods that a workload or service selects, best first. Waits for the first
/// pod if there is none yet.
pub async fn resolve(ctx: &Context, typed: &str, timeout: Duration) -> Result<Vec<Info>> {
    let (kind, name) = typed.split_once('/').unwrap_or(("pods", typed));
    let resource = ctx.resource(kind).await?;
    let mut info = resource::bare(ctx, resource, name).await?;
    info.object = ctx
        .http()
        .await?
        .get(&info.path())
        .await
        .map_err(|e| resource::no_such_type(e, &info.resource))?;
    if info.resource.plural == "pods" && info.resource.group.is_empty() {
        return Ok(vec![info]);
    }
    let selector = selector_of(&info)?;
    let mut pods = selected(ctx, &selector, false).await?;
    if pods.is_empty() {
        ctx.io.waiting(&format!("waiting for a pod of {}: none matches {selector}", info.shown()));
        let first = tokio::time::timeout(timeout, wait_for_pod(ctx, &selector)).await;
        pods.push(first.unwrap_or_else(|_| {
            Err(Error::msg(format!(
                "timed out waiting for the condition: no pod of {}/{name} matches its selector {selector}",
                info.resource.plural
            )))
        })?);
    }
    pods.sort_by_key(|p| rank(&p.object));
    Ok(pods)
}

/// Waits for the first pod that matches a label selector.
async fn wait_for_pod(ctx: &Context, selector: &str) -> Result<Info> {
    let pods = ctx.resource("pods").await?;
    let namespace = ctx.namespace().await?;
    let path = pods.collection(Some(namespace.as_str()));
    loop {
        let path = format!("{path}?watch=true&labelSelector={}", escape(selector));
        let mut events = std::pin::pin!(ctx.http().await?.watch(&path, JSON).await?);
        while let Some(event) = events.next().await {
            let mut event = event?;
            if event["type"] == "ADDED" {
                return Ok(resource::from_item(&pods, event["object"].take()));
            }
        }
    }
}

/// Lists the pods that match a label selector.
pub async fn selected(ctx: &Context, selector: &str, all_namespaces: bool) -> Result<Vec<Info>> {
    let pods = ctx.resource("pods").await?;
    let namespace = ctx.namespace().await?;
    let scope = (!all_namespaces).then_some(namespace.as_str());
    let path = format!("{}?labelSelector={}", pods.collection(scope), escape(selector));
    let mut response = ctx.http().await?.get(&path).await?;
    match response["items"].take() {
        Value::Array(items) => {
            Ok(items.into_iter().map(|i| resource::from_item(&pods, i)).collect())
        }
        _ => Ok(Vec::new()),
    }
}

/// The label selector of a workload or service.
pub fn selector_of(info: &Info) -> Result<String> {
    let selector = &info.object["spec"]["selector"];
    let labels = selector["matchLabels"].is_object() || selector["matchExpressions"].is_array();
    if labels {
        return Ok(selector_text(selector));
    }
    if selector.as_object().is_some_and(|m| !m.is_empty()) {
        return Ok(crate::printers::table::labels_text(selector));
    }
    Err(Error::msg(format!("cannot attach to {}: it selects no pods", info.shown())))
}

/// The sort key: running and ready pods first, then the oldest.
fn rank(pod: &Value) -> (Reverse<bool>, Reverse<bool>, String, String) {
    let ready = list(&pod["status"]["conditions"])
        .iter()
        .any(|c| c["type"] == "Ready" && c["status"] == "True");
    let running = pod["status"]["phase"] == "Running";
    let metadata = &pod["metadata"];
    let own = |field: &str| text(&metadata[field]).to_owned();
    (Reverse(running), Reverse(ready), own("creationTimestamp"), own("name"))
}

/// The names of a pod's containers.
pub fn containers(pod: &Value, with_init: bool) -> Vec<String> {
    let names = |field: &str| -> Vec<String> {
        list(&pod["spec"][field]).iter().map(|c| text(&c["name"]).to_owned()).collect()
    };
    let mut found = if with_init { names("initContainers") } else { Vec::new() };
    found.extend(names("containers"));
    if with_init {
        found.extend(names("ephemeralContainers"));
    }
    found
}

/// Selects the requested or default container. Reports on stderr if it defaulted to the first of several.
pub fn container(ctx: &Context, pod: &Info, wanted: Option<&str>, quiet: bool) -> Result<String> {
    let names = containers(&pod.object, true);
    if let Some(wanted) = wanted {
        if names.iter().any(|c| c == wanted) {
            return Ok(wanted.to_owned());
        }
        return Err(Error::msg(format!("container {wanted} not found in pod {}", pod.name)));
    }
    let default = default_container(&pod.object);
    let is_annotated = pod.object["metadata"]["annotations"][DEFAULT_CONTAINER] == default;
    if names.len() > 1 && !is_annotated && !quiet {
        let init = containers(&pod.object, false).len();
        let shown: Vec<String> = containers(&pod.object, false)
            .into_iter()
            .chain(names.iter().take(names.len() - init).map(|c| format!("{c} (init)")))
            .collect();
        ctx.io.note(format!("Defaulted container {default:?} out of: {}", shown.join(", ")));
    }
    Ok(default)
}

/// The container that a pod's annotation names, or else its first.
pub fn default_container(pod: &Value) -> String {
    let named = text(&pod["metadata"]["annotations"][DEFAULT_CONTAINER]);
    let annotated = containers(pod, true).into_iter().find(|name| name == named);
    annotated.or_else(|| containers(pod, false).into_iter().next()).unwrap_or_default()
}
