//! Stops the pods of a volume that another node may be using, and keeps them from starting.
//!
//! The processes are killed through their cgroups, which needs neither the runtime nor the control plane.

use super::state::{Entry, now};
use crate::context::Context;
use crate::host::files::names;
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
    let mut killed = Vec::new();
    for uid in users(context, volume) {
        let mut had_processes = false;
        // A process in another PID namespace is listed as 0.
        for pid in context.processes_of(&uid).into_iter().filter(|pid| *pid > 0) {
            had_processes |= kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok();
        }
        if had_processes {
            killed.push(uid);
        }
    }
    killed
}

fn volumes_where(context: &Context, selects: impl Fn(&Entry) -> bool) -> Vec<String> {
    let entries = context.replicas.entries();
    entries.iter().filter(|(_, entry)| selects(entry)).map(|(name, _)| name.clone()).collect()
}

/// Kills the pods of the volumes whose standby may have been promoted.
pub async fn enforce(context: &Arc<Context>) {
    let node = &context.replicas.node;
    let fenced = volumes_where(context, |entry| {
        // Any other role is settled only after the pods have been killed.
        let may_have_pods = entry.replica.is_primary(node) || !entry.is_settled;
        may_have_pods && !entry.replica.may_run(node, now())
    });
    if fenced.is_empty() {
        return;
    }
    let context = context.clone();
    let work = move || {
        for volume in &fenced {
            let killed = kill_users(&context, volume);
            if !killed.is_empty() {
                report_kill(&context, volume);
            }
        }
    };
    // The next call tries again.
    let _ = tokio::task::spawn_blocking(work).await;
}

fn report_kill(context: &Context, volume: &str) {
    tracing::warn!(volume, "killed the pods of a volume whose standby may have been promoted");
    let message =
        format!("Killed the pods of volume {volume}, because another node may be its primary");
    context.recorder.node(&context.replicas.node, EventType::Warning, "VolumeFenced", message);
}

/// Waits until all volumes that a pod has mounted allow it to start a process.
pub async fn until_allowed(context: &Context, uid: &str) {
    let is_fenced = |entry: &Entry| !entry.replica.may_start(&context.replicas.node, now());
    let is_mounted = |volume: &String| context.volumes.is_used_by(volume, uid, &[]);
    while volumes_where(context, is_fenced).iter().any(is_mounted) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}
