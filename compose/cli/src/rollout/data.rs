//! Finds where a rollout would start a service on other data than before, although its mounts are unchanged. Pure.

use crate::session::label;
use crate::state::OwnedWorkload;
use rkube_api::object::{find_annotation, list, name, text};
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

/// The nodes that had the client's files, or the workload's paths, when it was planned.
pub fn pinned_nodes(workload: &OwnedWorkload) -> BTreeSet<&str> {
    required_nodes(workload.pod_spec())
}

/// The nodes that the affinity of a pod's spec names.
pub fn required_nodes(spec: &Value) -> BTreeSet<&str> {
    let required =
        &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let terms = list(&required["nodeSelectorTerms"]).iter();
    terms.filter_map(|term| term["matchFields"][0]["values"][0].as_str()).collect()
}

/// A writable mount of a pod's container.
pub struct WritableMount<'a> {
    pub container: &'a str,
    pub path: &'a str,
    pub sub_path: &'a str,
    /// The entry in the pod's `volumes`.
    pub volume: &'a Value,
}

impl<'a> WritableMount<'a> {
    pub fn claim(&self) -> Option<&'a str> {
        self.volume["persistentVolumeClaim"]["claimName"].as_str()
    }

    /// The claim, or the path of a node or of an NFS server, whose data outlasts the pod.
    pub fn source(&self) -> Option<&'a str> {
        self.claim()
            .or(self.volume["hostPath"]["path"].as_str())
            .or(self.volume["nfs"]["path"].as_str())
    }

    /// Whether both are at the same path of the same container.
    pub fn has_place_of(&self, other: &WritableMount<'_>) -> bool {
        self.container == other.container && self.path == other.path
    }
}

pub fn writable_mounts(spec: &Value) -> Vec<WritableMount<'_>> {
    let volumes = list(&spec["volumes"]);
    let mut mounts = Vec::new();
    for container in list(&spec["containers"]) {
        for mount in list(&container["volumeMounts"]) {
            if mount["readOnly"] == true {
                continue;
            }
            if let Some(volume) = volumes.iter().find(|volume| volume["name"] == mount["name"]) {
                mounts.push(WritableMount {
                    container: text(&container["name"]),
                    path: text(&mount["mountPath"]),
                    sub_path: text(&mount["subPath"]),
                    volume,
                });
            }
        }
    }
    mounts
}

/// Describes the mounts whose data stays behind when `planned` replaces `live`.
pub fn left_behind(
    live: &OwnedWorkload,
    planned: &OwnedWorkload,
    uploads: &[Upload],
) -> Vec<String> {
    if live.is_global() && planned.is_global() {
        return Vec::new();
    }
    let old_nodes = pinned_nodes(live);
    let new_nodes = pinned_nodes(planned);
    let was_pinned = !old_nodes.is_empty();
    let changes_nodes = !new_nodes.is_empty() && new_nodes.is_disjoint(&old_nodes);
    let service = &live.owner().name;
    let new_mounts = writable_mounts(planned.pod_spec());

    let mut problems = Vec::new();
    for old in writable_mounts(live.pod_spec()) {
        let path = old.path;
        let successor = new_mounts.iter().find(|new| new.has_place_of(&old));
        // The user has removed the mount or made it read-only.
        let Some(new) = successor else { continue };
        if let Some(source) = old.volume["hostPath"]["path"].as_str() {
            let becomes_upload =
                uploads.iter().any(|upload| Some(upload.claim.as_str()) == new.claim());
            let moves_to_other_node = changes_nodes && new.volume["hostPath"].is_object();
            if was_pinned && (becomes_upload || moves_to_other_node) {
                let nodes = Vec::from_iter(old_nodes.iter().copied()).join(", ");
                problems.push(format!(
                    "service {service:?}: {path} would no longer show {source} on {nodes}"
                ));
            }
        } else if old.volume["ephemeral"].is_object() {
            problems.push(format!(
                "service {service:?}: {path} would be emptied, because it is deleted with its pod"
            ));
        }
    }
    problems
}

/// The claims of uploads that `sources` would stop or resume using, each with a description.
pub fn switched_uploads(
    claims: &[Value],
    sources: &[BindSource<'_>],
    uploads: &[Upload],
    directory: &Path,
) -> Vec<(Value, String)> {
    let mut switched = Vec::new();
    for claim in claims {
        let claim_name = name(claim);
        let Some(origin) = find_annotation(claim, labels::NAME) else { continue };
        let is_shared_upload = label(claim, labels::VOLUME) == Some(labels::UPLOAD)
            && claim_name == names::shared_upload(origin);
        if !is_shared_upload {
            continue;
        }
        let root = join_paths(directory, origin);
        let overlapping = sources.iter().filter(|source| {
            root.starts_with(source.path) || Path::new(source.path).starts_with(&root)
        });
        let Some(source) = overlapping.max_by_key(|source| source.path.len()) else { continue };

        let was_used = find_annotation(claim, SUPERSEDED).is_none();
        let will_be_used = uploads.iter().any(|upload| upload.claim == claim_name);
        if was_used == will_be_used {
            continue;
        }
        let problem = if was_used {
            "would no longer have what containers wrote to"
        } else {
            "would get the outdated files of"
        };
        let BindSource { service, path, .. } = source;
        let description = format!(
            "service {service:?}: {path} {problem} the upload of {origin:?} (claim {claim_name})"
        );
        switched.push((claim.clone(), description));
    }
    switched
}
