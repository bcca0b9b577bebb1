//! Claims, and the volumes and mounts of a pod.

use crate::mounts::Source;
use crate::object::{compact, flag};
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::{Binds, External, PathGroup, Upload, labels, names, tmpfs};
use rkube_api::claims::{BACKUP_COMMAND, BACKUP_MODE};
use rkube_api::extensions::docker::{
    DIRECTORY_CLASS, FileOwner, MountRestriction, Tmpfs, VOLUME_GROUP,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The path in its claim of an uploaded file or directory.
pub(crate) const UPLOAD_PATH: &str = "content";

/// Compose gives no sizes. The directory class neither enforces nor reserves one; other classes do.
const NOMINAL_SIZE: &str = "1Mi";
const DEFAULT_SIZE: &str = "10Gi";

#[derive(Clone)]
pub(crate) struct Claim {
    pub name: String,
    /// The volume or path that the claim stands for.
    pub origin: String,
    pub purpose: Purpose,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Purpose {
    /// A top-level volume, with its key.
    Named(String),
    External,
    /// `is_lent` is set if another service names the claim's service in `volumes_from`.
    Anonymous {
        is_lent: bool,
    },
    /// The source of a bind mount.
    Upload(PathBuf),
    /// The source of a bind mount, which stays at its path of the node.
    Bind,
}

impl Claim {
    pub fn volume_source(&self) -> Value {
        json!({"persistentVolumeClaim": {"claimName": self.name}})
    }
}

/// What pods need from the project as a whole.
#[derive(Default)]
pub(crate) struct Needs {
    /// Each claim by name, with the services that mount it.
    pub claims: BTreeMap<String, (Claim, BTreeSet<String>)>,
    pub external: BTreeSet<External>,
    pub path_groups: BTreeSet<PathGroup>,
}

impl Needs {
    /// Adds a claim that `service` mounts, or that a pod only lists.
    pub fn add_claim(&mut self, claim: &Claim, service: Option<&str>) {
        if claim.purpose == Purpose::External {
            let name = claim.name.clone();
            self.external.insert(External { kind: "PersistentVolumeClaim", name, key: None });
        }
        let entry = self.claims.entry(claim.name.clone());
        let (_, services) = entry.or_insert_with(|| (claim.clone(), BTreeSet::new()));
        services.extend(service.map(str::to_owned));
    }

    /// The name of each named or external volume, by the name of its claim.
    pub fn volumes(&self) -> BTreeMap<String, String> {
        let claims = self.claims.values().map(|(claim, _)| claim);
        let named =
            claims.filter(|claim| matches!(claim.purpose, Purpose::Named(_) | Purpose::External));
        named.map(|claim| (claim.name.clone(), claim.origin.clone())).collect()
    }

    /// The uploads for the claims that a service mounts.
    pub fn uploads(&self) -> Vec<Upload> {
        let upload = |(claim, services): &(Claim, BTreeSet<String>)| match &claim.purpose {
            Purpose::Upload(source) if !services.is_empty() => Some(Upload {
                claim: claim.name.clone(),
                source: source.clone(),
                path: UPLOAD_PATH.into(),
                services: services.iter().cloned().collect(),
            }),
            _ => None,
        };
        self.claims.values().filter_map(upload).collect()
    }
}

/// The mounts of a container.
#[derive(Clone, Default)]
pub(crate) struct Mounts {
    /// Its `volumeMounts`.
    pub entries: Vec<Value>,
    /// The paths that the agent fills from the image.
    pub populate: Vec<String>,
    pub tmpfs: BTreeMap<String, Tmpfs>,
    pub restrictions: BTreeMap<String, BTreeSet<MountRestriction>>,
    pub file_owners: BTreeMap<String, FileOwner>,
}

impl Planner<'_> {
    pub fn volume_mounts(&self, member: &Member, pod: &mut Pod, needs: &mut Needs) -> Mounts {
        let mut mounts = Mounts::default();
        for (target, mount) in self.mounts(member) {
            let name = match &mount.source {
                Source::Claim(claim) => {
                    needs.add_claim(claim, Some(member.name));
                    pod.hashed_facts.extend(self.content_hashes(member, claim));
                    pod.add_volume(&claim.name, claim.volume_source())
                }
                Source::Ephemeral => {
                    let template = json!({"spec": claim_spec(self.storage_class())});
                    pod.add_own_volume(
                        &target,
                        json!({"ephemeral": {"volumeClaimTemplate": template}}),
                    )
                }
                Source::Host(path) => {
                    let name = pod.add_volume(&target, host_path(path));
                    if let Some((claim, root)) = self.linked_claim(path) {
                        needs.add_claim(&claim, Some(member.name));
                        let claim_volume = pod.add_volume(&claim.name, claim.volume_source());
                        let path_volume = pod.add_volume(&claim.origin, host_path(root));
                        pod.linked_paths.insert(claim_volume, path_volume);
                    }
                    name
                }
                Source::Memory(size) => pod.add_own_volume(&target, tmpfs::volume(*size)),
                Source::Other(source) => pod.add_volume(&target, source.clone()),
            };
            mounts.entries.push(compact(json!({
                "name": name,
                "mountPath": target,
                "subPath": mount.sub_path,
                "readOnly": flag(mount.read_only),
                "mountPropagation": mount.propagation,
            })));
            mounts.tmpfs.extend(mount.tmpfs.map(|options| (target.clone(), options)));
            let restrictions = mount.all_restrictions();
            if !restrictions.is_empty() {
                mounts.restrictions.insert(target.clone(), restrictions);
            }
            if mount.populate {
                mounts.populate.push(target);
            }
        }
        mounts
    }

    /// The hashes of the sources in an uploaded claim that a service mounts.
    fn content_hashes(&self, member: &Member, claim: &Claim) -> Vec<String> {
        let (Binds::Upload { content_hashes }, Purpose::Upload(root)) =
            (&self.inputs.binds, &claim.purpose)
        else {
            return Vec::new();
        };
        let sources = member.service.volumes.iter().filter_map(|m| self.model.bind_source(m));
        let inside = sources.map(PathBuf::from).filter(|source| source.starts_with(root));
        inside.filter_map(|source| content_hashes.get(&source).cloned()).collect()
    }

    /// The object of a claim, unless the user creates it.
    pub fn claim_object(&self, claim: &Claim) -> Option<Value> {
        let mut metadata = self.metadata().annotation(labels::NAME, &claim.origin);
        let mut spec = claim_spec(self.class_of(claim));
        let role = match &claim.purpose {
            Purpose::External => return None,
            Purpose::Anonymous { .. } => labels::ANONYMOUS,
            Purpose::Upload(_) => labels::UPLOAD,
            Purpose::Bind => labels::BIND,
            Purpose::Named(name) => {
                if let Some(volume) = self.model.volumes.get(name) {
                    let key = self.root.at("volumes").at(name).at("labels");
                    let mut user_labels = volume.labels.clone();
                    for setting in [BACKUP_MODE, BACKUP_COMMAND] {
                        if let Some(value) = user_labels.remove(setting) {
                            metadata = metadata.annotation(setting, &value);
                        }
                    }
                    metadata = metadata.with_user_labels(&user_labels, &key);
                    if let Some(size) =
                        volume.extension.size.as_deref().and_then(crate::size::claim_size)
                    {
                        spec["resources"]["requests"]["storage"] = json!(size);
                        metadata = metadata.annotation(labels::REQUESTED, "class,size");
                    } else if volume.extension.class.is_some() {
                        metadata = metadata.annotation(labels::REQUESTED, "class");
                    }
                }
                labels::NAMED
            }
        };
        if role == labels::NAMED || claim.name == names::shared_upload(&claim.origin) {
            metadata = metadata.label(VOLUME_GROUP, &names::label_value(&self.model.name));
        }
        let metadata = metadata.label(labels::VOLUME, role);
        let body = json!({"spec": spec});
        Some(self.object("PersistentVolumeClaim", &claim.name, &metadata, body))
    }

    pub fn class_of(&self, claim: &Claim) -> &str {
        let volume = match &claim.purpose {
            Purpose::Named(name) => self.model.volumes.get(name),
            Purpose::Bind => return DIRECTORY_CLASS,
            _ => None,
        };
        volume.and_then(|volume| volume.extension.class.as_deref()).unwrap_or(self.storage_class())
    }

    pub fn storage_class(&self) -> &str {
        self.inputs.storage_class.as_deref().unwrap_or(DIRECTORY_CLASS)
    }
}

/// The claim that a user creates for an `external` volume of a project.
pub fn external_claim(project: &str, volume: &str) -> Value {
    let labels = json!({VOLUME_GROUP: names::label_value(project)});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": names::external(volume), "labels": labels, "annotations": {labels::NAME: volume}},
        "spec": claim_spec(DIRECTORY_CLASS),
    })
}

fn host_path(path: &str) -> Value {
    json!({"hostPath": {"path": path}})
}

fn claim_spec(class: &str) -> Value {
    let size = if class == DIRECTORY_CLASS { NOMINAL_SIZE } else { DEFAULT_SIZE };
    json!({
        "storageClassName": class,
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
    })
}
