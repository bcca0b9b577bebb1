//! Request and response body types, and size limits for reading request bodies.

use bytes::Bytes;
use futures::Stream;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use parking_lot::Mutex;
use rkube_api::{ApiError, Reason};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// The default maximum size of a request body: 3 MiB, as in upstream.
pub const MAX_REQUEST_BYTES: usize = 3 * 1024 * 1024;

/// How much of an oversized body is read and discarded.
const MAX_DRAINED_BYTES: usize = 64 * 1024 * 1024;

/// The error type of request and response bodies.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request body, independent of the transport.
pub type RequestBody = UnsyncBoxBody<Bytes, BoxError>;

/// The chunks of a streamed response body.
pub type ChunkStream = Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>;

/// The body of a response.
pub enum Body {
    /// Empty, or fully sent.
    Empty,
    /// A single chunk.
    Full(Bytes),
    /// A stream of chunks.
    Stream(ChunkStream),
}

impl Body {
    pub fn stream(stream: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static) -> Self {
        Body::Stream(Box::pin(stream))
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() { Body::Empty } else { Body::Full(bytes) }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self {
            Body::Empty => Poll::Ready(None),
            Body::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                *self = Body::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Body::Stream(stream) => {
                stream.as_mut().poll_next(cx).map(|next| next.map(|r| r.map(Frame::data)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Empty)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Empty => SizeHint::with_exact(0),
            Body::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Stream(_) => SizeHint::default(),
        }
    }
}

/// Reads a request body of up to [`MAX_REQUEST_BYTES`], for endpoints that do not take API objects.
pub async fn read(body: RequestBody) -> Result<Bytes, ApiError> {
    read_up_to(body, MAX_REQUEST_BYTES).await
}

/// Reads a request body.
///
/// # Errors
///
/// 413 above `limit` bytes, 400 if the connection fails.
pub async fn read_up_to(mut body: RequestBody, limit: usize) -> Result<Bytes, ApiError> {
    if body.size_hint().lower() > limit as u64 {
        return Err(reject(body, limit).await);
    }
    let mut first: Option<Bytes> = None;
    let mut rest = Vec::new();
    while let Some(data) = next(&mut body).await? {
        if first.is_none() {
            first = Some(data);
            continue;
        }
        if rest.is_empty() {
            rest.extend_from_slice(first.as_deref().unwrap_or_default());
        }
        if rest.len() + data.len() > limit {
            return Err(reject(body, limit).await);
        }
        rest.extend_from_slice(&data);
    }
    let bytes = if rest.is_empty() { first.unwrap_or_default() } else { rest.into() };
    if bytes.len() > limit { Err(too_large(limit)) } else { Ok(bytes) }
}

/// The next chunk of a body.
async fn next(body: &mut RequestBody) -> Result<Option<Bytes>, ApiError> {
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|e| ApiError::bad_request(format!("failed to read the request body: {e}")))?;
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// How long a client may take to finish sending a body that the handler did not read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A body shared between the request's handler and the [`Remainder`] that drains it.
struct SharedBody(Arc<Mutex<RequestBody>>);

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}

/// The unread rest of a shared body.
pub struct Remainder(Arc<Mutex<RequestBody>>);

/// Shares a body between the request's handler and a [`Remainder`].
pub fn share(body: RequestBody) -> (RequestBody, Remainder) {
    let body = Arc::new(Mutex::new(body));
    (SharedBody(Arc::clone(&body)).boxed_unsync(), Remainder(body))
}

impl Remainder {
    /// Reads and discards the rest of the body before the response is sent. HTTP/2 resets a stream whose request was
    /// not read, and a client that is still writing then loses the response.
    pub async fn drain(self) {
        // A handler that is still reading, such as a proxy, keeps the body.
        let Some(body) = Arc::into_inner(self.0) else { return };
        // A client that takes longer may lose the response.
        let rest = discard(body.into_inner(), MAX_REQUEST_BYTES);
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
    }
}

/// Reads and discards a body, up to its end or slightly more than `limit` bytes.
async fn discard(mut body: RequestBody, limit: usize) {
    let mut left = limit;
    while let Ok(Some(data)) = next(&mut body).await {
        let Some(less) = left.checked_sub(data.len()) else { return };
        left = less;
    }
}

/// Drains an oversized body before rejecting it. Many clients lose the response if the stream is reset while they are
/// writing.
async fn reject(body: RequestBody, limit: usize) -> ApiError {
    discard(body, MAX_DRAINED_BYTES).await;
    too_large(limit)
}

fn too_large(limit: usize) -> ApiError {
    ApiError::new(
        Reason::RequestEntityTooLarge,
        format!("Request entity too large: limit is {limit}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use http_body_util::StreamBody;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A body of three chunks that counts how many were read.
    fn counted(taken: &Arc<AtomicUsize>) -> RequestBody {
        let taken = Arc::clone(taken);
        let pieces = futures::stream::iter(0..3).map(move |_| {
            taken.fetch_add(1, Ordering::Relaxed);
            Ok(Frame::data(Bytes::from_static(b"x")))
        });
        StreamBody::new(pieces).boxed_unsync()
    }

    #[tokio::test]
    async fn unread_body_is_drained() {
        let taken = Arc::default();
        let (mut lent, remainder) = share(counted(&taken));
        assert!(next(&mut lent).await.unwrap().is_some());
        drop(lent);
        remainder.drain().await;
        assert_eq!(taken.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn body_in_use_is_not_drained() {
        let taken = Arc::default();
        let (lent, remainder) = share(counted(&taken));
        remainder.drain().await;
        assert_eq!(read(lent).await.unwrap(), "xxx");
    }
}
