//! The objects of a whole project, as manifests.

use crate::applied::{is_as_applied, manifest_of, stamped};
use crate::rollout::decide::{reference, references};
use crate::session::{Session, kind_of, label};
use crate::state::{OwnedWorkload, Workload};
use crate::tracker::Tracker;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::try_join_all;
use rkube_api::kinds;
use rkube_api::object::{containers, fields, find_annotation, is_terminating, list, name, text};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const PULL_SECRET_TYPE: &str = "kubernetes.io/dockerconfigjson";

/// It has no claims, which hold data, and no pull secrets, which hold the logins of the latest command.
#[derive(Clone, Default)]
pub struct Contents {
    pub workloads: Vec<OwnedWorkload>,
    pub supporting: Vec<Value>,
}

fn belongs_to_release(object: &Value) -> bool {
    let is_claim = object["kind"] == kinds::CLAIM.name;
    !is_claim && object["type"] != PULL_SECRET_TYPE && label(object, labels::ONE_OFF).is_none()
}

/// Whether an object is a Secret or a ConfigMap that only pods use.
fn is_for_pods(object: &Value) -> bool {
    let is_file = object["kind"] == kinds::SECRET.name || object["kind"] == kinds::CONFIG_MAP.name;
    is_file && find_annotation(object, labels::URL).is_none()
}

impl Contents {
    /// Reads what the cluster has. `existing` has the metadata of the supporting objects. One that is as it is `planned` needs
    /// no request.
    pub async fn of_cluster(
        session: &Session<'_>,
        tracker: &Tracker,
        existing: &[Value],
        planned: &[Value],
    ) -> Result<Self> {
        let (workloads, services) = tracker.read(|snapshot| {
            let workloads =
                snapshot.workloads.iter().filter(|workload| !is_terminating(workload.value()));
            (
                Vec::from_iter(workloads.map(Workload::manifest)),
                Vec::from_iter(snapshot.services().cloned()),
            )
        })?;
        let used = references(workloads.iter().map(Workload::value));
        let planned =
            BTreeMap::from_iter(planned.iter().map(|object| (reference(object), stamped(object))));
        let relevant = existing.iter().chain(&services).filter(|object| {
            belongs_to_release(object)
                && (!is_for_pods(object) || used.contains(&reference(object)))
        });
        let manifests = relevant.map(async |object| {
            let same =
                planned.get(&reference(object)).filter(|manifest| is_as_applied(object, manifest));
            if let Some(manifest) = same {
                return Ok(Some(manifest.clone()));
            }
            if object["kind"] == kinds::SERVICE.name {
                return Ok(Some(manifest_of(object)));
            }
            let live = session.get(kind_of(object)?, name(object)).await?;
            Ok::<_, Error>(live.as_ref().map(manifest_of))
        });
        let supporting = try_join_all(manifests)
            .await?
            .into_iter()
            .flatten()
            .filter(belongs_to_release)
            .collect();
        Ok(Contents { workloads, supporting })
    }

    /// The project after a rollout that gives it these `workloads` and `planned` objects, and `removed` other workloads.
    /// `current` names the workloads whose objects are all planned.
    pub fn after(
        &self,
        mut workloads: Vec<OwnedWorkload>,
        planned: &[Value],
        removed: &[OwnedWorkload],
        current: &BTreeSet<&str>,
    ) -> Contents {
        let staying =
            self.workloads.iter().filter(|old| !old.is_among(&workloads) && !old.is_among(removed));
        let staying = Vec::from_iter(staying.cloned());
        workloads.extend(staying);
        let unplanned = BTreeSet::from_iter(
            workloads.iter().map(Workload::name).filter(|name| !current.contains(name)),
        );
        let planned_references = BTreeSet::from_iter(planned.iter().map(reference));
        let stays = |object: &&Value| {
            let has_unplanned_user = match label(object, labels::SERVICE) {
                Some(workload) => unplanned.contains(workload),
                None => !unplanned.is_empty(),
            };
            !planned_references.contains(&reference(object))
                && (is_for_pods(object) || has_unplanned_user)
        };
        let used = references(workloads.iter().map(Workload::value));
        let supporting =
            planned.iter().chain(self.supporting.iter().filter(stays)).filter(|object| {
                belongs_to_release(object)
                    && (!is_for_pods(object) || used.contains(&reference(object)))
            });
        Contents { supporting: supporting.map(stamped).collect(), workloads }
    }

    /// The images of the containers and of the volumes, as the pods name them.
    pub fn images(&self) -> BTreeSet<String> {
        self.workloads.iter().flat_map(Self::images_of).collect()
    }

    pub fn images_of(workload: &OwnedWorkload) -> impl Iterator<Item = String> {
        let spec = workload.pod_spec();
        let of_containers = containers(spec).map(|container| &container["image"]);
        let of_volumes = list(&spec["volumes"]).iter().map(|volume| &volume["image"]["reference"]);
        of_containers.chain(of_volumes).filter_map(Value::as_str).map(String::from)
    }
}

/// The values of a Secret or a ConfigMap in Base64, whichever field has them.
pub fn values_of(object: &Value) -> BTreeMap<&str, String> {
    let is_secret = object["kind"] == kinds::SECRET.name;
    let (encoded, plain) = if is_secret { ("data", "stringData") } else { ("binaryData", "data") };
    let encoded =
        fields(&object[encoded]).map(|(key, value)| (key.as_str(), text(value).to_owned()));
    let plain =
        fields(&object[plain]).map(|(key, value)| (key.as_str(), STANDARD.encode(text(value))));
    encoded.chain(plain).collect()
}
