//! Where the connections start that the agent opens for a build or a push.

use http::Request;
use rkube_net::netns;
use rkube_transport::http::{connect, connect_with};
use rkube_transport::proxy::Stream;
use rustls::ClientConfig;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The timeout for each address of a server. A NetworkPolicy drops packets without a response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub enum Egress {
    /// In the node's network, and through its proxy if it has one.
    Node,
    /// In a pod's network namespace. The open file keeps meaning that pod's, whereas its path could be reused.
    Pod(Arc<File>),
}

impl Egress {
    /// Connects to the server of a request, as [`connect`] does.
    pub async fn connect<B>(
        &self,
        request: &mut Request<B>,
        tls: impl FnOnce() -> Arc<ClientConfig>,
    ) -> Result<Stream, Box<dyn std::error::Error + Send + Sync>> {
        let Egress::Pod(namespace) = self else { return connect(request, tls).await };
        let path = PathBuf::from(format!("/proc/self/fd/{}", namespace.as_raw_fd()));
        connect_with(request, tls, |address| open(&path, address)).await
    }
}

async fn open(namespace: &Path, address: SocketAddr) -> io::Result<TcpStream> {
    let connecting = netns::connect_tcp(Some(namespace), address);
    let why = "the connection timed out; a NetworkPolicy of the namespace may deny it";
    let result = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
    result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, why)))
}
