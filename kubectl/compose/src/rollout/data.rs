//! Finds where a rollout would start a service on other data than before, although its mounts are unchanged. Pure.

use crate::session::{annotation, label};
use crate::state::OwnedWorkload;
use rkube_api::object::{list, name, text};
use rkube_compose_loader::join_paths;
use rkube_compose_planner::model::BindSource;
use rkube_compose_planner::{Upload, labels, names};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// An annotation on the claim of an upload that holds no service's current data.
pub const SUPERSEDED: &str = "compose.rkube.dev/superseded";

pub fn node_affinity(workload: &OwnedWorkload) -> &Value {
    &workload.pod_spec()["affinity"]["nodeAffinity"]
}

/// The nodes that had the client's files when the workload was planned.
pub fn pinned_nodes(workload: &OwnedWorkload) -> BTreeSet<&str> {
    let required = &node_affinity(workload)["requiredDuringSchedulingIgnoredDuringExecution"];
    let terms = list(&required["nodeSelectorTerms"]).iter();
    terms.filter_map(|term| term["matchFields"][0]["values"][0].as_str()).collect()
}

/// The container, the path and the volume of each writable mount.
fn mounts(workload: &OwnedWorkload) -> impl Iterator<Item = (&Value, &str, &Value)> {
    let spec = workload.pod_spec();
    list(&spec["containers"]).iter().flat_map(move |container| {
        let writable = list(&container["volumeMounts"]).iter().filter(|m| m["readOnly"] != true);
        writable.filter_map(move |mount| {
            let volume = list(&spec["volumes"]).iter().find(|v| v["name"] == mount["name"])?;
            Some((&container["name"], text(&mount["mountPath"]), volume))
        })
    })
}

/// Describes the mounts whose data stays behind when `planned` replaces `live`.
pub fn left_behind(
    live: &OwnedWorkload,
    planned: &OwnedWorkload,
    uploads: &[Upload],
) -> Vec<String> {
    let before = pinned_nodes(live);
    let after = pinned_nodes(planned);
    let nodes = Vec::from_iter(before.iter().copied()).join(", ");
    let describe = |(container, path, old): (&Value, &str, &Value)| {
        let (.., new) = mounts(planned).find(|other| (other.0, other.1) == (container, path))?;
        let claim = new["persistentVolumeClaim"]["claimName"].as_str();
        let is_elsewhere = uploads.iter().any(|upload| Some(upload.claim.as_str()) == claim)
            || new["hostPath"].is_object() && !after.is_empty() && after.is_disjoint(&before);
        let problem = match old["hostPath"]["path"].as_str() {
            Some(source) if is_elsewhere && !before.is_empty() => {
                format!("would get the files of this machine instead of {source} on {nodes}")
            }
            None if old["ephemeral"].is_object() => {
                "would be emptied, because it is deleted with its pod".into()
            }
            _ => return None,
        };
        Some(format!("service {:?}: {path} {problem}", live.owner().name))
    };
    mounts(live)
        .filter(|_| !(live.is_global() && planned.is_global()))
        .filter_map(describe)
        .collect()
}

/// The claims of uploads that `sources` would stop or resume using, each with a description.
pub fn switched_uploads<'a>(
    claims: &'a [Value],
    sources: &[BindSource<'_>],
    uploads: &[Upload],
    directory: &Path,
) -> Vec<(&'a Value, String)> {
    let switched = |claim: &'a Value| {
        let origin = annotation(claim, labels::NAME)?;
        if label(claim, labels::VOLUME) != Some(labels::UPLOAD)
            || name(claim) != names::shared_upload(origin)
        {
            return None;
        }
        let root = join_paths(directory, origin);
        let claim_name = name(claim);
        let is_used = uploads.iter().any(|upload| upload.claim == claim_name);
        let overlaps =
            |s: &&BindSource<'_>| root.starts_with(s.path) || Path::new(s.path).starts_with(&root);
        let BindSource { service, path, .. } =
            sources.iter().filter(overlaps).max_by_key(|source| source.path.len())?;
        let problem = match (is_used, annotation(claim, SUPERSEDED).is_some()) {
            (false, false) => "would no longer have what containers wrote to",
            (true, true) => "would get the outdated files of",
            _ => return None,
        };
        Some((
            claim,
            format!(
                "service {service:?}: {path} {problem} the upload of {origin:?} (claim {claim_name})"
            ),
        ))
    };
    claims.iter().filter_map(switched).collect()
}
