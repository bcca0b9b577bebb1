//! Connections to kubelets.
//!
//! A kubelet is reached over TLS at its node's InternalIP and must present that node's certificate, so a node that
//! reports a false address cannot direct requests to another host.

use crate::http::body::BoxError;
use crate::identity::Identity;
use crate::keyring::Keyring;
use crate::storage::Storage;
use anyhow::{Result, anyhow};
use bytes::Bytes;
use http_body::Body as HttpBody;
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rkube_api::{ApiError, Reason};
use rkube_process::tcp;
use rkube_store::Key;
use rkube_transport::http::{handshake, upgrade};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const KUBELET_PORT: u16 = 10250;

/// The address of a node's kubelet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kubelet {
    /// The node's name, which its certificate must contain.
    pub node: String,
    /// The address that the node reports.
    pub address: SocketAddr,
}

impl Kubelet {
    /// The kubelet of a Node.
    ///
    /// # Errors
    ///
    /// 500 if the node has no InternalIP.
    pub fn of_node(name: &str, node: &Value) -> Result<Self, ApiError> {
        let addresses = node["status"]["addresses"].as_array();
        let address = addresses
            .into_iter()
            .flatten()
            .filter(|a| a["type"] == "InternalIP")
            .find_map(|a| a["address"].as_str()?.parse::<IpAddr>().ok())
            .ok_or_else(|| ApiError::internal(format!("node {name} has no InternalIP")))?;
        let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        let port = port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p > 0);
        let address = SocketAddr::new(address, port.unwrap_or(KUBELET_PORT));
        Ok(Kubelet { node: name.into(), address })
    }
}

/// The client for the kubelets of all nodes.
#[derive(Clone)]
pub struct Kubelets {
    storage: Storage,
    keys: Keyring,
}

impl Kubelets {
    pub fn new(storage: Storage, keys: Keyring) -> Self {
        Kubelets { storage, keys }
    }

    /// Looks up the kubelet of a node.
    pub fn find(&self, node: &str) -> Result<Kubelet, ApiError> {
        let object = self
            .storage
            .view()
            .get(&Key::new("nodes", "", node))
            .ok_or_else(|| ApiError::not_found("", "nodes", node))?;
        let value: Value = serde_json::from_slice(&object.json()).map_err(ApiError::internal)?;
        Kubelet::of_node(node, &value)
    }

    /// Connects to a kubelet and verifies that it is the expected node.
    pub async fn connect<B>(&self, kubelet: &Kubelet) -> Result<http1::SendRequest<B>>
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let attempt = tokio::time::timeout(CONNECT_TIMEOUT, self.handshake(kubelet)).await;
        let stream = attempt.map_err(|_| anyhow!("i/o timeout"))??;
        check_peer(kubelet, &stream)?;
        Ok(handshake(stream).await?.0)
    }

    /// Opens a raw tunnel to a pod's port through the kubelet of its node.
    pub async fn dial(
        &self,
        node: &str,
        (namespace, pod, port): (&str, &str, u16),
    ) -> Result<TokioIo<Upgraded>> {
        self.upgrade(node, &format!("/dial/{namespace}/{pod}/{port}"), "rkube-raw").await
    }

    /// Upgrades a request for a path of a node's kubelet to another protocol.
    pub async fn upgrade(
        &self,
        node: &str,
        path: &str,
        protocol: &str,
    ) -> Result<TokioIo<Upgraded>> {
        let kubelet = self.find(node).map_err(|e| anyhow!(e.message))?;
        let sender = self
            .connect(&kubelet)
            .await
            .map_err(|why| anyhow!(unreachable(&kubelet, why).message))?;
        upgrade(sender, (&kubelet.address.to_string(), path), protocol).await
    }

    async fn handshake(&self, kubelet: &Kubelet) -> std::io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(kubelet.address).await?;
        tcp::configure(&stream, tcp::OUTBOUND_IDLE_SECONDS);
        let name = ServerName::try_from(kubelet.node.clone()).map_err(std::io::Error::other)?;
        TlsConnector::from(Arc::clone(&self.keys.now().kubelet_tls)).connect(name, stream).await
    }
}

/// Checks that the peer's certificate belongs to this node.
fn check_peer(kubelet: &Kubelet, stream: &TlsStream<TcpStream>) -> Result<()> {
    let presented = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|chain| Identity::from_certificate(chain.first()?));
    if presented.as_ref().and_then(Identity::node_name) == Some(&kubelet.node) {
        return Ok(());
    }
    Err(anyhow!("the server's certificate does not belong to this node"))
}

/// 500 for an unreachable kubelet.
pub fn unreachable(kubelet: &Kubelet, why: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        Reason::InternalError,
        format!(
            "error dialing backend: kubelet of node {} at {}: {why:#}",
            kubelet.node, kubelet.address
        ),
    )
}
