//! Sends one HTTP request to a registry.

use super::hosts::Host;
use crate::egress::Egress;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use rkube_transport::Cause;
use rkube_transport::http::handshake;
use rkube_transport::proxy::Stream;
use rkube_transport::tls::{self, Insecure, Verifier};
use rustls::ClientConfig;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a registry may take to accept more of a request, or to respond once it has all of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub type Content = BoxStream<'static, io::Result<Bytes>>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The TLS configuration for a registry and its token server.
pub fn tls_config(host: &Host) -> Result<Arc<ClientConfig>> {
    let read = |file: &Path| std::fs::read(file).with_context(|| file.display().to_string());
    let mut trusted = Verifier::system().trusted().to_vec();
    trusted.retain(|certificate| Verifier::new(vec![certificate.clone()]).is_ok());
    for file in &host.authorities {
        let own = Verifier::from_pem(&read(file)?).with_context(|| file.display().to_string())?;
        trusted.extend_from_slice(own.trusted());
    }
    let builder = if host.skip_verify {
        tls::client(Arc::new(Insecure))
    } else {
        tls::client(Verifier::new(trusted)?)
    };
    Ok(Arc::new(match &host.client {
        Some((chain, key)) => {
            builder.with_client_cert_resolver(tls::identity(&read(chain)?, &read(key)?)?)
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Connect(BoxError),
    #[error("the server does not use TLS")]
    PlainHttp,
    /// The connection was established, so a retry may succeed.
    #[error(transparent)]
    Broken(BoxError),
}

/// Sends a request with an absolute URL on a new connection.
pub async fn send(
    egress: &Egress,
    tls: &Arc<ClientConfig>,
    mut request: Request<Content>,
) -> Result<Response<Content>, SendError> {
    let stream =
        tokio::time::timeout(CONNECT_TIMEOUT, egress.connect(&mut request, || tls.clone())).await;
    let stream = stream.unwrap_or_else(|_| Err("connection timed out".into()));
    let stream = stream.map_err(|error| match Cause::of(&*error) {
        Some(Cause::PlainPeer) => SendError::PlainHttp,
        _ => SendError::Connect(error),
    })?;
    let progress = Arc::new(Notify::new());
    let sent = progress.clone();
    let request = request.map(|content| content.inspect(move |_| sent.notify_one()).boxed());
    let stalled =
        async { while tokio::time::timeout(IDLE_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        response = exchange(stream, request) => response.map_err(SendError::Broken),
        () = stalled => Err(SendError::Broken(no_progress().into())),
    }
}

fn no_progress() -> io::Error {
    io::Error::other(format!("no progress for {} s", IDLE_TIMEOUT.as_secs()))
}

/// Reads a whole response that is a token, a list or an error.
pub async fn read(response: Response<Content>) -> Result<Response<Bytes>, SendError> {
    let (head, content) = response.into_parts();
    let body = Limited::new(StreamBody::new(content.map_ok(Frame::data)), MAX_RESPONSE_BYTES);
    let body = BodyExt::collect(body).await.map_err(SendError::Broken)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

async fn exchange(
    stream: Stream,
    request: Request<Content>,
) -> Result<Response<Content>, BoxError> {
    let (mut sender, connection) = handshake(stream).await?;
    let connection = AbortOnDropHandle::new(connection);
    let request =
        request.map(|content| StreamBody::new(content.map_ok(Frame::data)).boxed_unsync());
    let (head, body) = sender.send_request(request).await?.into_parts();
    let state = (body.into_data_stream(), connection);
    let content = futures::stream::try_unfold(state, async |mut state| {
        let next = tokio::time::timeout(IDLE_TIMEOUT, state.0.try_next()).await;
        let next = next.map_err(|_| no_progress())?.map_err(io::Error::other)?;
        Ok(next.map(|data| (data, state)))
    });
    Ok(Response::from_parts(head, content.boxed()))
}
