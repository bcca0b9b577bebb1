//! The pods that the API server assigns to this node.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Only [`crate::pods::manager`] changes the fields.
#[derive(Default)]
pub struct Known {
    pub(crate) pods: RwLock<BTreeMap<String, Arc<Pod>>>,
    /// The UIDs of pods that cannot be decoded. They still exist, so their resources are not cleaned up.
    pub(crate) undecodable: RwLock<BTreeSet<String>>,
    pub(crate) is_complete: AtomicBool,
}

impl Known {
    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        let pods = self.pods.read();
        let mut named = pods
            .values()
            .filter(|pod| pod.namespace().as_deref() == Some(namespace) && pod.name_any() == name);
        named.next_back().cloned()
    }

    pub fn get(&self, uid: &str) -> Option<Arc<Pod>> {
        self.pods.read().get(uid).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Pod>> {
        self.pods.read().values().cloned().collect()
    }

    /// Whether a complete and current list has arrived, so that a missing pod is known to be gone.
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    /// Whether a pod with this UID exists.
    pub fn has(&self, uid: &str) -> bool {
        self.pods.read().contains_key(uid) || self.undecodable.read().contains(uid)
    }

    /// The UIDs of all existing pods.
    pub fn uids(&self) -> BTreeSet<String> {
        let mut uids = self.undecodable.read().clone();
        uids.extend(self.pods.read().keys().cloned());
        uids
    }
}
