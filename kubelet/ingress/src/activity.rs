//! Tells whether a client's connection makes progress, over HTTP/1 and HTTP/2 alike.
//!
//! A connection is stalled while none of its requests waits for an application, and the client accepts no data. So an idle
//! connection and a paused download are stalled, but a slow application and a silent stream of events are not.

use crate::body::{AnyError, ResponseBody};
use crate::shares::Reservation;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A shorter write is no progress, because HTTP/2 acknowledges each ping of a client.
const MIN_PROGRESS_BYTES: usize = 64;

/// Only the connection's thread uses it, so the lock is uncontended.
pub struct Activity(Mutex<State>);

struct State {
    last_progress: Instant,
    /// The requests that wait for an application.
    waiting: usize,
    /// The requests whose response has not ended.
    in_flight: usize,
}

impl Activity {
    pub fn new() -> Arc<Self> {
        Arc::new(Activity(Mutex::new(State {
            last_progress: Instant::now(),
            waiting: 0,
            in_flight: 0,
        })))
    }

    fn stalled_for(&self) -> Duration {
        let state = self.0.lock();
        if state.waiting > 0 { Duration::ZERO } else { state.last_progress.elapsed() }
    }

    /// Whether the connection has had no request for this long.
    pub fn is_idle_for(&self, duration: Duration) -> bool {
        let has_request = self.0.lock().in_flight > 0;
        !has_request && self.stalled_for() >= duration
    }

    pub async fn until_stalled_for(&self, timeout: Duration) {
        while let Some(rest) =
            timeout.checked_sub(self.stalled_for()).filter(|rest| !rest.is_zero())
        {
            tokio::time::sleep(rest).await;
        }
    }

    /// Counts a new request, which waits for its application.
    pub fn begin(self: &Arc<Self>) -> InFlight {
        let mut state = self.0.lock();
        state.in_flight += 1;
        state.waiting += 1;
        InFlight { activity: self.clone(), is_waiting: true }
    }
}

/// A request, until its response has ended.
pub struct InFlight {
    activity: Arc<Activity>,
    is_waiting: bool,
}

impl InFlight {
    fn set_waiting(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting, is_waiting) == is_waiting {
            return;
        }
        let mut state = self.activity.0.lock();
        if is_waiting {
            state.waiting += 1;
        } else {
            state.waiting -= 1;
            state.last_progress = Instant::now();
        }
    }

    pub fn respond(mut self, body: ResponseBody, reservation: Option<Reservation>) -> ObservedBody {
        self.set_waiting(false);
        ObservedBody { body, request: self, _reservation: reservation }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.set_waiting(false);
        self.activity.0.lock().in_flight -= 1;
    }
}

/// The body that a client gets. hyper polls it only while the client accepts data.
pub struct ObservedBody {
    body: ResponseBody,
    request: InFlight,
    _reservation: Option<Reservation>,
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, AnyError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.request.set_waiting(polled.is_pending());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A client's stream, whose writes count as progress.
pub struct ObservedStream<S> {
    pub stream: S,
    pub activity: Arc<Activity>,
}

impl<S> ObservedStream<S> {
    fn observe(&self, written: Poll<Result<usize>>) -> Poll<Result<usize>> {
        let count = ready!(written)?;
        if count >= MIN_PROGRESS_BYTES {
            self.activity.0.lock().last_progress = Instant::now();
        }
        Poll::Ready(Ok(count))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.observe(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.observe(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
