//! Stops the pods of a volume that another node may be using, and keeps them from starting.
//!
//! The processes are killed through their cgroups, which needs neither the runtime nor the control plane.

use super::state::{Entry, now};
use crate::context::Context;
use crate::files::names;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkube_runtime::EventType;
use std::sync::Arc;
use std::time::Duration;

const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The UIDs of the pods that have a volume mounted.
pub fn users(context: &Context, volume: &str) -> Vec<String> {
    let pods = names(&context.config.pods_dir());
    pods.filter(|uid| context.volumes.is_used_by(volume, uid, &[])).collect()
}

/// Returns the UIDs of the pods that still had processes.
pub fn kill_users(context: &Context, volume: &str) -> Vec<String> {
    let mut pods = users(context, volume);
    pods.retain(|uid| {
        // A process in another PID namespace is listed as 0.
        let processes = context.processes_of(uid).into_iter().filter(|pid| *pid > 0);
        processes.filter(|pid| kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok()).count() > 0
    });
    pods
}

fn select(context: &Context, selects: impl Fn(&Entry) -> bool) -> Vec<String> {
    let entries = context.replicas.entries();
    entries.iter().filter(|(_, entry)| selects(entry)).map(|(name, _)| name.clone()).collect()
}

/// Kills the pods of the volumes whose standby may have been promoted.
pub async fn enforce(context: &Arc<Context>) {
    let node = &context.replicas.node;
    let fenced = select(context, |Entry { replica, is_settled, .. }| {
        !replica.may_run(node, now()) && (replica.record().primary == *node || !is_settled)
    });
    if fenced.is_empty() {
        return;
    }
    let context = context.clone();
    let work = move || {
        for volume in fenced.iter().filter(|volume| !kill_users(&context, volume).is_empty()) {
            let message = format!(
                "Killed the pods of volume {volume}, because another node may be its primary"
            );
            tracing::warn!(
                volume,
                "killed the pods of a volume whose standby may have been promoted"
            );
            context.recorder.node(
                &context.replicas.node,
                EventType::Warning,
                "VolumeFenced",
                message,
            );
        }
    };
    // The next call tries again.
    let _ = tokio::task::spawn_blocking(work).await;
}

/// Waits until all volumes that a pod has mounted allow it to start a process.
pub async fn until_allowed(context: &Context, uid: &str) {
    let is_fenced = |entry: &Entry| !entry.replica.may_start(&context.replicas.node, now());
    while select(context, is_fenced).iter().any(|name| context.volumes.is_used_by(name, uid, &[])) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}
