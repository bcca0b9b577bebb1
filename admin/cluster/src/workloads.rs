//! Observes whether the applications run after a recovery or a reboot.

use super::restore::report::Report;
use super::site::{POLL_INTERVAL, Site};
use rkube_api::kinds::{DAEMON_SET, DEPLOYMENT, STATEFUL_SET};
use rkube_api::object::{name, namespace, number};
use rkube_cli::error::Result;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long the pods may take to be replaced and to become ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// After a failure, some workloads lack an image or a volume, and cannot become ready.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// What each workload lacks, by its description.
pub type Unready = BTreeMap<String, String>;

/// Waits for the workloads, and reports those that stay without some of their ready pods.
pub async fn report_unready(site: &Site, report: &mut Report) -> Result<()> {
    let timeout = if report.has_failures() { TIMEOUT_AFTER_FAILURE } else { READY_TIMEOUT };
    for (what, why) in wait(site, &BTreeSet::new(), timeout).await? {
        report.failed(what, why);
    }
    Ok(())
}

/// Returns the workloads that are not ready in time, other than the `ignored` ones.
pub async fn wait(site: &Site, ignored: &BTreeSet<String>, timeout: Duration) -> Result<Unready> {
    site.entry.ssh.progress("waiting for the workloads");
    let started = Instant::now();
    loop {
        let mut unready = list_unready(site).await?;
        unready.retain(|what, _| !ignored.contains(what));
        if unready.is_empty() || started.elapsed() >= timeout {
            return Ok(unready);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn list_unready(site: &Site) -> Result<Unready> {
    let mut unready = Unready::new();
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
                unready.insert(format!("{object} in {within}"), why);
            }
        }
    }
    Ok(unready)
}
