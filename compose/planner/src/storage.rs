//! Claims, the volumes of a pod, and the placement of pods that share claims.
//!
//! A local volume is created on the node of its first pod. If `a` has one volume, `b` another and `c` both, then `a`
//! and `b` must start on the same node, although they share nothing and may never run at the same time. So every pod of
//! such a group lists all of the group's claims, mounted or not: the first pod binds them on its node, and the volumes
//! then hold the others there.

use crate::mounts::{Source, memory};
use crate::object::{compact, flag};
use crate::planner::{Member, Needs, Planner};
use crate::pod::Pod;
use crate::report::Report;
use crate::{Binds, External, Upload, labels, names};
use rkube_api::docker::DIRECTORY_CLASS;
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
}

/// Claims by name.
pub(crate) type Claims = BTreeMap<String, Claim>;

/// The claims that several pods could mount.
#[derive(Default)]
pub(crate) struct Sharing {
    /// The claims of each pod, including the pods of inactive profiles.
    pods: Vec<Claims>,
    /// The names of those that an active service mounts.
    active: BTreeSet<String>,
    /// The names of those that a service without a profile mounts.
    permanent: BTreeSet<String>,
}

impl Sharing {
    /// The claims that must be on one node with `own`. For a service without a profile, they do not depend on which
    /// profiles are active.
    fn group(&self, own: &Claims, has_profile: bool) -> Claims {
        let mut group = Claims::new();
        let mut others = Vec::from_iter(&self.pods);
        let is_connected = |claims: &Claims, group: &Claims| {
            claims.keys().any(|name| own.contains_key(name) || group.contains_key(name))
        };
        while let Some(next) = others.iter().position(|claims| is_connected(claims, &group)) {
            group.extend(others.swap_remove(next).clone());
        }
        let listed = if has_profile { &self.active } else { &self.permanent };
        group.retain(|name, _| listed.contains(name));
        group
    }
}

impl Needs {
    fn add_claim(&mut self, claim: &Claim, service: Option<&str>) {
        if claim.purpose == Purpose::External {
            let name = claim.name.clone();
            self.external.insert(External { kind: "PersistentVolumeClaim", name, key: None });
        }
        let entry = self.claims.entry(claim.name.clone());
        let (_, services) = entry.or_insert_with(|| (claim.clone(), BTreeSet::new()));
        services.extend(service.map(str::to_owned));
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

impl Planner<'_> {
    /// A container's `volumeMounts`, and the paths among them that the agent fills from the image.
    pub fn volume_mounts(
        &self,
        member: &Member,
        pod: &mut Pod,
        needs: &mut Needs,
    ) -> (Vec<Value>, Vec<String>) {
        let (mut mounts, mut populate) = (Vec::new(), Vec::new());
        for (target, mount) in self.mounts(member) {
            let name = match &mount.source {
                Source::Claim(claim) => {
                    needs.add_claim(claim, Some(member.name));
                    pod.claims.insert(claim.name.clone(), claim.clone());
                    pod.hashed_facts.extend(self.content_hashes(member, claim));
                    pod.add_volume(&claim.name, claim_source(claim))
                }
                Source::Ephemeral => {
                    let template = json!({"spec": self.claim_spec()});
                    pod.add_own_volume(
                        &target,
                        json!({"ephemeral": {"volumeClaimTemplate": template}}),
                    )
                }
                Source::Host(path) => {
                    pod.has_bind_mounts = true;
                    pod.add_volume(&target, json!({"hostPath": {"path": path}}))
                }
                Source::Memory(size) => pod.add_own_volume(&target, memory(*size)),
                Source::Other(source) => pod.add_volume(&target, source.clone()),
            };
            mounts.push(compact(json!({
                "name": name,
                "mountPath": target,
                "subPath": mount.sub_path,
                "readOnly": flag(mount.read_only),
                "mountPropagation": mount.propagation,
            })));
            if mount.populate {
                populate.push(target);
            }
        }
        (mounts, populate)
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

    /// Which pods mount which claims.
    pub fn sharing(&self) -> Sharing {
        let shareable = |member: Member| {
            self.mounts(&member).into_values().filter_map(|mount| match mount.source {
                Source::Claim(Claim { purpose: Purpose::Anonymous { is_lent: false }, .. }) => None,
                Source::Claim(claim) => Some((claim.name.clone(), claim)),
                _ => None,
            })
        };
        let mut sharing = Sharing::default();
        for owner in self.owners() {
            let members = self.model.pod_members(owner).into_iter();
            let claims = Claims::from_iter(members.flat_map(|name| shareable(self.member(name))));
            sharing.active.extend(claims.keys().cloned());
            if self.model.services[owner].profiles.is_empty() {
                sharing.permanent.extend(claims.keys().cloned());
            }
            sharing.pods.push(claims);
        }
        let unread = Report::new(self.project);
        for (name, service) in &self.model.inactive {
            let (image, key) = (Default::default(), unread.root());
            let member = Member { name, object_name: name, service, image, key, is_one_off: true };
            sharing.pods.push(shareable(member).collect());
        }
        sharing
    }

    /// Adds the claims of the pod's group that it does not mount, and returns the pod's `affinity`.
    pub fn place(
        &self,
        owner: &Member,
        pod: &mut Pod,
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> Value {
        let group = sharing.group(&pod.claims, !owner.service.profiles.is_empty());
        for claim in group.values() {
            needs.add_claim(claim, None);
            pod.add_volume(&claim.name, claim_source(claim));
        }

        // A volume of another class may move between nodes, but is attached to one at a time.
        let leader = group.keys().next().filter(|_| self.storage_class() != DIRECTORY_CLASS);
        let together = leader.map(|claim| {
            let value = names::label_value(claim);
            pod.metadata.labels.insert(labels::VOLUME_GROUP.into(), value.clone());
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [{
                "labelSelector": {"matchLabels": {labels::VOLUME_GROUP: value}},
                "topologyKey": "kubernetes.io/hostname",
            }]})
        });
        let nodes = match &self.inputs.binds {
            Binds::Nodes(nodes) if pod.has_bind_mounts => {
                let term = |node| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
                let terms = Vec::from_iter(BTreeSet::from_iter(nodes).into_iter().map(term));
                Some(
                    json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}),
                )
            }
            _ => None,
        };
        compact(json!({"podAffinity": together, "nodeAffinity": nodes}))
    }

    /// The object of a claim, unless the user creates it.
    pub fn claim_object(&self, claim: &Claim) -> Option<Value> {
        let mut metadata = self.metadata().annotation(labels::NAME, &claim.origin);
        let role = match &claim.purpose {
            Purpose::External => return None,
            Purpose::Anonymous { .. } => labels::ANONYMOUS,
            Purpose::Upload(_) => labels::UPLOAD,
            Purpose::Named(name) => {
                if let Some(volume) = self.model.volumes.get(name) {
                    let key = self.root.at("volumes").at(name).at("labels");
                    metadata = metadata.with_user_labels(&volume.labels, &key);
                }
                labels::NAMED
            }
        };
        let (metadata, body) =
            (metadata.label(labels::VOLUME, role), json!({"spec": self.claim_spec()}));
        Some(self.object("PersistentVolumeClaim", &claim.name, &metadata, body))
    }

    fn storage_class(&self) -> &str {
        self.inputs.storage_class.as_deref().unwrap_or(DIRECTORY_CLASS)
    }

    fn claim_spec(&self) -> Value {
        let class = self.storage_class();
        let size = if class == DIRECTORY_CLASS { NOMINAL_SIZE } else { DEFAULT_SIZE };
        json!({
            "storageClassName": class,
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
        })
    }
}

fn claim_source(claim: &Claim) -> Value {
    json!({"persistentVolumeClaim": {"claimName": claim.name}})
}
