//! Serves `healthCheckNodePort` as kube-proxy does: an external load balancer queries each node for its local endpoints
//! of a Service.

use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rkube_net::services::Name;
use rkube_process::LimitedListener;
use rkube_process::listener::ConnectionLimits;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// The connection limit for each port.
const MAX_CONNECTIONS: usize = 256;
/// How long a client may take to send its request headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before binding a port again that another process is using.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The health of a Service on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The Service's namespace and name.
    pub service: Name,
    /// The number of ready endpoints on this node.
    pub endpoints: usize,
}

/// The open health check ports.
#[derive(Default)]
pub struct HealthPorts {
    open: BTreeMap<u16, (watch::Sender<Health>, AbortOnDropHandle<()>)>,
}

impl HealthPorts {
    /// Serves exactly these ports from now on.
    pub fn set(&mut self, wanted: BTreeMap<u16, Health>) {
        self.open.retain(|port, _| wanted.contains_key(port));
        for (port, health) in wanted {
            match self.open.get(&port) {
                Some((sender, _)) => {
                    sender.send_replace(health);
                }
                None => {
                    let (new_sender, known) = watch::channel(health);
                    let task = tokio::spawn(serve(port, known));
                    self.open.insert(port, (new_sender, AbortOnDropHandle::new(task)));
                }
            }
        }
    }
}

async fn serve(port: u16, known: watch::Receiver<Health>) {
    let listener = LimitedListener::new(
        listen(port).await,
        ConnectionLimits { total: MAX_CONNECTIONS, unauthenticated: MAX_CONNECTIONS },
    );
    let mut connections = JoinSet::new();
    loop {
        let (stream, _, permit) = listener.next().await;
        while connections.try_join_next().is_some() {}
        let known = known.clone();
        connections.spawn(async move {
            tokio::select! {
                () = respond(stream, known) => {}
                () = permit.should_close() => {}
            }
        });
    }
}

/// Binds the port on all addresses, retrying until it succeeds.
async fn listen(port: u16) -> TcpListener {
    let mut is_logged = false;
    loop {
        let both = TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))).await;
        let listener = match both {
            Ok(listener) => Ok(listener),
            // The host may lack IPv6 support.
            Err(_) => TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).await,
        };
        match listener {
            Ok(listener) => return listener,
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(%error, port, "failed to listen on the health check node port, will retry");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn respond(stream: TcpStream, known: watch::Receiver<Health>) {
    let service = service_fn(move |_: Request<Incoming>| {
        let response = response(&known.borrow());
        async move { Ok::<_, !>(response) }
    });
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    // An error means that the client has disconnected.
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

fn response(Health { service: (namespace, name), endpoints }: &Health) -> Response<Full<Bytes>> {
    let text = json!({
        "service": {"namespace": namespace, "name": name},
        "localEndpoints": endpoints,
        "serviceProxyHealthy": true,
    });
    let mut response = Response::new(Full::new(Bytes::from(text.to_string())));
    if *endpoints == 0 {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    let headers = response.headers_mut();
    headers.insert("content-type", http::HeaderValue::from_static("application/json"));
    headers.insert("x-content-type-options", http::HeaderValue::from_static("nosniff"));
    headers.insert("x-load-balancing-endpoint-weight", (*endpoints).into());
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn get_health(port: u16) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn port_reports_local_endpoints_until_removed() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let health = |endpoints| {
            BTreeMap::from([(free, Health { service: ("shop".into(), "web".into()), endpoints })])
        };
        let mut ports = HealthPorts::default();
        ports.set(health(2));
        while TcpStream::connect(("127.0.0.1", free)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let text = get_health(free).await;
        assert!(text.starts_with("HTTP/1.0 200 ") && text.contains("weight: 2\r\n"), "{text}");
        assert!(text.contains("\"localEndpoints\":2"), "{text}");
        ports.set(health(0));
        assert!(get_health(free).await.starts_with("HTTP/1.0 503 "));
        ports.set(BTreeMap::new());
        while TcpStream::connect(("127.0.0.1", free)).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}
