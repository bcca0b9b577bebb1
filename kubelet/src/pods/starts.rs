//! Limits how many sandboxes and containers the runtime starts at a time, and detects starts that make
//! no progress.
//!
//! A permit covers only the pod's cgroup and calls to the runtime, and never leaves [`StartQueue::run`]. So
//! no permit is held while another permit, the API server, a plugin or a hook is awaited. Sandboxes and
//! containers have separate queues: a pod that has its sandbox does not wait for those of later pods.

use parking_lot::Mutex;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent starts per queue. More would compete for the CPU, so each would finish later.
const MAX_CONCURRENT_STARTS: usize = 4;

/// The start queues of a node.
pub struct Starts {
    /// `RunPodSandbox`.
    pub sandboxes: StartQueue,
    /// `CreateContainer` and `StartContainer`.
    pub containers: StartQueue,
}

impl Starts {
    /// Creates queues that count as stalled after `stall_timeout` without progress.
    pub fn new(stall_timeout: Duration) -> Self {
        let queue = || StartQueue::new(stall_timeout);
        Starts { sandboxes: queue(), containers: queue() }
    }

    /// Whether the runtime may be creating a sandbox or a container.
    pub fn any_pending(&self) -> bool {
        [&self.sandboxes, &self.containers].iter().any(|queue| queue.progress.lock().pending > 0)
    }

    /// Describes the stall if a queue makes no progress.
    pub fn stall(&self, now: Instant) -> Option<String> {
        let queues = [("pod sandbox", &self.sandboxes), ("container", &self.containers)];
        let (what, queue) = queues.iter().find(|(_, q)| q.progress.lock().is_stalled(now))?;
        let timeout = queue.progress.lock().stall_timeout;
        Some(format!(
            "the container runtime has not completed any {what} start for more than {timeout:?}; \
             check the log of containerd"
        ))
    }
}

/// Runs starts in the order of arrival, a few at a time.
pub struct StartQueue {
    permits: Semaphore,
    /// A start that takes longer releases its permit and continues, so that starts that hang do not
    /// block the starts of other pods.
    permit_timeout: Duration,
    progress: Mutex<Progress>,
}

impl StartQueue {
    fn new(stall_timeout: Duration) -> Self {
        StartQueue {
            permits: Semaphore::new(MAX_CONCURRENT_STARTS),
            permit_timeout: stall_timeout / 2,
            progress: Mutex::new(Progress::new(stall_timeout, Instant::now())),
        }
    }

    /// Waits for a permit and runs `start`. Returns None if `cancel` fires first. A start that has begun
    /// is never interrupted, because the caller must learn what the runtime has created.
    pub async fn run<T, E>(
        &self,
        cancel: &CancellationToken,
        start: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        self.progress.lock().enqueue(Instant::now());
        let _pending = Pending(&self.progress);
        let permit = tokio::select! {
            biased;
            () = cancel.cancelled() => return None,
            permit = self.permits.acquire() => permit,
        };
        let began = Instant::now();
        let mut start = pin!(start);
        let in_time = tokio::time::timeout(self.permit_timeout, &mut start).await;
        drop(permit);
        let result = match in_time {
            Ok(result) => result,
            Err(_) => start.await,
        };
        self.progress.lock().complete(result.is_ok(), began, Instant::now());
        Some(result)
    }
}

/// Counts a start as pending until it is dropped.
struct Pending<'a>(&'a Mutex<Progress>);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.lock().pending -= 1;
    }
}

/// How long the starts of one queue have been without progress.
struct Progress {
    stall_timeout: Duration,
    /// Starts that are queued or running.
    pending: usize,
    /// The last progress, or the time at which the queue stopped being idle.
    since: Instant,
    /// When a start timed out, if there was no progress after it. Its retry continues the stall.
    timed_out: Option<Instant>,
}

impl Progress {
    fn new(stall_timeout: Duration, now: Instant) -> Self {
        Progress { stall_timeout, pending: 0, since: now, timed_out: None }
    }

    fn enqueue(&mut self, now: Instant) {
        if self.is_idle(now) {
            self.since = now;
        }
        self.pending += 1;
    }

    /// A prompt failure is progress too: the runtime responds, and the pod's events show the error.
    fn complete(&mut self, succeeded: bool, began: Instant, now: Instant) {
        if succeeded || now - began < self.stall_timeout {
            self.since = now;
            self.timed_out = None;
        } else {
            self.timed_out = Some(now);
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.pending == 0 && self.timed_out.is_none_or(|at| now - at >= self.stall_timeout)
    }

    fn is_stalled(&self, now: Instant) -> bool {
        !self.is_idle(now) && now - self.since >= self.stall_timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::future::{pending, ready};

    const MINUTE: Duration = Duration::from_secs(60);

    /// Occupies all permits of the queue with starts that never complete.
    fn fill<'a>(queue: &'a StartQueue, cancel: &'a CancellationToken) -> impl Future + Unpin + 'a {
        let hang = |_| queue.run(cancel, pending::<Result<(), ()>>());
        let mut all = futures::future::join_all((0..MAX_CONCURRENT_STARTS).map(hang));
        assert!((&mut all).now_or_never().is_none());
        all
    }

    #[tokio::test]
    async fn cancellation_removes_queued_starts_and_keeps_running_ones() {
        let queue = StartQueue::new(MINUTE);
        let cancel = CancellationToken::new();
        let mut running = fill(&queue, &cancel);
        let mut queued = pin!(queue.run(&cancel, ready(Ok::<_, ()>(()))));
        assert_eq!((&mut queued).now_or_never(), None);
        cancel.cancel();
        assert_eq!(queued.await, None);
        assert!((&mut running).now_or_never().is_none());
        assert_eq!(queue.progress.lock().pending, MAX_CONCURRENT_STARTS);
    }

    #[tokio::test]
    async fn starts_that_hang_release_their_permits() {
        let queue = StartQueue::new(MINUTE / 1000);
        let cancel = CancellationToken::new();
        let hanging = fill(&queue, &cancel);
        let next = tokio::time::timeout(MINUTE, queue.run(&cancel, ready(Ok::<_, ()>(7))));
        tokio::select! {
            _ = hanging => panic!("a start was interrupted"),
            result = next => assert_eq!(result, Ok(Some(Ok(7)))),
        }
    }

    #[test]
    fn stall_lasts_across_timeouts_until_a_start_completes() {
        let zero = Instant::now();
        let at = |seconds| zero + Duration::from_secs(seconds);
        let mut progress = Progress::new(MINUTE, zero);
        assert!(!progress.is_stalled(at(1000)), "an idle queue is not stalled");
        progress.enqueue(at(1000));
        assert!(!progress.is_stalled(at(1059)));
        assert!(progress.is_stalled(at(1060)));
        progress.complete(false, at(1000), at(1120));
        progress.pending -= 1;
        assert!(progress.is_stalled(at(1121)), "a timeout is not progress");
        assert!(!progress.is_stalled(at(1180)), "nothing was retried");
        progress.enqueue(at(1122));
        progress.enqueue(at(1123));
        assert!(progress.is_stalled(at(1123)));
        progress.complete(false, at(1123), at(1124));
        progress.pending -= 1;
        assert!(!progress.is_stalled(at(1183)), "a prompt error is progress");
        assert!(progress.is_stalled(at(1184)));
    }
}
