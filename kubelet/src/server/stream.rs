//! attach and port-forward: the runtime serves the streams and the kubelet proxies them.
//!
//! The runtime returns a single-use URL. The client's upgrade request is forwarded there with only the address changed,
//! and once both sides have switched protocols, bytes are copied both ways. The exception is the output of an attached
//! container, which gets its [tail](crate::logs::tails).

use super::handler::{Body, Query, Shared, full, text};
use crate::logs::tails::Output;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use crate::poll_delays::PollDelays;
use anyhow::{Context as _, Result, anyhow};
use futures::future::BoxFuture;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_cri::{AttachOptions, Container, ContainerState};
use rkube_streaming::spdy::{self, StreamOptions};
use rkube_transport::http::handshake;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::TcpStream;

type ErrorResponse = Response<Body>;
/// The streams of an attached client, and [`missing_output`].
type Completion = (StreamOptions, BoxFuture<'static, Output>);

/// The upgrade protocol of a connection that carries raw bytes.
const RAW_PROTOCOL: &str = "rkube-raw";
/// How long a pod may take to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// `id` is that of the container's running instance.
pub async fn attach(
    shared: &Shared,
    id: String,
    request: Request<Incoming>,
) -> Result<Response<Body>, ErrorResponse> {
    let streams = streams(&Query::of(&request));
    let StreamOptions { stdin, stdout, stderr, tty } = streams;
    // Otherwise containerd may detach the client early, and the tail would follow a gap.
    let is_contiguous = !stdin || tty;
    let missing =
        if is_spdy(&request) && is_contiguous { missing_output(shared, &id).await } else { None };
    let options = AttachOptions { container: id, tty, stdin, stdout, stderr };
    let url = shared.context.runtime.attach_url(&options).await.map_err(runtime_error)?;
    Ok(proxy_upgrade(&url, request, missing.map(|missing| (streams, missing))).await)
}

/// The output that the runtime has omitted, to be awaited when it has ended the streams of a running container.
async fn missing_output(shared: &Shared, id: &str) -> Option<BoxFuture<'static, Output>> {
    let tail = shared.context.tails.get(id)?;
    let runtime = shared.context.runtime.clone();
    let pid = runtime.container_pid(id).await.ok()?;
    let id = id.to_owned();
    Some(Box::pin(async move {
        // The client has detached, or the runtime has read all output.
        if Path::new(&format!("/proc/{pid}")).exists() {
            return Output::default();
        }
        let mut delays = PollDelays::default();
        while runtime.container_status(&id).await.is_ok_and(|c| c.state == ContainerState::Running)
        {
            delays.next().await;
        }
        tail.unread().await
    }))
}

pub async fn port_forward(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let query = Query::of(&request);
    let ports = query.all("ports").into_iter().chain(query.all("port"));
    let ports: Vec<i32> = ports
        .flat_map(|list| list.split(',').filter_map(|p| p.parse().ok()).collect::<Vec<_>>())
        .collect();
    let url = async {
        let uid = find(shared, namespace, pod)?.uid().unwrap_or_default();
        let sandboxes = shared.context.runtime.list_sandboxes().await.map_err(runtime_error)?;
        let ready = sandboxes.into_iter().find(|s| s.uid == uid && s.ready);
        let ready = ready
            .ok_or_else(|| text(StatusCode::NOT_FOUND, format!("pod {pod} is not running\n")))?;
        shared.context.runtime.port_forward_url(&ready.id, &ports).await.map_err(runtime_error)
    };
    match url.await {
        Ok(url) => proxy_upgrade(&url, request, None).await,
        Err(rejection) => rejection,
    }
}

/// Proxies a connection to a port of a pod on this node. The API server uses it to reach webhooks and aggregated
/// servers whose IPs are not routable from its own host.
pub async fn dial(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    port: &str,
    mut request: Request<Incoming>,
) -> Response<Body> {
    if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != RAW_PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, "Upgrade request required\n");
    }
    let client = hyper::upgrade::on(&mut request);
    let stream = match connect_to_pod(shared, namespace, pod, port).await {
        Ok(stream) => stream,
        Err(rejection) => return rejection,
    };
    tokio::spawn(async move {
        let Ok(client) = client.await else { return };
        rkube_streaming::join(TokioIo::new(client), stream).await;
    });
    switching_to(RAW_PROTOCOL)
}

fn is_spdy(request: &Request<Incoming>) -> bool {
    request.headers().get(UPGRADE).is_some_and(|protocol| protocol == spdy::UPGRADE)
}

/// The response that accepts an upgrade.
pub(super) fn switching_to(protocol: &'static str) -> Response<Body> {
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static(protocol));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response
}

async fn connect_to_pod(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    port: &str,
) -> Result<TcpStream, ErrorResponse> {
    let found = find(shared, namespace, pod)?;
    let ip = found.status.as_ref().and_then(|s| s.pod_ip.as_ref()?.parse::<IpAddr>().ok());
    let ip =
        ip.ok_or_else(|| text(StatusCode::NOT_FOUND, format!("pod {pod} has no IP address\n")))?;
    let port = port.parse().map_err(|_| text(StatusCode::BAD_REQUEST, "invalid port\n"))?;
    let address = SocketAddr::new(ip, port);
    let failed =
        |why: String| text(StatusCode::BAD_GATEWAY, format!("dial tcp {address}: {why}\n"));
    let stream = tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(|_| failed("i/o timeout".into()))?
        .map_err(|error| failed(error.to_string()))?;
    // The traffic is small messages; failing to set this only adds latency.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// The requested streams, under the kubelet API's parameter names or the API server's.
pub(super) fn streams(query: &Query) -> StreamOptions {
    let either = |one, other| query.flag(one) || query.flag(other);
    let tty = query.flag("tty");
    StreamOptions {
        stdin: either("input", "stdin"),
        stdout: either("output", "stdout"),
        stderr: either("error", "stderr") && !tty,
        tty,
    }
}

pub(super) fn find(shared: &Shared, namespace: &str, pod: &str) -> Result<Arc<Pod>, ErrorResponse> {
    let found = shared.context.known.find(namespace, pod);
    found.ok_or_else(|| {
        text(StatusCode::NOT_FOUND, format!("pod {namespace}/{pod} does not exist\n"))
    })
}

pub(super) async fn running(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    container: &str,
) -> Result<Container, ErrorResponse> {
    let uid = find(shared, namespace, pod)?.uid().unwrap_or_default();
    let containers = shared.context.runtime.list_containers().await.map_err(runtime_error)?;
    let named = |c: &Container| {
        c.labels.get(POD_UID) == Some(&uid)
            && c.labels.get(CONTAINER_NAME).is_some_and(|name| name == container)
    };
    let found = containers.into_iter().find(|c| c.state == ContainerState::Running && named(c));
    found.ok_or_else(|| {
        let message = format!("container not found (\"{container}\")\n");
        text(StatusCode::NOT_FOUND, message)
    })
}

pub(super) fn runtime_error(error: rkube_cri::CriError) -> ErrorResponse {
    text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
}

async fn proxy_upgrade(
    url: &str,
    mut request: Request<Incoming>,
    completion: Option<Completion>,
) -> Response<Body> {
    if !request.headers().contains_key(UPGRADE) {
        return text(StatusCode::BAD_REQUEST, "Upgrade request required\n");
    }
    let client = hyper::upgrade::on(&mut request);
    match forward_request(url, &request).await {
        Ok(response) => switch(response, client, completion),
        Err(error) => text(
            StatusCode::BAD_GATEWAY,
            format!("failed to reach the container runtime's streaming server: {error:#}\n"),
        ),
    }
}

async fn forward_request(url: &str, request: &Request<Incoming>) -> Result<Response<Incoming>> {
    let uri: Uri = url.parse().with_context(|| url.to_owned())?;
    let authority = uri.authority().with_context(|| format!("{url} has no address"))?;
    let stream = TcpStream::connect(authority.as_str()).await?;
    stream.set_nodelay(true)?;
    let (mut sender, _) = handshake(stream).await?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let mut replayed =
        Request::builder().method(request.method()).uri(path).body(Empty::<bytes::Bytes>::new())?;
    *replayed.headers_mut() = request.headers().clone();
    let host = authority.as_str().parse().map_err(|_| anyhow!("{url} has an invalid address"))?;
    replayed.headers_mut().insert(HOST, host);
    Ok(sender.send_request(replayed).await?)
}

/// Forwards the runtime's response and, if it has switched protocols, the bytes that follow.
fn switch(
    mut upstream: Response<Incoming>,
    client: hyper::upgrade::OnUpgrade,
    completion: Option<Completion>,
) -> Response<Body> {
    let status = upstream.status();
    let headers: HeaderMap = upstream.headers().clone();
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let (mut parts, body) = upstream.into_parts();
        parts.headers.remove(CONNECTION);
        return Response::from_parts(parts, body.map_err(std::io::Error::other).boxed_unsync());
    }
    let runtime = hyper::upgrade::on(&mut upstream);
    tokio::spawn(async move {
        let (Ok(client), Ok(runtime)) = tokio::join!(client, runtime) else { return };
        let client = TokioIo::new(client);
        let runtime = TokioIo::new(runtime);
        let Some((options, missing)) = completion else {
            return rkube_streaming::join(client, runtime).await;
        };
        let (from, to) = tokio::io::split(runtime);
        let (reader, writer) = tokio::io::duplex(rkube_streaming::CHUNK_BYTES);
        let completing = spdy::server::complete(BufReader::new(from), writer, options, missing);
        // If either side fails, the client sees that the streams have not ended.
        let _ =
            tokio::join!(completing, rkube_streaming::join(client, tokio::io::join(reader, to)));
    });
    let mut response = Response::new(full(""));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
