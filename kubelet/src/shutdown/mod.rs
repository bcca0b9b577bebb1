//! Pods end in good order when their machine shuts down.
//!
//! The init system stops the agent before it takes network and disks away, and waits for it. So an agent that
//! is told to stop asks why. If the machine goes on, so do the containers. If not, the node says NotReady,
//! takes no more pods, and ends those that it has. Unlike an inhibitor of logind this needs no bus, is not
//! bounded by logind's own limit, and holds for shutdowns that go past logind.

mod stages;

use crate::config::KubeletConfig;
use crate::context::{Context, Leaving};
use crate::pod::worker::{News, Order};
use crate::pods::Known;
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

const ASK_SYSTEMD: &str = r#"test "$(systemctl is-system-running)" = stopping"#;
/// For the init system's answer.
const CHECK: Duration = Duration::from_secs(5);
/// For the API to hear of something. It may be shutting down too.
const TELL: Duration = Duration::from_secs(3);
/// Beyond a stage's grace, for the kill and for giving volumes back.
const CLEAR: Duration = Duration::from_secs(4);

/// The longest that a kubelet takes over its pods if it is stopped now: nothing unless the machine shuts down.
pub async fn time_needed(config: &KubeletConfig) -> Duration {
    if !is_under_way(config).await {
        return Duration::ZERO;
    }
    let stages = config.shutdown_grace.iter().map(|(_, seconds)| stage_limit(*seconds));
    CHECK + TELL + stages.sum::<Duration>() + TELL
}

/// Cancels `done` after `stop`: at once, or when the pods have ended if the machine shuts down.
pub(crate) async fn between(
    (stop, done): (CancellationToken, CancellationToken),
    context: Arc<Context>,
    known: Arc<Known>,
    orders: mpsc::Sender<Order>,
) {
    let _done = done.drop_guard();
    stop.cancelled().await;
    if is_under_way(&context.config).await {
        announce(&context).await;
        end_pods(&context, &known, &orders).await;
    }
}

/// In doubt it is not: pods that were ended don't come back.
async fn is_under_way(config: &KubeletConfig) -> bool {
    let is_service =
        std::os::unix::process::parent_id() == 1 && Path::new("/run/systemd/system").exists();
    let Some(check) = config.shutdown_check.as_deref().or(is_service.then_some(ASK_SYSTEMD)) else {
        return false;
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", check]).stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(CHECK, shell.status()).await.unwrap_or_else(|late| Err(late.into()));
    let ended = ended.inspect_err(
        |error| tracing::warn!(%error, check, "failed to check whether the host is shutting down"),
    );
    // A shell succeeds at doing nothing.
    ended.is_ok_and(|status| status.success()) && !check.trim().is_empty()
}

/// Before any pod ends, so that its replacement goes elsewhere.
async fn announce(context: &Context) {
    tracing::info!("the node is shutting down; terminating its pods");
    let message = "The node is shutting down; terminating its pods.";
    context.recorder.node(&context.config.node_name, EventType::Normal, "Shutdown", message);
    context.leaving.send_replace(Leaving::Untold);
    let mut leaving = context.leaving.subscribe();
    if timeout(TELL, leaving.wait_for(|state| *state == Leaving::Told)).await.is_err() {
        tracing::warn!("timed out reporting the node shutdown to the API server");
    }
}

async fn end_pods(context: &Context, known: &Known, orders: &mpsc::Sender<Order>) {
    let mut reports = Vec::new();
    for (priority, stage) in stages::of(&context.config.shutdown_grace, &known.all()) {
        let all_ended = async {
            let mut ends = Vec::new();
            for (uid, grace_seconds) in stage.pods {
                let ((ended, end), (reported, report)) = (oneshot::channel(), oneshot::channel());
                // Of a pod without a worker nothing runs; the order is dropped, and says just that.
                let _ = orders.send((uid, News::Shutdown { grace_seconds, ended, reported })).await;
                ends.push(end);
                reports.push(report);
            }
            join_all(ends).await;
            // Their drivers may be the next to end.
            context.csi.unstage_all().await;
        };
        if timeout(stage_limit(stage.seconds), all_ended).await.is_err() {
            tracing::warn!(priority, "not all pods terminated within the shutdown grace period");
        }
    }
    // A volume that is said to be in use here is attached nowhere else.
    if timeout(TELL, join(join_all(reports), context.csi.until_told())).await.is_err() {
        tracing::warn!(
            "timed out reporting terminated pods and released volumes to the API server"
        );
    }
}

fn stage_limit(grace_seconds: u32) -> Duration {
    Duration::from_secs(grace_seconds.into()) + CLEAR
}
