//! The claims of a namespace with their volumes and pods, and the nodes that can hold them.

use crate::cluster::Cluster;
use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use rkube_api::claims::{self, LOCAL_FREE, LOCAL_NODE, annotation};
use rkube_api::docker::VOLUME_GROUP;
use rkube_api::images::is_ready;
use rkube_api::object::typed::is_finished;
use rkube_api::standby::{NODE_LABEL, Policy, Record};
use rkube_api::toleration::tolerates;
use rkube_report::volumes::{MODE, Mode, STATUS, Status, standby};
use rkube_runtime::{Cached, Caches, Index, ObjectKey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const EPHEMERAL: &str = "an ephemeral volume";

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
pub struct Local<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub volume: &'a PersistentVolume,
}

impl<'a> Local<'a> {
    /// The error describes the volume.
    pub fn of(
        claim: &'a PersistentVolumeClaim,
        volume: Option<&'a PersistentVolume>,
    ) -> Result<Self, &'static str> {
        // A user can name any volume in a claim, so only the volume's reference counts.
        let spec = volume.and_then(|volume| volume.spec.as_ref());
        let spec = spec
            .filter(|spec| spec.claim_ref.as_ref().is_some_and(|to| to.uid == claim.metadata.uid));
        match volume.zip(spec).ok_or("not bound")? {
            _ if claims::is_block(claim) => Err("a block volume"),
            _ if claims::is_ephemeral(claim) => Err(EPHEMERAL),
            (volume, _) if claims::is_built_in(volume) => Ok(Local { claim, volume }),
            (_, spec) if spec.csi.is_some() => Err("a CSI volume"),
            (_, spec) if spec.nfs.is_some() => Err("an NFS volume"),
            _ => Err("not a built-in volume"),
        }
    }

    pub fn node(self) -> &'a str {
        annotation(&self.volume.metadata, LOCAL_NODE)
    }
}

/// A claim's namespace, name and UID.
pub fn identity(claim: &PersistentVolumeClaim) -> (&str, &str, &str) {
    let meta = &claim.metadata;
    [&meta.namespace, &meta.name, &meta.uid].map(|part| part.as_deref().unwrap_or_default()).into()
}

/// Admission rejects an unknown mode. One from before an upgrade gets the safe default.
pub fn mode(claim: &PersistentVolumeClaim) -> Mode {
    Mode::parse(annotation(&claim.metadata, MODE)).unwrap_or(Mode::Paused)
}

pub fn status(claim: &PersistentVolumeClaim) -> Status {
    Status::parse(annotation(&claim.metadata, STATUS), identity(claim).2)
}

pub fn standby_status(claim: &PersistentVolumeClaim) -> Option<standby::Status> {
    standby::Status::parse(annotation(&claim.metadata, standby::STATUS), identity(claim).2)
}

pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| claims::claim_name(&pod.metadata, volume))
}

/// What a node can still allocate to volumes, if it reports that.
pub fn free_bytes(node: &Node) -> Option<u64> {
    annotation(&node.metadata, LOCAL_FREE).parse().ok()
}

pub fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

async fn by_name<K>(api: Api<K>) -> Result<BTreeMap<String, Arc<K>>>
where
    K: kube::Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    Ok(api
        .list(&ListParams::default())
        .await?
        .into_iter()
        .map(|one| (one.name_any(), Arc::new(one)))
        .collect())
}

fn cached_by_name<K: Cached + ResourceExt>(caches: &Caches) -> BTreeMap<String, Arc<K>> {
    caches.store::<K>().list().into_iter().map(|one| (one.name_any(), one)).collect()
}

impl Inventory {
    /// From the leader's caches, with only the pods that use claims.
    pub fn cached(caches: &Caches, namespace: &str) -> Self {
        let claims = caches.store::<PersistentVolumeClaim>().in_namespace(namespace);
        let (pods, volumes) =
            (caches.store::<rkube_runtime::Pod>(), caches.store::<PersistentVolume>());
        let pods = claims.iter().flat_map(|claim| {
            pods.by_index(Index::Claim, &ObjectKey::of(&claim.metadata).to_string())
        });
        let pods = pods.filter(|pod| !is_finished(pod.status.as_ref()));
        let pods = BTreeMap::from_iter(pods.map(|pod| (pod.metadata.name.clone(), pod)));
        let volumes =
            claims.iter().filter_map(|claim| volumes.named("", claims::volume_name(claim)));
        Inventory {
            namespace: namespace.into(),
            volumes: volumes.map(|volume| (volume.name_any(), volume)).collect(),
            claims: claims.into_iter().map(Arc::unwrap_or_clone).collect(),
            pods: pods.into_values().map(|pod| Arc::unwrap_or_clone(pod).into()).collect(),
            nodes: cached_by_name(caches),
            classes: cached_by_name(caches),
        }
    }

    pub async fn read(cluster: &Cluster, namespace: &str) -> Result<Self> {
        let (client, all) = (|| cluster.client.clone(), &ListParams::default());
        let (claims, pods): (_, Api<Pod>) = match namespace {
            "" => (Api::all(client()), Api::all(client())),
            _ => (cluster.claims(namespace), Api::namespaced(client(), namespace)),
        };
        Ok(Inventory {
            namespace: namespace.into(),
            claims: claims.list(all).await?.items,
            volumes: by_name(cluster.volumes()).await?,
            pods: pods
                .list(all)
                .await?
                .into_iter()
                .filter(|pod| !is_finished(pod.status.as_ref()))
                .collect(),
            nodes: by_name(Api::all(client())).await?,
            classes: by_name(Api::all(client())).await?,
        })
    }

    pub fn claim(&self, name: &str) -> Result<&PersistentVolumeClaim> {
        let found = self.claims.iter().find(|claim| claim.name_any() == name);
        found.with_context(|| {
            format!(
                "there is no claim {name} in the namespace {}; `rkubectl volume list -A` shows all",
                self.namespace
            )
        })
    }

    pub fn classify<'a>(
        &'a self,
        claim: &'a PersistentVolumeClaim,
    ) -> Result<Local<'a>, &'static str> {
        Local::of(claim, self.volumes.get(claims::volume_name(claim)).map(Arc::as_ref))
    }

    pub fn local(&self, name: &str) -> Result<Local<'_>> {
        self.classify(self.claim(name)?).or_else(|what| bail!("claim {name} is {what}"))
    }

    pub fn class(&self, claim: &PersistentVolumeClaim) -> Result<&StorageClass> {
        let name = claims::class_of_claim(claim).unwrap_or_default();
        claims::find_class(name, |name| self.classes.get(name).map(Arc::as_ref))
            .with_context(|| format!("the StorageClass {name:?} does not exist"))
    }

    pub fn is_ready(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| is_ready(node))
    }

    /// Whether a node does not exist or has stopped reporting.
    pub fn is_silent(&self, node: &str) -> bool {
        self.nodes.get(node).is_none_or(|node| {
            let mut all = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            all.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
        })
    }

    /// Whether a claim's class or volume has standby copies.
    pub fn is_replicated(&self, claim: &PersistentVolumeClaim) -> bool {
        self.class(claim).ok().and_then(Policy::of).is_some()
            || self.classify(claim).is_ok_and(|local| Record::of(local.volume).is_some())
    }

    pub fn users<'a>(&'a self, claims: &BTreeSet<String>) -> Vec<&'a Pod> {
        self.pods.iter().filter(|pod| claims_of(pod).any(|name| claims.contains(&name))).collect()
    }

    /// A claim, and the built-in volumes that pods tie to its node, directly or through others.
    pub fn tied(&self, claim: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::from([claim.to_owned()]);
        loop {
            let before = names.len();
            names.extend(
                self.users(&names)
                    .into_iter()
                    .flat_map(claims_of)
                    .filter(|name| self.local(name).is_ok()),
            );
            if names.len() == before {
                return names;
            }
        }
    }

    /// The volumes of [`Self::tied`] that are on this one's node.
    pub fn group(&self, own: Local) -> Vec<Local<'_>> {
        let tied = self.tied(&own.claim.name_any()).into_iter();
        tied.filter_map(|name| self.local(&name).ok())
            .filter(|other| other.node() == own.node())
            .collect()
    }

    /// Why the pods that use some claims could not follow them to a node.
    pub fn obstacle(&self, claims: &BTreeSet<String>, name: &str) -> Option<String> {
        let Some(node) = self.nodes.get(name) else {
            return Some(format!("node {name} does not exist"));
        };
        let spec = node.spec.clone().unwrap_or_default();
        if !is_ready(node) || spec.unschedulable == Some(true) {
            return Some(format!("node {name} is cordoned or not ready"));
        }
        let needs_btrfs =
            |claim: &String| self.claim(claim).is_ok_and(|own| self.is_replicated(own));
        if !node.labels().contains_key(NODE_LABEL) && claims.iter().any(needs_btrfs) {
            return Some(format!("node {name} has no btrfs; run `rkube doctor` there"));
        }
        let taints =
            || spec.taints.iter().flatten().filter(|taint| taint.effect != "PreferNoSchedule");
        let stays_away = |claim: &String| {
            let claim = self
                .claim(claim)
                .ok()
                .filter(|claim| !matches!(self.classify(claim), Ok(_) | Err(EPHEMERAL)));
            let volume = claim.and_then(|claim| self.volumes.get(claims::volume_name(claim)));
            volume.is_some_and(|volume| !claims::reaches(volume, name, node.labels()))
        };
        self.users(claims).into_iter().find_map(|pod| {
            let own = pod.spec.as_ref()?;
            let why = if !rkube_api::affinity::selects_node(own, name, node.labels()) {
                "its node selector or affinity".into()
            } else if let Some(taint) = taints()
                .find(|taint| !own.tolerations.iter().flatten().any(|one| tolerates(one, taint)))
            {
                format!("the taint {}", taint.key)
            } else {
                format!("claim {}, which cannot move", claims_of(pod).find(stays_away)?)
            };
            Some(format!("pod {} cannot run on node {name} because of {why}", pod.name_any()))
        })
    }

    /// A node for a claim: that of the volumes that belong with it, or else the one with the most free space.
    pub fn choose_node(&self, claim: &PersistentVolumeClaim, except: Option<&str>) -> Result<&str> {
        let (tied, group) = (self.tied(&claim.name_any()), claim.labels().get(VOLUME_GROUP));
        let rank = |name: &str, node: &Node| {
            let there = self
                .claims
                .iter()
                .filter(|other| self.classify(other).is_ok_and(|other| other.node() == name));
            let kinship = there.map(|other| {
                (
                    tied.contains(&other.name_any()),
                    group.is_some() && other.labels().get(VOLUME_GROUP) == group,
                )
            });
            (kinship.max().unwrap_or_default(), free_bytes(node))
        };
        let mut nodes =
            Vec::from_iter(self.nodes.iter().filter(|(name, _)| Some(name.as_str()) != except));
        nodes.sort_by_cached_key(|(name, node)| Reverse(rank(name, node)));
        let mut obstacles = vec!["no node can take the volume".to_owned()];
        for (name, _) in nodes {
            let Some(obstacle) = self.obstacle(&tied, name) else { return Ok(name) };
            obstacles.push(obstacle);
        }
        bail!(obstacles[..obstacles.len().min(4)].join("; "))
    }
}
