//! Why a node does not fit, as a plugin says it: for people, and for the queue, which waits for events that
//! may help.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;

/// What a plugin says of a node that does not fit. `Display` is for a person, with numbers.
pub trait Explain: Display {
    /// Counts the node in the summary, in Kubernetes' words.
    fn summarize(&self, summary: &mut Summary);

    /// The events that may make the pod fit: it is not tried again before.
    fn helped_by(&self) -> ClusterEvents;
}

impl Explain for Infallible {
    fn summarize(&self, _summary: &mut Summary) {
        match *self {}
    }

    fn helped_by(&self) -> ClusterEvents {
        match *self {}
    }
}

/// How many nodes have each reason, and what may help.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    texts: BTreeMap<String, usize>,
    /// How many nodes each set of events may help.
    helped_by: BTreeMap<ClusterEvents, usize>,
}

impl Summary {
    /// Each reason with its number of nodes.
    pub fn texts(&self) -> Vec<String> {
        self.texts.iter().map(|(text, nodes)| format!("{nodes} {text}")).collect()
    }

    /// The events that may help any node.
    pub fn helped_by(&self) -> ClusterEvents {
        self.helped_by.keys().copied().fold(ClusterEvents::default(), ClusterEvents::or)
    }

    /// Counts one node under this text.
    pub fn count(&mut self, text: &str) {
        match self.texts.get_mut(text) {
            Some(nodes) => *nodes += 1,
            None => drop(self.texts.insert(text.into(), 1)),
        }
    }

    /// A node has this reason.
    pub fn add(&mut self, reason: &impl Explain) {
        reason.summarize(self);
        *self.helped_by.entry(reason.helped_by()).or_default() += 1;
    }

    /// A node no longer has this reason.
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

/// A set of kinds of events in the cluster that may make a pod fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterEvents(u8);

impl ClusterEvents {
    /// A node is new, or its labels, taints or amounts have changed.
    pub const NODE_CHANGED: ClusterEvents = ClusterEvents(1);
    /// A node has more room for resources, ports or pods.
    pub const ROOM_FREED: ClusterEvents = ClusterEvents(2);
    /// A pod runs that affinity or spread constraints may count.
    pub const POD_ADDED: ClusterEvents = ClusterEvents(4);
    /// A pod that anti-affinity or spread constraints counted is gone.
    pub const POD_REMOVED: ClusterEvents = ClusterEvents(8);
    /// A claim, a volume, a class or what drivers tell has changed, or a node has more room for volumes.
    pub const VOLUMES_CHANGED: ClusterEvents = ClusterEvents(16);
    /// A resource claim, a slice, a device class or a taint rule has changed, or promised devices are free.
    pub const DEVICES_CHANGED: ClusterEvents = ClusterEvents(32);
    /// All.
    pub const ALL: ClusterEvents = ClusterEvents(63);

    /// The events of both sets.
    pub const fn or(self, other: ClusterEvents) -> ClusterEvents {
        ClusterEvents(self.0 | other.0)
    }

    /// Whether the sets have an event in common.
    pub fn meets(self, other: ClusterEvents) -> bool {
        self.0 & other.0 != 0
    }
}
