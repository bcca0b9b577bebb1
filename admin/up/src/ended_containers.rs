//! The containers that ended with the previous `rkube up`.
//!
//! Their pods show them as running until each agent has reported, which can be after its node is Ready. A command in
//! between, such as `compose start`, would find nothing to do.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use rkube_api::object::typed::container_statuses;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long the agents may take to report, once their nodes are Ready.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The containers that were shown as running while their nodes were stopped.
pub struct EndedContainers {
    pods: Api<Pod>,
    nodes: Vec<String>,
    ids: BTreeSet<String>,
}

impl EndedContainers {
    /// Must be called before `nodes` start.
    pub async fn find(client: Client, nodes: Vec<String>) -> Result<Self> {
        let pods = Api::all(client);
        let ids = shown_as_running(&pods, &nodes).await?.into_keys().collect();
        Ok(EndedContainers { pods, nodes, ids })
    }

    /// Waits until none of them is shown as running. After a timeout, returns the pods that still show one.
    pub async fn wait_until_reported(&self) -> Result<BTreeSet<String>> {
        if self.ids.is_empty() {
            return Ok(BTreeSet::new());
        }
        let deadline = Instant::now() + REPORT_TIMEOUT;
        loop {
            let mut outdated = shown_as_running(&self.pods, &self.nodes).await?;
            outdated.retain(|id, _| self.ids.contains(id));
            if outdated.is_empty() || Instant::now() > deadline {
                return Ok(outdated.into_values().collect());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Maps the ID of each running container on `nodes` to its pod, as `NAMESPACE/NAME`.
async fn shown_as_running(pods: &Api<Pod>, nodes: &[String]) -> Result<BTreeMap<String, String>> {
    let mut running = BTreeMap::new();
    for node in nodes {
        let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        for pod in pods.list(&on_node).await.context("failed to list pods")? {
            let name = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any());
            running.extend(running_ids(&pod).map(|id| (id, name.clone())));
        }
    }
    Ok(running)
}

fn running_ids(pod: &Pod) -> impl Iterator<Item = String> {
    let is_running =
        |status: &&ContainerStatus| status.state.as_ref().is_some_and(|s| s.running.is_some());
    let statuses = pod.status.iter().flat_map(container_statuses);
    statuses.filter(is_running).filter_map(|status| status.container_id.clone())
}
