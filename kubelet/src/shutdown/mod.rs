//! Graceful node shutdown: terminates pods in order when the host shuts down.
//!
//! The init system stops the agent before it removes the network and disks, and waits for it. So on a stop request the
//! agent checks the reason. If the host keeps running, so do the containers. Otherwise the node reports NotReady,
//! rejects new pods and terminates the existing ones. Unlike a logind inhibitor, this needs no D-Bus, is not bounded by
//! logind's own limit, and works for shutdowns that bypass logind.
//!
//! A [`HaltRequest`] has the same effect on a host that keeps running. Each pod then gets its whole grace period, and
//! does not fail, so that it continues with the next agent.

mod request;
mod stages;

pub use request::HaltRequest;

use crate::config::KubeletConfig;
use crate::context::{Context, ShutdownState};
use crate::pod::state::Ending;
use crate::pod::worker::{PodEvent, WorkerMessage};
use futures::future::{join, join_all};
use rkube_runtime::EventType;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const SYSTEMD_CHECK: &str = r#"test "$(systemctl is-system-running)" = stopping"#;
/// The timeout of the shutdown check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a report to the API server, which may be shutting down too.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a halt waits for that report before the pods terminate. `rkube up` has stopped its API server by then.
const HALT_REPORT_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for the last update of standby copies, without which a failover would lose writes.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// Added to a stage's grace period, for SIGKILL and for releasing volumes.
const CLEANUP_MARGIN: Duration = Duration::from_secs(4);

/// The maximum time that the kubelet needs for its pods if it is stopped now; zero if they keep running. The process that
/// requests a halt limits its duration.
pub async fn time_needed(config: &KubeletConfig) -> Duration {
    match ending_of_pods(config).await {
        None => return Duration::ZERO,
        Some(Ending::Halt) => return Duration::MAX,
        Some(_) => {}
    }
    let stages = config.shutdown_grace.iter().map(|(_, seconds)| stage_limit(*seconds));
    CHECK_TIMEOUT + REPORT_TIMEOUT + stages.sum::<Duration>() + REPORT_TIMEOUT + COPY_TIMEOUT
}

/// Cancels `done` after `stop`: at once, or after the pods have terminated.
pub(crate) async fn handle_stop(
    (stop, done): (CancellationToken, CancellationToken),
    context: Arc<Context>,
    orders: mpsc::Sender<WorkerMessage>,
) {
    let _done = done.drop_guard();
    stop.cancelled().await;
    if let Some(ending) = ending_of_pods(&context.config).await {
        let report_timeout =
            if ending == Ending::Halt { HALT_REPORT_TIMEOUT } else { REPORT_TIMEOUT };
        announce(&context, report_timeout).await;
        terminate_pods(&context, &orders, ending).await;
        if timeout(COPY_TIMEOUT, crate::storage::standby::upkeep::flush(&context)).await.is_err() {
            tracing::warn!("timed out updating the standby copies of volumes");
        }
    }
}

/// How the pods end if the agent stops now; `None` if they keep running.
async fn ending_of_pods(config: &KubeletConfig) -> Option<Ending> {
    match HaltRequest::exists(&config.data_dir) {
        Ok(true) => return Some(Ending::Halt),
        Ok(false) => {}
        // The requesting process stops the containers that remain.
        Err(error) => tracing::warn!(%error, "failed to check whether a halt is requested"),
    }
    is_host_shutting_down(config).await.then_some(Ending::Shutdown)
}

/// Whether the host is shutting down. False if in doubt, because terminated pods do not come back.
async fn is_host_shutting_down(config: &KubeletConfig) -> bool {
    let is_service =
        std::os::unix::process::parent_id() == 1 && Path::new("/run/systemd/system").exists();
    let Some(check) = config.shutdown_check.as_deref().or(is_service.then_some(SYSTEMD_CHECK))
    else {
        return false;
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", check]).stdin(Stdio::null()).kill_on_drop(true);
    let ended =
        timeout(CHECK_TIMEOUT, shell.status()).await.unwrap_or_else(|late| Err(late.into()));
    let ended = ended.inspect_err(
        |error| tracing::warn!(%error, check, "failed to check whether the host is shutting down"),
    );
    // An empty shell command succeeds.
    ended.is_ok_and(|status| status.success()) && !check.trim().is_empty()
}

/// Reports NotReady before any pod terminates, so that replacements are scheduled elsewhere.
async fn announce(context: &Context, report_timeout: Duration) {
    tracing::info!("the node is shutting down; terminating its pods");
    let message = "The node is shutting down; terminating its pods.";
    context.recorder.node(&context.config.node_name, EventType::Normal, "Shutdown", message);
    context.shutdown.send_replace(ShutdownState::Unreported);
    let mut shutdown_state = context.shutdown.subscribe();
    if timeout(report_timeout, shutdown_state.wait_for(|state| *state == ShutdownState::Reported))
        .await
        .is_err()
    {
        tracing::warn!("timed out reporting the node shutdown to the API server");
    }
}

async fn terminate_pods(context: &Context, orders: &mpsc::Sender<WorkerMessage>, ending: Ending) {
    let into_stages = if ending == Ending::Halt { stages::without_limits } else { stages::of };
    let mut reports = Vec::new();
    for (priority, stage) in into_stages(&context.config.shutdown_grace, &context.known.all()) {
        let all_ended = async {
            let mut ends = Vec::new();
            for (uid, grace_seconds) in stage.pods {
                let (ended, end) = oneshot::channel();
                let (reported, report) = oneshot::channel();
                // A pod without a worker has nothing running. The message is dropped, which signals completion.
                let _ = orders
                    .send((uid, PodEvent::Shutdown { ending, grace_seconds, ended, reported }))
                    .await;
                ends.push(end);
                reports.push(report);
            }
            join_all(ends).await;
            // Their CSI drivers may terminate in the next stage.
            context.csi.unstage_all().await;
        };
        if timeout(stage_limit(stage.seconds), all_ended).await.is_err() {
            tracing::warn!(priority, "not all pods terminated within the shutdown grace period");
        }
    }
    let is_api_unreachable = *context.shutdown.borrow() == ShutdownState::Unreported;
    if is_api_unreachable {
        return;
    }
    // A volume that is reported as in use here cannot be attached to another node.
    if timeout(REPORT_TIMEOUT, join(join_all(reports), context.csi.until_reported())).await.is_err()
    {
        tracing::warn!(
            "timed out reporting terminated pods and released volumes to the API server"
        );
    }
}

fn stage_limit(grace_seconds: u32) -> Duration {
    Duration::from_secs(grace_seconds.into()) + CLEANUP_MARGIN
}
