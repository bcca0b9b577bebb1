//! The `netexec` server, which echoes requests and connects to other pods.

use super::{FullResponse, json, listen, text};
use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::json as value;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// How long to wait for the response to a datagram.
const UDP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves HTTP on `port`, and UDP on `udp` if that is given.
pub async fn netexec(port: u16, udp: Option<u16>) -> Result<()> {
    let Some(udp) = udp else { return listen(port, None, Arc::new(respond)).await };
    tokio::try_join!(listen(port, None, Arc::new(respond)), datagrams(udp)).map(drop)
}

async fn datagrams(port: u16) -> Result<()> {
    let socket = UdpSocket::bind(("0.0.0.0", port)).await?;
    let mut buffer = [0; 1024];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let response = match &buffer[..length] {
            b"hostname" => hostname(),
            _ => String::new(),
        };
        // The client may be gone by now.
        let _ = socket.send_to(response.as_bytes(), from).await;
    }
}

fn hostname() -> String {
    std::env::var("HOSTNAME").unwrap_or_default()
}

fn respond(request: Request<Bytes>) -> BoxFuture<'static, FullResponse> {
    Box::pin(async move {
        let query = request.uri().query().unwrap_or("");
        match request.uri().path() {
            "/echo" => text(200, query.strip_prefix("msg=").unwrap_or("")),
            "/hostname" => text(200, hostname()),
            "/dial" => match dial(query).await {
                Ok(reply) => json(&value!({"responses": [reply]})),
                Err(error) => json(&value!({"errors": [format!("{error:#}")]})),
            },
            "/grpc.health.v1.Health/Check" => health(request.body()),
            _ => text(404, "404 page not found\n"),
        }
    })
}

/// A frame with a `HealthCheckResponse`: serving, except for the service `ailing`.
fn health(request: &[u8]) -> FullResponse {
    let status = if request.ends_with(b"ailing") { 2 } else { 1 };
    let frame = Bytes::copy_from_slice(&[0, 0, 0, 0, 2, 8, status]);
    let response = Response::builder().header("content-type", "application/grpc");
    response.body(frame.into()).expect("a response")
}

/// Requests another pod's hostname with the protocol that the query specifies.
async fn dial(query: &str) -> Result<String> {
    let value = |name: &str| {
        let pair = query.split('&').filter_map(|pair| pair.split_once('='));
        pair.into_iter().find(|(key, _)| *key == name).map(|(_, value)| value).context("incomplete")
    };
    let host = value("host")?;
    let port = value("port")?.parse::<u16>()?;
    if value("protocol")? != "udp" {
        return fetch(&format!("http://{host}:{port}/hostname")).await;
    }
    let socket = UdpSocket::bind(("0.0.0.0", 0)).await?;
    socket.connect((host, port)).await?;
    socket.send(b"hostname").await?;
    let mut buffer = [0; 1024];
    let length = timeout(UDP_TIMEOUT, socket.recv(&mut buffer)).await.context("no response")??;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// Fetches a URL and returns the body.
async fn fetch(url: &str) -> Result<String> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let response =
        client.get(url.parse()?).await.with_context(|| format!("failed to fetch {url}"))?;
    let status = response.status();
    let body = response.into_body().collect().await?.to_bytes();
    anyhow::ensure!(status.is_success(), "{url}: {status}");
    Ok(String::from_utf8_lossy(&body).into_owned())
}
