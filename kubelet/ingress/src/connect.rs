//! New connections to endpoints.

use crate::body::Upload;
use crate::headers::{for_http1, for_http2};
use crate::pool::Place;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use rkube_net::services::Speech;
use rkube_process::tcp;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io::{Error, Result};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// How long an endpoint may take to answer a connection: the kernel asks a second time after one second.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long the kernel tries to send to an endpoint, in milliseconds.
const GIVE_UP_AFTER: u32 = 10_000;

/// The way to send requests on a connection.
pub enum Sender {
    /// One after the other.
    One(http1::SendRequest<Upload>),
    /// Many at once.
    Many(http2::SendRequest<Upload>),
}

/// Why a request has no answer, and the request itself if nothing of it was sent.
pub type Unsent = Box<TrySendError<Request<Upload>>>;

impl Sender {
    /// Sends a request.
    pub async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> std::result::Result<Response<Incoming>, Unsent> {
        let (mut head, body) = request.into_parts();
        let sent = match self {
            Sender::One(sender) => {
                for_http1(&mut head);
                sender.try_send_request(Request::from_parts(head, body)).await
            }
            Sender::Many(sender) => {
                for_http2(&mut head);
                sender.try_send_request(Request::from_parts(head, body)).await
            }
        };
        sent.map_err(Box::new)
    }
}

/// Connects to an endpoint.
pub async fn connect((address, speech): Place, tls: &Arc<ClientConfig>) -> Result<Sender> {
    let greet = async {
        let stream = open(address).await?;
        let _ = setsockopt(&stream, sockopt::TcpUserTimeout, &GIVE_UP_AFTER);
        match speech {
            Speech::Plain => one_by_one(stream).await,
            Speech::Http2 => many(stream).await,
            Speech::Tls => {
                let name = ServerName::from(address.ip());
                let stream = TlsConnector::from(tls.clone()).connect(name, stream).await?;
                match stream.get_ref().1.alpn_protocol() {
                    Some(b"h2") => many(stream).await,
                    _ => one_by_one(stream).await,
                }
            }
        }
    };
    tokio::time::timeout(PATIENCE, greet).await?
}

/// A connection to an endpoint on which nothing is said yet.
pub async fn open(address: SocketAddr) -> Result<TcpStream> {
    let stream = tokio::time::timeout(PATIENCE, TcpStream::connect(address)).await??;
    tcp::configure(&stream, tcp::OUTBOUND_IDLE_SECONDS);
    Ok(stream)
}

async fn one_by_one<S>(stream: S) -> Result<Sender>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let handshake = http1::Builder::new().handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(Error::other)?;
    // Its end is told to whoever waits for an answer.
    tokio::spawn(connection.with_upgrades());
    Ok(Sender::One(sender))
}

async fn many<S>(stream: S) -> Result<Sender>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).adaptive_window(true);
    let handshake = builder.handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(Error::other)?;
    tokio::spawn(connection);
    Ok(Sender::Many(sender))
}
