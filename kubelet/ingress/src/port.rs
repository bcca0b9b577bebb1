//! Listens on a port of the node and serves its connections.

use crate::certificates::ServerConfigs;
use crate::client::{is_in, read_proxy_header};
use crate::listeners::Socket;
use crate::passthrough;
use crate::service::{Core, Visitor};
use crate::workers::{DRAIN, Worker, Workers, freest};
use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::errno::Errno;
use rkube_process::Tasks;
use rustls::server::Acceptor;
use std::convert::Infallible;
use std::io::{Cursor, Error, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener as PlainListener};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long a client may take for the PROXY protocol header or the TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How long a client may take to send a request's headers, and so also the keep-alive timeout. It is longer than the
/// idle timeout of load balancers.
const HEAD: Duration = Duration::from_secs(75);
const LONGEST_HEAD: u32 = 64 * 1024;
/// The limit for concurrent requests on one HTTP/2 connection.
const STREAMS: u32 = 250;
/// The idle time before TCP keepalive probes start.
const ASK_AFTER: u32 = 60;
/// The delay after a failed accept.
const PAUSE: Duration = Duration::from_millis(50);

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
}

/// What all connections of a port share.
struct Door {
    listener: TcpListener,
    socket: Socket,
    workers: Arc<[Worker]>,
    tls: Option<ServerConfigs>,
    room: Arc<Semaphore>,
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
    ) -> Result<Self> {
        listener.set_nonblocking(true)?;
        let first = &workers.all[0].handle;
        let listener = {
            let _there = first.enter();
            TcpListener::from_std(listener)?
        };
        let end = CancellationToken::new();
        let door = Door {
            listener,
            workers: workers.all.clone(),
            tls,
            socket,
            room: workers.room.clone(),
            end: end.clone(),
        };
        let (tasks, door) = (tasks.clone(), Arc::new(door));
        first.spawn(async move {
            let accept = || accept(door.clone());
            door.end.run_until_cancelled(tasks.supervise("ingress-port", accept)).await;
        });
        Ok(Port { _end: end.drop_guard() })
    }
}

async fn accept(door: Arc<Door>) {
    loop {
        let Ok(place) = door.room.clone().acquire_owned().await else { return };
        let (stream, from) = match door.listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The client has already disconnected, or file descriptors have run out.
                tracing::debug!(%error, "failed to accept an Ingress connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let Ok(stream) = stream.into_std() else { continue };
        let (worker, door) = (freest(&door.workers), door.clone());
        let counted = Counted::new(&door.workers, worker);
        let core = worker.core.clone();
        let serve = async move {
            let (_place, _counted) = (place, counted);
            if let Ok(stream) = TcpStream::from_std(stream) {
                greet(core, stream, from.ip(), &door).await;
            }
        };
        worker.connections.spawn_on(serve, &worker.handle);
    }
}

/// Counts a connection against its thread until it is dropped.
struct Counted(Arc<[Worker]>, usize);

impl Counted {
    fn new(all: &Arc<[Worker]>, worker: &Worker) -> Self {
        worker.count.fetch_add(1, Ordering::Relaxed);
        let at = all.iter().position(|other| std::ptr::eq(other, worker)).unwrap_or(0);
        Counted(all.clone(), at)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0[self.1].count.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn greet(core: Arc<Core>, mut stream: TcpStream, mut from: IpAddr, door: &Door) {
    rkube_process::tcp::configure(&stream, ASK_AFTER);
    if core.settings.proxy_protocol && is_in(&core.settings.trusted_proxies, from) {
        match timeout(HANDSHAKE, read_proxy_header(&mut stream))
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
            Ok(client) => from = client.unwrap_or(from),
            Err(error) => {
                return tracing::debug!(%error, %from, "failed to read the PROXY protocol header");
            }
        }
    }
    let Some(tls) = &door.tls else {
        return serve(Visitor::new(core, from, door.socket), stream, &door.end).await;
    };
    if let Err(error) = greet_by_tls(core, stream, from, door, tls).await {
        tracing::debug!(%error, %from, "TLS handshake failed");
    }
}

async fn greet_by_tls(
    core: Arc<Core>,
    mut stream: TcpStream,
    from: IpAddr,
    door: &Door,
    tls: &ServerConfigs,
) -> Result<()> {
    let may_pass = core.routing.read().has_passthrough(door.socket);
    let (hello, backend) = if may_pass {
        let (server, hello) = timeout(HANDSHAKE, passthrough::read_hello(&mut stream)).await??;
        (hello, passthrough::backend(&core, door.socket, &server, from).await?)
    } else {
        (Vec::new(), None)
    };
    // Replay the ClientHello for the side that terminates TLS.
    let (rest, write) = stream.into_split();
    let stream = tokio::io::join(Cursor::new(hello).chain(rest), write);
    if let Some(backend) = backend {
        passthrough::join(stream, backend).await;
    } else {
        let mut visitor = Visitor::new(core, from, door.socket);
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let server =
                start.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
            let has_client_auth = visitor.core.routing.read().has_client_auth(door.socket, &server);
            let config = if has_client_auth { &tls.with_client_auth } else { &tls.plain };
            let stream = start.into_stream(config.clone()).await?;
            let chain = || stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            (visitor.server, visitor.client_chain) = (Some(server), has_client_auth.then(chain));
            Result::Ok(stream)
        };
        let stream = timeout(HANDSHAKE, handshake).await??;
        serve(visitor, stream, &door.end).await;
    }
    Ok(())
}

async fn serve<S>(visitor: Visitor, stream: S, end: &CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let visitor = Arc::new(visitor);
    let service = service_fn(move |request: Request<Incoming>| {
        let visitor = visitor.clone();
        async move { Ok::<_, Infallible>(visitor.answer(request).await) }
    });
    let builder = builder();
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    if let Some(ended) = end.run_until_cancelled(connection.as_mut()).await {
        if let Err(error) = ended {
            tracing::debug!(error, "Ingress connection failed");
        }
        return;
    }
    connection.as_mut().graceful_shutdown();
    let _ = timeout(DRAIN, connection).await;
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    let http1 = &mut builder.http1();
    http1.timer(TokioTimer::new()).header_read_timeout(HEAD);
    http1.max_buf_size(LONGEST_HEAD as usize);
    let http2 = &mut builder.http2();
    http2.timer(TokioTimer::new()).max_header_list_size(LONGEST_HEAD);
    http2.max_concurrent_streams(STREAMS).adaptive_window(true);
    builder
}
