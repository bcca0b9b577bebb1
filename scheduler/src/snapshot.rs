//! The scheduler's view of the nodes and their pods, updated incrementally.
//!
//! A pod is placed (bound according to the API server) or assumed (scheduled, but its binding is not yet confirmed).
//! Invariants: a node's sums cover exactly the pods on it; a UID is on at most one node; pods on a node without a Node
//! object are counted, but that node accepts no more pods; a failed binding never removes a placed pod.
//!
//! A nominated pod is on no node: it waits for its victims to terminate, and its resources are reserved.

use crate::budget::Budget;
use crate::count_cache::{CountCache, DomainCounts, Query};
use crate::devices::Devices;
use crate::existing_terms::ExistingTerms;
use crate::images::Images;
use crate::node::NodeState;
use crate::pod::{Labels, Namespaces, PodInfo};
use crate::replicas::Replicas;
use crate::resources::Resources;
use crate::topology::Topology;
use crate::volumes::{Choice, Volumes};
use k8s_openapi::api::core::v1::Node;
use rkube_api::claims::LOCAL_FREE;
use rkube_api::object::typed::annotation;
use rkube_runtime::ObjectKey;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// All nodes and the pods on them.
#[derive(Debug, Default)]
pub struct Snapshot {
    nodes: Vec<NodeState>,
    by_name: BTreeMap<Arc<str>, usize>,
    pods: HashMap<Arc<str>, Placed>,
    namespaces: Namespaces,
    budgets: HashMap<ObjectKey, Budget>,
    images: Images,
    volumes: Arc<Volumes>,
    devices: Arc<Devices>,
    /// How many pods have each priority.
    priorities: BTreeMap<i32, usize>,
    /// The node of each nominated pod.
    nominations: HashMap<Arc<str>, Arc<str>>,
    pub(crate) count_cache: CountCache,
    existing_terms: ExistingTerms,
    replicas: Replicas,
    /// Incremented whenever a disruption budget changes.
    pub(crate) budget_changes: u64,
    known: usize,
    /// The ID of the most recently added node.
    last_id: u64,
    /// The version of the most recently changed node.
    version: u64,
    /// Where the next search starts, so that all nodes are considered in turn.
    pub(crate) next: usize,
}

#[derive(Debug)]
struct Placed {
    node: Arc<str>,
    assumed: bool,
    pod: Arc<PodInfo>,
}

impl Snapshot {
    /// Adds or updates a node. Returns true if the change affects scheduling.
    pub fn set_node(&mut self, node: &Node) -> bool {
        let i = self.node_index(node.metadata.name.as_deref().unwrap_or_default());
        let spec = node.spec.as_ref();
        let allocatable = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
        let labels = node.metadata.labels.clone().unwrap_or_default();
        let taints = spec.and_then(|s| s.taints.clone()).unwrap_or_default();
        let unschedulable = spec.and_then(|s| s.unschedulable).unwrap_or(false);
        let max_pods = allocatable
            .and_then(|a| a.get("pods"))
            .and_then(|pods| rkube_api::quantity::Quantity::parse(&pods.0).ok())
            .map_or(0, |pods| pods.value());
        let allocatable = allocatable.map(Resources::of).unwrap_or_default();
        let state = &self.nodes[i];
        let new = !state.known;
        let recount = new || *state.labels != labels || *state.taints != *taints;
        let same = !recount
            && state.unschedulable == unschedulable
            && state.max_pods == max_pods
            && state.allocatable == allocatable;
        if same {
            return false;
        }
        if recount {
            self.count_node(i, -1);
        }
        let state = &mut self.nodes[i];
        state.known = true;
        state.unschedulable = unschedulable;
        state.topology = Topology::of(&labels);
        state.labels = labels.into();
        state.taints = taints.into();
        state.max_pods = max_pods;
        state.allocatable = allocatable;
        if recount {
            self.count_node(i, 1);
        }
        self.touch(i);
        self.known += usize::from(new);
        true
    }

    /// Updates the images of a known node. Images affect only scores, so no pod is requeued.
    pub fn set_images(&mut self, node: &Node) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let Some(&i) = self.by_name.get(name) else { return };
        let now = node.status.as_ref().and_then(|s| s.images.as_deref()).unwrap_or_default();
        self.nodes[i].images = self.images.replace(&self.nodes[i].images, now);
    }

    /// Updates a known node's free capacity for local volumes. Returns true if it grew.
    pub fn set_volume_capacity(&mut self, node: &Node) -> bool {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let Some(&i) = self.by_name.get(name) else { return false };
        let now = annotation(&node.metadata, LOCAL_FREE).parse().ok();
        let before = std::mem::replace(&mut self.nodes[i].volume_capacity, now);
        now > before
    }

    /// Claims and volumes.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// A handle to keep while nodes are filtered. The volumes are copied on write while shared.
    pub(crate) fn shared_volumes(&self) -> Arc<Volumes> {
        self.volumes.clone()
    }

    pub fn volumes_mut(&mut self) -> &mut Volumes {
        Arc::make_mut(&mut self.volumes)
    }

    /// ResourceClaims and devices. They are copied on write while shared.
    pub fn devices(&self) -> &Arc<Devices> {
        &self.devices
    }

    pub fn devices_mut(&mut self) -> &mut Devices {
        Arc::make_mut(&mut self.devices)
    }

    /// The images of all nodes.
    pub fn images(&self) -> &Images {
        &self.images
    }

    /// Handles the deletion of a Node object. Its pods stay until they are deleted too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(&i) = self.by_name.get(name) else { return };
        self.known -= usize::from(self.nodes[i].known);
        self.count_node(i, -1);
        self.nodes[i].known = false;
        self.nodes[i].volume_capacity = None;
        self.nodes[i].images = self.images.replace(&self.nodes[i].images, &[]);
        self.count_node(i, 1);
        for pod in std::mem::take(&mut self.nodes[i].nominated) {
            self.nominations.remove(&pod.uid);
        }
        self.drop_if_unused(i);
    }

    /// Records a pod that the API server reports as bound to the node.
    pub fn place(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.put(pod, node, false);
    }

    /// Records a pod as assumed on the node until its binding is confirmed.
    pub fn assume(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.put(pod, node, true);
    }

    /// Reserves the chosen volumes for an assumed pod.
    pub(crate) fn promise(&mut self, pod: &PodInfo, choices: Vec<Choice>) {
        let Some(node) = self.assumed_on(&pod.uid).cloned() else { return };
        self.volumes_mut().promise(pod, &node, choices);
    }

    /// Removes a pod that was deleted or has terminated. Returns whether it was present.
    pub fn remove_pod(&mut self, uid: &str) -> bool {
        self.withdraw(uid);
        let Some(placed) = self.pods.remove(uid) else { return false };
        if !placed.pod.claims.is_empty() {
            self.volumes_mut().remove_pod(&placed.pod);
        }
        if let Some(count) = self.priorities.get_mut(&placed.pod.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&placed.pod.priority);
            }
        }
        if let Some(&i) = self.by_name.get(&placed.node) {
            self.nodes[i].remove(&placed.pod);
            self.count_pod(i, &placed.pod, -1);
            self.drop_if_unused(i);
        }
        true
    }

    /// The node on which the pod is assumed. `None` if the pod is placed or unknown.
    pub fn assumed_on(&self, uid: &str) -> Option<&Arc<str>> {
        self.pods.get(uid).filter(|p| p.assumed).map(|p| &p.node)
    }

    /// Removes an assumed pod whose binding was rejected. Returns whether it was still assumed.
    pub fn forget(&mut self, uid: &str) -> bool {
        self.assumed_on(uid).is_some() && self.remove_pod(uid)
    }

    /// Nominates the pod to the node, which reserves its resources against pods of equal or lower priority. Returns
    /// false if there is no such node.
    pub fn nominate(&mut self, pod: &Arc<PodInfo>, node: &str) -> bool {
        self.withdraw(&pod.uid);
        let Some(&i) = self.by_name.get(node).filter(|&&i| self.nodes[i].known) else {
            return false;
        };
        self.nominations.insert(pod.uid.clone(), self.nodes[i].name.clone());
        self.nodes[i].nominated.push(pod.clone());
        self.touch(i);
        true
    }

    /// Clears the pod's nomination.
    pub fn withdraw(&mut self, uid: &str) {
        let Some(node) = self.nominations.remove(uid) else { return };
        let Some(&i) = self.by_name.get(&node) else { return };
        let nominated = &mut self.nodes[i].nominated;
        if let Some(at) = nominated.iter().position(|pod| *pod.uid == *uid) {
            nominated.swap_remove(at);
            self.touch(i);
        }
    }

    /// The pod's nominated node.
    pub fn nomination(&self, uid: &str) -> Option<&NodeState> {
        self.nominations.get(uid).and_then(|node| self.node(node))
    }

    /// The index of the pod's nominated node.
    pub(crate) fn nominated_index(&self, uid: &str) -> Option<usize> {
        self.nominations.get(uid).and_then(|node| self.by_name.get(node)).copied()
    }

    /// Sets whether a pod is terminating. It keeps its resources until it is gone.
    pub fn set_terminating(&mut self, uid: &str, terminating: bool) {
        let Some(placed) = self.pods.get_mut(uid) else { return };
        if placed.pod.terminating == terminating {
            return;
        }
        let pod = Arc::new(PodInfo { terminating, ..(*placed.pod).clone() });
        let old = std::mem::replace(&mut placed.pod, pod.clone());
        if let Some(&i) = self.by_name.get(&placed.node) {
            self.count_pod(i, &old, -1);
            self.count_pod(i, &pod, 1);
            self.nodes[i].pods.insert(pod.uid.clone(), pod);
        }
    }

    /// Whether any pod has a priority lower than `priority`.
    pub(crate) fn has_pods_below(&self, priority: i32) -> bool {
        self.priorities.first_key_value().is_some_and(|(lowest, _)| *lowest < priority)
    }

    /// Sets a disruption budget. `None` removes it.
    pub fn set_budget(&mut self, key: ObjectKey, budget: Option<Budget>) {
        match budget {
            Some(budget) => self.budgets.insert(key, budget),
            None => self.budgets.remove(&key),
        };
        self.budget_changes += 1;
    }

    /// All disruption budgets.
    pub(crate) fn budgets(&self) -> impl Iterator<Item = (&ObjectKey, &Budget)> {
        self.budgets.iter()
    }

    /// Sets the labels of a namespace. `None` removes it.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        if self.namespaces.get(name) == labels.as_ref() {
            return;
        }
        match labels {
            Some(labels) => self.namespaces.insert(name.into(), labels),
            None => self.namespaces.remove(name),
        };
        self.count_cache.namespace();
    }

    /// The labels of each namespace.
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// All nodes, including those known only from their pods.
    pub fn nodes(&self) -> &[NodeState] {
        &self.nodes
    }

    /// The names and indices of all nodes, sorted by name.
    pub(crate) fn by_name(&self) -> impl Iterator<Item = (&Arc<str>, usize)> {
        self.by_name.iter().map(|(name, i)| (name, *i))
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.by_name.get(name).map(|&i| &self.nodes[i])
    }

    /// The number of nodes that have a Node object.
    pub fn known(&self) -> usize {
        self.known
    }

    /// Whether the pod is placed or assumed.
    pub fn has_pod(&self, uid: &str) -> bool {
        self.pods.contains_key(uid)
    }

    /// Counts the pods that match the query in each topology domain.
    pub(crate) fn domain_counts(&self, query: Query) -> DomainCounts {
        self.count_cache.get(query, &self.nodes, &self.namespaces)
    }

    /// The affinity terms of the placed and assumed pods.
    pub(crate) fn existing_terms(&self) -> &ExistingTerms {
        &self.existing_terms
    }

    /// The number of pods of each controller on each node.
    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    fn put(&mut self, pod: Arc<PodInfo>, node: &str, assumed: bool) {
        self.remove_pod(&pod.uid);
        *self.priorities.entry(pod.priority).or_default() += 1;
        let i = self.node_index(node);
        self.nodes[i].add(&pod);
        self.count_pod(i, &pod, 1);
        if !pod.claims.is_empty() {
            self.volumes_mut().add_pod(&pod);
        }
        let node = self.nodes[i].name.clone();
        self.pods.insert(pod.uid.clone(), Placed { node, assumed, pod });
    }

    /// Bumps the node's version, which invalidates cached results for it.
    fn touch(&mut self, i: usize) {
        self.version += 1;
        self.nodes[i].version = self.version;
    }

    /// Updates all counters for a pod that was added (`by` is 1) or removed (-1).
    fn count_pod(&mut self, i: usize, pod: &PodInfo, by: i64) {
        self.touch(i);
        let node = &self.nodes[i];
        self.count_cache.pod(pod, node, by, &self.namespaces);
        self.existing_terms.pod(pod, node, by);
        self.replicas.pod(pod, node, by);
    }

    /// Updates the counters for a node with all its pods.
    fn count_node(&mut self, i: usize, by: i64) {
        self.touch(i);
        let node = &self.nodes[i];
        self.count_cache.node(node, by, &self.namespaces);
        node.pods.values().for_each(|pod| self.existing_terms.pod(pod, node, by));
    }

    fn node_index(&mut self, name: &str) -> usize {
        match self.by_name.get(name) {
            Some(&i) => i,
            None => {
                let name: Arc<str> = name.into();
                self.by_name.insert(name.clone(), self.nodes.len());
                self.last_id += 1;
                self.nodes.push(NodeState::unknown(name, self.last_id));
                self.nodes.len() - 1
            }
        }
    }

    fn drop_if_unused(&mut self, i: usize) {
        if self.nodes[i].known || !self.nodes[i].pods.is_empty() {
            return;
        }
        self.count_node(i, -1);
        let gone = self.nodes.swap_remove(i);
        self.by_name.remove(&gone.name);
        if let Some(moved) = self.nodes.get(i) {
            self.by_name.insert(moved.name.clone(), i);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::pod::info;
    use serde_json::{Value, json};

    pub(crate) fn node(name: &str, cpu: &str) -> Value {
        json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "10", "ephemeral-storage": "10Gi"}}})
    }

    pub(crate) fn set(snapshot: &mut Snapshot, node: Value) -> bool {
        snapshot.set_node(&serde_json::from_value(node).unwrap())
    }

    pub(crate) fn pod(name: &str, cpu: &str) -> Value {
        json!({"metadata": {"name": name, "namespace": "default", "uid": name},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}})
    }

    #[test]
    fn node_totals_track_added_and_removed_pods() {
        let mut s = Snapshot::default();
        assert!(set(&mut s, node("n", "4")));
        assert!(!set(&mut s, node("n", "4")), "nothing changed");
        assert!(set(&mut s, node("n", "2")));
        let mut with_port = pod("b", "500m");
        with_port["spec"]["containers"][0]["ports"] =
            json!([{"containerPort": 80, "hostPort": 80}]);
        s.place(info(pod("a", "250m")), "n");
        s.assume(info(with_port), "n");
        assert_eq!(
            (s.node("n").unwrap().requested.cpu_milli, s.node("n").unwrap().ports.len()),
            (750, 1)
        );
        assert_eq!((s.assumed_on("b").map(|n| &**n), s.assumed_on("a")), (Some("n"), None));
        assert!(s.forget("b"));
        assert!(!s.forget("a"), "a placed pod is not forgotten");
        assert_eq!(
            (s.node("n").unwrap().requested.cpu_milli, s.node("n").unwrap().ports.len()),
            (250, 0)
        );
        s.assume(info(pod("c", "1")), "n");
        s.place(info(pod("c", "1")), "m");
        assert_eq!(
            s.node("n").unwrap().requested.cpu_milli,
            250,
            "the pod was bound to another node"
        );
        assert!(!s.forget("c"));
    }

    #[test]
    fn pods_are_counted_without_a_node_object() {
        let mut s = Snapshot::default();
        s.place(info(pod("a", "1")), "n");
        assert_eq!((s.nodes().len(), s.known()), (1, 0));
        set(&mut s, node("n", "4"));
        set(&mut s, node("m", "4"));
        assert_eq!((s.known(), s.node("n").unwrap().requested.cpu_milli), (2, 1000));
        s.remove_node("n");
        assert_eq!((s.known(), s.nodes().len()), (1, 2));
        s.remove_pod("a");
        assert_eq!(s.nodes().len(), 1);
        assert_eq!(&*s.node("m").unwrap().name, "m");
    }
}
