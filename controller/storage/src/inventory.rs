//! The claims of a namespace with their volumes and pods, and the cluster's nodes and classes.

use crate::cluster::{ClaimId, Cluster};
use anyhow::{Context, Result, anyhow};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use rkube_api::claims::{self, LOCAL_NODE, awaits_restore};
use rkube_api::extensions::standby::{Policy, Roles};
use rkube_api::object::typed::{annotation, is_finished, is_node_ready, is_node_unreachable};
use rkube_runtime::{Cached, Caches, Index, ObjectKey};
use rkube_wire::volumes::{MODE, Mode, STATUS, Status, standby};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub struct Inventory {
    /// Empty for all.
    pub namespace: String,
    pub claims: Vec<PersistentVolumeClaim>,
    pub volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// Those that have not finished.
    pub pods: Vec<Pod>,
    pub nodes: BTreeMap<String, Arc<Node>>,
    classes: BTreeMap<String, Arc<StorageClass>>,
}

/// A claim with its built-in file system volume.
#[derive(Clone, Copy)]
pub struct LocalClaim<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub volume: &'a PersistentVolume,
}

/// Why a claim is no [`LocalClaim`]. The text completes "the claim is".
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum NotLocal {
    #[error("not bound")]
    Unbound,
    #[error("a block volume")]
    Block,
    #[error("an ephemeral volume")]
    Ephemeral,
    #[error("a CSI volume")]
    Csi,
    #[error("an NFS volume")]
    Nfs,
    #[error("not a built-in volume")]
    Other,
}

impl<'a> LocalClaim<'a> {
    pub fn of(
        claim: &'a PersistentVolumeClaim,
        volume: Option<&'a PersistentVolume>,
    ) -> Result<Self, NotLocal> {
        let volume = volume.ok_or(NotLocal::Unbound)?;
        let spec = volume.spec.as_ref().ok_or(NotLocal::Unbound)?;
        // A user can name any volume in a claim, so only the volume's reference counts.
        let is_bound = ClaimId::bound_to(volume).is_some_and(|id| id.uid == ClaimId::of(claim).uid);
        if !is_bound {
            Err(NotLocal::Unbound)
        } else if claims::is_block(claim) {
            Err(NotLocal::Block)
        } else if claims::is_ephemeral(claim) {
            Err(NotLocal::Ephemeral)
        } else if claims::is_built_in(volume) {
            Ok(LocalClaim { claim, volume })
        } else if spec.csi.is_some() {
            Err(NotLocal::Csi)
        } else if spec.nfs.is_some() {
            Err(NotLocal::Nfs)
        } else {
            Err(NotLocal::Other)
        }
    }

    /// The claim's name.
    pub fn name(self) -> &'a str {
        ClaimId::of(self.claim).name
    }

    pub fn volume_name(self) -> String {
        self.volume.name_any()
    }

    /// The node that has the data.
    pub fn node(self) -> &'a str {
        annotation(&self.volume.metadata, LOCAL_NODE)
    }

    /// `None` if the volume has no standby copies.
    pub fn roles(self) -> Option<Roles> {
        Roles::of(self.volume)
    }
}

/// Admission rejects an unknown mode. One from before an upgrade gets the safe default.
pub fn mode(claim: &PersistentVolumeClaim) -> Mode {
    // The empty volume would become the newest backup.
    if awaits_restore(claim) {
        return Mode::None;
    }
    Mode::parse(annotation(&claim.metadata, MODE)).unwrap_or(Mode::Paused)
}

pub fn backup_status(claim: &PersistentVolumeClaim) -> Status {
    Status::parse(annotation(&claim.metadata, STATUS), ClaimId::of(claim).uid)
}

pub fn standby_status(claim: &PersistentVolumeClaim) -> Option<standby::Status> {
    standby::Status::parse(annotation(&claim.metadata, standby::STATUS), ClaimId::of(claim).uid)
}

pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| claims::claim_name(&pod.metadata, volume))
}

pub fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

async fn by_name<K>(api: Api<K>) -> Result<BTreeMap<String, Arc<K>>>
where
    K: kube::Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let objects = api.list(&ListParams::default()).await?;
    Ok(objects.into_iter().map(|object| (object.name_any(), Arc::new(object))).collect())
}

fn cached_by_name<K: Cached + ResourceExt>(caches: &Caches) -> BTreeMap<String, Arc<K>> {
    caches.store::<K>().list().into_iter().map(|object| (object.name_any(), object)).collect()
}

impl Inventory {
    /// Returns once [`Self::cached`] is complete.
    pub async fn wait_for(caches: &Caches) {
        let claims = caches.store::<PersistentVolumeClaim>();
        let volumes = caches.store::<PersistentVolume>();
        let nodes = caches.store::<Node>();
        let pods = caches.store::<rkube_runtime::Pod>();
        let classes = caches.store::<StorageClass>();
        tokio::join!(
            claims.wait_synced(),
            volumes.wait_synced(),
            nodes.wait_synced(),
            pods.wait_synced(),
            classes.wait_synced()
        );
    }

    /// From the leader's caches, with only the pods that use claims. These pods lack their containers' mounts.
    pub fn cached(caches: &Caches, namespace: &str) -> Self {
        let claims = caches.store::<PersistentVolumeClaim>().in_namespace(namespace);
        let cached_volumes = caches.store::<PersistentVolume>();
        let cached_pods = caches.store::<rkube_runtime::Pod>();
        let mut volumes = BTreeMap::new();
        let mut pods = BTreeMap::new();
        for claim in &claims {
            if let Some(volume) = cached_volumes.named("", claims::volume_name(claim)) {
                volumes.insert(volume.name_any(), volume);
            }
            let claim_key = ObjectKey::of(&claim.metadata).to_string();
            for pod in cached_pods.by_index(Index::Claim, &claim_key) {
                if !is_finished(pod.status.as_ref()) {
                    pods.insert(pod.metadata.name.clone(), pod);
                }
            }
        }
        Inventory {
            namespace: namespace.into(),
            claims: claims.into_iter().map(Arc::unwrap_or_clone).collect(),
            volumes,
            pods: pods.into_values().map(|pod| Arc::unwrap_or_clone(pod).into()).collect(),
            nodes: cached_by_name(caches),
            classes: cached_by_name(caches),
        }
    }

    /// From the API server.
    pub async fn read(cluster: &Cluster, namespace: &str) -> Result<Self> {
        let client = || cluster.client.clone();
        let (claims, pods) = match namespace {
            "" => (Api::all(client()), Api::all(client())),
            _ => (cluster.claims(namespace), cluster.pods(namespace)),
        };
        let claims = claims.list(&ListParams::default()).await?.items;
        let volumes = by_name(cluster.volumes()).await?;
        let mut pods = pods.list(&ListParams::default()).await?.items;
        pods.retain(|pod| !is_finished(pod.status.as_ref()));
        Ok(Inventory {
            namespace: namespace.into(),
            claims,
            volumes,
            pods,
            nodes: by_name(Api::all(client())).await?,
            classes: by_name(Api::all(client())).await?,
        })
    }

    /// Whether it has the claims of a namespace.
    pub fn covers(&self, namespace: &str) -> bool {
        self.namespace.is_empty() || self.namespace == namespace
    }

    pub fn find_claim(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        self.claims.iter().find(|claim| ClaimId::of(claim).name == name)
    }

    pub fn claim(&self, name: &str) -> Result<&PersistentVolumeClaim> {
        self.find_claim(name).with_context(|| {
            format!(
                "there is no claim {name} in the namespace {}; `rkubectl volume list -A` shows all",
                self.namespace
            )
        })
    }

    /// The volume that a claim names.
    pub fn volume_of(&self, claim: &PersistentVolumeClaim) -> Option<&PersistentVolume> {
        self.volumes.get(claims::volume_name(claim)).map(Arc::as_ref)
    }

    pub fn classify<'a>(
        &'a self,
        claim: &'a PersistentVolumeClaim,
    ) -> Result<LocalClaim<'a>, NotLocal> {
        LocalClaim::of(claim, self.volume_of(claim))
    }

    pub fn local(&self, name: &str) -> Result<LocalClaim<'_>> {
        self.classify(self.claim(name)?).map_err(|kind| anyhow!("claim {name} is {kind}"))
    }

    /// Like [`Self::local`], but also accepts a built-in block volume, whose data can be replaced only as a whole.
    pub fn built_in(&self, name: &str) -> Result<LocalClaim<'_>> {
        let claim = self.claim(name)?;
        match (self.classify(claim), self.volume_of(claim)) {
            (Err(NotLocal::Block), Some(volume)) if claims::is_built_in(volume) => {
                Ok(LocalClaim { claim, volume })
            }
            _ => self.local(name),
        }
    }

    pub fn locals(&self) -> impl Iterator<Item = LocalClaim<'_>> {
        self.claims.iter().filter_map(|claim| self.classify(claim).ok())
    }

    pub fn class(&self, claim: &PersistentVolumeClaim) -> Result<&StorageClass> {
        self.class_named(claims::class_of_claim(claim).unwrap_or_default())
    }

    pub fn class_named(&self, name: &str) -> Result<&StorageClass> {
        claims::find_class(name, |name| self.classes.get(name).map(Arc::as_ref))
            .with_context(|| format!("the StorageClass {name:?} does not exist"))
    }

    /// `None` if the claim's class has no standby copies, or was deleted.
    pub fn policy(&self, claim: &PersistentVolumeClaim) -> Option<Policy> {
        Policy::of(self.class(claim).ok()?)
    }

    /// Whether a claim's class or volume has standby copies.
    pub fn is_replicated(&self, claim: &PersistentVolumeClaim) -> bool {
        let has_roles = self.classify(claim).is_ok_and(|local| local.roles().is_some());
        has_roles || self.policy(claim).is_some()
    }

    pub fn has_node(&self, node: &str) -> bool {
        self.nodes.contains_key(node)
    }

    pub fn is_ready(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| is_node_ready(node))
    }

    pub fn is_cordoned(&self, node: &str) -> bool {
        let spec = self.nodes.get(node).and_then(|node| node.spec.as_ref());
        spec.is_some_and(|spec| spec.unschedulable == Some(true))
    }

    /// Whether a node does not exist or has stopped reporting.
    pub fn is_silent(&self, node: &str) -> bool {
        self.nodes.get(node).is_none_or(|node| is_node_unreachable(node))
    }

    /// The pods that use any of these claims.
    pub fn users<'a>(&'a self, claims: &BTreeSet<String>) -> Vec<&'a Pod> {
        self.pods.iter().filter(|pod| claims_of(pod).any(|name| claims.contains(&name))).collect()
    }

    /// A claim, and the built-in volumes that pods tie to its node, directly or through others.
    pub fn tied(&self, claim: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::from([claim.to_owned()]);
        loop {
            let count = names.len();
            let used = self.users(&names).into_iter().flat_map(claims_of);
            names.extend(used.filter(|name| self.local(name).is_ok()));
            if names.len() == count {
                return names;
            }
        }
    }

    /// The claims that are backed up and restored with this one, and itself. These are its [`Self::group`]. While none of
    /// them has pods, they are the claims of its last backup, because a stopped application still needs all of them.
    pub fn set_of(&self, local: LocalClaim) -> Vec<LocalClaim<'_>> {
        let mut names = BTreeSet::from_iter(backup_status(local.claim).companions);
        names.insert(local.name().into());
        let is_stopped = self.users(&names).is_empty();
        if !is_stopped {
            return self.group(local);
        }
        self.locals()
            .filter(|member| names.contains(member.name()) && member.node() == local.node())
            .collect()
    }

    /// The claims of [`Self::tied`] that are on this one's node, sorted by name.
    pub fn group(&self, local: LocalClaim) -> Vec<LocalClaim<'_>> {
        let tied = self.tied(local.name()).into_iter().filter_map(|name| self.local(&name).ok());
        tied.filter(|member| member.node() == local.node()).collect()
    }
}
