//! Keeps a service from writing where a running orphan does. Pure.
//!
//! A service that is renamed leaves an orphan with the same volumes, and two database servers on one directory lose data.

use super::data::{WritableMount, writable_mounts};
use super::decide::Step;
use crate::state::{OwnedWorkload, Snapshot};
use rkube_api::object::text;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{NodePaths, paths_overlap};
use std::path::Path;

/// Rejects the steps that would add a writer to the data of one of the `orphans`.
pub fn check(snapshot: &Snapshot<'_>, orphans: &[OwnedWorkload], steps: &[Step]) -> Result<()> {
    let active = |name: &str| snapshot.workload(name).filter(|live| !snapshot.has_exited(live));
    let mut problems = Vec::new();
    for orphan in orphans.iter().filter(|orphan| active(orphan.name()).is_some()) {
        let of_orphan = writable_mounts(orphan.pod_spec());
        for step in steps.iter().filter(|step| !step.keeps_pods() || !step.starts.is_empty()) {
            let predecessor = active(step.workload.name());
            let of_predecessor = predecessor.map(|live| writable_mounts(live.pod_spec()));
            // A service that already runs beside the orphan shares the data by design.
            let is_new = |mount: &WritableMount<'_>| {
                !of_predecessor.iter().flatten().any(|old| have_same_files(old, mount))
            };
            let mut mounts = writable_mounts(step.workload.pod_spec()).into_iter().filter(is_new);
            let contested =
                mounts.find(|mount| of_orphan.iter().any(|other| have_same_files(other, mount)));
            if let Some(mount) = contested {
                problems.push(printable(&format!(
                    "service {:?}: the orphan {:?} still writes to the files at {}",
                    step.workload.owner().name,
                    orphan.owner().name,
                    mount.path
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
    let Some(claim) = first.volume["persistentVolumeClaim"]["claimName"].as_str() else {
        return false;
    };
    let are_nested = Path::new(first.sub_path).starts_with(second.sub_path)
        || Path::new(second.sub_path).starts_with(first.sub_path);
    second.volume["persistentVolumeClaim"]["claimName"] == claim && are_nested
}
