//! The steps that save the data of a claim that was deleted by mistake.

use crate::cluster::Cluster;
use crate::object::{ObjectRef, shown};
use crate::remedy::{Remedy, Workload, patch_command};
use rkube_api::kinds;
use rkube_api::object::{is_terminating, name, namespace, text};
use serde_json::{Value, json};

/// The command that keeps a volume's data when its claim is deleted.
pub fn retain(volume: &str) -> String {
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    patch_command(&ObjectRef::new(kinds::VOLUME, "", volume), &patch)
}

/// Whether a volume's `claimRef` names a claim, whatever its UID.
pub fn is_reserved_for(volume: &Value, claim: &ObjectRef) -> bool {
    let holder = &volume["spec"]["claimRef"];
    holder["name"] == *claim.name && holder["namespace"] == *claim.namespace
}

/// The merge patch that lets a released volume bind to a new claim of the same name, and to no other.
pub fn rebind_patch() -> Value {
    json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}})
}

/// Keeps the data of a terminating claim that `pods` still use, and creates the claim again.
pub(crate) fn of_terminating(claim: &Value, workload: &Workload<'_>, pods: &[&str]) -> Remedy {
    let within = namespace(claim);
    let claim_name = shown(claim);
    let owner = workload.reference.to_string();
    let mut remedy = Remedy::new(
        "to keep the data, retain the volume before anything else, and create the claim again",
    );
    remedy.commands.push(retain(text(&claim["spec"]["volumeName"])));
    // A StatefulSet would create an empty claim at once, and scaling it down may delete its other claims.
    let is_set = workload.reference.kind == "StatefulSet";
    if is_set {
        remedy = remedy.run(within, "delete {} --cascade=orphan", &[&owner]);
    }
    remedy = remedy.run(within, "delete pod {}...", pods);
    remedy = remedy.run(within, "wait --for=delete {}", &[&claim_name]);
    remedy = remedy.run(within, "undo {} --yes", &[&claim_name]);
    if is_set || workload.reference.kind == "Pod" {
        remedy = remedy.run(within, "undo {} --yes", &[&owner]);
    }
    // After a failed step, the next ones would delete the data or revert a change of the running workload.
    Remedy { commands: vec![remedy.commands.join(" && ")], ..remedy }
}

/// The evidence and the remedies for a missing claim whose volume still has its data.
pub(crate) fn of_missing(
    cluster: &Cluster<'_>,
    claim: &ObjectRef,
) -> Option<(String, [Remedy; 2])> {
    let volumes = cluster.quietly(|| cluster.list(kinds::VOLUME, ""))?.iter().filter(|volume| {
        is_reserved_for(volume, claim)
            && volume["status"]["phase"] == "Released"
            && volume["spec"]["persistentVolumeReclaimPolicy"] != "Delete"
            && !is_terminating(volume)
    });
    let volume = volumes.max_by_key(|volume| text(&volume["metadata"]["creationTimestamp"]))?;
    let undo = Remedy::new("create the claim again, with its data").run(
        &claim.namespace,
        "undo {} --yes",
        &[&claim.to_string()],
    );
    let apply = Remedy::new("reserve the volume for the claim, and only then create the claim")
        .patch(volume, &rebind_patch())
        .run(&claim.namespace, "apply -f FILE", &[]);
    Some((
        format!("the claim was deleted, and its data is still in volume {}", name(volume)),
        [undo, apply],
    ))
}
