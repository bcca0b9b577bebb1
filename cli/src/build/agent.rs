//! Requests to the builder in a node's agent, through the API server. Their bodies are never logged.

use crate::build_pod::Placement;
use crate::client::{Http, JSON};
use crate::context::Context;
use crate::error::{Error, Result, Status};
use crate::scope::Scope;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use kube::client::Body;
use rkube_api::terminal::printable;
use rkube_dockerfile::protocol::{Built, CacheUsage, Event, MAX_REQUEST_BYTES};
use std::fmt::Display;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

/// The size limit of a response that is not a stream of events.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub struct Agent<'a> {
    http: &'a Http,
    scope: Scope,
    /// The query of a build.
    search: String,
    node: &'a str,
}

impl<'a> Agent<'a> {
    pub async fn new(ctx: &'a Context, node: &'a str) -> Result<Self> {
        Ok(Agent {
            http: ctx.http().await?,
            scope: Scope::of(ctx).await?,
            search: crate::images::build_query(ctx).await?,
            node,
        })
    }

    /// Starts a build, which ends if the stream is dropped.
    pub(super) async fn start(
        &self,
        placement: &Placement<'_>,
        request: Vec<u8>,
    ) -> Result<impl Stream<Item = Result<Event>>> {
        let body = self
            .send_to(Method::POST, &(placement.path("build") + &self.search), JSON, request.into())
            .await?;
        let reader = StreamReader::new(body.into_data_stream().map_err(std::io::Error::other));
        // The longest event lists digests of the request.
        let lines = FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_REQUEST_BYTES));
        Ok(lines.map(|line| {
            serde_json::from_str(&line.map_err(|e| self.lost(e))?).map_err(|e| self.invalid(&e))
        }))
    }

    pub(super) async fn upload(
        &self,
        chunks: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<()> {
        let body = streaming_body(chunks).await.map_err(|e| Error::msg(e.to_string()))?;
        self.send(Method::POST, "/files", "application/octet-stream", body).await.map(drop)
    }

    /// A tar archive of the files of an image that the node has built.
    pub(super) async fn export(
        &self,
        built: &Built,
    ) -> Result<impl Stream<Item = std::io::Result<Bytes>> + Unpin + use<>> {
        let layers = built.config["rootfs"]["diff_ids"].as_array().cloned().unwrap_or_default();
        let request = serde_json::Value::from(layers).to_string().into_bytes();
        let body = self.send(Method::POST, "/export", JSON, request.into()).await?;
        Ok(body.into_data_stream().map_err(std::io::Error::other))
    }

    /// The contents of the build cache.
    pub async fn usage(&self) -> Result<CacheUsage> {
        self.cache(Method::GET, "/cache").await
    }

    /// Shrinks the build cache to `keep` bytes, and returns what was removed.
    pub async fn prune(&self, keep: u64) -> Result<CacheUsage> {
        self.cache(Method::DELETE, &format!("/cache?keep={keep}")).await
    }

    async fn cache(&self, method: Method, route: &str) -> Result<CacheUsage> {
        let body = self.collect(self.send(method, route, JSON, Body::empty()).await?).await?;
        serde_json::from_slice(&body).map_err(|e| self.invalid(&e))
    }

    async fn send(
        &self,
        method: Method,
        route: &str,
        content_type: &str,
        body: Body,
    ) -> Result<Body> {
        let path = self.scope.node_path(self.node, &format!("build{route}"));
        self.send_to(method, &path, content_type, body).await
    }

    async fn send_to(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Body,
    ) -> Result<Body> {
        let node = self.node;
        let request =
            Request::builder().method(method).uri(path).header("content-type", content_type);
        let request =
            request.body(body).map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
        let (head, body) = self.http.forward(request).await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let body = self.collect(body).await?;
        let status = Status::parse(head.status.as_u16(), &body);
        if !status.is_status_object {
            let text = printable(String::from_utf8_lossy(&body).trim());
            return Err(Error::msg(format!("node {node}: {text} ({})", head.status)));
        }
        let error = Error::Status(Box::new(status));
        Err(if self.scope == Scope::Cluster { explain_denial(error) } else { error })
    }

    async fn collect(&self, body: Body) -> Result<Bytes> {
        Ok(Limited::new(body, MAX_RESPONSE_BYTES)
            .collect()
            .await
            .map_err(|e| self.lost(e))?
            .to_bytes())
    }

    pub(super) fn lost(&self, cause: impl Display) -> Error {
        Error::msg(format!("lost the connection to the builder on node {}: {cause}", self.node))
    }

    fn invalid(&self, cause: &serde_json::Error) -> Error {
        Error::msg(format!("the builder on node {} sent an invalid response: {cause}", self.node))
    }
}

/// Adds the required permissions to a 403 error.
pub fn explain_denial(mut error: Error) -> Error {
    if let Error::Status(status) = &mut error
        && status.code == 403
    {
        status.message.push_str(
            "\nA build needs the role edit in its namespace, which --namespace selects, or access to nodes and \
             nodes/proxy.",
        );
    }
    error
}

/// A request body that is produced while it is sent. kube has no constructor for one, but it wraps the response of any
/// service in the same type.
async fn streaming_body(
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Body, kube::Error> {
    let mut body = Some(StreamBody::new(chunks.map(|chunk| Ok::<_, !>(Frame::data(chunk)))));
    let respond = move |_| {
        std::future::ready(body.take().map(Response::new).ok_or("the body was already taken"))
    };
    let client = kube::Client::new(tower::service_fn(respond), "");
    Ok(client.send(Request::new(Body::empty())).await?.into_body())
}
