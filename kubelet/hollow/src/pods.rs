//! Watches all bound pods and acts on those of the simulated nodes.
//!
//! Events missed while the watch was down are harmless: the action follows from a pod's current state.

use crate::fleet::{Fleet, host_network_address, node_address};
use crate::pod::{self, Action, Pod};
use crate::send::{Content, HollowError, send};
use futures::StreamExt;
use http::{Method, StatusCode};
use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ApiResource};
use rkube_runtime::ListWatch;
use rkube_runtime::backoff::{Backoff, RECONNECT};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The number of pods that may wait for their request. A burst of bindings must not stall the watch, which the server
/// would close; 64 thousand take about 20 MB.
const QUEUE_CAPACITY: usize = 1 << 16;
type Queue = mpsc::Sender<(Pod, Action)>;

/// Runs pods forever.
pub async fn run(fleet: &Fleet) {
    let (queue, work) = mpsc::channel(QUEUE_CAPACITY);
    let workers = ReceiverStream::new(work)
        .for_each_concurrent(fleet.config.parallel_requests, |(pod, action)| {
            execute(fleet, pod, action)
        });
    tokio::join!(follow(fleet, queue), workers);
}

/// Lists and watches forever.
async fn follow(fleet: &Fleet, queue: Queue) {
    let kind = ApiResource::erase::<k8s_openapi::api::core::v1::Pod>(&());
    let pods = Api::<Pod>::all_with(fleet.client.clone(), &kind);
    let mut pods = ListWatch::new(pods).fields("spec.nodeName!=");
    let mut decide: fn(&Pod) -> Action = pod::decide_at_start;
    loop {
        match pods.next().await.applied() {
            Ok(pods) => {
                pods.iter().filter_map(pod::address).for_each(|ip| fleet.reserve_address(ip));
                for pod in pods {
                    consider(fleet, &queue, decide(&pod), pod).await;
                }
                decide = pod::decide;
            }
            Err(error) => tracing::warn!(%error, "failed to list or watch pods"),
        }
    }
}

async fn consider(fleet: &Fleet, queue: &Queue, action: Action, pod: Pod) {
    if action != Action::Ignore && fleet.index(&pod.spec.node_name).is_some() {
        // The receiver lives as long as this task.
        let _ = queue.send((pod, action)).await;
    }
}

/// Executes an action, retrying with back-off while the server cannot accept it.
async fn execute(fleet: &Fleet, pod: Pod, action: Action) {
    let mut backoff = Backoff::new(RECONNECT);
    while let Err(error) = attempt(fleet, &pod, action).await {
        match error.code() {
            // The pod is gone, or was replaced by one of the same name, which the watch delivers separately.
            Some(StatusCode::NOT_FOUND | StatusCode::CONFLICT) => return,
            Some(code) if code.is_client_error() && code != StatusCode::TOO_MANY_REQUESTS => {
                tracing::warn!(%error, "failed to update pod, will not retry");
                return;
            }
            _ => tracing::debug!(%error, "failed to update pod, will retry"),
        }
        tokio::time::sleep(backoff.next_delay(rand::random())).await;
    }
}

async fn attempt(fleet: &Fleet, pod: &Pod, action: Action) -> Result<(), HollowError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let path = format!("/api/v1/namespaces/{namespace}/pods/{}", pod.name_any());
    let client = &fleet.client;
    match action {
        Action::Ignore => Ok(()),
        Action::Remove => {
            let options = Content::Json(pod::removal(uid));
            send(client, Method::DELETE, &path, options).await.map(drop)
        }
        Action::Report => {
            let node = fleet.index(&pod.spec.node_name).unwrap_or_default();
            let address = pod::address(pod).unwrap_or_else(|| {
                if pod.spec.host_network {
                    host_network_address(node)
                } else {
                    fleet.next_address()
                }
            });
            let change = pod::report(pod, node_address(node), address, Timestamp::now());
            let path = format!("{path}/status");
            send(client, Method::PATCH, &path, Content::StrategicMerge(change)).await.map(drop)
        }
    }
}
