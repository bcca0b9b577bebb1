//! Steps that many tests share: creating objects from JSON, waiting for conditions, and working with pods.

use crate::kubectls;
use crate::wire::until;
use crate::world::TestContext;
use anyhow::{Context, Result, anyhow};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::{NamespaceResourceScope, serde_json};
use kube::Resource;
use kube::api::{Api, AttachParams, ListParams, PostParams};
use kube_runtime::wait::await_condition;
use rkube_api::object::list;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::fmt::Debug;
use std::sync::LazyLock;
use tokio::io::AsyncReadExt;

/// The demo's web server, which responds with its pod's name and has a shell.
pub const IMAGE: &str = "registry.rkube.local/web:1";
/// The next version of [`IMAGE`].
pub const SECOND_IMAGE: &str = "registry.rkube.local/web:2";

/// The newest kubectl on this machine.
pub static KUBECTL: LazyLock<String> = LazyLock::new(kubectls::newest);

/// A namespaced kind with a typed struct.
pub trait Namespaced:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + DeserializeOwned
    + Serialize
    + Send
    + Sync
    + 'static
{
}

impl<K> Namespaced for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Serialize
        + Send
        + Sync
        + 'static
{
}

/// The kind's API in the test's namespace.
pub fn api<K: Namespaced>(ctx: &TestContext<'_>) -> Api<K> {
    Api::namespaced(ctx.client.clone(), ctx.namespace())
}

pub async fn create<K: Namespaced>(ctx: &TestContext<'_>, object: Value) -> Result<K> {
    let object: K = serde_json::from_value(object)?;
    Ok(api(ctx).create(&PostParams::default(), &object).await?)
}

/// Waits until an object satisfies `wanted`, and returns it.
pub async fn wait<K: Namespaced>(
    ctx: &TestContext<'_>,
    name: &str,
    wanted: impl Fn(&K) -> bool,
) -> Result<K> {
    let wanted = |object: Option<&K>| object.is_some_and(&wanted);
    let found = await_condition(api(ctx), name, wanted).await?;
    found.with_context(|| format!("{name} is gone"))
}

/// Waits until the named object no longer exists.
pub async fn gone<K: Namespaced>(ctx: &TestContext<'_>, name: &str) -> Result<()> {
    await_condition(api::<K>(ctx), name, |object: Option<&K>| object.is_none()).await?;
    Ok(())
}

/// Reads, changes and replaces an object, retrying on conflict.
pub async fn update<K: Namespaced>(
    ctx: &TestContext<'_>,
    name: &str,
    change: impl Fn(&mut K),
) -> Result<K> {
    let api = api::<K>(ctx);
    loop {
        let mut object = api.get(name).await?;
        change(&mut object);
        match api.replace(name, &PostParams::default(), &object).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" => {}
            done => return Ok(done?),
        }
    }
}

/// A pod spec with these containers and no termination grace period.
pub fn pod_spec(containers: Value) -> Value {
    json!({"terminationGracePeriodSeconds": 0, "containers": containers})
}

/// A pod with one web server container.
pub fn web_pod(name: &str, labels: Value) -> Value {
    let spec = pod_spec(json!([{"name": "web", "image": IMAGE}]));
    json!({"metadata": {"name": name, "labels": labels}, "spec": spec})
}

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether a pod is ready and not terminating.
pub fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
    conditions.into_iter().any(|c| c.type_ == "Ready" && c.status == "True")
        && pod.metadata.deletion_timestamp.is_none()
}

/// The pods in the test's namespace that match a selector.
pub async fn pods(ctx: &TestContext<'_>, selector: &str) -> Result<Vec<Pod>> {
    Ok(api::<Pod>(ctx).list(&ListParams::default().labels(selector)).await?.items)
}

/// Runs a command in a container and returns its standard output.
pub async fn exec(
    ctx: &TestContext<'_>,
    pod: &str,
    container: &str,
    command: &[&str],
) -> Result<String> {
    let params = AttachParams::default().container(container).stderr(true);
    let mut attached = api::<Pod>(ctx).exec(pod, command.to_vec(), &params).await?;
    let mut output = String::new();
    let mut stdout = attached.stdout().context("a stream")?;
    stdout.read_to_string(&mut output).await?;
    attached.join().await.map_err(|error| anyhow!("exec: {error}"))?;
    Ok(output)
}

/// The status of one container, ephemeral or not.
pub fn container_status<'a>(pod: &'a Pod, name: &str) -> Option<&'a ContainerStatus> {
    let status = pod.status.as_ref()?;
    let main = status.container_statuses.iter().flatten();
    let mut all = main.chain(status.ephemeral_container_statuses.iter().flatten());
    all.find(|container| container.name == name)
}

/// Whether the named container is running.
pub fn runs(pod: &Pod, container: &str) -> bool {
    let state = container_status(pod, container).and_then(|status| status.state.as_ref());
    state.is_some_and(|state| state.running.is_some())
}

/// Waits until a Service has a ready endpoint.
pub async fn until_endpoints(ctx: &TestContext<'_>, service: &str) -> Result<()> {
    let slices = ctx.path("discovery.k8s.io/v1", "endpointslices");
    let path = format!("{slices}?labelSelector=kubernetes.io/service-name%3D{service}");
    until(async || {
        let slices = ctx.rest().items(&path).await?;
        let mut endpoints = slices.iter().flat_map(|slice| list(&slice["endpoints"]));
        Ok(endpoints.any(|endpoint| endpoint["conditions"]["ready"] == true))
    })
    .await
}
