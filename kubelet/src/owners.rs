//! Which pod a container or sandbox belongs to, and ends that were told before anybody knew.
//!
//! A process may end before its pod has a worker (the agent has just started and the API is away), or
//! before the call that made it has come back. Whoever owns it later learns of the end then.

use std::collections::{BTreeMap, VecDeque};

/// More ends without an owner than this are for the next look at all that the runtime has.
const MAX_ENDED: usize = 1024;

/// By id of the container or sandbox.
#[derive(Debug, Default)]
pub struct Owners {
    pods: BTreeMap<String, String>,
    /// The oldest first.
    ended: VecDeque<String>,
}

impl Owners {
    /// Notes the pod that `id` belongs to; true if its end was told already.
    pub fn own(&mut self, id: &str, uid: &str) -> bool {
        self.pods.insert(id.to_owned(), uid.to_owned());
        let place = self.ended.iter().position(|ended| ended == id);
        place.and_then(|place| self.ended.remove(place)).is_some()
    }

    /// The pod to tell that `id` has ended; without one the end is kept for who comes to own it.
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

    /// Forgets all of a pod.
    pub fn disown(&mut self, uid: &str) {
        self.pods.retain(|_, owner| owner != uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_waits_for_its_owner() {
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
