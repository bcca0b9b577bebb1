//! Creates and removes the directories and block devices of local volumes, through the API server's node proxy.

use async_trait::async_trait;
use http::{Method, Request, StatusCode};
use kube::client::Body;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{fmt, time::Duration};

/// How long a request to a node may take; it is retried later.
const PATIENCE: Duration = Duration::from_secs(60);

/// A volume directory, as its node reports it.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct Folder {
    /// Where it is on the node.
    pub path: String,
    /// Whether the node enforces its size.
    pub enforced: bool,
}

/// A failed request to a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// The node has too little free space; another node may have enough.
    pub no_room: bool,
    pub message: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}

/// Manages volume directories on nodes. Every call is idempotent.
#[async_trait]
pub trait Folders: Send + Sync + 'static {
    /// Creates or expands a directory or block device.
    async fn put(
        &self,
        node: &str,
        volume: &str,
        bytes: i64,
        is_block: bool,
    ) -> Result<Folder, Refusal>;

    /// Removes a directory with its contents.
    async fn remove(&self, node: &str, volume: &str) -> Result<(), Refusal>;
}

/// The nodes' agents.
pub(super) struct Agents(pub kube::Client);

impl Agents {
    async fn ask(
        &self,
        method: Method,
        node: &str,
        volume: &str,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, Refusal> {
        let failed = |why: String| Refusal {
            no_room: false,
            message: format!("request to node {node} failed: {why}"),
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/nodes/{node}/proxy/volumes/{volume}"))
            .header("content-type", "application/json")
            .body(Body::from(body))
            .map_err(|error| failed(error.to_string()))?;
        let answer = async {
            let (head, body) = self.0.send(request).await.map_err(|e| e.to_string())?.into_parts();
            Ok((head.status, body.collect_bytes().await.map_err(|e| e.to_string())?))
        };
        let answer = tokio::time::timeout(PATIENCE, answer).await;
        let answer = answer.unwrap_or_else(|_| Err("timed out".to_owned()));
        let (status, body) = answer.map_err(failed)?;
        match status.is_success() {
            true => Ok(body.to_vec()),
            false => Err(refusal(node, status, &body)),
        }
    }
}

/// Parses an error response: plain text from the agent, or a `Status` if the API server cannot reach the agent.
fn refusal(node: &str, status: StatusCode, body: &[u8]) -> Refusal {
    let told = serde_json::from_slice::<Value>(body).ok();
    let message = told.as_ref().and_then(|told| told["message"].as_str()).map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(body).trim().to_owned());
    let message = if message.is_empty() { status.to_string() } else { message };
    Refusal {
        no_room: status == StatusCode::INSUFFICIENT_STORAGE,
        message: format!("node {node}: {message}"),
    }
}

#[async_trait]
impl Folders for Agents {
    async fn put(
        &self,
        node: &str,
        volume: &str,
        bytes: i64,
        is_block: bool,
    ) -> Result<Folder, Refusal> {
        // An agent without block device support rejects the field, so it is omitted for directories.
        let body = match is_block {
            true => json!({"bytes": bytes, "block": true}),
            false => json!({"bytes": bytes}),
        };
        let answer = self.ask(Method::PUT, node, volume, body.to_string().into_bytes()).await?;
        serde_json::from_slice(&answer).map_err(|error| Refusal {
            no_room: false,
            message: format!("failed to parse the response of node {node}: {error}"),
        })
    }

    async fn remove(&self, node: &str, volume: &str) -> Result<(), Refusal> {
        self.ask(Method::DELETE, node, volume, Vec::new()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_in_the_nodes_words() {
        let told = |status, body: &str| refusal("n", status, body.as_bytes());
        let full = told(StatusCode::INSUFFICIENT_STORAGE, "3 GiB are free, 5 GiB wanted\n");
        let expected = "node n: 3 GiB are free, 5 GiB wanted";
        assert_eq!((full.no_room, full.message.as_str()), (true, expected));
        let status = r#"{"kind": "Status", "message": "no route to it"}"#;
        let away = told(StatusCode::BAD_GATEWAY, status);
        assert_eq!((away.no_room, away.message.as_str()), (false, "node n: no route to it"));
        assert_eq!(told(StatusCode::BAD_GATEWAY, "").message, "node n: 502 Bad Gateway");
    }
}
