//! What operations need from the member in which they run, beyond its API.

use async_trait::async_trait;
use rkube_streaming::link::{Receiver, Sender};
use rkube_wire::volumes::Request;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The member's access to kubelets and to the backup location. Only the API server has the keys for kubelets.
#[async_trait]
pub trait Member: Send + Sync {
    /// The store's cluster ID, which a restore changes.
    fn cluster_id(&self) -> String;

    /// Opens a connection on which a node executes [`rkube_wire::volumes::tasks`].
    async fn connect(&self, node: &str) -> Result<(Sender, Receiver), ConnectError>;

    /// `None` if the node does not exist, or has no address.
    fn kubelet_address(&self, node: &str) -> Option<SocketAddr>;

    /// Whether the control plane would lose its quorum with the machine of this node.
    fn is_needed_for_quorum(&self, _node: &str) -> bool {
        false
    }

    /// The sorted names in a directory or under a prefix of a bucket. A missing directory is empty.
    async fn list(
        &self,
        location: &str,
        credentials: &BTreeMap<String, String>,
    ) -> anyhow::Result<Vec<String>>;
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("node {0} is simulated")]
    Simulated(String),
    #[error(transparent)]
    Failed(anyhow::Error),
}

/// A request that the API server has authorized.
pub struct Session {
    pub request: Request,
    pub user: String,
    /// Whether the user may read the backups of deleted claims.
    pub is_administrator: bool,
    /// The connection to the user. The operation is cancelled when it closes.
    pub link: (Sender, Receiver),
}
