//! Decides which pods of unreachable nodes a command may leave behind. Pure.
//!
//! Only its node can stop a pod. A command that removes one therefore either deletes the pod's object, so that the node
//! stops it when it returns, or fails. It fails if the pod may still write data that a successor would use.
//!
//! # Guarantees
//!
//! [`check_pod`] accepts a pod only if it is at rest, or if none of its containers has a writable mount of a host
//! path, of an NFS share, or of a claim that the command keeps. [`check`] also accepts the pods in [`replaced`].
//!
//! # Assumptions
//!
//! - A pod that its node last reported at rest has not started since.
//! - Volumes of other types hold no data that a successor would use. They are not examined.

use super::state::{OwnedWorkload, Snapshot, is_at_rest, is_scheduled};
use rkube_api::object::{is_terminating, list, name, namespace, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_why::remedy::command;
use serde_json::Value;
use std::collections::BTreeSet;

/// The names of the claims whose data a command deletes, or never mounts again.
pub type Discarded = BTreeSet<String>;

/// Rejects the removal of workloads if one of their pods cannot be left behind.
pub fn check(
    snapshot: &Snapshot<'_>,
    workloads: &[OwnedWorkload],
    discarded: &Discarded,
) -> Result<()> {
    let mut errors = Vec::new();
    for workload in workloads {
        let replaced = replaced(snapshot, workload);
        for pod in snapshot.pods_to_remove(workload) {
            if snapshot.is_stranded(pod) && !replaced.contains(uid(pod)) {
                errors.extend(check_pod(pod, discarded).err());
            }
        }
    }
    Error::collect(errors)
}

/// The UIDs of the pods that the cluster has already evicted from unreachable nodes, and replaced on other ones.
pub fn replaced(snapshot: &Snapshot<'_>, workload: &OwnedWorkload) -> BTreeSet<String> {
    let Some(live) = snapshot.workload(workload.name()) else { return BTreeSet::new() };
    let mut containers = snapshot.containers(live).into_iter();
    let is_fully_replaced = containers
        .all(|container| container.pod.is_some_and(is_scheduled) && !container.is_stranded);
    if !is_fully_replaced {
        return BTreeSet::new();
    }
    let pods = snapshot.pods_of(workload.name()).into_iter();
    let evicted = pods.filter(|pod| is_terminating(pod) && snapshot.is_stranded(pod));
    evicted.map(|pod| uid(pod).to_owned()).collect()
}

/// Rejects leaving a pod behind that may still write data.
pub fn check_pod(pod: &Value, discarded: &Discarded) -> Result<()> {
    let paths = written_paths(pod, discarded);
    if is_at_rest(pod) || paths.is_empty() {
        return Ok(());
    }
    let node = text(&pod["spec"]["nodeName"]);
    let delete = command(namespace(pod), "delete pod {} --force", &[name(pod)]);
    Err(Error::msg(printable(&format!(
        "cannot remove the pod {}: its node {node} is unreachable, and it may still write to {}; start that \
         node, or make sure that the machine is off and run `{delete}`",
        name(pod),
        Vec::from_iter(paths).join(", ")
    ))))
}

/// The paths at which a pod can write data that outlasts it.
fn written_paths<'p>(pod: &'p Value, discarded: &Discarded) -> BTreeSet<&'p str> {
    let outlasts_pod = |volume: &&Value| match volume["persistentVolumeClaim"]["claimName"].as_str()
    {
        Some(claim) => !discarded.contains(claim),
        None => volume["hostPath"].is_object() || volume["nfs"].is_object(),
    };
    let volumes = Vec::from_iter(list(&pod["spec"]["volumes"]).iter().filter(outlasts_pod));
    let containers = list(&pod["spec"]["containers"]).iter();
    containers
        .chain(list(&pod["spec"]["initContainers"]))
        .flat_map(|container| list(&container["volumeMounts"]))
        .filter(|mount| mount["readOnly"] != true)
        .filter(|mount| volumes.iter().any(|volume| volume["name"] == mount["name"]))
        .map(|mount| text(&mount["mountPath"]))
        .collect()
}
