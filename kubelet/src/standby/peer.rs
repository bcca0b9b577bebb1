//! The connections from a primary to its standby's kubelet, on which both nodes present their certificates.

use crate::caller::Caller;
use crate::config::KubeletConfig;
use anyhow::{Context as _, Result, ensure};
use rkube_process::Revocable;
use rkube_report::volumes::PROTOCOL;
use rkube_report::volumes::standby::Assignment;
use rkube_streaming::link::{self, Frame, Receiver, Sender};
use rkube_transport::http::{handshake, upgrade};
use rkube_transport::tls::{self, Verifier};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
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
        Some(Peer { node: assignment.record.standby.clone()?, address: assignment.address? })
    }

    /// The connection fails once `interrupted` is cancelled.
    pub async fn connect(
        &self,
        config: &KubeletConfig,
        interrupted: &CancellationToken,
    ) -> Result<(Sender, Receiver)> {
        // The files change with each renewal.
        let read = |path: &Option<PathBuf>| {
            anyhow::Ok(std::fs::read(path.as_ref().context("the kubelet has no certificate")?)?)
        };
        let connect = async {
            let own =
                tls::identity(&read(&config.tls_cert_file)?, &read(&config.tls_private_key_file)?)?;
            let client = tls::client(Verifier::from_pem(&read(&config.client_ca_file)?)?);
            let connector = TlsConnector::from(Arc::new(client.with_client_cert_resolver(own)));
            let stream = TcpStream::connect(self.address).await?;
            stream.set_nodelay(true)?;
            let stream = connector.connect(self.node.clone().try_into()?, stream).await?;
            let is_same = Caller::of(stream.get_ref().1).node() == Some(&self.node);
            ensure!(is_same, "the server's certificate does not belong to this node");
            upgrade(handshake(stream).await?.0, (&self.address.to_string(), PATH), PROTOCOL).await
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        let stream = stream.map_err(anyhow::Error::from).flatten();
        let stream = stream.with_context(|| format!("failed to connect to {}", self.address))?;
        Ok(link::open(Revocable::new(stream, interrupted)))
    }
}

/// The content of a frame, which must be a message.
pub fn decode<T: DeserializeOwned>(frame: Frame) -> Result<T> {
    match frame {
        Frame::Message(message) => Ok(serde_json::from_value(message)?),
        _ => anyhow::bail!("expected a message"),
    }
}
