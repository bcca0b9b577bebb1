//! Request and response bodies, streamed as they arrive.

use crate::headers;
use crate::pool::Lease;
use crate::tee::tee;
use bytes::Bytes;
use http::HeaderName;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{
    BodyExt, Either,
    combinators::{BoxBody, UnsyncBoxBody},
};
use hyper::body::Incoming;
use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// How long a client may stall in the middle of a request body. An HTTP/2 stream without a length has no such limit,
/// because it may be a call of gRPC that lasts.
const BODY_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the proxy reads and discards a request body that the application does not read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

pub type AnyError = Box<dyn Error + Send + Sync>;

/// A request body; empty if the request has none.
pub struct Upload {
    /// Boxed only for mirrors and annotations.
    body: Option<Either<Incoming, BoxBody<Bytes, AnyError>>>,
    /// The headers that annotations set, which the client must not send as trailers either.
    pub reserved: Vec<HeaderName>,
    is_timed: bool,
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Whether the client is expected to send more. One of HTTP/1 may wait for `100 Continue` before its first part.
    is_in_progress: bool,
}

impl Upload {
    pub fn new(body: Incoming, is_http1: bool) -> Self {
        let mut upload = Upload::none();
        upload.is_in_progress = !is_http1;
        upload.is_timed = is_http1 || body.size_hint().exact().is_some();
        upload.body = Some(body).filter(|body| !body.is_end_stream()).map(Either::Left);
        upload
    }

    /// A copy that receives the data as this body is read.
    pub fn tee(&mut self) -> Self {
        let (original, copy) = self.body.take().map(tee).unzip();
        self.body = original.map(|body| Either::Right(body.boxed()));
        let mut upload = Upload::none();
        upload.body = copy.map(|body| Either::Right(body.boxed()));
        upload
    }

    /// Replaces the body with a wrapper around it.
    pub fn wrap(&mut self, wrapper: impl FnOnce(Self) -> BoxBody<Bytes, AnyError>) {
        let inner = std::mem::replace(self, Upload::none());
        self.body = Some(Either::Right(wrapper(inner)));
    }

    pub fn none() -> Self {
        Upload {
            body: None,
            reserved: Vec::new(),
            is_timed: false,
            idle_timer: None,
            is_in_progress: false,
        }
    }
}

/// Unread data resets an HTTP/1 connection or an HTTP/2 stream, and some clients would miss the response.
impl Drop for Upload {
    fn drop(&mut self) {
        let is_abandoned = self.is_in_progress && !self.is_end_stream();
        if is_abandoned
            && let Some(mut body) = self.body.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async { tokio::time::timeout(DISCARD_TIMEOUT, discard).await });
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let upload = &mut *self;
        let Some(body) = &mut upload.body else { return Poll::Ready(None) };
        if let Poll::Ready(mut frame) = Pin::new(body).poll_frame(cx) {
            upload.idle_timer = None;
            upload.is_in_progress = matches!(frame, Some(Ok(_)));
            // Some applications merge trailers into the headers.
            if let Some(Ok(frame)) = &mut frame
                && let Some(trailers) = frame.trailers_mut()
            {
                headers::drop_claims(trailers);
                headers::replace(trailers, upload.reserved.drain(..).map(|n| (n, None)).collect());
            }
            return Poll::Ready(frame);
        }
        if !upload.is_timed {
            return Poll::Pending;
        }
        let timer = upload
            .idle_timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_IDLE_TIMEOUT)));
        ready!(timer.as_mut().poll(cx));
        upload.is_in_progress = false;
        Poll::Ready(Some(Err("timed out reading the request body from the client".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

/// A response body.
pub enum ResponseBody {
    /// A body that is completely in memory.
    Whole(Option<Bytes>),
    /// The backend's body. Once it is fully read, the connection can take another request.
    Streamed {
        body: Incoming,
        lease: Option<Lease>,
        has_ended: bool,
        deadline: Option<Pin<Box<Sleep>>>,
    },
    /// A body that is wrapped to enforce the limits of annotations.
    Boxed(UnsyncBoxBody<Bytes, AnyError>),
}

impl ResponseBody {
    /// Aborts the body if it has not ended by the deadline.
    pub fn until(mut self, end: Instant) -> Self {
        if let ResponseBody::Streamed { deadline, .. } = &mut self {
            *deadline = Some(Box::pin(tokio::time::sleep_until(end)));
        }
        self
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            ResponseBody::Whole(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            ResponseBody::Boxed(body) => Pin::new(body).poll_frame(cx),
            ResponseBody::Streamed { body, has_ended, deadline, .. } => {
                if deadline.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready()) {
                    return Poll::Ready(Some(Err("timed out reading the response body".into())));
                }
                let frame = ready!(Pin::new(body).poll_frame(cx));
                *has_ended = frame.is_none();
                Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Whole(text) => text.is_none(),
            ResponseBody::Streamed { body, .. } => body.is_end_stream(),
            ResponseBody::Boxed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Whole(text) => {
                SizeHint::with_exact(text.as_ref().map_or(0, |t| t.len() as u64))
            }
            ResponseBody::Streamed { body, .. } => body.size_hint(),
            ResponseBody::Boxed(body) => body.size_hint(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let ResponseBody::Streamed { body, lease, has_ended, .. } = self
            && (*has_ended || body.is_end_stream())
            && let Some(lease) = lease.take()
        {
            lease.release();
        }
    }
}
