//! Single HTTP/1.1 connections, for the clients that need no pool.

use crate::proxy::{self, Proxy, Stream};
use anyhow::bail;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::uri::InvalidUri;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body, Bytes};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;

const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Connects to the server of a request's absolute URL, through the environment's proxy if there is one, and adapts
/// the request to that connection. `tls` is called only for HTTPS. The caller adds a timeout.
///
/// # Errors
/// If the server or the proxy cannot be reached, or TLS fails. [`crate::Cause`] tells these apart.
pub async fn connect<B>(
    request: &mut Request<B>,
    tls: impl FnOnce() -> Arc<ClientConfig>,
) -> Result<Stream, BoxError> {
    let proxy = Proxy::from_environment(request.uri())?;
    let stream = proxy::connect(request.uri(), proxy.as_ref()).await?;
    start(request, stream, proxy.as_ref(), tls).await
}

/// Like [`connect`], without a proxy. `open` is called for the server's addresses until it succeeds.
///
/// # Errors
/// If the server cannot be reached, or TLS fails.
pub async fn connect_with<B, F: Future<Output = io::Result<TcpStream>>>(
    request: &mut Request<B>,
    tls: impl FnOnce() -> Arc<ClientConfig>,
    open: impl Fn(SocketAddr) -> F,
) -> Result<Stream, BoxError> {
    let mut failure = io::Error::other("the host has no address");
    let url = request.uri().clone();
    for address in tokio::net::lookup_host(proxy::host_and_port(&url)).await? {
        match open(address).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return start(request, Stream::new(stream), None, tls).await;
            }
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// Adapts a request to its connection, and starts TLS if its URL requires that.
async fn start<B>(
    request: &mut Request<B>,
    stream: Stream,
    proxy: Option<&Proxy>,
    tls: impl FnOnce() -> Arc<ClientConfig>,
) -> Result<Stream, BoxError> {
    let url = request.uri().clone();
    let authority = url.authority().ok_or("the URL has no host")?;
    request.headers_mut().insert(HOST, authority.as_str().parse()?);
    match proxy.filter(|proxy| proxy.forwards(&url)) {
        Some(proxy) => proxy.authorize(request.headers_mut()),
        None => {
            *request.uri_mut() = url.path_and_query().map_or("/", |path| path.as_str()).parse()?
        }
    }
    if url.scheme_str() == Some("http") {
        return Ok(stream);
    }
    let name = authority.host().trim_matches(['[', ']']).to_owned().try_into()?;
    Ok(Stream::new(TlsConnector::from(tls()).connect(name, stream).await?))
}

/// Starts HTTP/1.1 with upgrades on a connection. The returned task drives it. It ends when the sender and the response
/// are dropped, and they report its errors.
///
/// # Errors
/// If the connection is closed.
pub async fn handshake<B>(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
) -> hyper::Result<(SendRequest<B>, JoinHandle<hyper::Result<()>>)>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    // One stream type keeps hyper from being compiled again for each caller.
    let (sender, connection) = http1::handshake(TokioIo::new(Stream::new(stream))).await?;
    Ok((sender, tokio::spawn(connection.with_upgrades())))
}

/// Sends one request over a connection.
///
/// # Errors
/// If the connection fails, or the response exceeds 1 MiB.
pub async fn exchange<B>(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    request: Request<B>,
) -> anyhow::Result<Response<Bytes>>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let (mut sender, connection) = handshake(stream).await?;
    let _connection = AbortOnDropHandle::new(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body.boxed(), MAX_RESPONSE_BYTES).boxed().collect().await;
    Ok(Response::from_parts(head, body.map_err(anyhow::Error::from_boxed)?.to_bytes()))
}

/// A server's response that declines an upgrade. It is displayed as its body.
#[derive(Debug)]
pub struct Declined {
    pub status: StatusCode,
    body: String,
}

impl std::fmt::Display for Declined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.body)
    }
}

impl std::error::Error for Declined {}

/// Switches a connection to another protocol.
///
/// # Errors
/// [`Declined`], if the server responds with another status.
pub async fn upgrade(
    mut sender: SendRequest<Empty<Bytes>>,
    (host, path): (&str, &str),
    protocol: &str,
) -> anyhow::Result<TokioIo<Upgraded>> {
    let request = Request::get(path).header(HOST, host).header(CONNECTION, "Upgrade");
    let request = request.header(UPGRADE, protocol).body(Empty::new())?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = response.into_body().collect().await?.to_bytes();
        bail!(Declined { status, body: String::from_utf8_lossy(&body).trim().into() });
    }
    Ok(TokioIo::new(hyper::upgrade::on(response).await?))
}

/// The URL that a `Location` header means in the response for `from`. Only a relative one inherits the credentials.
///
/// # Errors
/// If the result is not a valid URL.
pub fn resolve_location(from: &Uri, location: &str) -> Result<Uri, InvalidUri> {
    let scheme = from.scheme_str().unwrap_or_default();
    let origin =
        format!("{scheme}://{}", from.authority().map_or("", |authority| authority.as_str()));
    let has_scheme = location.split(['/', '?']).next().is_some_and(|first| first.ends_with(':'));
    let url = match location.as_bytes() {
        _ if has_scheme => location.to_owned(),
        [b'/', b'/', ..] => format!("{scheme}:{location}"),
        [b'/', ..] => format!("{origin}{location}"),
        [b'?', ..] => format!("{origin}{}{location}", from.path()),
        _ => format!("{origin}{}/{location}", from.path().rsplit_once('/').unwrap_or_default().0),
    };
    url.parse()
}
