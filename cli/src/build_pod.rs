//! The pod in which a node builds or pushes for a [tenant](rkube_api::extensions::tenancy).
//!
//! It is an ordinary pod, so admission decides what the build may do. Its own container only waits.

use crate::client::{Http, JSON, query};
use crate::context::Context;
use crate::error::{Error, Result, found};
use crate::scope::Scope;
use futures::StreamExt;
use rkube_api::extensions::docker::HOST_GATEWAY;
use rkube_api::extensions::images::PAUSE_IMAGE;
use rkube_api::extensions::tenancy::BUILD_LABEL;
use rkube_api::kinds::POD;
use rkube_api::object::{is_finished, name, text};
use rkube_dockerfile::protocol::ExtraHost;
use serde_json::{Value, json};
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Ends a pod whose client was interrupted before it sent its request. Later, the agent deletes the pod.
const MAX_LIFETIME: Duration = Duration::from_secs(6 * 3600);
const NOBODY: u32 = 65534;

/// The network that a build requests.
#[derive(Clone, Copy, Default)]
pub struct PodNetwork<'a> {
    pub is_host: bool,
    pub extra_hosts: &'a [ExtraHost],
}

/// Where one request runs: on a node, and for a tenant in a pod.
pub struct Placement<'a> {
    ctx: &'a Context,
    scope: Scope,
    node: &'a str,
    pod: Option<String>,
}

impl<'a> Placement<'a> {
    /// Starts a pod if the user is a tenant. The caller must call [`Placement::release`].
    pub async fn acquire(ctx: &'a Context, node: &'a str, network: PodNetwork<'_>) -> Result<Self> {
        let scope = Scope::of(ctx).await?;
        let Scope::Namespace(namespace) = &scope else {
            return Ok(Self { ctx, scope, node, pod: None });
        };
        let http = ctx.http().await?;
        let pod = create(http, namespace, manifest(node, network)).await.map_err(|error| {
            Error::msg(format!("failed to create a build pod: {}", error.unprefixed()))
        })?;
        let started =
            tokio::time::timeout(START_TIMEOUT, wait_until_running(http, namespace, &pod));
        let late = || Error::msg(format!("the build pod did not start on node {node} in time"));
        let started = started.await.unwrap_or_else(|_| Err(late()));
        let placement = Self { ctx, scope, node, pod: Some(pod) };
        if let Err(error) = started {
            placement.release().await;
            return Err(error);
        }
        Ok(placement)
    }

    /// The API path of a route of the agent.
    pub fn path(&self, route: &str) -> String {
        let pod = self.pod.as_ref().map(|pod| format!("pods/{pod}/")).unwrap_or_default();
        self.scope.node_path(self.node, &format!("{pod}{route}"))
    }

    /// Deletes the pod. The agent does that too, but the next pod may need its quota at once.
    pub async fn release(self) {
        let Some((namespace, pod)) = self.scope.namespace().zip(self.pod.as_ref()) else { return };
        let path = POD.path(namespace, pod);
        let deletion = async { found(self.ctx.http().await?.delete(&path, &json!({})).await) };
        if let Err(error) = deletion.await {
            self.ctx.io.warn(&format!("failed to delete the pod {pod}: {}", error.unprefixed()));
        }
    }
}

/// A pod that meets the level `baseline`, unless it is in the node's network.
fn manifest(node: &str, network: PodNetwork<'_>) -> Value {
    let (gateways, hosts): (Vec<_>, Vec<_>) =
        network.extra_hosts.iter().partition(|host| host.address == "host-gateway");
    let aliases = hosts.iter().map(|host| json!({"ip": host.address, "hostnames": [host.name]}));
    let gateways = Value::from_iter(gateways.iter().map(|host| host.name.as_str()));
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "generateName": "rkube-build-",
            "labels": {BUILD_LABEL: "true"},
            "annotations": {HOST_GATEWAY: gateways.to_string()}},
        "spec": {
            "nodeName": node,
            "hostNetwork": network.is_host,
            "hostAliases": Vec::from_iter(aliases),
            "restartPolicy": "Never",
            "activeDeadlineSeconds": MAX_LIFETIME.as_secs(),
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "build", "image": PAUSE_IMAGE, "imagePullPolicy": "Never"}]}})
}

/// Creates the pod and returns its name. The pod gives up root, or gets limits, only if admission requires that.
async fn create(http: &Http, namespace: &str, mut pod: Value) -> Result<String> {
    loop {
        let error = match http.post(&POD.collection(namespace), &pod).await {
            Ok(created) => return Ok(name(&created).to_owned()),
            Err(error) => error,
        };
        let message = error.status().map_or("", |status| &status.message);
        let container = &mut pod["spec"]["containers"][0];
        if message.contains("violates PodSecurity") && container["securityContext"].is_null() {
            container["securityContext"] = json!({"runAsNonRoot": true, "runAsUser": NOBODY,
                "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        } else if message.contains("must specify") && container["resources"].is_null() {
            container["resources"] = json!({"requests": {"cpu": "10m", "memory": "16Mi"},
                "limits": {"cpu": "1", "memory": "1Gi"}});
        } else {
            return Err(error);
        }
    }
}

async fn wait_until_running(http: &Http, namespace: &str, pod: &str) -> Result<()> {
    let watch =
        query(&[("fieldSelector", format!("metadata.name={pod}")), ("watch", "true".into())]);
    let events = http.watch(&format!("{}{watch}", POD.collection(namespace)), JSON).await?;
    let mut events = std::pin::pin!(events);
    let failed = |why: &str| Error::msg(format!("the build pod {pod} did not start: {why}"));
    while let Some(event) = events.next().await.transpose()? {
        let status = &event["object"]["status"];
        if event["type"] == "DELETED" {
            return Err(failed("it was deleted"));
        } else if is_finished(&event["object"]) {
            return Err(failed(text(&status["message"])));
        } else if status["phase"] == "Running" {
            return Ok(());
        }
        let waiting = &status["containerStatuses"][0]["state"]["waiting"];
        if waiting["reason"] != "ContainerCreating"
            && let Some(why) = waiting["message"].as_str()
        {
            return Err(failed(why));
        }
    }
    Err(failed("the connection to the API server ended"))
}
