//! Accepts connections from other members: the TLS handshake and gRPC.
//!
//! The [`LimitedListener`] bounds the number of connections, so a flood evicts its own connections and never a
//! member's. A client without a certificate from the CA costs one handshake, which times out within seconds. A client
//! whose certificate is not a member's gets an error and is disconnected.

use crate::MAX_MESSAGE_BYTES;
use crate::dial::{KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT};
use crate::inbox::Inbox;
use crate::name::identity_of;
use crate::peers::Shared;
use crate::service::PeerService;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rkube_process::{ConnectionPermit, LimitedListener};
use rkube_proto::peer::peer_server::PeerServer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client that is not a member may take to read its error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long links may take to end when the server stops.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// A member needs one stream for its link, and occasionally one for a status request.
const MAX_STREAMS: u32 = 16;
/// How much a peer may send on one link before the store has consumed it.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// Larger than the default of 16 KiB, to reduce the per-frame overhead.
const MAX_HTTP2_FRAME_BYTES: u32 = 256 << 10;
const MAX_HEADER_BYTES: u32 = 16 << 10;

/// Accepts connections until `stop`, and then closes all links gracefully. Dropping the future aborts them.
pub(crate) async fn serve<I: Inbox>(
    shared: Arc<Shared<I>>,
    listener: Arc<LimitedListener>,
    stop: CancellationToken,
) {
    let mut connections = JoinSet::new();
    while let Some((stream, address, permit)) = stop.run_until_cancelled(listener.next()).await {
        while connections.try_join_next().is_some() {}
        let shared = Arc::clone(&shared);
        let stop = stop.clone();
        connections.spawn(async move {
            tokio::select! {
                () = connection(shared, stream, address, &permit, stop) => {}
                () = permit.should_close() => debug!(%address, "closed unauthenticated peer connection"),
            }
        });
    }
    drop(listener);
    let ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(SHUTDOWN_GRACE_PERIOD, ended).await.is_err() {
        warn!(
            connections = connections.len(),
            "shutdown grace period expired, closing the remaining peer connections"
        );
    }
}

async fn connection<I: Inbox>(
    shared: Arc<Shared<I>>,
    stream: TcpStream,
    address: SocketAddr,
    permit: &ConnectionPermit,
    stop: CancellationToken,
) {
    let _ = stream.set_nodelay(true);
    let tls = shared.tls.ends();
    let acceptor = TlsAcceptor::from(tls.server);
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return info!(%address, %error, "TLS handshake failed"),
        Err(_) => return info!(%address, "TLS handshake timed out"),
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let caller =
        chain.first().map_or(Err("no client certificate was presented"), |c| identity_of(c));
    let timeout = match caller {
        Ok(_) => {
            permit.mark_authenticated();
            Duration::MAX
        }
        Err(why) => {
            info!(%address, why, "rejected peer connection");
            LINGER_TIMEOUT
        }
    };
    let service = PeerService { shared, caller, stop: stop.clone() };
    let server = PeerServer::new(service).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let connection =
        builder().serve_connection(TokioIo::new(stream), TowerToHyperService::new(server));
    tokio::pin!(connection);
    let served = async {
        tokio::select! {
            result = connection.as_mut() => return result,
            () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    let served = tls.distrusted.run_until_cancelled(served);
    if let Ok(Some(Err(error))) = tokio::time::timeout(timeout, served).await {
        debug!(%address, %error, "connection ended");
    }
}

fn builder() -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_HTTP2_FRAME_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES);
    builder
}
