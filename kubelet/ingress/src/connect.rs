//! Opens connections to endpoints.

use crate::body::Upload;
use crate::early_response::ReadFirst;
use crate::headers::{for_http1, for_http2};
use crate::pool::PoolKey;
use crate::shares::MAX_HEADER_BYTES;
use crate::upstream::is_allowed_target;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use rkube_net::services::AppProtocol;
use rkube_process::tcp;
use rkube_transport::tls::{self, Verifier};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io::{Error, Result};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

/// The default timeout for connecting, including the TLS handshake. The kernel retransmits a SYN after one second.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which an endpoint's kernel must acknowledge a request, so that a request to a dead node is retried early.
/// Bulk connections have no such timeout, because it also expires while a live application does not read.
const USER_TIMEOUT_MILLIS: u32 = 10_000;
/// The maximum number of headers in a response over HTTP/1.
const MAX_RESPONSE_HEADERS: usize = 1000;

/// The sending half of a connection.
pub enum Sender {
    /// One request at a time.
    Http1(http1::SendRequest<Upload>),
    /// Multiplexed requests.
    Http2(http2::SendRequest<Upload>),
}

/// Why a request failed, with the request itself if none of it was sent.
pub type Unsent = Box<TrySendError<Request<Upload>>>;

impl Sender {
    pub async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> std::result::Result<Response<Incoming>, Unsent> {
        let (mut head, body) = request.into_parts();
        let sent = match self {
            Sender::Http1(sender) => {
                for_http1(&mut head);
                sender.try_send_request(Request::from_parts(head, body)).await
            }
            Sender::Http2(sender) => {
                for_http2(&mut head);
                sender.try_send_request(Request::from_parts(head, body)).await
            }
        };
        sent.map_err(Box::new)
    }
}

/// Connects to an endpoint.
pub async fn connect(
    PoolKey { endpoint: address, app_protocol, is_bulk }: PoolKey,
    source: Option<IpAddr>,
    tls: &Arc<ClientConfig>,
    timeout: Duration,
) -> Result<Sender> {
    let handshake = async {
        let stream = open(address, source, timeout).await?;
        if !is_bulk {
            setsockopt(&stream, sockopt::TcpUserTimeout, &USER_TIMEOUT_MILLIS)?;
        }
        let stream = ReadFirst::new(stream);
        let protocols: &[&str] = match app_protocol {
            AppProtocol::Plain => return handshake_http1(stream).await,
            AppProtocol::Http2 => return handshake_http2(stream).await,
            AppProtocol::Tls => &["h2", "http/1.1"],
            AppProtocol::TlsHttp1 => &["http/1.1"],
        };
        let protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let connector = TlsConnector::from(tls.clone());
        let name = ServerName::from(address.ip());
        let stream = connector.with_alpn(protocols).connect(name, stream).await?;
        match stream.get_ref().1.alpn_protocol() {
            Some(b"h2") => handshake_http2(stream).await,
            _ => handshake_http1(stream).await,
        }
    };
    tokio::time::timeout(timeout, handshake).await?
}

/// Connects to a server outside the cluster, with the node's resolver and trusted certificates.
pub async fn connect_by_name(host: &str, port: u16, is_secure: bool) -> Result<Sender> {
    static TLS: LazyLock<Arc<ClientConfig>> =
        LazyLock::new(|| Arc::new(tls::client(Verifier::system()).with_no_client_auth()));
    let host = host.trim_matches(['[', ']']);
    let mut stream = Err(Error::other(format!("{host} has only loopback or link-local addresses")));
    for address in
        tokio::net::lookup_host((host, port)).await?.filter(|a| is_allowed_target(a.ip()))
    {
        stream = open(address, None, CONNECT_TIMEOUT).await;
        if stream.is_ok() {
            break;
        }
    }
    if !is_secure {
        return handshake_http1(stream?).await;
    }
    let name = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
    handshake_http1(TlsConnector::from(TLS.clone()).connect(name, stream?).await?).await
}

/// Opens a TCP connection, from `source` if the endpoint is a pod.
pub async fn open(
    address: SocketAddr,
    source: Option<IpAddr>,
    timeout: Duration,
) -> Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        // Without this option, all endpoints would share one range of ephemeral ports.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        socket.bind((source, 0).into())?;
    }
    let stream = tokio::time::timeout(timeout, socket.connect(address)).await??;
    tcp::configure(&stream, tcp::OUTBOUND_IDLE_SECONDS);
    Ok(stream)
}

async fn handshake_http1<S>(stream: S) -> Result<Sender>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let handshake = http1::Builder::new()
        .max_headers(MAX_RESPONSE_HEADERS)
        .max_buf_size(MAX_HEADER_BYTES as usize)
        .handshake(TokioIo::new(stream))
        .await;
    let (sender, connection) = handshake.map_err(Error::other)?;
    // A connection error is reported to the request that is waiting for a response.
    tokio::spawn(connection.with_upgrades());
    Ok(Sender::Http1(sender))
}

async fn handshake_http2<S>(stream: S) -> Result<Sender>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).adaptive_window(true);
    let handshake = builder.handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(Error::other)?;
    tokio::spawn(connection);
    Ok(Sender::Http2(sender))
}
