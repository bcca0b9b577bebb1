//! Request bodies that are not held in memory.

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::StreamBody;
use kube::client::Body;
use tower::BoxError;

/// kube has no public constructor for a streamed body, but its client converts the body of any service's response.
pub async fn streamed_body<E: Into<BoxError> + 'static>(
    content: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> kube::Result<Body> {
    let mut body = Some(StreamBody::new(content.map_ok(http_body::Frame::data)));
    let service = tower::service_fn(move |_| {
        std::future::ready(body.take().map(http::Response::new).ok_or("the body was taken"))
    });
    let response = kube::Client::new(service, "").send(http::Request::new(Body::empty())).await?;
    Ok(response.into_body())
}
