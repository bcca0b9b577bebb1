//! The scheduler's view of claims and volumes, including the volumes it has assumed.
//!
//! An assumed pod is promised volumes on its node: existing ones, or ones to be provisioned. A promised volume is
//! reserved until the pod is bound or rescheduled. Meanwhile the choice is written to the API server ([`progress`]), so
//! the next leader finds it in the objects.

pub(crate) mod feed;
pub(crate) mod needs;
pub(crate) mod progress;
pub mod reason;

use crate::node::NodeState;
use crate::pod::PodInfo;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use rkube_api::affinity::NodeTerm;
use rkube_api::claims::{
    LOCAL_PROVISIONER, SELECTED_NODE, class_of_claim, find_class, is_enough, refers_to, requested,
    volume_name,
};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::object::typed::annotation;
use rkube_runtime::ObjectKey;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// All storage state that the scheduler tracks.
#[derive(Clone, Debug, Default)]
pub struct Volumes {
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    /// Unbound claims with a `selected-node` annotation.
    provisioning: BTreeSet<ObjectKey>,
    volumes: HashMap<Arc<str>, Arc<Volume>>,
    /// Volumes by their `claimRef`. Unclaimed volumes are under `None`.
    by_claim: HashMap<Option<ObjectKey>, BTreeSet<Arc<str>>>,
    classes: HashMap<String, Arc<StorageClass>>,
    csi_nodes: HashMap<String, Arc<CSINode>>,
    drivers: HashMap<String, Arc<CSIDriver>>,
    capacities: HashMap<ObjectKey, Arc<CSIStorageCapacity>>,
    /// The scheduled pods that use each claim.
    users: HashMap<Arc<ObjectKey>, Vec<Arc<PodInfo>>>,
    /// The volume choices of assumed pods, by pod UID.
    choices: HashMap<Arc<str>, Vec<Choice>>,
    /// The same choices by claim, which several pods may share.
    promised: HashMap<Arc<ObjectKey>, Promise>,
    /// The claim to which each volume is promised.
    taken: HashMap<Arc<str>, Arc<ObjectKey>>,
}

/// A volume with its node affinity, parsed once because it is matched against thousands of nodes.
#[derive(Debug)]
pub struct Volume {
    pub name: Arc<str>,
    pub object: Arc<PersistentVolume>,
    terms: Option<Vec<NodeTerm>>,
}

/// The volume chosen for a pod's claim on the pod's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub claim: Arc<ObjectKey>,
    /// The claim's UID, which distinguishes it from an earlier claim of the same name.
    pub uid: Arc<str>,
    /// An existing volume, or `None` if one is to be provisioned.
    pub volume: Option<Arc<str>>,
}

#[derive(Clone, Debug)]
struct Promise {
    node: Arc<str>,
    volume: Option<Arc<str>>,
    /// The number of assumed pods that rely on this promise.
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

    /// Whether the volume's node affinity matches the node.
    pub fn reaches(&self, node: &NodeState) -> bool {
        let matches = |term: &NodeTerm| term.matches(&node.name, &node.labels);
        self.terms.as_ref().is_none_or(|terms| terms.iter().any(matches))
    }

    /// The volume's `claimRef`.
    pub fn claim(&self) -> Option<&ObjectReference> {
        self.object.spec.as_ref()?.claim_ref.as_ref()
    }

    fn claim_key(&self) -> Option<ObjectKey> {
        let claim = self.claim()?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Some(ObjectKey::new(text(&claim.namespace), text(&claim.name)))
    }
}

/// Objects from the API server.
impl Volumes {
    /// Sets a claim. `None` removes it.
    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<PersistentVolumeClaim>>) {
        let is_provisioning = |claim: &Arc<PersistentVolumeClaim>| {
            volume_name(claim).is_empty() && !annotation(&claim.metadata, SELECTED_NODE).is_empty()
        };
        if claim.as_ref().is_some_and(is_provisioning) {
            self.provisioning.insert(key.clone())
        } else {
            self.provisioning.remove(key)
        };
        set(&mut self.claims, key.clone(), claim);
    }

    /// Sets a volume. `None` removes it.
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

    /// Sets a StorageClass. `None` removes it.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        set(&mut self.classes, name.into(), class);
    }

    /// Sets a CSINode. `None` removes it.
    pub fn set_csi_node(&mut self, name: &str, node: Option<Arc<CSINode>>) {
        set(&mut self.csi_nodes, name.into(), node);
    }

    /// Sets a CSIDriver. `None` removes it.
    pub fn set_driver(&mut self, name: &str, driver: Option<Arc<CSIDriver>>) {
        set(&mut self.drivers, name.into(), driver);
    }

    /// Sets a CSIStorageCapacity. `None` removes it.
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

    /// The claim's StorageClass, if it names one that exists.
    pub fn class(&self, claim: &PersistentVolumeClaim) -> Option<&Arc<StorageClass>> {
        find_class(class_of_claim(claim)?, |name| self.classes.get(name))
    }

    /// The CSINode of a node.
    pub fn csi_node(&self, name: &str) -> Option<&Arc<CSINode>> {
        self.csi_nodes.get(name)
    }

    /// Whether the driver publishes CSIStorageCapacity objects.
    fn reports_capacity(&self, driver: &str) -> bool {
        let spec = self.drivers.get(driver).map(|driver| &driver.spec);
        spec.and_then(|spec| spec.storage_capacity).unwrap_or(false)
    }

    /// The CSI driver and handle of a claim's volume. For a volume that is not provisioned yet, the claim's UID stands
    /// in for the handle.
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

/// Volumes that pods use or were promised.
impl Volumes {
    /// Records the claims of a pod that was added to a node.
    pub(crate) fn add_pod(&mut self, pod: &Arc<PodInfo>) {
        for claim in &pod.claims {
            self.users.entry(claim.key.clone()).or_default().push(pod.clone());
        }
    }

    /// Removes a pod and releases the volumes promised to it.
    pub(crate) fn remove_pod(&mut self, pod: &PodInfo) {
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

    /// The scheduled pods that use the claim.
    pub fn users(&self, claim: &ObjectKey) -> &[Arc<PodInfo>] {
        self.users.get(claim).map_or(&[], Vec::as_slice)
    }

    /// Reserves the chosen volumes for a pod that is assumed on the node.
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

    /// The volume choices of an assumed pod.
    pub fn promised(&self, uid: &str) -> &[Choice] {
        self.choices.get(uid).map_or(&[], Vec::as_slice)
    }

    /// The node on which a claim's volume is being provisioned, or is about to be.
    fn node_of(&self, key: &ObjectKey) -> Option<&str> {
        let promised = self.promised.get(key).filter(|promise| promise.volume.is_none());
        let selected = || self.claims.get(key).map(|c| annotation(&c.metadata, SELECTED_NODE));
        promised.map(|promise| &*promise.node).or_else(selected).filter(|node| !node.is_empty())
    }

    /// The node with most volumes of an unbound claim's [`VOLUME_GROUP`].
    pub(crate) fn node_of_group(&self, key: &ObjectKey) -> Option<&str> {
        fn group(claim: &PersistentVolumeClaim) -> Option<&String> {
            claim.metadata.labels.as_ref()?.get(VOLUME_GROUP)
        }
        let own = group(self.claims.get(key).filter(|claim| volume_name(claim).is_empty())?)?;
        let mut counts = BTreeMap::<&str, usize>::new();
        for (other, claim) in &self.claims {
            if other.namespace == key.namespace
                && group(claim) == Some(own)
                && let Some(node) = self.node_of(other)
            {
                *counts.entry(node).or_default() += 1;
            }
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(node, _)| node)
    }

    /// The volume that is already pre-bound or promised to the claim.
    fn prebound_volume(
        &self,
        key: &ObjectKey,
        claim: &PersistentVolumeClaim,
    ) -> Option<&Arc<Volume>> {
        let promised = self.promised.get(key).and_then(|promise| promise.volume.as_ref());
        let named = self.by_claim.get(&Some(key.clone())).into_iter().flatten();
        let good = |volume: &&Arc<Volume>| {
            volume.claim().is_some_and(|reference| refers_to(reference, claim))
                && is_enough(&volume.object, claim)
        };
        let named = named.filter_map(|name| self.volumes.get(name)).find(good);
        named.or_else(|| self.volumes.get(promised?))
    }

    /// The volumes that are neither claimed nor promised.
    fn free(&self) -> impl Iterator<Item = &Arc<Volume>> {
        let names = self.by_claim.get(&None).into_iter().flatten();
        names
            .filter(|name| !self.taken.contains_key(*name))
            .filter_map(|name| self.volumes.get(name))
    }

    /// Bytes of local volumes that are about to be provisioned, per node. A claim counts until it is bound, and by then
    /// its node reports the reduced capacity. In the short gap between the two, the node may be overcommitted; it then
    /// rejects the claim and the pod is rescheduled.
    fn pending_bytes(&self) -> HashMap<Arc<str>, i64> {
        let mut pending: HashMap<Arc<str>, i64> = HashMap::new();
        let promised = self.promised.keys().map(|key| &**key);
        let all = self
            .provisioning
            .iter()
            .chain(promised.filter(|key| !self.provisioning.contains(*key)));
        for key in all {
            let Some(claim) = self.claims.get(key).filter(|c| volume_name(c).is_empty()) else {
                continue;
            };
            let is_local = self.class(claim).is_some_and(|c| c.provisioner == LOCAL_PROVISIONER);
            if is_local && let Some(node) = self.node_of(key) {
                *pending.entry(node.into()).or_default() += size(claim);
            }
        }
        pending
    }
}

/// The claim's storage request in bytes.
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
