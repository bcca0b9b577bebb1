//! Maps containers and sandboxes to their pods, and buffers exit events that arrive before the owner is known.
//!
//! A process may exit before its pod has a worker (the agent has just started and the API server is unreachable), or
//! before the call that created it has returned. The owner learns of the exit when it registers.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of buffered exits; older ones are left to the next relist.
const MAX_ENDED: usize = 1024;

/// Owners by container or sandbox ID.
#[derive(Debug, Default)]
pub struct Owners {
    pods: BTreeMap<String, String>,
    /// Oldest first.
    ended: VecDeque<String>,
}

impl Owners {
    /// Records the pod that `id` belongs to. Returns true if its exit was already reported.
    pub fn own(&mut self, id: &str, uid: &str) -> bool {
        self.pods.insert(id.to_owned(), uid.to_owned());
        let place = self.ended.iter().position(|ended| ended == id);
        place.and_then(|place| self.ended.remove(place)).is_some()
    }

    /// The pod that `id` belongs to.
    pub fn owner(&self, id: &str) -> Option<&str> {
        self.pods.get(id).map(String::as_str)
    }

    /// The pod to notify that `id` has exited. If there is none, the exit is buffered for the future owner.
    pub fn on_ended(&mut self, id: &str) -> Option<String> {
        let owner = self.pods.get(id).cloned();
        if owner.is_none() {
            if self.ended.len() == MAX_ENDED {
                self.ended.pop_front();
            }
            self.ended.push_back(id.to_owned());
        }
        owner
    }

    /// Removes all entries of a pod.
    pub fn disown(&mut self, uid: &str) {
        self.pods.retain(|_, owner| owner != uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_is_buffered_until_the_owner_is_known() {
        let mut owners = Owners::default();
        assert!(!owners.own("c1", "pod"));
        assert_eq!(owners.on_ended("c1"), Some("pod".into()));
        assert_eq!(owners.on_ended("c2"), None);
        assert!(owners.own("c2", "pod"));
        assert!(!owners.own("c2", "pod"), "an exit is reported once");
        for id in 0..=MAX_ENDED {
            owners.on_ended(&id.to_string());
        }
        assert!(!owners.own("0", "pod"), "the oldest exit is dropped");
        assert!(owners.own("1", "pod"));
        owners.disown("pod");
        assert_eq!(owners.on_ended("c1"), None);
    }
}
