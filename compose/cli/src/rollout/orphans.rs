//! Keeps a service from writing where a running orphan does. Pure.
//!
//! A service that is renamed leaves an orphan with the same volumes, and two database servers on one directory lose data.

use super::data::{WritableMount, writable_mounts};
use super::decide::{Action, Step};
use crate::state::{OwnedWorkload, Snapshot};
use rkube_api::object::text;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{NodePaths, paths_overlap};
use std::path::Path;

/// Rejects the steps that would add a writer to the data of one of the `orphans`.
pub fn check(snapshot: &Snapshot<'_>, orphans: &[OwnedWorkload], steps: &[Step]) -> Result<()> {
    let mut problems = Vec::new();
    for orphan in orphans {
        for step in steps {
            if let Some(path) = contested_path(snapshot, orphan, step) {
                problems.push(printable(&format!(
                    "service {:?}: the orphan {:?} still writes to the files at {path}",
                    step.workload.owner().name,
                    orphan.owner().name,
                )));
            }
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::msg(format!(
        "nothing was changed, because two containers would write to the same data:\n  {}\n\
         If you have renamed the service, add --remove-orphans. If both should run, define both in the project's files.",
        problems.join("\n  ")
    )))
}

/// Whether an orphan must be gone before a step, because of its data or of the ports that it holds on its node.
pub fn is_in_the_way(snapshot: &Snapshot<'_>, orphan: &OwnedWorkload, step: &Step) -> bool {
    let uses_host = |workload: &OwnedWorkload| {
        let has_host_port = workload.owner().ports.iter().any(|port| port.host_ip.is_some());
        has_host_port || workload.pod_spec()["hostNetwork"] == true
    };
    let may_share_port =
        step.action != Action::Keep && uses_host(orphan) && uses_host(&step.workload);
    may_share_port || contested_path(snapshot, orphan, step).is_some()
}

/// The path at which a step would begin to write where a running orphan does.
fn contested_path<'s>(
    snapshot: &Snapshot<'_>,
    orphan: &OwnedWorkload,
    step: &'s Step,
) -> Option<&'s str> {
    let active = |name: &str| snapshot.workload(name).filter(|live| !snapshot.has_exited(live));
    let adds_no_writer = step.keeps_pods() && step.starts.is_empty();
    if adds_no_writer || active(orphan.name()).is_none() {
        return None;
    }
    let of_orphan = writable_mounts(orphan.pod_spec());
    let of_predecessor = active(step.workload.name()).map(|live| writable_mounts(live.pod_spec()));
    // A service that already runs beside the orphan shares the data by design.
    let is_new = |mount: &WritableMount<'_>| {
        !of_predecessor.iter().flatten().any(|old| have_same_files(old, mount))
    };
    let mut mounts = writable_mounts(step.workload.pod_spec()).into_iter().filter(is_new);
    mounts
        .find(|mount| of_orphan.iter().any(|other| have_same_files(other, mount)))
        .map(|mount| mount.path)
}

fn have_same_files(first: &WritableMount<'_>, second: &WritableMount<'_>) -> bool {
    if let Some(path) = first.volume["hostPath"]["path"].as_str() {
        let mut paths = NodePaths::default();
        paths.insert(path, false);
        return second.volume["hostPath"]["path"].as_str().is_some_and(|other| paths.sees(other));
    }
    if let Some(server) = first.volume["nfs"]["server"].as_str() {
        let export = |mount: &WritableMount<'_>| {
            format!("{}/{}", text(&mount.volume["nfs"]["path"]), mount.sub_path)
        };
        return second.volume["nfs"]["server"] == server
            && paths_overlap(&export(first), &export(second));
    }
    let Some(claim) = first.claim() else { return false };
    let are_nested = Path::new(first.sub_path).starts_with(second.sub_path)
        || Path::new(second.sub_path).starts_with(first.sub_path);
    second.claim() == Some(claim) && are_nested
}
