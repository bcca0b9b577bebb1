//! Queries the runtime about a pod's sandbox and containers, retrying until it responds.
//!
//! Only a response is trusted. A runtime that is unavailable, hangs or returns an error gives no information about what
//! runs. A container counts as gone only when the runtime responds with NotFound.

use super::actions::Job;
use super::start;
use crate::pod::labels::{CONTAINER_NAME, POD_UID};
use k8s_openapi::api::core::v1::Container;
use rkube_cri::{self as cri, ContainerState, Sandbox};
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(8);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Delays between polls, each a quarter longer than the last, so that detection latency is proportional to the time
/// already waited.
pub struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(FIRST_PAUSE)
    }
}

impl Pauses {
    /// Sleeps for the current delay and increases it.
    pub async fn next(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 5 / 4).min(LONGEST_PAUSE);
    }
}

/// Retries until the runtime responds. Returns `None` for NotFound.
async fn ask_until_answered<T, F>(mut question: impl FnMut() -> F) -> Option<T>
where
    F: Future<Output = cri::Result<T>>,
{
    let mut pauses = Pauses::default();
    let mut last = None;
    loop {
        match question().await {
            Ok(answer) => return Some(answer),
            Err(error) if error.is_not_found() => return None,
            Err(error) if last.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "failed to query the container runtime, will retry until it responds");
                last = Some(error);
            }
        }
        pauses.next().await;
    }
}

impl Job {
    /// A container's status, with its termination message if it has exited; `None` if it is gone.
    pub async fn look(&self, id: &str, spec: &Container) -> Option<cri::Container> {
        let mut container =
            ask_until_answered(|| self.context.runtime.container_status(id)).await?;
        if container.state == ContainerState::Exited && container.message.is_empty() {
            let log = self.log_of(&spec.name, container.attempt);
            let dir = self.context.config.pod_dir(&self.uid());
            container.message =
                start::last_word(spec, &dir, container.attempt, container.exit_code, &log);
        }
        Some(container)
    }

    /// Waits until the runtime reports a container as no longer running, which lags behind the exit of its process.
    pub async fn look_at_end(&self, id: &str, spec: &Container) -> Option<cri::Container> {
        let mut pauses = Pauses::default();
        loop {
            match self.look(id, spec).await {
                Some(found) if found.state == ContainerState::Running => pauses.next().await,
                found => return found,
            }
        }
    }

    /// A sandbox's status; `None` if it is gone.
    pub async fn look_at_sandbox(&self, id: &str) -> Option<Sandbox> {
        ask_until_answered(|| self.context.runtime.sandbox_status(id)).await
    }

    /// Waits until the runtime reports a sandbox as not ready; `None` if it is gone.
    pub async fn look_at_sandbox_end(&self, id: &str) -> Option<Sandbox> {
        let mut pauses = Pauses::default();
        loop {
            match self.look_at_sandbox(id).await {
                Some(sandbox) if sandbox.ready => pauses.next().await,
                found => return found,
            }
        }
    }

    /// The ID of a container that a call without a response may have created.
    pub async fn find_made(&self, name: &str, attempt: u32) -> Option<String> {
        let all = ask_until_answered(|| self.context.runtime.list_containers()).await?;
        let uid = self.uid();
        let is_it = |c: &cri::Container| {
            c.attempt == attempt
                && c.labels.get(POD_UID) == Some(&uid)
                && c.labels.get(CONTAINER_NAME).is_some_and(|label| label == name)
        };
        all.into_iter().find(is_it).map(|container| container.id)
    }
}
