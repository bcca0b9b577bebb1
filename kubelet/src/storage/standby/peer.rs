//! The connections from a primary to its standby's kubelet, on which both nodes present their certificates.

use crate::caller::Caller;
use crate::config::KubeletConfig;
use anyhow::{Context as _, Result, ensure};
use rkube_process::Revocable;
use rkube_streaming::link::{self, Frame, Receiver, Sender};
use rkube_transport::http::{handshake, upgrade};
use rkube_transport::tls::{self, Verifier};
use rkube_wire::volumes::PROTOCOL;
use rkube_wire::volumes::standby::Assignment;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

pub const PATH: &str = "/standby";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// What a primary sends. The response is empty unless stated otherwise.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Message {
    /// Results in the volumes that the standby accepts from this primary.
    Heartbeat,
    /// Starts a transfer. Results in the standby's snapshot of each volume, if it has one.
    Begin(Vec<String>),
    /// The output of `btrfs send` for the volume with this index follows, and then an empty message.
    Stream(usize),
    /// Ends a transfer with each volume's snapshot and epoch, and the time since the volumes had that content.
    Commit { snapshots: Vec<(String, u64)>, age: Duration },
}

#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Peer {
    pub node: String,
    address: SocketAddr,
}

impl Peer {
    /// The standby of an assignment.
    pub fn of(assignment: &Assignment) -> Option<Self> {
        Some(Peer { node: assignment.roles.standby.clone()?, address: assignment.address? })
    }

    /// The connection fails once `interrupted` is cancelled.
    pub async fn connect(
        &self,
        config: &KubeletConfig,
        interrupted: &CancellationToken,
    ) -> Result<(Sender, Receiver)> {
        let attempt = tokio::time::timeout(CONNECT_TIMEOUT, self.upgrade(config)).await;
        let stream = attempt.map_err(anyhow::Error::from).flatten();
        let stream = stream.with_context(|| format!("failed to connect to {}", self.address))?;
        Ok(link::open(Revocable::new(stream, interrupted)))
    }

    async fn upgrade(
        &self,
        config: &KubeletConfig,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let connector = connector(config)?;
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let stream = connector.connect(self.node.clone().try_into()?, stream).await?;
        let (_, session) = stream.get_ref();
        let is_this_node = Caller::of(session).node() == Some(&self.node);
        ensure!(is_this_node, "the server's certificate does not belong to this node");
        let (sender, _) = handshake(stream).await?;
        upgrade(sender, (&self.address.to_string(), PATH), PROTOCOL).await
    }
}

/// Reads the node's certificate, which changes with each renewal.
fn connector(config: &KubeletConfig) -> Result<TlsConnector> {
    let read = |path: &Option<PathBuf>| {
        anyhow::Ok(std::fs::read(path.as_ref().context("the kubelet has no certificate")?)?)
    };
    let identity =
        tls::identity(&read(&config.tls_cert_file)?, &read(&config.tls_private_key_file)?)?;
    let client = tls::client(Verifier::from_pem(&read(&config.client_ca_file)?)?);
    Ok(TlsConnector::from(Arc::new(client.with_client_cert_resolver(identity))))
}

/// The content of a frame, which must be a message.
pub fn decode<T: DeserializeOwned>(frame: Frame) -> Result<T> {
    match frame {
        Frame::Message(message) => Ok(serde_json::from_value(message)?),
        _ => anyhow::bail!("expected a message"),
    }
}
