//! Creates, expands and removes the directories and block devices of local volumes, through the API server's node proxy.

use async_trait::async_trait;
use http::{Method, Request, StatusCode};
use kube::client::Body;
use rkube_api::extensions::deletion::DeletedClaim;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{fmt, time::Duration};

/// How long a request to a node may take; it is retried later.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A volume directory, as its node reports it.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct VolumeDir {
    /// The directory's path on the node.
    pub path: String,
    /// Whether the node enforces its size.
    pub enforced: bool,
}

/// A failed request to a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeError {
    /// The node has too little free space; another node may have enough.
    pub no_space: bool,
    pub message: String,
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for NodeError {}

/// The kinds of local volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum VolumeKind {
    /// A directory whose size is enforced and reserved.
    Limited,
    /// A plain directory.
    Unlimited,
    /// A file system with snapshots, for a volume with a standby copy.
    Replicated,
    Block,
}

/// Manages volume directories on nodes. Every call is idempotent.
#[async_trait]
pub trait VolumeDirs: Send + Sync + 'static {
    /// Creates a directory or block device, unless it exists.
    async fn put(
        &self,
        node: &str,
        volume: &str,
        bytes: i64,
        kind: VolumeKind,
    ) -> Result<VolumeDir, NodeError>;

    /// Expands a volume. Fails if the node does not have it, because an empty one would hide the loss of its data.
    async fn expand(&self, node: &str, volume: &str, bytes: i64) -> Result<(), NodeError>;

    /// Removes a directory. With `kept_for`, the node keeps the contents for a day, as the data of that claim.
    async fn remove(
        &self,
        node: &str,
        volume: &str,
        kept_for: Option<&DeletedClaim>,
    ) -> Result<(), NodeError>;
}

/// A client for the agents on the nodes.
pub(super) struct Agents(pub kube::Client);

impl Agents {
    async fn send(
        &self,
        method: Method,
        node: &str,
        volume: &str,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, NodeError> {
        let failed = |why: String| NodeError {
            no_space: false,
            message: format!("request to node {node} failed: {why}"),
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/nodes/{node}/proxy/volumes/{volume}"))
            .header("content-type", "application/json")
            .body(Body::from(body))
            .map_err(|error| failed(error.to_string()))?;
        let response = async {
            let (head, body) = self.0.send(request).await.map_err(|e| e.to_string())?.into_parts();
            Ok((head.status, body.collect_bytes().await.map_err(|e| e.to_string())?))
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
        let response = response.unwrap_or_else(|_| Err("timed out".to_owned()));
        let (status, body) = response.map_err(failed)?;
        if status.is_success() { Ok(body.to_vec()) } else { Err(node_error(node, status, &body)) }
    }
}

/// Parses an error response: plain text from the agent, or a `Status` if the API server cannot reach the agent.
fn node_error(node: &str, status: StatusCode, body: &[u8]) -> NodeError {
    let json = serde_json::from_slice::<Value>(body).ok();
    let message = json.as_ref().and_then(|parsed| parsed["message"].as_str()).map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(body).trim().to_owned());
    let message = if message.is_empty() { status.to_string() } else { message };
    NodeError {
        no_space: status == StatusCode::INSUFFICIENT_STORAGE,
        message: format!("node {node}: {message}"),
    }
}

#[async_trait]
impl VolumeDirs for Agents {
    async fn put(
        &self,
        node: &str,
        volume: &str,
        bytes: i64,
        kind: VolumeKind,
    ) -> Result<VolumeDir, NodeError> {
        let body = match kind {
            VolumeKind::Limited => json!({"bytes": bytes}),
            VolumeKind::Unlimited => json!({"bytes": bytes, "unlimited": true}),
            VolumeKind::Replicated => json!({"bytes": bytes, "replicated": true}),
            VolumeKind::Block => json!({"bytes": bytes, "block": true}),
        };
        let response = self.send(Method::PUT, node, volume, body.to_string().into_bytes()).await?;
        serde_json::from_slice(&response).map_err(|error| NodeError {
            no_space: false,
            message: format!("failed to parse the response of node {node}: {error}"),
        })
    }

    async fn expand(&self, node: &str, volume: &str, bytes: i64) -> Result<(), NodeError> {
        let body = json!({"bytes": bytes}).to_string();
        self.send(Method::PATCH, node, volume, body.into_bytes()).await.map(drop)
    }

    async fn remove(
        &self,
        node: &str,
        volume: &str,
        kept_for: Option<&DeletedClaim>,
    ) -> Result<(), NodeError> {
        let body = kept_for.map(|claim| json!(claim).to_string()).unwrap_or_default();
        self.send(Method::DELETE, node, volume, body.into_bytes()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_error_carries_the_nodes_message() {
        let parse = |status, body: &str| node_error("n", status, body.as_bytes());
        let full = parse(StatusCode::INSUFFICIENT_STORAGE, "3 GiB are free, 5 GiB wanted\n");
        let expected = "node n: 3 GiB are free, 5 GiB wanted";
        assert_eq!((full.no_space, full.message.as_str()), (true, expected));
        let status = r#"{"kind": "Status", "message": "no route to it"}"#;
        let away = parse(StatusCode::BAD_GATEWAY, status);
        assert_eq!((away.no_space, away.message.as_str()), (false, "node n: no route to it"));
        assert_eq!(parse(StatusCode::BAD_GATEWAY, "").message, "node n: 502 Bad Gateway");
    }
}
