//! Claims and volumes as the scheduler sees them, and what it has promised of them.
//!
//! A pod that is given a node is promised volumes there: some exist, others are to be made. Nobody else gets
//! what is promised, until the pod is bound or gives its node back. Meanwhile the API server learns of it
//! ([`progress`]), so a scheduler that comes next finds the same by looking.

pub(crate) mod feed;
pub(crate) mod needs;
pub(crate) mod progress;
pub mod refusal;

use crate::node::NodeState;
use crate::pod::PodInfo;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use rkube_api::affinity::NodeTerm;
use rkube_api::claims::{
    LOCAL_PROVISIONER, SELECTED_NODE, annotation, class_of_claim, find_class, is_enough, refers_to,
    requested, volume_name,
};
use rkube_runtime::ObjectKey;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// All that is known of volumes.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    /// Claims that name the node where their volume is to be made.
    asking: BTreeSet<ObjectKey>,
    volumes: HashMap<Arc<str>, Arc<Volume>>,
    /// The volumes that refer to each claim; those of nobody under None.
    by_claim: HashMap<Option<ObjectKey>, BTreeSet<Arc<str>>>,
    classes: HashMap<String, Arc<StorageClass>>,
    csi_nodes: HashMap<String, Arc<CSINode>>,
    drivers: HashMap<String, Arc<CSIDriver>>,
    capacities: HashMap<ObjectKey, Arc<CSIStorageCapacity>>,
    /// The pods on nodes that use each claim.
    users: HashMap<Arc<ObjectKey>, Vec<Arc<PodInfo>>>,
    /// What pods on their way were promised, by their uids.
    choices: HashMap<Arc<str>, Vec<Choice>>,
    /// The same by claims, which several pods may share.
    promised: HashMap<Arc<ObjectKey>, Promise>,
    /// The claims to which volumes are promised.
    taken: HashMap<Arc<str>, Arc<ObjectKey>>,
}

/// A volume with its node affinity, which is read once since thousands of nodes are held against it.
#[derive(Debug)]
pub struct Volume {
    /// Its name.
    pub name: Arc<str>,
    /// The object.
    pub object: Arc<PersistentVolume>,
    terms: Option<Vec<NodeTerm>>,
}

/// What a claim of a pod gets on the pod's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The claim.
    pub claim: Arc<ObjectKey>,
    /// What tells it from an earlier claim of that name.
    pub uid: Arc<str>,
    /// A volume that is there. None if one is to be made.
    pub volume: Option<Arc<str>>,
}

#[derive(Clone, Debug)]
struct Promise {
    node: Arc<str>,
    volume: Option<Arc<str>>,
    /// How many pods on their way count on it.
    pods: usize,
}

impl Volume {
    fn of(name: &str, object: Arc<PersistentVolume>) -> Self {
        let affinity = object.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
        let required = affinity.and_then(|affinity| affinity.required.as_ref());
        let terms = required
            .map(|all| all.node_selector_terms.iter().filter_map(NodeTerm::of).collect::<Vec<_>>());
        Volume { name: name.into(), object, terms }
    }

    /// Whether it can be used on the node.
    pub fn reaches(&self, node: &NodeState) -> bool {
        let matches = |term: &NodeTerm| term.matches(&node.name, &node.labels);
        self.terms.as_ref().is_none_or(|terms| terms.iter().any(matches))
    }

    /// The claim that it is for.
    pub fn claim(&self) -> Option<&ObjectReference> {
        self.object.spec.as_ref()?.claim_ref.as_ref()
    }

    fn claim_key(&self) -> Option<ObjectKey> {
        let claim = self.claim()?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Some(ObjectKey::new(text(&claim.namespace), text(&claim.name)))
    }
}

/// What the API server says.
impl Volumes {
    /// A claim as it is; None if it is gone.
    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<PersistentVolumeClaim>>) {
        let asks = |claim: &Arc<PersistentVolumeClaim>| {
            volume_name(claim).is_empty() && !annotation(&claim.metadata, SELECTED_NODE).is_empty()
        };
        match claim.as_ref().is_some_and(asks) {
            true => self.asking.insert(key.clone()),
            false => self.asking.remove(key),
        };
        set(&mut self.claims, key.clone(), claim);
    }

    /// A volume as it is; None if it is gone.
    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) {
        if let Some(old) = self.volumes.remove(name) {
            let claim = old.claim_key();
            if let Some(names) = self.by_claim.get_mut(&claim) {
                names.remove(name);
                if names.is_empty() {
                    self.by_claim.remove(&claim);
                }
            }
        }
        let Some(volume) = volume.map(|volume| Volume::of(name, volume)) else { return };
        self.by_claim.entry(volume.claim_key()).or_default().insert(volume.name.clone());
        self.volumes.insert(volume.name.clone(), volume.into());
    }

    /// A class as it is; None if it is gone.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        set(&mut self.classes, name.into(), class);
    }

    /// What the drivers of a node say; None if they say nothing any more.
    pub fn set_csi_node(&mut self, name: &str, node: Option<Arc<CSINode>>) {
        set(&mut self.csi_nodes, name.into(), node);
    }

    /// A driver as it is; None if it is gone.
    pub fn set_driver(&mut self, name: &str, driver: Option<Arc<CSIDriver>>) {
        set(&mut self.drivers, name.into(), driver);
    }

    /// Room that a driver tells of; None if it does so no more.
    pub fn set_capacity(&mut self, key: &ObjectKey, capacity: Option<Arc<CSIStorageCapacity>>) {
        set(&mut self.capacities, key.clone(), capacity);
    }

    /// A claim by its key.
    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(key)
    }

    /// A volume by its name.
    pub fn volume(&self, name: &str) -> Option<&Arc<Volume>> {
        self.volumes.get(name)
    }

    /// The class of a claim, if it names one that is there.
    pub fn class(&self, claim: &PersistentVolumeClaim) -> Option<&Arc<StorageClass>> {
        find_class(class_of_claim(claim)?, |name| self.classes.get(name))
    }

    /// What the drivers of a node say.
    pub fn csi_node(&self, name: &str) -> Option<&Arc<CSINode>> {
        self.csi_nodes.get(name)
    }

    /// Whether a driver tells how much room it has.
    fn tells_room(&self, driver: &str) -> bool {
        let spec = self.drivers.get(driver).map(|driver| &driver.spec);
        spec.and_then(|spec| spec.storage_capacity).unwrap_or(false)
    }

    /// The driver of a claim's volume and what tells that volume from the driver's others. A volume that is
    /// still to be made counts as one of its own.
    pub fn attachment(&self, claim: &ObjectKey) -> Option<(&str, &str)> {
        let object = self.claims.get(claim)?;
        match volume_name(object) {
            "" => Some((&self.class(object)?.provisioner, object.metadata.uid.as_deref()?)),
            name => {
                let csi = self.volumes.get(name)?.object.spec.as_ref()?.csi.as_ref()?;
                Some((&csi.driver, &csi.volume_handle))
            }
        }
    }
}

/// What pods have and were promised.
impl Volumes {
    /// A pod is on a node.
    pub(crate) fn pod_came(&mut self, pod: &Arc<PodInfo>) {
        for claim in &pod.claims {
            self.users.entry(claim.key.clone()).or_default().push(pod.clone());
        }
    }

    /// It is no more, and what was promised to it is free.
    pub(crate) fn pod_left(&mut self, pod: &PodInfo) {
        for claim in &pod.claims {
            if let Some(users) = self.users.get_mut(&claim.key) {
                users.retain(|user| user.uid != pod.uid);
                if users.is_empty() {
                    self.users.remove(&claim.key);
                }
            }
        }
        for choice in self.choices.remove(&pod.uid).into_iter().flatten() {
            let Some(promise) = self.promised.get_mut(&choice.claim) else { continue };
            promise.pods -= 1;
            if promise.pods == 0 {
                self.promised.remove(&choice.claim);
                choice.volume.iter().for_each(|volume| drop(self.taken.remove(volume)));
            }
        }
    }

    /// The pods on nodes that use the claim.
    pub fn users(&self, claim: &ObjectKey) -> &[Arc<PodInfo>] {
        self.users.get(claim).map_or(&[], Vec::as_slice)
    }

    /// The pod, which is on its way to the node, gets these.
    pub(crate) fn promise(&mut self, pod: &PodInfo, node: &Arc<str>, choices: Vec<Choice>) {
        for choice in &choices {
            let promise = self.promised.entry(choice.claim.clone());
            let volume = choice.volume.clone();
            promise.or_insert(Promise { node: node.clone(), volume, pods: 0 }).pods += 1;
            if let Some(volume) = &choice.volume {
                self.taken.insert(volume.clone(), choice.claim.clone());
            }
        }
        self.choices.insert(pod.uid.clone(), choices);
    }

    /// What a pod on its way was promised.
    pub fn promised(&self, uid: &str) -> &[Choice] {
        self.choices.get(uid).map_or(&[], Vec::as_slice)
    }

    /// The node where a claim's volume is being made, or is about to.
    fn node_of(&self, key: &ObjectKey) -> Option<&str> {
        let promised = self.promised.get(key).filter(|promise| promise.volume.is_none());
        let asked = || self.claims.get(key).map(|c| annotation(&c.metadata, SELECTED_NODE));
        promised.map(|promise| &*promise.node).or_else(asked).filter(|node| !node.is_empty())
    }

    /// The volume that is meant for a claim already.
    fn meant_for(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) -> Option<&Arc<Volume>> {
        let promised = self.promised.get(key).and_then(|promise| promise.volume.as_ref());
        let named = self.by_claim.get(&Some(key.clone())).into_iter().flatten();
        let good = |volume: &&Arc<Volume>| {
            volume.claim().is_some_and(|reference| refers_to(reference, claim))
                && is_enough(&volume.object, claim)
        };
        let named = named.filter_map(|name| self.volumes.get(name)).find(good);
        named.or_else(|| self.volumes.get(promised?))
    }

    /// The volumes that are nobody's and promised to nobody.
    fn free(&self) -> impl Iterator<Item = &Arc<Volume>> {
        let names = self.by_claim.get(&None).into_iter().flatten();
        names
            .filter(|name| !self.taken.contains_key(*name))
            .filter_map(|name| self.volumes.get(name))
    }

    /// How much the volumes take that nodes are about to make in their folders. One counts until it is bound.
    /// By then its node says so itself, but for a moment, in which too much may be asked: the node refuses
    /// that, and the pod is decided anew.
    fn asked(&self) -> HashMap<Arc<str>, i64> {
        let mut asked: HashMap<Arc<str>, i64> = HashMap::new();
        let promised = self.promised.keys().map(|key| &**key);
        let all = self.asking.iter().chain(promised.filter(|key| !self.asking.contains(*key)));
        for key in all {
            let Some(claim) = self.claims.get(key).filter(|c| volume_name(c).is_empty()) else {
                continue;
            };
            let is_local = self.class(claim).is_some_and(|c| c.provisioner == LOCAL_PROVISIONER);
            let Some(node) = self.node_of(key).filter(|_| is_local) else { continue };
            *asked.entry(node.into()).or_default() += size(claim);
        }
        asked
    }
}

/// What a claim asks for, in bytes.
pub(crate) fn size(claim: &PersistentVolumeClaim) -> i64 {
    requested(claim).map_or(0, |size| size.value())
}

fn set<K: std::hash::Hash + Eq, V>(map: &mut HashMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

#[cfg(test)]
pub(crate) mod tests;
