//! Warns about the pods that can hardly start another process or open another file. Their status does not show that.

use crate::context::Context;
use crate::host::processes::{self, Allowance};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_runtime::EventType;
use rkube_wire::diagnostics::{AT_LIMIT_REASON, WARNING_INTERVAL};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const WARNING_PERCENT: u64 = 90;

pub async fn run(context: Arc<Context>) {
    let mut reported = BTreeMap::<String, Instant>::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        reported.retain(|_, time| time.elapsed() + CHECK_INTERVAL / 2 < WARNING_INTERVAL);
        let mut pods = context.known.all();
        pods.retain(|pod| pod.uid().is_some_and(|uid| !reported.contains_key(&uid)));
        let checked = context.clone();
        let check = move || Vec::from_iter(pods.iter().filter_map(|pod| warn(&checked, pod)));
        match tokio::task::spawn_blocking(check).await {
            Ok(uids) => reported.extend(uids.into_iter().map(|uid| (uid, Instant::now()))),
            Err(error) => tracing::warn!(%error, "failed to check the limits of the pods"),
        }
    }
}

/// Records an event if a pod is at a limit, and then returns its UID.
fn warn(context: &Context, pod: &Pod) -> Option<String> {
    let uid = pod.uid()?;
    let message = exhausted_limit(context, &uid).unwrap_or_else(|error| {
        tracing::warn!(uid, %error, "failed to check the limits of a pod");
        None
    })?;
    context.recorder.pod(pod, None, EventType::Warning, AT_LIMIT_REASON, message);
    Some(uid)
}

fn exhausted_limit(context: &Context, uid: &str) -> io::Result<Option<String>> {
    let cgroup = context.config.cgroup_of(uid);
    if cgroup.is_empty() {
        return Ok(None);
    }
    if let Some(Allowance { used, limit }) = context.cgroups.tasks(&cgroup)?.filter(is_exhausted) {
        return Ok(Some(format!("the pod has {used} of at most {limit} processes and threads")));
    }
    for pid in context.cgroups.processes(&cgroup)? {
        if let Some(Allowance { used, limit }) = processes::descriptors(pid)?.filter(is_exhausted) {
            return Ok(Some(format!("a process has {used} of at most {limit} file descriptors")));
        }
    }
    Ok(None)
}

fn is_exhausted(allowance: &Allowance) -> bool {
    allowance.used.saturating_mul(100) >= allowance.limit.saturating_mul(WARNING_PERCENT)
}
