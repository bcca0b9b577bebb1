//! A three-tier guestbook: a primary for writes, replicas for reads, and a frontend. They find each other by Service
//! name.

use super::{FullResponse, Handler, json, listen, text};
use anyhow::{Context, Result};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use serde_json::json as value;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The entry, and the replicas to send it to.
#[derive(Default)]
struct Guestbook {
    entry: Mutex<String>,
    replicas: Mutex<Vec<String>>,
}

/// Serves the book, as a replica of `primary` (host and port) if that is given.
pub async fn keep(port: u16, primary: Option<String>) -> Result<()> {
    let book = Arc::new(Guestbook::default());
    let served_book = book.clone();
    let handler: Handler = Arc::new(move |request| {
        let book = served_book.clone();
        Box::pin(async move { book.respond(&request).await })
    });
    if let Some(primary) = primary {
        let registered = book.clone();
        tokio::spawn(async move {
            // The primary may start later.
            let entry = loop {
                match register(&primary, port).await {
                    Ok(entry) => break entry,
                    Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
                }
            };
            // Later updates do not include what was written before the registration.
            if !entry.is_empty() {
                *registered.entry.lock() = entry;
            }
        });
    }
    listen(port, None, handler).await
}

async fn register(primary: &str, port: u16) -> Result<String> {
    // The local address of a connection to the primary is one that the primary can reach.
    let stream = tokio::net::TcpStream::connect(primary).await?;
    let own = stream.local_addr()?.ip();
    fetch(&format!("http://{primary}/register?value={own}:{port}")).await
}

impl Guestbook {
    async fn respond(&self, request: &Request<Bytes>) -> FullResponse {
        let given = parameter(request, "value").to_owned();
        let replicas = || self.replicas.lock().clone();
        match request.uri().path() {
            "/get" => text(200, self.entry.lock().clone()),
            "/register" => {
                self.replicas.lock().push(given);
                text(200, self.entry.lock().clone())
            }
            "/set" => {
                self.entry.lock().clone_from(&given);
                for replica in replicas() {
                    if let Err(error) = fetch(&format!("http://{replica}/set?value={given}")).await
                    {
                        return text(502, format!("{replica}: {error:#}"));
                    }
                }
                text(200, "")
            }
            _ => text(404, "404 page not found\n"),
        }
    }
}

/// Serves the frontend.
pub async fn frontend(port: u16, backend_port: u16) -> Result<()> {
    let handler: Handler = Arc::new(move |request| {
        Box::pin(async move {
            let entry = parameter(&request, "value");
            let (path, key) = match parameter(&request, "cmd") {
                "set" => (format!("agnhost-primary:{backend_port}/set?value={entry}"), "message"),
                _ => (format!("agnhost-replica:{backend_port}/get"), "data"),
            };
            match fetch(&format!("http://{path}")).await {
                Ok(_) if key == "message" => json(&value!({"message": "Updated"})),
                Ok(data) => json(&value!({"data": data})),
                Err(error) => text(502, format!("{path}: {error:#}")),
            }
        })
    });
    listen(port, None, handler).await
}

fn parameter<'a>(request: &'a Request<Bytes>, name: &str) -> &'a str {
    let pairs = request.uri().query().unwrap_or("").split('&').filter_map(|p| p.split_once('='));
    pairs.filter(|(key, _)| *key == name).map(|(_, value)| value).next().unwrap_or("")
}

/// Fetches a URL and returns the body.
pub async fn fetch(url: &str) -> Result<String> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let response =
        client.get(url.parse()?).await.with_context(|| format!("failed to fetch {url}"))?;
    let status = response.status();
    let body = response.into_body().collect().await?.to_bytes();
    anyhow::ensure!(status.is_success(), "{url}: {status}");
    Ok(String::from_utf8_lossy(&body).into_owned())
}
