//! Stops a container after its preStop hook, and removes it with its logs.

use super::actions::{Job, Outcome, delay_if_failed};
use super::{lifecycle, stray_task};
use crate::context::ShutdownState;
use crate::diagnostics::inflow;
use crate::pod::spec::containers::{Role, find_any};
use crate::pod::spec::start;
use crate::pod::state::after;
use crate::poll_delays::PollDelays;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use kube::ResourceExt;
use rkube_cri::{self as cri, ContainerState};
use rkube_runtime::EventType;
use std::fs;
use std::time::Duration;

/// The minimum time between SIGTERM and SIGKILL after a hook that failed or used up the grace period.
pub(super) const GRACE_AFTER_HOOK_SECONDS: i64 = 2;
/// How long the stop signal may wait for the pod to leave its Services.
const MAX_STOP_DELAY: Duration = Duration::from_secs(10);

impl Job {
    pub(super) async fn stop(
        self,
        name: &str,
        id: &str,
        deadline: Timestamp,
        hook: bool,
        message: &str,
    ) -> Outcome {
        let spec = self.spec_of(name);
        let has_time = hook && !left(deadline).is_zero();
        if hook {
            self.container_event(&spec, EventType::Normal, "Killing", message);
        }
        let limit = left(deadline);
        let pre_stop = async {
            if !has_time {
                return None;
            }
            let handler = lifecycle::pre_stop(&spec)?;
            let ip = self.place().pod_ips.first().cloned().unwrap_or_default();
            let ran = lifecycle::run(&self.context.prober, handler, &spec, id, &ip, limit).await;
            if let Err(error) = ran {
                let message = format!("PreStopHook failed: {error:#}");
                self.container_event(&spec, EventType::Warning, "FailedPreStopHook", &message);
            }
            Some(after(Timestamp::now(), GRACE_AFTER_HOOK_SECONDS))
        };
        // The container keeps at least half of its grace period.
        let leave =
            tokio::time::timeout(MAX_STOP_DELAY.min(limit / 2), self.leave_services(id, name));
        let (earliest_kill, _) = tokio::join!(pre_stop, leave);
        let deadline = earliest_kill.map_or(deadline, |earliest| earliest.max(deadline));
        let found = self.stop_until_exited(id, &spec, deadline).await;
        Outcome::Inspected { id: id.to_owned(), found }
    }

    /// Waits until a terminating pod gets no new connections. Sidecars stop after the main containers, which have waited.
    async fn leave_services(&self, id: &str, container: &str) {
        let mut conditions =
            self.known.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_ready = conditions.any(|c| c.type_ == "Ready" && c.status == "True");
        let is_main = find_any(&self.pod, container).is_some_and(|(_, role)| role == Role::Main);
        // Without the API server, no endpoint changes.
        let is_api_unreachable = *self.context.shutdown.borrow() == ShutdownState::Unreported;
        if is_ready && is_main && self.terminating.is_cancelled() && !is_api_unreachable {
            let namespace = self.pod.namespace().unwrap_or_default();
            if self.context.network.leave_services(&namespace, &self.uid()).await {
                let is_isolated =
                    self.pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true));
                let pid = self.context.runtime.container_pid(id).await.ok();
                let isolated_pid = if is_isolated { pid } else { None };
                inflow::until_quiet(isolated_pid).await;
            }
        }
    }

    /// Stops a container, retrying until the runtime reports it exited. Returns `None` if it is gone.
    pub(super) async fn stop_until_exited(
        &self,
        id: &str,
        spec: &Container,
        deadline: Timestamp,
    ) -> Option<cri::Container> {
        let mut delays = PollDelays::default();
        let signal = lifecycle::stop_signal(spec).and_then(Result::ok);
        loop {
            let grace = i64::try_from(left(deadline).as_secs_f64().ceil() as u64).unwrap_or(0);
            if let Err(error) = self.context.runtime.stop_container(id, signal, grace).await {
                tracing::warn!(%error, container = spec.name, "failed to stop container");
            }
            match self.inspect(id, spec).await {
                Some(found) if found.state != ContainerState::Exited => delays.next().await,
                found => return found,
            }
        }
    }

    pub(super) async fn remove(self, id: String, container: &str, attempt: u32) -> Outcome {
        let returned = self.hand_back(container, &id, attempt).await;
        if let Err(error) = &returned {
            self.warn(
                "FailedKeepFiles",
                format!("Failed to keep the files of {container}: {error}"),
            );
            delay_if_failed(&returned).await;
            return Outcome::Nothing;
        }
        let removed = self.context.runtime.remove_container(&id).await;
        if let Err(error) = &removed {
            tracing::warn!(%error, "failed to remove container");
            stray_task::delete(&self.context.config.container_runtime_endpoint, &error.to_string())
                .await;
            delay_if_failed(&removed).await;
            return Outcome::Nothing;
        }
        let log = self.log_of(container, attempt);
        let message =
            start::message_file(&self.context.config.pod_dir(&self.uid()), container, attempt);
        for file in crate::logs::log_files::files(&log).into_iter().chain([message]) {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    tracing::warn!(%error, file = %file.display(), "failed to remove file");
                }
                _ => {}
            }
        }
        Outcome::Removed(id)
    }
}

fn left(deadline: Timestamp) -> Duration {
    Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default()
}
