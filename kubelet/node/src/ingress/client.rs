//! Sends requests to the proxy's process.

use rkube_ingress::control::{self, MAX_RESPONSE_BYTES, Request};
use rkube_ingress::{Counts, Metrics, Socket};
use rkube_net::services::Name;
use rkube_wire::requests::LoggedRequest;
use rkube_wire::routes::{self, RouteOutcome, RouteTest};
use serde::de::DeserializeOwned;
use std::io::{ErrorKind, Result};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longer than the test of a route takes.
const CALL_TIMEOUT: Duration = routes::RESPONSE_TIMEOUT.saturating_add(Duration::from_secs(5));
/// A scrape blocks a thread of the agent's runtime.
const SCRAPE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct ProxyClient {
    pub socket: PathBuf,
}

/// A response, its listeners, and the connection on which it came.
pub type Response<T> = (T, Vec<TcpListener>, UnixStream);

impl ProxyClient {
    pub fn new(agent_dir: &Path) -> Self {
        Self { socket: agent_dir.join("proxy.sock") }
    }

    pub fn exchange<T: DeserializeOwned>(
        &self,
        request: &Request,
        listeners: &[TcpListener],
        timeout: Duration,
    ) -> Result<Response<T>> {
        let stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        control::send(&stream, request, listeners)?;
        let (response, listeners) = control::receive(&stream, MAX_RESPONSE_BYTES)?;
        Ok((response, listeners, stream))
    }

    pub async fn call<T: DeserializeOwned + Send + 'static>(
        &self,
        request: Request,
        listeners: Vec<TcpListener>,
    ) -> Result<T> {
        let client = self.clone();
        let exchange = move || client.exchange(&request, &listeners, CALL_TIMEOUT);
        Ok(tokio::task::spawn_blocking(exchange).await??.0)
    }

    pub async fn counts(&self) -> Result<Vec<Counts>> {
        self.call(Request::Counts, Vec::new()).await
    }

    /// The log is in the proxy's memory, so there is none unless a proxy listens on the socket.
    pub async fn logged_requests(&self, site: Name) -> Result<Vec<LoggedRequest>> {
        match self.call(Request::LoggedRequests(site), Vec::new()).await {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
            {
                Ok(Vec::new())
            }
            logged => logged,
        }
    }

    /// `None` while no proxy responds.
    pub fn metrics(&self) -> Option<Metrics> {
        let (counts, ..) = self.exchange(&Request::Counts, &[], SCRAPE_TIMEOUT).ok()?;
        Some(Metrics(counts))
    }
}

/// What the rest of the node knows about its running proxy.
#[derive(Clone)]
pub struct RunningProxy {
    pub client: ProxyClient,
    pub open_ports: Vec<u16>,
    /// Those of Ingresses.
    pub sockets: Vec<Socket>,
    /// Why each port of Ingresses is not open.
    pub closed_ports: Vec<(Socket, String)>,
}

impl RunningProxy {
    /// Tests a route of an Ingress in `namespace`.
    pub async fn test(&self, namespace: &str, test: RouteTest) -> RouteOutcome {
        let closed = self.closed_ports.iter().find(|(at, _)| at.is_secure == test.is_secure);
        if let Some((socket, cause)) = closed {
            return RouteOutcome::PortClosed { cause: format!("port {}: {cause}", socket.port) };
        }
        let sockets = self.sockets.iter().filter(|socket| socket.is_secure == test.is_secure);
        let ports = Vec::from_iter(sockets.map(|socket| socket.port));
        let outcome = self.client.call(Request::Test(namespace.to_owned(), test), Vec::new()).await;
        let mut outcome = outcome.unwrap_or_else(|error| RouteOutcome::PortClosed {
            cause: format!("its process does not respond: {error}"),
        });
        if let RouteOutcome::Served { firewall, .. } = &mut outcome {
            let unknown = |error| Some(format!("the host's firewall may block it: {error}"));
            *firewall = super::firewall::problem(&ports).await.unwrap_or_else(unknown);
        }
        outcome
    }
}
