//! The kubelet's HTTPS server: logs, exec, attach, port-forward, metrics, stats, images, builds and local volumes.
//!
//! A client with a certificate of the cluster's CA for the organization `system:masters` may access everything; the API
//! server does so on behalf of users that it has authorized. Other clients may read the monitoring endpoints if a role
//! allows it. Nodes may send the standby copies of their volumes.

mod access;
mod archives;
mod build;
mod diagnostics;
mod files;
mod handler;
mod images;
mod logs;
mod metrics;
mod node_logs;
mod processes;
mod sessions;
mod sharing;
mod space;
mod stream;
mod tenants;
mod tls;
mod volumes;

use crate::KubeletError;
use crate::caller::Caller;
use crate::context::Context;
use crate::pod::worker::WorkerMessage;
use crate::streams::{attached, exec};
use crate::tenants::Tenant;
use crate::usage::day::Day;
use handler::{Body, Query, Shared, decode, streamed, text, with_type};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rkube_process::Revocable;
use rkube_process::listener::{ConnectionLimits, ConnectionPermit, LimitedListener};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tls::Trust;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A connection that does not complete the TLS handshake in this time is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of connections; one node has no use for more.
const MAX_CONNECTIONS: usize = 4096;

/// A running server, which stops when dropped.
pub struct Served {
    /// The listen address.
    pub address: SocketAddr,
    _task: AbortOnDropHandle<()>,
    _adopted_execs: AbortOnDropHandle<()>,
}

/// Starts the server if a certificate is configured.
pub(crate) async fn start(
    context: Arc<Context>,
    day: Arc<Day>,
    workers: mpsc::Sender<WorkerMessage>,
    shutdown: CancellationToken,
) -> Result<Option<Served>, KubeletError> {
    let Some(files) = tls::ReloadingTls::new(&context.config)? else { return Ok(None) };
    let address = SocketAddr::new(context.config.kubelet_address, context.config.kubelet_port);
    let io = |source| KubeletError::Io { what: format!("listen on {address}"), source };
    let listener = TcpListener::bind(address).await.map_err(io)?;
    let address = listener.local_addr().map_err(io)?;
    attached::adopt(&context);
    let adopted_execs = AbortOnDropHandle::new(tokio::spawn(exec::adopt(&context)));
    let shared = Shared { day, context, workers, rates: Arc::default() };
    let limited_listener = Arc::new(LimitedListener::new(
        listener,
        ConnectionLimits::share_of_descriptors(8, MAX_CONNECTIONS),
    ));
    let tasks = shared.context.tasks.clone();
    let task = tasks.spawn("kubelet-server", move || {
        let files = Arc::clone(&files);
        let serve = accept(
            Arc::clone(&limited_listener),
            Arc::clone(&files),
            shared.clone(),
            shutdown.clone(),
        );
        async move {
            tokio::join!(serve, files.follow());
        }
    });
    Ok(Some(Served { address, _task: task, _adopted_execs: adopted_execs }))
}

async fn accept(
    listener: Arc<LimitedListener>,
    files: Arc<tls::ReloadingTls>,
    shared: Shared,
    shutdown: CancellationToken,
) {
    let mut connections = tokio::task::JoinSet::new();
    while let Some((stream, _, permit)) = shutdown.run_until_cancelled(listener.next()).await {
        while connections.try_join_next().is_some() {}
        let files = Arc::clone(&files);
        let shared = shared.clone();
        connections.spawn(async move {
            tokio::select! {
                () = serve(stream, files.current(), shared, &permit) => {}
                () = permit.should_close() => {}
            }
        });
    }
    // The task's owner aborts it at shutdown.
    connections.shutdown().await;
    std::future::pending().await
}

async fn serve(stream: TcpStream, trust: Trust, shared: Shared, permit: &ConnectionPermit) {
    // Otherwise the first response waits 40 ms for the acknowledgement of the handshake. It works without the option.
    let _ = stream.set_nodelay(true);
    let stream = Revocable::new(stream, &trust.distrusted);
    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, trust.acceptor.accept(stream)).await;
    let Ok(Ok(stream)) = handshake else { return };
    let caller = Arc::new(Caller::of(stream.get_ref().1));
    if caller.is_master() {
        permit.mark_authenticated();
    }
    let service = service_fn(move |request| {
        let shared = shared.clone();
        let caller = Arc::clone(&caller);
        async move {
            if let Some(node) = caller.node()
                && is_for_standby(&request)
            {
                return Ok(volumes::standby(shared, node.to_owned(), request));
            }
            Ok::<_, !>(match admit(&request, &shared, &caller).await {
                Ok(()) => handle(request, shared).await,
                Err(rejection) => rejection,
            })
        }
    });
    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    if let Err(error) = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await
    {
        tracing::debug!(error, "failed to serve connection");
    }
}

fn is_for_standby(request: &Request<Incoming>) -> bool {
    request.uri().path() == crate::storage::standby::peer::PATH
}

async fn admit(
    request: &Request<Incoming>,
    shared: &Shared,
    caller: &Caller,
) -> Result<(), Response<Body>> {
    if caller.is_master() {
        return Ok(());
    }
    match access::subresources(request.uri().path()) {
        [] => Err(text(StatusCode::FORBIDDEN, "only system:masters may access this path\n")),
        any => access::authorize(&shared.context, caller, request.headers(), any).await,
    }
}

async fn handle(request: Request<Incoming>, shared: Shared) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let parts: Vec<String> = path.split('/').skip(1).map(|p| decode(p).into_owned()).collect();
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    let is_get = request.method() == Method::GET;
    match parts.as_slice() {
        ["healthz" | "livez" | "readyz"] => match shared.context.tasks.failure() {
            None => text(StatusCode::OK, "ok"),
            Some(failure) => text(StatusCode::INTERNAL_SERVER_ERROR, failure),
        },
        ["containerLogs", namespace, pod, container] if is_get => {
            let query = Query::of(&request);
            logs::serve(&shared, namespace, pod, container, &query).await
        }
        ["deletedLogs", namespace, pod, uid, container] if is_get => {
            let query = Query::of(&request);
            logs::serve_deleted(&shared, [*namespace, *pod, *uid, *container], &query).await
        }
        ["diagnostics", uid] if is_get => diagnostics::serve(&shared, uid).await,
        [rkube_wire::requests::AGENT_ROUTE, namespace, site] if is_get => {
            diagnostics::logged_requests(&shared, namespace, site).await
        }
        ["routes", namespace] if is_get => {
            diagnostics::test_route(&shared, namespace, &Query::of(&request)).await
        }
        ["exec", namespace, pod, container] | ["exec", namespace, pod, _, container] => {
            sessions::exec(&shared, [*namespace, *pod, *container], request)
                .await
                .unwrap_or_else(|error| error)
        }
        ["attach", namespace, pod, container] | ["attach", namespace, pod, _, container] => {
            sessions::attach(&shared, [*namespace, *pod, *container], request)
                .await
                .unwrap_or_else(|error| error)
        }
        ["portForward", namespace, pod] | ["portForward", namespace, pod, _] => {
            stream::port_forward(&shared, namespace, pod, request).await
        }
        ["dial", namespace, pod, port] => {
            let namespace = *namespace;
            let pod = *pod;
            let port = *port;
            stream::dial(&shared, namespace, pod, port, request).await
        }
        ["restart", namespace, pod, container] if request.method() == Method::POST => {
            files::restart(&shared, namespace, pod, container).await.unwrap_or_else(|error| error)
        }
        ["processes", namespace, pod, container, path @ ..] => {
            let served = processes::serve(&shared, [*namespace, *pod, *container], path, request);
            served.await.unwrap_or_else(|error| error)
        }
        ["files", path @ ..] => {
            files::serve(&shared, path, request).await.unwrap_or_else(|error| error)
        }
        ["build", path @ ..] => build::serve(&shared, None, path, request).await,
        ["namespaces", namespace, uid, path @ ..] => {
            let tenant = Tenant { namespace: (*namespace).to_owned(), uid: (*uid).to_owned() };
            tenants::serve(&shared, &tenant, path, request).await
        }
        ["volumes", name] => volumes::serve(&shared, name, request).await,
        ["transfers"] => volumes::transfer(shared, request),
        [rkube_wire::space::ROUTE] if is_get => space::report(&shared).await,
        [rkube_wire::space::ROUTE] if request.method() == Method::DELETE => {
            space::prune(&shared, &Query::of(&request)).await
        }
        ["images"] if is_get => images::list(&shared, &Query::of(&request)).await,
        ["images"] if request.method() == Method::POST => images::load(&shared, request).await,
        ["images"] if request.method() == Method::DELETE => match Query::of(&request).get("name") {
            Some(name) if !name.is_empty() => images::remove(&shared, name)
                .await
                .unwrap_or_else(|error| text(StatusCode::BAD_GATEWAY, error.to_string())),
            _ => text(StatusCode::BAD_REQUEST, "the parameter name is required\n"),
        },
        ["images", path @ ..] => sharing::serve(&shared, path, request).await,
        ["pods"] | ["pods", ""] if is_get => metrics::pods(&shared),
        ["runningpods"] | ["runningpods", ""] if is_get => metrics::running_pods(&shared).await,
        ["logs", ..] if Query::of(&request).get("query").is_some() => {
            text(StatusCode::BAD_REQUEST, "log queries are not supported; request a file\n")
        }
        ["logs", path @ ..] if is_get => {
            match node_logs::read(crate::logs::var_log::ROOT.as_ref(), &path.join("/")) {
                Ok(content) => {
                    with_type(StatusCode::OK, "text/plain; charset=utf-8", streamed(content))
                }
                Err((status, why)) => text(status, why),
            }
        }
        ["metrics"] if is_get => metrics::metrics(&shared).await,
        ["metrics", "resource"] if is_get => metrics::resource(&shared).await,
        ["metrics", "cadvisor"] if is_get => metrics::cadvisor(&shared).await,
        ["metrics", "probes"] if is_get => metrics::probes(&shared),
        ["metrics", "slis"] if is_get => metrics::slis(&shared),
        ["stats", "day"] if is_get => metrics::day(&shared, &Query::of(&request)),
        ["stats", "summary"] if is_get => metrics::summary(&shared).await,
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}
