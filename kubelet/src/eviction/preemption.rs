//! The running builds of a node, and their cancellation.

use anyhow::anyhow;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// The builds of a node that are not cancelled. Each holds a receiver of the reason for which it must stop.
#[derive(Default)]
pub struct RunningBuilds {
    reason: Mutex<watch::Sender<String>>,
    registered: Notify,
}

/// Counts a build as running until it is dropped.
pub struct RunningBuild(watch::Receiver<String>);

impl RunningBuilds {
    pub fn register(&self) -> RunningBuild {
        let build = RunningBuild(self.reason.lock().subscribe());
        self.registered.notify_one();
        build
    }

    pub fn count(&self) -> usize {
        self.reason.lock().receiver_count()
    }

    pub async fn wait_for_any(&self) {
        while self.count() == 0 {
            self.registered.notified().await;
        }
    }

    /// Cancels the builds that run now, and waits until they have ended. Waiting for later ones too would leave
    /// those unsupervised.
    pub async fn preempt(&self, reason: String) {
        let cancelled = std::mem::take(&mut *self.reason.lock());
        cancelled.send_replace(reason);
        cancelled.closed().await;
    }
}

impl RunningBuild {
    /// Waits until the build must stop, and returns the reason.
    pub async fn preemption(&self) -> anyhow::Error {
        let mut reason = self.0.clone();
        match reason.changed().await {
            Ok(()) => anyhow!(
                "{}, and cancelled the build to keep its pods running; repeat it later, or on another node",
                *reason.borrow()
            ),
            Err(_) => anyhow!("the node's agent is stopping"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn preemption_reaches_only_running_builds_and_waits_for_their_end() {
        let builds = RunningBuilds::default();
        let running = builds.register();
        let mut preempted = builds.preempt("no memory".into()).boxed();
        assert!(preempted.as_mut().now_or_never().is_none());
        let later = builds.register();
        let reason = running.preemption().now_or_never().unwrap();
        assert!(reason.to_string().starts_with("no memory, and cancelled the build"));
        assert!(later.preemption().now_or_never().is_none());
        drop(running);
        assert!(preempted.now_or_never().is_some());
        assert_eq!(builds.count(), 1);
    }
}
