//! Registers the simulated nodes and renews their Leases, spread evenly over time.

use crate::fleet::Fleet;
use crate::node;
use crate::send::{Content, HollowError, send};
use futures::{StreamExt, TryStreamExt, stream};
use http::{Method, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::interval;
use tokio_stream::wrappers::IntervalStream;

const NODES: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// How often each lease is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Real nodes do not wait for each other, and a server batches renewals.
const MAX_CONCURRENT_RENEWALS: usize = 512;

#[derive(Deserialize)]
struct Identified {
    metadata: Identity,
}

#[derive(Deserialize)]
struct Identity {
    #[serde(default)]
    uid: String,
}

/// Registers all nodes as Ready.
pub async fn register_all(fleet: &Fleet) -> Result<(), HollowError> {
    stream::iter(fleet.config.nodes.iter().copied().map(Ok))
        .try_for_each_concurrent(fleet.config.parallel_requests, |index| register(fleet, index))
        .await
}

/// Registers a node as Ready, reusing any objects of an earlier run.
async fn register(fleet: &Fleet, index: usize) -> Result<(), HollowError> {
    let client = &fleet.client;
    let name = fleet.name(index);
    let now = Timestamp::now();
    let annotations = fleet.annotations(index);
    let mut object = node::node(&name, index, fleet.port, now);
    object["metadata"]["annotations"] = annotations.clone();
    let node = match send(client, Method::POST, NODES, Content::Json(object)).await {
        Err(error) if error.code() == Some(StatusCode::CONFLICT) => {
            let path = format!("{NODES}/{name}/status");
            let status = node::status(&name, index, fleet.port, now);
            let change = json!({"metadata": {"annotations": annotations}, "status": status});
            send(client, Method::PATCH, &path, Content::StrategicMerge(change)).await?
        }
        other => other?,
    };
    let uid = serde_json::from_slice::<Identified>(&node).map(|n| n.metadata.uid);
    let lease = Content::Json(node::lease(&name, &uid.unwrap_or_default(), now));
    match send(client, Method::POST, LEASES, lease).await {
        Err(error) if error.code() == Some(StatusCode::CONFLICT) => renew(fleet, index).await,
        other => other.map(drop),
    }
}

async fn renew(fleet: &Fleet, index: usize) -> Result<(), HollowError> {
    let path = format!("{LEASES}/{}", fleet.name(index));
    let change = Content::Merge(node::renewal(Timestamp::now()));
    send(&fleet.client, Method::PATCH, &path, change).await.map(drop)
}

/// Renews the Leases in turn, forever, each once every ten seconds.
pub async fn renew_leases(fleet: &Fleet) {
    let nodes = Vec::from_iter(fleet.config.nodes.iter().copied());
    if nodes.is_empty() {
        return;
    }
    // Missed ticks are caught up: with many nodes they come faster than a busy process wakes.
    let ticks = interval(RENEW_INTERVAL / nodes.len() as u32);
    let failing = AtomicBool::new(false);
    IntervalStream::new(ticks)
        .enumerate()
        .for_each_concurrent(MAX_CONCURRENT_RENEWALS, |(count, _)| {
            keep_alive(fleet, nodes[count % nodes.len()], &failing)
        })
        .await;
}

/// Renews a Lease, and registers the node again if it is gone. A failure is retried in the next round, and is logged
/// once until a renewal succeeds.
async fn keep_alive(fleet: &Fleet, index: usize, failing: &AtomicBool) {
    let mut outcome = renew(fleet, index).await;
    if matches!(&outcome, Err(error) if error.code() == Some(StatusCode::NOT_FOUND)) {
        outcome = register(fleet, index).await;
    }
    match outcome {
        Ok(()) if failing.swap(false, Ordering::Relaxed) => {
            tracing::info!("node lease renewal recovered");
        }
        Ok(()) => {}
        Err(error) if !failing.swap(true, Ordering::Relaxed) => {
            tracing::warn!(%error, "failed to renew node leases");
        }
        Err(error) => tracing::debug!(%error, "failed to renew node lease"),
    }
}
