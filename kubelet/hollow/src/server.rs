//! One kubelet server for all simulated nodes, which serves the API server's volume requests. It selects the node by
//! the TLS server name, and obtains that node's certificate on first use.

use crate::certificate;
use crate::fleet::Fleet;
use crate::send::{Content, HollowError, send};
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use serde::Deserialize;
use serde_json::json;
use std::collections::HashMap;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::OnceCell;
use tokio_rustls::LazyConfigAcceptor;
use tokio_stream::wrappers::TcpListenerStream;

/// Requests are short and few.
const MAX_CONNECTIONS: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

type Certificates = Mutex<HashMap<usize, Arc<OnceCell<Arc<ServerConfig>>>>>;

/// The body of a `PUT` request.
#[derive(Deserialize)]
struct VolumeRequest {
    bytes: u64,
}

/// Listens on all loopback addresses, because each node has its own, and on no other interface.
pub fn listen() -> Result<TcpListener, HollowError> {
    let listen = || {
        let socket = TcpSocket::new_v4()?;
        socket.bind_device(Some(b"lo"))?;
        socket.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))?;
        socket.listen(MAX_CONNECTIONS as u32)
    };
    listen().map_err(HollowError::Listen)
}

/// Serves all nodes forever.
pub async fn run(fleet: &Fleet, listener: TcpListener) {
    let certificates = Certificates::default();
    TcpListenerStream::new(listener)
        .filter_map(async |stream| stream.ok())
        .for_each_concurrent(MAX_CONNECTIONS, async |stream| {
            let served =
                tokio::time::timeout(CONNECTION_TIMEOUT, serve(fleet, &certificates, stream)).await;
            if let Ok(Err(error)) = served {
                tracing::warn!(error, "failed to serve a request to a simulated node");
            }
        })
        .await;
}

async fn serve(
    fleet: &Fleet,
    certificates: &Certificates,
    stream: TcpStream,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let name = handshake.client_hello().server_name().unwrap_or_default().to_owned();
    let index = fleet.index(&name).ok_or_else(|| format!("{name:?} is not a simulated node"))?;
    let cell = certificates.lock().entry(index).or_default().clone();
    let config = cell.get_or_try_init(|| certificate::obtain(&fleet.client, &name)).await?;
    let stream = handshake.into_stream(config.clone()).await?;
    let service = service_fn(async |request| Ok::<_, !>(handle(fleet, index, request).await));
    let server = hyper::server::conn::http1::Builder::new();
    Ok(server.serve_connection(TokioIo::new(stream), service).await?)
}

async fn handle(fleet: &Fleet, index: usize, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let Some(name) = path.strip_prefix("/volumes/").filter(|name| !name.contains('/')) else {
        let text = "the node is simulated: it runs no containers, so it has no logs, exec, \
                    port forwarding, images or metrics\n";
        return text_response(StatusCode::BAD_REQUEST, text);
    };
    let (status, text) = match method {
        // A simulated volume has no data that could be missing.
        Method::PUT | Method::PATCH => {
            let body =
                Limited::new(request.into_body(), 4096).collect().await.map(|b| b.to_bytes());
            let wanted =
                body.ok().and_then(|body| serde_json::from_slice::<VolumeRequest>(&body).ok());
            let Some(wanted) = wanted else {
                return text_response(StatusCode::BAD_REQUEST, "the body must be {\"bytes\": N}\n");
            };
            match fleet.with_volumes(index, |volumes| volumes.put(name, wanted.bytes)) {
                Ok(bytes) => {
                    let path = format!("/hollow/{name}");
                    let volume = json!({"path": path, "bytes": bytes, "enforced": true});
                    (StatusCode::OK, volume.to_string())
                }
                Err(why) => (StatusCode::INSUFFICIENT_STORAGE, why),
            }
        }
        Method::DELETE => {
            fleet.with_volumes(index, |volumes| volumes.remove(name));
            (StatusCode::OK, String::new())
        }
        _ => {
            return text_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed; use PUT, PATCH or DELETE\n",
            );
        }
    };
    if status == StatusCode::OK
        && let Err(error) = report_free_bytes(fleet, index).await
    {
        tracing::warn!(%error, "failed to report the free volume capacity of a simulated node");
    }
    text_response(status, text)
}

/// Updates the node's annotation with its free volume capacity.
async fn report_free_bytes(fleet: &Fleet, index: usize) -> Result<(), HollowError> {
    let path = format!("/api/v1/nodes/{}", fleet.name(index));
    let change = json!({"metadata": {"annotations": fleet.annotations(index)}});
    send(&fleet.client, Method::PATCH, &path, Content::Merge(change)).await.map(drop)
}

fn text_response(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    response
}
