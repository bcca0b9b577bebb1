//! Enforces the request body size limit and the timeouts between successive writes to, or reads from, a backend.

use super::limits::Permit;
use super::{Step, reject};
use crate::body::{AnyError, ResponseBody, Upload};
use crate::service::Reply;
use bytes::Bytes;
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use rkube_api::ingress::nginx::Timeouts;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

type Polled = Poll<Option<Result<Frame<Bytes>, AnyError>>>;

/// The phase of a proxied request.
#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    /// Waiting for the backend to read more of the body.
    #[default]
    Sending,
    /// Waiting for the client to send more of the body.
    Receiving,
    /// Waiting for the backend's response.
    Sent,
    /// The body exceeds the size limit.
    TooLarge,
}

/// The progress of a request's body.
#[derive(Default)]
pub struct Progress(watch::Sender<Phase>);

impl Progress {
    /// Makes a body report its progress, and fail once it exceeds `max_size`.
    pub fn observe(&self, body: &mut Upload, max_size: Option<u64>) {
        if body.is_end_stream() {
            self.0.send_replace(Phase::Sent);
        } else {
            let remaining = max_size.unwrap_or(u64::MAX);
            let phase = self.0.clone();
            body.wrap(|body| Observed { body, remaining, phase }.boxed());
        }
    }

    /// Waits for the response, unless the body is too large or the backend exceeds a timeout.
    pub async fn limit(
        &self,
        reply: impl Future<Output = Reply>,
        timeouts: Timeouts,
    ) -> Step<Reply> {
        let mut reply = pin!(reply);
        let mut phases = self.0.subscribe();
        loop {
            let timeout = match *phases.borrow_and_update() {
                Phase::Sending => timeouts.send,
                Phase::Receiving => None,
                Phase::Sent => timeouts.read,
                Phase::TooLarge => return Err(too_large()),
            };
            tokio::select! {
                biased;
                // The failed body also fails the request, which must not be reported as the backend's error.
                reply = &mut reply => return if *self.0.borrow() == Phase::TooLarge { Err(too_large()) } else { Ok(reply) },
                _ = phases.changed() => {}
                () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => {
                    return Err(reject(StatusCode::GATEWAY_TIMEOUT, "the application did not respond in time"));
                }
            }
        }
    }
}

pub fn too_large() -> Box<Reply> {
    reject(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large")
}

struct Observed {
    body: Upload,
    remaining: u64,
    phase: watch::Sender<Phase>,
}

impl Body for Observed {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let phase = match &polled {
            Poll::Pending => Phase::Receiving,
            Poll::Ready(Some(Ok(frame))) => {
                let Some(remaining) =
                    self.remaining.checked_sub(frame.data_ref().map_or(0, Bytes::len) as u64)
                else {
                    self.phase.send_replace(Phase::TooLarge);
                    return Poll::Ready(Some(Err("the request body is too large".into())));
                };
                self.remaining = remaining;
                if self.body.is_end_stream() { Phase::Sent } else { Phase::Sending }
            }
            Poll::Ready(_) => Phase::Sent,
        };
        self.phase.send_replace(phase);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that holds the request's permit and fails if the backend sends nothing for `timeout`.
pub fn download(body: ResponseBody, timeout: Option<Duration>, permit: Permit) -> ResponseBody {
    ResponseBody::Boxed(Download { body, timeout, timer: None, _permit: permit }.boxed_unsync())
}

struct Download {
    body: ResponseBody,
    timeout: Option<Duration>,
    /// Runs only while the proxy waits for the backend, so a slow client causes no timeout.
    timer: Option<Pin<Box<Sleep>>>,
    _permit: Permit,
}

impl Body for Download {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if polled.is_ready() {
            self.timer = None;
            return polled;
        }
        let Some(timeout) = self.timeout else { return Poll::Pending };
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(cx));
        Poll::Ready(Some(Err("the application exceeded proxy-read-timeout".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
