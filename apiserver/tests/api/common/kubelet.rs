//! A fake kubelet that serves the requests of the API server.

use super::{Harness, PODS, node, pod};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rkube_apiserver::pki::Pair;
use serde_json::json;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Starts a kubelet that responds with the request line, and echoes data on upgraded connections.
pub async fn kubelet(h: &Harness, name: &str) -> u16 {
    fake_kubelet(h, name, respond).await
}

/// Starts a kubelet with a custom handler and returns its port.
pub async fn fake_kubelet<F>(
    h: &Harness,
    name: &str,
    handler: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> u16
where
    F: Future<Output = Result<Response<Full<Bytes>>, !>> + Send,
{
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let address = IpAddr::from([127, 0, 0, 1]);
    let certificate = h.server.pki().sign_node(&csr, name, &[address], SystemTime::now()).unwrap();
    let (chain, key) = Pair { certificate, key: key.serialize_pem() }.der().unwrap();
    let provider = rkube_transport::crypto::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let handler = handler.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service_fn(handler))
                    .with_upgrades()
                    .await;
            });
        }
    });
    port
}

/// Connects to the requested port as an agent does. Every pod is at 127.0.0.1 here.
async fn dial(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let port = request.uri().path().rsplit('/').next().unwrap().parse::<u16>().unwrap();
    let server = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        rkube_streaming::join(TokioIo::new(upgraded.await.unwrap()), server).await;
    });
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert("upgrade", "rkube-raw".parse().unwrap());
    response.headers_mut().insert("connection", "Upgrade".parse().unwrap());
    Ok(response)
}

async fn respond(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    if request.uri().path().starts_with("/dial/") {
        return dial(request).await;
    }
    let request_line = format!("{} {}", request.method(), request.uri());
    let protocol = request.headers().get("upgrade").cloned();
    let rejects = request.uri().path().starts_with("/attach");
    if rejects {
        let mut response = Response::new(Full::from(request_line));
        *response.status_mut() = StatusCode::FORBIDDEN;
        return Ok(response);
    }
    let Some(protocol) = protocol else { return Ok(Response::new(Full::from(request_line))) };
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let mut stream = TokioIo::new(upgraded.await.unwrap());
        stream.write_all(request_line.as_bytes()).await.unwrap();
        let (mut reader, mut writer) = tokio::io::split(stream);
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        writer.shutdown().await.unwrap();
    });
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert("upgrade", protocol);
    response.headers_mut().insert("connection", "Upgrade".parse().unwrap());
    Ok(response)
}

/// Creates a node whose kubelet listens on `port`, and a pod on that node.
pub async fn with_pod(h: &Harness, port: u16) {
    let mut n = node("n1");
    n["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": port}});
    h.admin().post("/api/v1/nodes", &n).await.expect(201);
    let mut p = pod("p");
    p["spec"]["nodeName"] = "n1".into();
    h.admin().post(PODS, &p).await.expect(201);
}
