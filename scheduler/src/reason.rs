//! How plugins explain why a node failed a filter: a message for users, and the cluster events that the queue should
//! wait for.

use std::collections::BTreeMap;
use std::fmt::Display;

/// A plugin's reason for rejecting a node. `Display` gives the detailed message, with amounts.
pub trait Explain: Display {
    /// Counts the node in the summary under upstream's reason text.
    fn summarize(&self, summary: &mut Summary);

    /// The events that may make the pod fit. The queue waits for one of them before it retries the pod.
    fn helped_by(&self) -> ClusterEvents;
}

impl Explain for ! {
    fn summarize(&self, _summary: &mut Summary) {
        match *self {}
    }

    fn helped_by(&self) -> ClusterEvents {
        match *self {}
    }
}

/// The number of nodes per reason, and the events that may help.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    texts: BTreeMap<String, usize>,
    /// For each set of events, the number of nodes that it may make feasible.
    helped_by: BTreeMap<ClusterEvents, usize>,
}

impl Summary {
    /// Each reason with its number of nodes.
    pub fn texts(&self) -> Vec<String> {
        self.texts.iter().map(|(text, nodes)| format!("{nodes} {text}")).collect()
    }

    /// Each reason and its number of nodes.
    pub fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.texts.iter().map(|(text, nodes)| (text.as_str(), *nodes))
    }

    /// The events that may make any node feasible.
    pub fn helped_by(&self) -> ClusterEvents {
        self.helped_by.keys().copied().fold(ClusterEvents::default(), ClusterEvents::or)
    }

    /// Counts one node for this reason.
    pub fn count(&mut self, text: &str) {
        match self.texts.get_mut(text) {
            Some(nodes) => *nodes += 1,
            None => drop(self.texts.insert(text.into(), 1)),
        }
    }

    /// Counts the reason of one node.
    pub fn add(&mut self, reason: &impl Explain) {
        reason.summarize(self);
        *self.helped_by.entry(reason.helped_by()).or_default() += 1;
    }

    /// Reverts [`add`](Self::add).
    pub fn remove(&mut self, reason: &impl Explain) {
        let mut one = Summary::default();
        one.add(reason);
        one.texts.iter().for_each(|(text, nodes)| subtract(&mut self.texts, text, *nodes));
        one.helped_by.iter().for_each(|(events, n)| subtract(&mut self.helped_by, events, *n));
    }
}

fn subtract<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K, by: usize) {
    if let Some(count) = counts.get_mut(key) {
        *count = count.saturating_sub(by);
        if *count == 0 {
            counts.remove(key);
        }
    }
}

/// A set of cluster event types that may make a pod schedulable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterEvents(u8);

impl ClusterEvents {
    /// A node was added, or its labels, taints or allocatable resources changed.
    pub const NODE_CHANGED: ClusterEvents = ClusterEvents(1);
    /// Resources, host ports or pod slots were freed on a node.
    pub const CAPACITY_FREED: ClusterEvents = ClusterEvents(2);
    /// A pod that affinity or spread constraints may count was added to a node.
    pub const POD_ADDED: ClusterEvents = ClusterEvents(4);
    /// A pod that anti-affinity or spread constraints counted is gone.
    pub const POD_REMOVED: ClusterEvents = ClusterEvents(8);
    /// A PVC, PV, StorageClass or CSI object changed, or a node's free volume capacity grew.
    pub const VOLUMES_CHANGED: ClusterEvents = ClusterEvents(16);
    /// A ResourceClaim, ResourceSlice, DeviceClass or device taint rule changed, or assumed devices were released.
    pub const DEVICES_CHANGED: ClusterEvents = ClusterEvents(32);
    pub const ALL: ClusterEvents = ClusterEvents(63);

    /// The union of both sets.
    pub const fn or(self, other: ClusterEvents) -> ClusterEvents {
        ClusterEvents(self.0 | other.0)
    }

    /// Whether the sets have an event in common.
    pub fn intersects(self, other: ClusterEvents) -> bool {
        self.0 & other.0 != 0
    }
}
