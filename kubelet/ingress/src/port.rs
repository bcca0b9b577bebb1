//! Listens on a port of the node and serves its connections.

use crate::activity::{Activity, ObservedStream};
use crate::certificates::ServerConfigs;
use crate::client::{is_in, read_proxy_header};
use crate::listeners::Socket;
use crate::passthrough;
use crate::service::{ClientConnection, Core};
use crate::shares::MAX_HEADER_BYTES;
use crate::workers::{Clients, DRAIN_TIMEOUT, Worker, Workers, least_loaded};
use futures::stream::{FuturesUnordered, StreamExt};
use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::errno::Errno;
use rkube_process::Tasks;
use rustls::server::Acceptor;
use socket2::SockRef;
use std::io::{Cursor, Error, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener as PlainListener};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// How long a client may take for the PROXY protocol header or the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// While the proxy has as many connections as it can hold, it closes those that have been idle for this long.
const CROWDED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long such a connection, or a stalled one, may take to shut down without progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a port that closes waits for the first request of a connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How much of a download TLS and the kernel each accept. The kernel would take megabytes, of the memory that all of the
/// machine's connections share. Data that is on its way does not count, so a distant client is not slowed down.
const MAX_UNSENT_BYTES: u32 = 16 * 1024;
/// The limit for concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 250;
/// The idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE_SECONDS: u32 = 60;
/// The delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Binds a port on all of the node's addresses.
///
/// # Errors
///
/// Usually that the port is in use.
pub fn listen(port: u16) -> Result<PlainListener> {
    match PlainListener::bind((Ipv6Addr::UNSPECIFIED, port)) {
        Err(error) if lacks_ipv6(&error) => PlainListener::bind((Ipv4Addr::UNSPECIFIED, port)),
        other => other,
    }
}

fn lacks_ipv6(error: &Error) -> bool {
    let lacks = [Errno::EAFNOSUPPORT, Errno::EADDRNOTAVAIL];
    error.raw_os_error().is_some_and(|code| lacks.contains(&Errno::from_raw(code)))
}

/// An open port. Dropping it closes the port, and connections end after their requests in flight.
pub struct Port {
    _end: DropGuard,
    /// A copy, for the next agent.
    pub listener: PlainListener,
}

/// The state shared by all connections of a port.
struct PortState {
    listener: TcpListener,
    socket: Socket,
    workers: Arc<[Worker]>,
    tls: Option<ServerConfigs>,
    clients: Arc<Clients>,
    /// Those of all ports and threads.
    connections: TaskTracker,
    end: CancellationToken,
}

impl Port {
    /// Serves the listener's connections, with TLS if `tls` is set.
    pub fn open(
        listener: PlainListener,
        socket: Socket,
        workers: &Workers,
        tls: Option<ServerConfigs>,
        tasks: &Tasks,
        connections: &TaskTracker,
    ) -> Result<Self> {
        let copy = listener.try_clone()?;
        listener.set_nonblocking(true)?;
        let first = &workers.all[0].handle;
        let listener = {
            let _there = first.enter();
            TcpListener::from_std(listener)?
        };
        let end = CancellationToken::new();
        let state = PortState {
            listener,
            workers: workers.all.clone(),
            tls,
            socket,
            clients: workers.clients.clone(),
            connections: connections.clone(),
            end: end.clone(),
        };
        let tasks = tasks.clone();
        let shared = Arc::new(state);
        // Until the task has ended, it may accept another connection, so no thread may exit.
        let running_threads =
            Vec::from_iter(workers.all.iter().map(|worker| worker.connections.token()));
        let accepting = async move {
            let _running_threads = running_threads;
            let accept = || accept(shared.clone());
            shared.end.run_until_cancelled(tasks.supervise("ingress-port", accept)).await;
        };
        connections.spawn_on(accepting, first);
        Ok(Port { _end: end.drop_guard(), listener: copy })
    }
}

async fn accept(state: Arc<PortState>) {
    loop {
        let (stream, from) = match state.listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The client has already disconnected, or file descriptors have run out.
                tracing::debug!(%error, "failed to accept an Ingress connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Ok(stream) = stream.into_std() else { continue };
        let permit = obtain_permit(&state.clients).await;
        let worker = least_loaded(&state.workers);
        let port = state.clone();
        let counted = ConnectionGuard::new(&port.workers, worker);
        let core = worker.core.clone();
        let serve = async move {
            let _counted = counted;
            if let Ok(stream) = TcpStream::from_std(stream) {
                serve_connection(core, stream, from.ip(), permit, &port).await;
            }
        };
        worker.connections.spawn_on(state.connections.track_future(serve), &worker.handle);
    }
}

async fn obtain_permit(clients: &Clients) -> OwnedSemaphorePermit {
    let close_idle_connections = async {
        loop {
            clients.crowded.notify_waiters();
            tokio::time::sleep(CROWDED_IDLE_TIMEOUT).await;
        }
    };
    tokio::select! {
        biased;
        permit = clients.permits.clone().acquire_owned() => permit.expect("the semaphore stays open"),
        never = close_idle_connections => never,
    }
}

/// Counts a connection against its thread until it is dropped.
struct ConnectionGuard(Arc<[Worker]>, usize);

impl ConnectionGuard {
    fn new(all: &Arc<[Worker]>, worker: &Worker) -> Self {
        worker.count.fetch_add(1, Ordering::Relaxed);
        let at = all.iter().position(|other| std::ptr::eq(other, worker)).unwrap_or(0);
        ConnectionGuard(all.clone(), at)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0[self.1].count.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn serve_connection(
    core: Arc<Core>,
    mut stream: TcpStream,
    mut from: IpAddr,
    permit: OwnedSemaphorePermit,
    state: &PortState,
) {
    rkube_process::tcp::configure(&stream, KEEPALIVE_IDLE_SECONDS);
    if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
        tracing::debug!(%error, "failed to limit the unsent data of an Ingress connection");
    }
    if core.settings.proxy_protocol && is_in(&core.settings.trusted_proxies, from) {
        match timeout(HANDSHAKE_TIMEOUT, read_proxy_header(&mut stream))
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
            Ok(client) => from = client.unwrap_or(from),
            Err(error) => {
                return tracing::debug!(%error, %from, "failed to read the PROXY protocol header");
            }
        }
    }
    let downstream = ClientConnection::new(core, from, state.socket, permit);
    let Some(tls) = &state.tls else { return serve(downstream, stream, state).await };
    if let Err(error) = serve_tls(downstream, stream, from, state, tls).await {
        tracing::debug!(%error, %from, "TLS handshake failed");
    }
}

async fn serve_tls(
    mut downstream: ClientConnection,
    mut stream: TcpStream,
    from: IpAddr,
    state: &PortState,
    tls: &ServerConfigs,
) -> Result<()> {
    let core = &downstream.core;
    let may_pass = core.routing.read().has_passthrough(state.socket);
    let (hello, backend) = if may_pass {
        let (server, hello) =
            timeout(HANDSHAKE_TIMEOUT, passthrough::read_hello(&mut stream)).await??;
        (hello, passthrough::backend(core, state.socket, server.as_deref(), from).await?)
    } else {
        (Vec::new(), None)
    };
    // Replay the ClientHello for the side that terminates TLS.
    let (rest, write) = stream.into_split();
    let stream = tokio::io::join(Cursor::new(hello).chain(rest), write);
    if let Some(backend) = backend {
        passthrough::join(stream, backend).await;
    } else {
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let server =
                start.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
            let has_client_auth =
                downstream.core.routing.read().has_client_auth(state.socket, &server);
            let config = if has_client_auth { &tls.with_client_auth } else { &tls.plain };
            let mut stream = start.into_stream(config.clone()).await?;
            stream.get_mut().1.set_buffer_limit(Some(MAX_UNSENT_BYTES as usize));
            let chain = || stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            downstream.server = Some(server);
            downstream.client_chain = has_client_auth.then(chain);
            Result::Ok(stream)
        };
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        serve(downstream, stream, state).await;
    }
    Ok(())
}

async fn serve<S>(downstream: ClientConnection, stream: S, port: &PortState)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let shared = Arc::new(downstream);
    let activity = Activity::new();
    let first_request = Notify::new();
    let service = service_fn(|request: Request<Incoming>| {
        first_request.notify_one();
        let client = shared.clone();
        let in_flight = activity.begin();
        async move {
            let (reply, reservation) = client.handle(request).await;
            Ok::<_, !>(reply.map(|body| in_flight.respond(body, reservation)))
        }
    });
    let builder = builder();
    let stream = TokioIo::new(ObservedStream { stream, activity: activity.clone() });
    let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
    let port_closes = async {
        port.end.cancelled().await;
        // A client repeats a request on a connection that was idle, but not on a new one.
        let _ = timeout(FIRST_REQUEST_TIMEOUT, first_request.notified()).await;
    };
    let must_yield = async {
        loop {
            port.clients.crowded.notified().await;
            if activity.is_idle_for(CROWDED_IDLE_TIMEOUT) {
                return;
            }
        }
    };
    let must_end = async {
        tokio::select! {
            () = port_closes => DRAIN_TIMEOUT,
            () = must_yield => SHUTDOWN_TIMEOUT,
            () = activity.until_stalled_for(port.clients.timeout) => SHUTDOWN_TIMEOUT,
        }
    };
    // Polling it takes locks that all connections share. The set polls it only after its own wake-ups, not for each request.
    let mut must_end = FuturesUnordered::from_iter([must_end]);
    let grace = tokio::select! {
        biased;
        grace = must_end.select_next_some() => grace,
        ended = connection.as_mut() => {
            if let Err(error) = ended {
                tracing::debug!(error, "Ingress connection failed");
            }
            return;
        }
    };
    connection.as_mut().graceful_shutdown();
    // A request may cross the announcement of the shutdown, and then needs its response.
    let stays_stalled = async {
        tokio::time::sleep(grace).await;
        activity.until_stalled_for(grace).await;
    };
    tokio::select! {
        _ = timeout(DRAIN_TIMEOUT, connection) => {}
        () = stays_stalled => {}
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    let http1 = &mut builder.http1();
    // A client that is slow with its headers counts as stalled.
    http1.header_read_timeout(None);
    http1.max_buf_size(MAX_HEADER_BYTES as usize);
    let http2 = &mut builder.http2();
    http2.timer(TokioTimer::new()).max_header_list_size(MAX_HEADER_BYTES);
    http2.max_concurrent_streams(MAX_STREAMS).adaptive_window(true);
    http2.max_send_buf_size(MAX_HEADER_BYTES as usize);
    builder
}
