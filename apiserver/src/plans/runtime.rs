//! The thread of one plan.
//!
//! Everything that a plan computes runs on its own single-threaded runtime. A plan therefore uses at most one core and
//! none of the real server's workers, it is at rest when the runtime is idle, and none of its tasks outlives it.

use super::limits::PlanLimits;
use crate::http::body::{Body, BoxError};
use crate::sandbox::Sandbox;
use futures::{StreamExt, stream};
use rkube_api::{ApiError, Reason};
use std::sync::Weak;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::subscriber::NoSubscriber;

/// A handle to a plan's thread. The plan ends when it is dropped.
pub struct Runtime {
    handle: Handle,
    /// The number of requests in flight.
    requests: watch::Sender<usize>,
    ended: CancellationToken,
}

impl Runtime {
    /// Starts the thread, which runs until `ended` is cancelled or the plan expires. It drops `held` last.
    pub async fn start(
        sandbox: Weak<Sandbox>,
        limits: PlanLimits,
        ended: CancellationToken,
        held: impl Send + 'static,
    ) -> Result<Self, ApiError> {
        let (requests, in_flight) = watch::channel(0);
        let (reply, started) = oneshot::channel();
        let run = move || {
            // Declared first, so that it is dropped last.
            let _held = held;
            // The log would report simulated events as real ones.
            let _silence = tracing::subscriber::set_default(NoSubscriber::new());
            // The reference is weak, because a stalled response keeps the runtime's callbacks alive.
            let parked =
                move || sandbox.upgrade().iter().for_each(|sandbox| sandbox.notify_parked());
            match Builder::new_current_thread().enable_all().on_thread_park(parked).build() {
                Err(error) => drop(reply.send(Err(error))),
                Ok(runtime) => {
                    let handle = runtime.handle().clone();
                    // If the caller has gone, this drops the handle and so ends the plan.
                    drop(reply.send(Ok(Runtime { handle, requests, ended: ended.clone() })));
                    runtime.block_on(ended.run_until_cancelled(expiry(limits, in_flight)));
                    ended.cancel();
                    runtime.shutdown_background();
                }
            }
        };
        let failed = |e| ApiError::internal(format!("failed to start the thread of a plan: {e}"));
        std::thread::Builder::new().name("plan".into()).spawn(run).map_err(failed)?;
        started.await.map_err(ApiError::internal)?.map_err(failed)
    }

    pub fn end(&self) {
        self.ended.cancel();
    }

    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Keeps a value until the plan ends, and then drops it on the plan's thread.
    pub fn keep(&self, value: impl Send + 'static) {
        self.handle.spawn(async move {
            let _value = value;
            std::future::pending::<()>().await;
        });
    }

    /// Runs the work of a request on the plan's thread. Dropping the future cancels the work.
    ///
    /// # Errors
    /// The error of the work, or 410 if the plan ends first.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<T, ApiError> {
        let _request = InFlight::start(&self.requests);
        match AbortOnDropHandle::new(self.handle.spawn(work)).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => Err(ApiError::internal("the plan panicked")),
            Err(_) => Err(ended()),
        }
    }

    /// Produces a streamed body on the plan's thread, whose timers and connections it may use.
    pub fn relay(&self, body: Body) -> Body {
        let Body::Stream(mut pieces) = body else { return body };
        // `None` marks the regular end, so that a truncated body is never taken for a complete one.
        let (sender, receiver) = mpsc::channel(1);
        let producer = AbortOnDropHandle::new(self.handle.spawn(async move {
            while let Some(piece) = pieces.next().await {
                if sender.send(Some(piece)).await.is_err() {
                    return;
                }
            }
            let _ = sender.send(None).await;
        }));
        let state = Some((receiver, producer, InFlight::start(&self.requests)));
        let relayed = stream::unfold(state, |state| async {
            let mut state = state?;
            match state.0.recv().await {
                Some(piece) => Some((piece?, Some(state))),
                None => Some((Err(BoxError::from(ended().message)), None)),
            }
        });
        Body::stream(relayed.fuse())
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.end();
    }
}

fn ended() -> ApiError {
    let why =
        "the plan has ended: it was deleted, it reached its time limit, or the server is stopping";
    ApiError::new(Reason::Gone, why)
}

/// Completes when the plan has reached its lifetime or its idle timeout.
async fn expiry(limits: PlanLimits, requests: watch::Receiver<usize>) {
    let _ = tokio::time::timeout(limits.lifetime, unused(limits.idle_timeout, requests)).await;
}

async fn unused(timeout: Duration, mut requests: watch::Receiver<usize>) {
    while requests.wait_for(|count| *count == 0).await.is_ok() {
        if tokio::time::timeout(timeout, requests.changed()).await.is_err() {
            return;
        }
    }
}

/// Counts a request until it is dropped.
struct InFlight(watch::Sender<usize>);

impl InFlight {
    fn start(requests: &watch::Sender<usize>) -> Self {
        requests.send_modify(|count| *count += 1);
        InFlight(requests.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
