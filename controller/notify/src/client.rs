//! The requests that the notifier and `why` send to the leader's own API server.

use anyhow::{Result, anyhow};
use bytes::Bytes;
use futures::TryStreamExt;
use http::{Method, Request};
use http_body_util::BodyExt;
use kube::client::Body;
use rkube_api::discovery::{ACCEPT_AGGREGATED, ApiResource, ROOTS, aggregated};
use rkube_api::object::text;
use rkube_client::chain;
use rkube_why::Source;
use rkube_why::source::{ReadError, with_node_timeout};
use rkube_wire::status::Status;
use serde_json::Value;
use std::time::Duration;
use tokio::io::AsyncBufReadExt;
use tokio::time::{Instant, sleep_until};
use tokio_util::io::StreamReader;

const JSON: &str = "application/json";
/// Prevents a busy loop if the server closes each watch immediately.
const MIN_WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The server responded with an error status.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
struct StatusError(Status);

/// The HTTP status code of a failed request, if the server responded.
fn status_code(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<StatusError>().map(|error| error.0.code)
}

fn connection_error(error: kube::Error) -> anyhow::Error {
    anyhow!("Unable to connect to the server: {}", chain(&error))
}

#[derive(Clone)]
pub struct Client(pub kube::Client);

impl Client {
    /// Returns the body of a successful response.
    async fn send(&self, method: Method, path: &str, accept: &str, body: Vec<u8>) -> Result<Body> {
        let mut request = Request::builder().method(method).uri(path).header("accept", accept);
        if !body.is_empty() {
            request = request.header("content-type", JSON);
        }
        let request = request
            .body(Body::from(body))
            .map_err(|error| anyhow!("invalid request {path:?}: {error}"))?;
        let response = self.0.send(request).await.map_err(connection_error)?;
        let code = response.status();
        if code.is_success() {
            return Ok(response.into_body());
        }
        let body = response.into_body().collect_bytes().await.map_err(connection_error)?;
        Err(StatusError(Status::parse(code.as_u16(), &body)).into())
    }

    async fn read(&self, path: &str, accept: &str) -> Result<Bytes> {
        let body = self.send(Method::GET, path, accept, Vec::new()).await?;
        body.collect_bytes().await.map_err(connection_error)
    }

    /// Returns an object, or null if the object does not exist.
    pub async fn get_or_null(&self, path: &str) -> Result<Value> {
        match self.read(path, JSON).await {
            Err(error) if status_code(&error) == Some(404) => Ok(Value::Null),
            body => Ok(serde_json::from_slice(&body?)?),
        }
    }

    /// Creates or replaces an object.
    pub async fn write(&self, method: Method, path: &str, object: &Value) -> Result<()> {
        let body = self.send(method, path, JSON, object.to_string().into_bytes()).await?;
        body.collect_bytes().await.map_err(connection_error)?;
        Ok(())
    }

    /// Returns all resource types. The server is part of this process, so it supports aggregated discovery.
    pub async fn discover(&self) -> Result<Vec<ApiResource>> {
        let mut resources = Vec::new();
        for root in ROOTS {
            let body = self.read(root, ACCEPT_AGGREGATED).await?;
            resources.extend(aggregated(&serde_json::from_slice(&body)?));
        }
        Ok(resources)
    }

    /// Calls `on_change` for each existing object of a collection and then for each change, across connections that the
    /// server closes. Returns when the watch cannot be resumed. `path` must have a query.
    pub async fn watch(&self, path: &str, on_change: impl Fn()) -> Result<()> {
        let mut revision = None;
        loop {
            let started = Instant::now();
            let can_resume = match self.watch_once(path, &mut revision, &on_change).await {
                Ok(()) => revision.is_some(),
                Err(error) if status_code(&error) == Some(410) => false,
                Err(error) => return Err(error),
            };
            sleep_until(started + MIN_WATCH_INTERVAL).await;
            if !can_resume {
                return Ok(());
            }
        }
    }

    /// Reads the events of one connection, and advances `revision` to the newest of them.
    async fn watch_once(
        &self,
        path: &str,
        revision: &mut Option<u64>,
        on_change: &impl Fn(),
    ) -> Result<()> {
        let mut path = format!("{path}&watch=true&allowWatchBookmarks=true");
        if let Some(revision) = revision {
            path.push_str(&format!("&resourceVersion={revision}"));
        }
        let body = self.send(Method::GET, &path, JSON, Vec::new()).await?;
        let chunks = TryStreamExt::map_err(body.into_data_stream(), std::io::Error::other);
        let mut lines = StreamReader::new(chunks).lines();
        while let Some(line) = lines.next_line().await? {
            let event: Value = serde_json::from_str(&line)?;
            let object = &event["object"];
            if event["type"] == "ERROR" {
                return Err(StatusError(Status::from_value(object, 500)).into());
            }
            let seen: Option<u64> = text(&object["metadata"]["resourceVersion"]).parse().ok();
            // `None` is less than every revision.
            *revision = seen.max(*revision);
            if event["type"] != "BOOKMARK" {
                on_change();
            }
        }
        Ok(())
    }
}

impl Source for Client {
    async fn get(&self, path: &str, accept: &str) -> Result<Vec<u8>, ReadError> {
        let response = with_node_timeout(path, self.read(path, accept)).await?;
        response
            .map(Vec::from)
            .map_err(|error| ReadError::new(status_code(&error), error.to_string()))
    }
}
