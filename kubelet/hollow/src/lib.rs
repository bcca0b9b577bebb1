//! Hollow nodes: simulated nodes that run pods instantly, thousands in one process, for scale tests and for
//! `rkube up --simulate`.
//!
//! Each node is only an API object with a renewed Lease. One watch serves all nodes. The action for a pod follows from
//! the pod's last seen state alone ([`pod::decide`]), so no pod is stored and a restart has nothing to recover. Volumes
//! are tracked only in memory.

mod certificate;
mod fleet;
mod node;
mod nodes;
mod pod;
mod pods;
mod send;
mod server;
mod volumes;

pub use send::HollowError;

use fleet::Fleet;
use kube::Client;
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;

/// The names of the simulated nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HollowConfig {
    /// The indexes of the nodes to simulate.
    pub nodes: BTreeSet<usize>,
    /// The node name prefix: the node with the index `n` is named `<prefix><n>`.
    pub prefix: String,
    /// The maximum number of requests in flight, for registrations and for pods.
    pub parallel_requests: usize,
}

impl HollowConfig {
    /// A configuration with few enough concurrent requests not to starve the server of CPU.
    pub fn new(nodes: impl IntoIterator<Item = usize>, prefix: impl Into<String>) -> Self {
        HollowConfig {
            nodes: BTreeSet::from_iter(nodes),
            prefix: prefix.into(),
            parallel_requests: 16,
        }
    }
}

/// Registers the nodes, then renews their Leases and runs their pods until `shutdown`. The Nodes and Pods stay in the
/// API, like those of machines that were switched off.
///
/// # Errors
/// A node cannot be registered. Later failures are logged and retried.
pub async fn run(
    config: HollowConfig,
    client: Client,
    shutdown: CancellationToken,
) -> Result<(), HollowError> {
    let nodes = config.nodes.len();
    let registered = || tracing::info!(nodes, "simulated nodes are registered");
    shutdown.run_until_cancelled(simulate(config, client, registered)).await.unwrap_or(Ok(()))
}

/// Like [`run`], but runs until it is dropped, and calls `registered` once all nodes are Ready.
pub async fn simulate(
    config: HollowConfig,
    client: Client,
    registered: impl FnOnce(),
) -> Result<(), HollowError> {
    let listener = server::listen()?;
    let port = listener.local_addr().map_err(HollowError::Listen)?.port();
    let fleet = &Fleet::new(config, client, port);
    nodes::register_all(fleet).await?;
    registered();
    tokio::join!(nodes::renew_leases(fleet), pods::run(fleet), server::run(fleet, listener));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Request, Response, StatusCode};
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use std::sync::Arc;
    use tokio::sync::Notify;

    /// A fake API server with one bound pod and one terminating pod, in which `hollow-1` already exists.
    #[derive(Clone, Default)]
    struct Fake {
        seen: Arc<Mutex<Vec<(String, Value)>>>,
        request_seen: Arc<Notify>,
    }

    impl Fake {
        fn client(&self) -> Client {
            let fake = self.clone();
            let service = tower::service_fn(move |request: Request<Body>| {
                let fake = fake.clone();
                async move { Ok::<_, !>(fake.respond(request).await) }
            });
            Client::new(service, "default")
        }

        async fn respond(&self, request: Request<Body>) -> Response<Body> {
            let line = format!("{} {}", request.method(), request.uri());
            let post = request.method() == Method::POST;
            let body = request.into_body().collect_bytes().await.unwrap_or_default();
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            if line.contains("&watch=true") {
                std::future::pending::<()>().await;
            }
            let taken = post && body["metadata"]["name"] == "hollow-1" && body["kind"] == "Node";
            let payload = if line.starts_with("GET ") {
                pods()
            } else {
                json!({"metadata": {"uid": "node-uid"}})
            };
            self.seen.lock().push((line, body));
            self.request_seen.notify_one();
            let mut response = Response::new(Body::from(payload.to_string().into_bytes()));
            if taken {
                *response.status_mut() = StatusCode::CONFLICT;
            }
            response
        }

        /// Waits for the request with this method and URI, and returns its body.
        async fn body(&self, line: &str) -> Value {
            loop {
                let found =
                    self.seen.lock().iter().find(|(l, _)| l == line).map(|(_, b)| b.clone());
                match found {
                    Some(body) => return body,
                    None => self.request_seen.notified().await,
                }
            }
        }
    }

    fn pods() -> Value {
        let pod = |name: &str, node: &str, ends: bool| {
            let mut metadata = json!({"namespace": "ns", "name": name, "uid": name});
            if ends {
                metadata["deletionTimestamp"] = "2026-11-21T10:00:00Z".into();
                metadata["deletionGracePeriodSeconds"] = 30.into();
            }
            json!({"metadata": metadata, "spec": {"nodeName": node}})
        };
        json!({"metadata": {"resourceVersion": "7"}, "items": [
            pod("other", "node-1", false), pod("new", "hollow-0", false), pod("old", "hollow-1", true),
        ]})
    }

    #[tokio::test]
    async fn nodes_are_registered_and_their_pods_run() {
        let fake = Fake::default();
        let stop = CancellationToken::new();
        let running = run(HollowConfig::new(0..2, "hollow-"), fake.client(), stop.clone());
        let (outcome, ()) = tokio::join!(running, async {
            check_requests(&fake).await;
            stop.cancel();
        });
        outcome.unwrap();
    }

    async fn check_requests(fake: &Fake) {
        let status = fake.body("PATCH /api/v1/nodes/hollow-1/status").await;
        assert_eq!(status["status"]["capacity"]["cpu"], "8");
        let lease = "PATCH /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/hollow-0";
        assert!(fake.body(lease).await["spec"]["renewTime"].is_string());
        let report = fake.body("PATCH /api/v1/namespaces/ns/pods/new/status").await;
        assert_eq!(report["status"]["phase"], "Running");
        let removal = fake.body("DELETE /api/v1/namespaces/ns/pods/old").await;
        assert_eq!(removal["preconditions"]["uid"], "old");
        assert!(!fake.seen.lock().iter().any(|(line, _)| line.contains("pods/other")));
    }
}
