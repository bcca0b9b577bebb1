//! The test harness: a proxy, and applications behind it.

use crate::certificates::{Certificate, Certificates};
use crate::port::Port;
use crate::proxy::Proxy;
use crate::shares::Capacity;
use crate::{Metrics, Settings, Table, Upstream};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_net::services::AppProtocol;
use serde_json::json;
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener as PlainListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Longer than any step takes on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A proxy that listens on loopback.
pub struct Harness {
    pub proxy: Proxy,
    pub http: SocketAddr,
    pub https: SocketAddr,
    pub ports: Vec<Port>,
}

impl Harness {
    pub fn new() -> Self {
        Self::with_settings(Settings::default())
    }

    pub fn with_settings(settings: Settings) -> Self {
        Self::with_capacity(settings, Capacity::of_machine().unwrap())
    }

    pub fn with_capacity(settings: Settings, capacity: Capacity) -> Self {
        // The listeners bind ephemeral ports in place of 80 and 443.
        let settings = Settings { http_port: 80, https_port: 443, ..settings };
        let proxy = Proxy::new(&settings, capacity).unwrap();
        let listeners =
            [(); 2].map(|()| PlainListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port"));
        let [http, https] = [0, 1].map(|at: usize| listeners[at].local_addr().unwrap());
        let ports = listeners.into_iter().zip(settings.sockets());
        let ports = ports.map(|(listener, socket)| proxy.serve(listener, socket).unwrap());
        let ports = ports.collect();
        Harness { proxy, http, https, ports }
    }

    /// A proxy for an application `app.example` with these endpoints.
    pub fn with(endpoints: &[SocketAddr], app_protocol: AppProtocol) -> Self {
        let harness = Self::new();
        harness.configure(endpoints, app_protocol, HashMap::new());
        harness
    }

    pub fn configure(
        &self,
        endpoints: &[SocketAddr],
        app_protocol: AppProtocol,
        certificates: HashMap<String, Certificate>,
    ) {
        let upstream = Upstream {
            endpoints: endpoints.to_vec(),
            pods: endpoints.iter().map(|endpoint| (endpoint.ip(), "app-0".into())).collect(),
            app_protocol,
            exists: true,
            ..Upstream::default()
        };
        let certificates = Certificates { hosts: certificates, ..Certificates::default() };
        self.proxy.update(Arc::new(Table::new([&ingress()])), vec![upstream], certificates);
    }

    /// The proxy's metrics in the Prometheus text format.
    pub fn counted(&self) -> String {
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register_collector(Box::new(Metrics(self.proxy.counts())));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text
    }
}

/// An Ingress that routes `app.example` to the Service `app`.
pub fn ingress() -> Ingress {
    let backend = json!({"service": {"name": "app", "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    serde_json::from_value(json!({
        "metadata": {"namespace": "shop", "name": "app"},
        "spec": {"rules": [{"host": "app.example", "http": {"paths": [path]}}]},
    }))
    .unwrap()
}

/// An application that handles each request with this function, over HTTP/1 or HTTP/2.
pub async fn application<F, A, B>(handler: F) -> SocketAddr
where
    F: Fn(Request<Incoming>) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Response<B>> + Send + 'static,
    B: http_body::Body<Data = Bytes, Error = !> + Send + 'static,
{
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = handler.clone();
            let service = service_fn(move |request| {
                let response = respond(request);
                async move { Ok::<_, !>(response.await) }
            });
            tokio::spawn(async move {
                let builder = Builder::new(TokioExecutor::new());
                // The proxy decides how the connection ends.
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}

/// An application that responds with its name.
pub async fn named(name: &'static str) -> SocketAddr {
    application(move |_| async move { Response::new(Full::new(Bytes::from(name))) }).await
}

/// An application that accepts one connection for each response and sends it, whatever the request. Returns the
/// requests that it read.
pub async fn raw(
    responses: Vec<&'static str>,
) -> (SocketAddr, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let work = tokio::spawn(async move {
        let mut read = Vec::new();
        for response in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = vec![0; 4096];
            let count = stream.read(&mut bytes).await.unwrap();
            read.push(String::from_utf8_lossy(&bytes[..count]).into_owned());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        read
    });
    (address, work)
}

/// Sends this text on a new connection, and returns everything received until the other side closes.
pub async fn send_raw(to: SocketAddr, text: &str) -> String {
    let talk = async {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut received = Vec::new();
        // A reset also ends the response.
        let _ = stream.read_to_end(&mut received).await;
        String::from_utf8_lossy(&received).into_owned()
    };
    tokio::time::timeout(TIMEOUT, talk).await.expect("the connection closes")
}

/// A raw GET request that closes the connection.
pub fn get(host: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")
}
