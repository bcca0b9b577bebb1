//! Connects to another member: TCP, TLS that verifies the expected member, and HTTP/2.

use crate::inbox::Rejection;
use crate::name::{identity_of, peer_name};
use crate::tls::PeerTls;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::rt::Executor;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rkube_proto::peer::peer_client::PeerClient;
use rkube_store::Identity;
use rustls::pki_types::ServerName;
use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

/// A keep-alive ping is sent when nothing was received for this long.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the ping's acknowledgement.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Why a call to a member failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The connection could not be established.
    #[error("{address}: {action}: {why}")]
    Connect {
        /// The peer's host and port.
        address: String,
        /// The step that failed: `connecting`, `TLS handshake` or `HTTP/2 handshake`.
        action: &'static str,
        why: String,
    },
    /// The member returned an error, or the connection failed during the call.
    #[error("{why}")]
    Call {
        /// Set if the peer rejected this member's membership.
        rejection: Option<Rejection>,
        /// The error message.
        why: String,
    },
    /// The call timed out.
    #[error("no response within {0:?}")]
    Timeout(Duration),
}

impl From<tonic::Status> for PeerError {
    fn from(status: tonic::Status) -> Self {
        let mut why = status.message().to_owned();
        let mut cause = status.source();
        while let Some(error) = cause {
            why = format!("{why}: {error}");
            cause = error.source();
        }
        PeerError::Call { rejection: Rejection::of(&status), why }
    }
}

/// Sends the calls of a client over one connection.
#[derive(Clone)]
pub(crate) struct Caller(http2::SendRequest<Body>);

impl tower::Service<http::Request<Body>> for Caller {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.send_request(request).boxed()
    }
}

/// Runs the tasks of one connection, which end together.
#[derive(Clone)]
struct Tasks {
    running: Arc<Mutex<JoinSet<()>>>,
    cut: CancellationToken,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for Tasks {
    fn execute(&self, future: F) {
        self.running.lock().spawn(self.cut.clone().run_until_cancelled_owned(future).map(drop));
    }
}

/// A connection to a member. Dropping it closes the connection.
pub(crate) struct Connection {
    pub(crate) client: PeerClient<Caller>,
    tasks: Tasks,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.tasks.running.lock().abort_all();
    }
}

/// Connects to an address and verifies that the expected member is there.
pub(crate) async fn connect(
    tls: &PeerTls,
    to: Identity,
    address: &str,
) -> Result<Connection, PeerError> {
    let failed = |action: &'static str, why: &dyn Display| PeerError::Connect {
        address: address.to_owned(),
        action,
        why: why.to_string(),
    };
    let stream = TcpStream::connect(address).await.map_err(|e| failed("connecting", &e))?;
    stream.set_nodelay(true).map_err(|e| failed("connecting", &e))?;
    let name = peer_name(to);
    let server = ServerName::try_from(name.clone()).map_err(|e| failed("TLS handshake", &e))?;
    let tls = tls.ends();
    let connector = TlsConnector::from(tls.client);
    let stream =
        connector.connect(server, stream).await.map_err(|e| failed("TLS handshake", &e))?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    // Name verification is not enough, because a certificate may have other names too.
    match chain.first().map(|certificate| identity_of(certificate)) {
        Some(Ok(identity)) if identity == to => {}
        _ => {
            return Err(failed(
                "TLS handshake",
                &"the server's certificate is not that of the expected member",
            ));
        }
    }
    let tasks = Tasks { running: Arc::default(), cut: tls.distrusted };
    let (sender, connection) = http2::Builder::new(tasks.clone())
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|e| failed("HTTP/2 handshake", &e))?;
    // Connection errors are reported to the calls in flight.
    tasks.execute(connection);
    let origin = format!("https://{name}").parse().expect("a DNS name is a valid origin");
    let client = PeerClient::with_origin(Caller(sender), origin);
    Ok(Connection { client, tasks })
}
