//! Sends a build's events to the client, and cancels the build when the client is gone or a step has failed.

use crate::node::Node;
use crate::task::CANCELLED;
use anyhow::{Context as _, Result};
use rkube_dockerfile::protocol::Event;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// A client that is further behind slows the build down.
const MAX_QUEUED_EVENTS: usize = 256;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

pub struct Progress {
    events: mpsc::Sender<Event>,
    steps: AtomicU32,
    /// The first failure. Later ones result from the cancellation.
    failure: OnceLock<Event>,
    /// Cancellation is cooperative: a call to containerd or a file operation always ends before the cleanup begins.
    pub cancel: CancellationToken,
}

impl Progress {
    pub fn new() -> (Self, ReceiverStream<Event>) {
        let (events, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
        let (steps, failure, cancel) = Default::default();
        (Self { events, steps, failure, cancel }, ReceiverStream::new(receiver))
    }

    pub async fn send(&self, event: Event) {
        if self.events.send(event).await.is_err() {
            self.cancel.cancel();
        }
    }

    /// Reports that a step has begun, and returns its number.
    pub async fn start(&self, name: String) -> u32 {
        let step = self.steps.fetch_add(1, Ordering::Relaxed) + 1;
        self.send(Event::Started { step, name }).await;
        step
    }

    /// Records a failure and cancels the build. Returns the event of the first failure.
    pub fn fail(&self, step: Option<u32>, error: &anyhow::Error) -> Event {
        self.cancel.cancel();
        self.failure.get_or_init(|| Event::Failed { step, message: format!("{error:#}") }).clone()
    }

    /// Awaits something that is safe to abandon, unless the build is cancelled first.
    pub async fn until_cancelled<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.cancel.run_until_cancelled(future).await.context(CANCELLED)
    }

    /// Runs `work` to its end. Meanwhile sends heartbeats, and cancels the build if the client disconnects or the node
    /// preempts it.
    pub async fn supervise<T>(&self, node: &dyn Node, work: impl Future<Output = T>) -> T {
        let preempt = async {
            self.fail(None, &node.preemption().await);
            std::future::pending().await
        };
        let watch = async {
            while tokio::time::timeout(HEARTBEAT_INTERVAL, self.events.closed()).await.is_err() {
                // A full queue needs no heartbeat.
                let _ = self.events.try_send(Event::Heartbeat);
            }
            self.cancel.cancel();
            std::future::pending().await
        };
        tokio::select! {
            result = work => result,
            never = watch => never,
            never = preempt => never,
        }
    }
}
