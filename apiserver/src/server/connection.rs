//! Accepts and serves connections: the TLS handshake, HTTP, and graceful shutdown.
//!
//! The [`LimitedListener`] bounds the number of connections, so that a flood of unauthenticated clients evicts its own
//! connections. A client has ten seconds for the handshake and two minutes for each request's headers.

use crate::authn::user_token::Accepted;
use crate::core::Core;
use crate::http::body::{self, Body};
use crate::identity::{Caller, Identity, Peer};
use crate::server::filters;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rkube_process::{ConnectionPermit, LimitedListener, Revocable, revocable};
use rustls::pki_types::UnixTime;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client whose handshake failed may take to read the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection with a rejected certificate accepts requests. The certificate is verified only at the handshake, and
/// the rejection may have been wrong, for example before this machine's clock was set.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the next request's headers. hyper counts from the end of the last response, so this is also the idle
/// timeout. It is longer than that of clients (90 s in Go and hyper); otherwise a request would occasionally race with
/// the close.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEADER_BYTES: u32 = 64 * 1024;

type Stream = Revocable<TcpStream>;

/// Accepts connections until `shutdown` is cancelled. Each connection is served by a task of `tracker`.
pub async fn accept(
    api: &Arc<Core>,
    listener: &LimitedListener,
    shutdown: &CancellationToken,
    tracker: &TaskTracker,
) {
    while let Some((stream, peer, permit)) = shutdown.run_until_cancelled(listener.next()).await {
        let api = Arc::clone(api);
        let shutdown = shutdown.clone();
        tracker.spawn(async move {
            tokio::select! {
                () = serve_one(api, stream, peer, &permit, shutdown) => {}
                () = permit.should_close() => debug!(%peer, "closed unauthenticated connection"),
            }
        });
    }
}

async fn serve_one(
    api: Arc<Core>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: &Arc<ConnectionPermit>,
    shutdown: CancellationToken,
) {
    let _ = stream.set_nodelay(true);
    let keys = api.keys.now();
    let accepted = Accepted::default();
    let user = accepted.clone().revocation(api.storage.clone());
    let key = keys.distrusted.child_token();
    let stream = Revocable::until(stream, async move {
        key.run_until_cancelled(user).await;
    });
    let acceptor = TlsAcceptor::from(Arc::clone(&keys.tls.config));
    // Both are boxed, or the task would reserve space for several copies of the TLS state.
    let Some(stream) = Box::pin(handshake(acceptor, stream, peer)).await else { return };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let mut caller = keys.tls.caller(chain, UnixTime::now());
    if let Some(Err(revoked)) = caller.node().map(|name| api.settings.check_node(name)) {
        caller = Caller::Rejected(revoked.message);
    }
    debug!(%peer, ?caller, "connected");
    if matches!(&caller, Caller::Known { identity, .. } if identity.is_authenticated()) {
        permit.mark_authenticated();
    }
    let client = Arc::new(ClientInfo { peer, caller, logged: Once::new() });
    let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
        permit.record_activity();
        request.extensions_mut().insert(Peer(client.peer));
        request.extensions_mut().insert(Arc::clone(permit));
        if request.headers().contains_key(AUTHORIZATION)
            || request.headers().contains_key(SEC_WEBSOCKET_PROTOCOL)
        {
            request.extensions_mut().insert(accepted.clone());
        }
        handle(Arc::clone(&api), client.identity(UnixTime::now()), request)
    });
    let builder = builder(api.config.limits.streams);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    // Use a child token; otherwise every poll of every connection would contend for one lock.
    let distrusted = keys.distrusted.child_token();
    let is_rejected = matches!(client.caller, Caller::Rejected(_));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = tokio::time::sleep(REJECTION_TIMEOUT), if is_rejected => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        // Close the connection of a revoked node, which ends its watches.
        () = api.settings.revocation(client.caller.node()) => Ok(()),
        // A key was retired, so the client must authenticate again.
        () = distrusted.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(revocable::GRACE_PERIOD, connection).await.unwrap_or(Ok(()))
        }
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        debug!(%peer, %error, "connection ended");
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: Stream,
    peer: SocketAddr,
) -> Option<Box<TlsStream<Stream>>> {
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => return Some(Box::new(stream)),
        Ok(Err((error, stream))) => {
            info!(%peer, %error, "TLS handshake failed");
            let _ = tokio::time::timeout(LINGER_TIMEOUT, linger(stream)).await;
        }
        Err(_) => info!(%peer, "TLS handshake timed out"),
    }
    None
}

/// The client of a connection.
struct ClientInfo {
    peer: SocketAddr,
    caller: Caller,
    /// Ensures that the reason for a rejection is logged only once.
    logged: Once,
}

impl ClientInfo {
    /// The identity for a request at `now`.
    fn identity(&self, now: UnixTime) -> Identity {
        match self.caller.at(now) {
            Ok(identity) => identity.clone(),
            Err(why) => {
                let peer = self.peer;
                self.logged.call_once(|| info!(%peer, %why, "rejected client certificate"));
                Identity::rejected()
            }
        }
    }
}

/// Lets the client read the alert that explains its failed handshake, for example that its key does not match its
/// certificate. Closing while its first request is unread would reset the connection and discard the alert.
async fn linger(mut stream: Stream) {
    let _ = stream.shutdown().await;
    let mut unread = [0; 4096];
    while stream.read(&mut unread).await.is_ok_and(|n| n > 0) {}
}

fn builder(streams: u32) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .keep_alive(true)
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(streams)
        .max_header_list_size(MAX_HEADER_BYTES)
        .keep_alive_interval(Duration::from_secs(30))
        .keep_alive_timeout(Duration::from_secs(20));
    builder
}

async fn handle(
    api: Arc<Core>,
    identity: Identity,
    request: Request<Incoming>,
) -> Result<Response<Body>, !> {
    let is_empty = request.body().is_end_stream();
    let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
    if is_empty {
        return Ok(filters::handle(&api, identity, request).await);
    }
    let (head, whole) = request.into_parts();
    let (shared, remainder) = body::share(whole);
    let response = filters::handle(&api, identity, Request::from_parts(head, shared)).await;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remainder.drain().await;
    }
    Ok(response)
}
