//! Queries the runtime about a pod's sandbox and containers, retrying until it responds.
//!
//! Only a response is trusted. A runtime that is unavailable, hangs or returns an error gives no information about what
//! runs. A container counts as gone only when the runtime responds with NotFound.

use super::actions::Job;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use crate::pod::spec::start;
use crate::poll_delays::PollDelays;
use k8s_openapi::api::core::v1::Container;
use rkube_cri::{self as cri, ContainerState, Sandbox};

/// Retries until the runtime responds. Returns `None` for NotFound.
pub(crate) async fn retry_until_response<T, F>(mut query: impl FnMut() -> F) -> Option<T>
where
    F: Future<Output = cri::Result<T>>,
{
    let mut delays = PollDelays::default();
    let mut last = None;
    loop {
        match query().await {
            Ok(response) => return Some(response),
            Err(error) if error.is_not_found() => return None,
            Err(error) if last.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "failed to query the container runtime, will retry until it responds");
                last = Some(error);
            }
        }
        delays.next().await;
    }
}

impl Job {
    /// A container's status, with its termination message if it has exited; `None` if it is gone.
    pub async fn inspect(&self, id: &str, spec: &Container) -> Option<cri::Container> {
        let mut container =
            retry_until_response(|| self.context.runtime.container_status(id)).await?;
        if container.state == ContainerState::Exited {
            self.context.finish_log(id).await;
        }
        if container.state == ContainerState::Exited && container.message.is_empty() {
            let log = self.log_of(&spec.name, container.attempt);
            let dir = self.context.config.pod_dir(&self.uid());
            container.message = start::termination_message(
                spec,
                &dir,
                container.attempt,
                container.exit_code,
                &log,
            );
        }
        Some(container)
    }

    /// Waits until the runtime reports a container as no longer running, which lags behind the exit of its process.
    pub async fn wait_for_exit(&self, id: &str, spec: &Container) -> Option<cri::Container> {
        let mut delays = PollDelays::default();
        loop {
            match self.inspect(id, spec).await {
                Some(found) if found.state == ContainerState::Running => delays.next().await,
                found => return found,
            }
        }
    }

    /// A sandbox's status; `None` if it is gone.
    pub async fn inspect_sandbox(&self, id: &str) -> Option<Sandbox> {
        retry_until_response(|| self.context.runtime.sandbox_status(id)).await
    }

    /// Waits until the runtime reports a sandbox as not ready; `None` if it is gone.
    pub async fn wait_for_sandbox_exit(&self, id: &str) -> Option<Sandbox> {
        let mut delays = PollDelays::default();
        loop {
            match self.inspect_sandbox(id).await {
                Some(sandbox) if sandbox.ready => delays.next().await,
                found => return found,
            }
        }
    }

    /// The ID of a container that a call without a response may have created.
    pub async fn find_created(&self, name: &str, attempt: u32) -> Option<String> {
        let all = retry_until_response(|| self.context.runtime.list_containers()).await?;
        let uid = self.uid();
        let is_it = |c: &cri::Container| {
            c.attempt == attempt
                && c.labels.get(POD_UID) == Some(&uid)
                && c.labels.get(CONTAINER_NAME).is_some_and(|label| label == name)
        };
        all.into_iter().find(is_it).map(|container| container.id)
    }
}
