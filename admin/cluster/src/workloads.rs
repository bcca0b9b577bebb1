//! Observes whether the applications run at the end of a recovery.

use super::restore::report::Report;
use super::site::{POLL_INTERVAL, Site};
use rkube_api::kinds::{DAEMON_SET, DEPLOYMENT, STATEFUL_SET};
use rkube_api::object::{name, namespace, number};
use rkube_cli::error::Result;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long the pods may take to be replaced and to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the workloads, and reports those that stay without some of their ready pods.
pub async fn report_unready(site: &Site, report: &mut Report) -> Result<()> {
    site.entry.ssh.progress("waiting for the workloads");
    let started = Instant::now();
    let mut unready = list_unready(site).await?;
    while !unready.is_empty() && started.elapsed() < READY_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        unready = list_unready(site).await?;
    }
    for (what, why) in unready {
        report.failed(what, why);
    }
    Ok(())
}

/// Each with what it lacks.
async fn list_unready(site: &Site) -> Result<Vec<(String, String)>> {
    let mut unready = Vec::new();
    for (kind, wanted, ready) in [
        (DEPLOYMENT, "/spec/replicas", "readyReplicas"),
        (STATEFUL_SET, "/spec/replicas", "readyReplicas"),
        (DAEMON_SET, "/status/desiredNumberScheduled", "numberReady"),
    ] {
        for workload in site.list::<Value>(kind).await? {
            let wanted = workload.pointer(wanted).map_or(0, number);
            let ready = number(&workload["status"][ready]);
            if ready < wanted {
                let within = namespace(&workload);
                let object = format!("{}/{}", kind.name.to_lowercase(), name(&workload));
                let why = format!(
                    "{ready} of {wanted} pods are ready; see `rkubectl why -n {within} {object}`"
                );
                unready.push((format!("{object} in {within}"), why));
            }
        }
    }
    Ok(unready)
}
