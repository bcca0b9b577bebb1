//! Sends one HTTP request to a registry, through the environment's proxy if there is one.

use super::hosts::Host;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use rkube_transport::proxy::{self, Proxy};
use rkube_transport::tls::{self, Insecure, Verifier};
use rustls::ClientConfig;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a registry may take to accept more of a request, or to respond once it has all of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Responses are tokens and errors.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub type Content = BoxStream<'static, io::Result<Bytes>>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The TLS configuration for a registry and its token server.
pub fn tls_config(host: &Host) -> Result<Arc<ClientConfig>, String> {
    let read = |file: &Path| std::fs::read(file).map_err(|e| format!("{}: {e}", file.display()));
    let mut trusted = Verifier::system().trusted().to_vec();
    trusted.retain(|certificate| Verifier::new(vec![certificate.clone()]).is_ok());
    for file in &host.authorities {
        let own =
            Verifier::from_pem(&read(file)?).map_err(|e| format!("{}: {e}", file.display()))?;
        trusted.extend_from_slice(own.trusted());
    }
    let builder = match host.skip_verify {
        true => tls::client(Arc::new(Insecure)),
        false => tls::client(Verifier::new(trusted)?),
    };
    Ok(Arc::new(match &host.client {
        Some((chain, key)) => {
            builder.with_client_cert_resolver(tls::identity(&read(chain)?, &read(key)?)?)
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Sends a request with an absolute URL on a new connection, and reads the whole response.
pub async fn send(
    tls: &Arc<ClientConfig>,
    mut request: Request<Content>,
) -> Result<Response<Bytes>, BoxError> {
    let url = request.uri().clone();
    let authority = url.authority().ok_or("the URL has no host")?;
    let proxy = Proxy::from_environment(&url)?;
    request.headers_mut().insert(header::HOST, authority.as_str().parse()?);
    match proxy.as_ref().filter(|proxy| proxy.forwards(&url)) {
        Some(proxy) => proxy.authorize(request.headers_mut()),
        None => {
            *request.uri_mut() = url.path_and_query().map_or("/", |path| path.as_str()).parse()?
        }
    }
    let connect = async {
        let stream = proxy::connect(&url, proxy.as_ref()).await?;
        if url.scheme_str() == Some("http") {
            return Ok::<_, BoxError>(Either::Left(stream));
        }
        let name = authority.host().trim_matches(['[', ']']).to_owned().try_into()?;
        Ok(Either::Right(TlsConnector::from(tls.clone()).connect(name, stream).await?))
    };
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
    let stream = stream.map_err(|_| "connection timed out")??;
    let progress = Arc::new(Notify::new());
    let sent = progress.clone();
    let request = request.map(|content| content.inspect(move |_| sent.notify_one()).boxed());
    let stalled =
        async { while tokio::time::timeout(IDLE_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        response = exchange(stream, request) => response,
        () = stalled => Err(format!("no progress for {} s", IDLE_TIMEOUT.as_secs()).into()),
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Content>,
) -> Result<Response<Bytes>, BoxError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request =
        request.map(|content| StreamBody::new(content.map_ok(Frame::data)).boxed_unsync());
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
    Ok(Response::from_parts(head, body))
}
