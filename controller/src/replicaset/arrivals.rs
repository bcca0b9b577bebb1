//! Counts the pods of each ReplicaSet that have entered the cache.

use crate::common::uid;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use rkube_api::object::typed::controller_of;
use rkube_runtime::{Change, Pod};
use std::collections::HashMap;

pub(super) struct Arrivals {
    /// The value at which each count starts. It is a time, so that a later leader repeats no count.
    start: i64,
    /// By the uid of the ReplicaSet.
    counts: Mutex<HashMap<String, i64>>,
}

impl Arrivals {
    pub fn new(now: Timestamp) -> Self {
        Arrivals { start: now.as_microsecond(), counts: Mutex::default() }
    }

    pub fn count(&self, set: &ObjectMeta) -> i64 {
        self.counts.lock().get(uid(set)).copied().unwrap_or(self.start)
    }

    /// Keeps a count for as long as its ReplicaSet exists.
    pub fn on_set(&self, old: Option<&ObjectMeta>, new: Option<&ObjectMeta>) {
        if old.map(uid) == new.map(uid) {
            return;
        }
        let mut counts = self.counts.lock();
        if let Some(old) = old {
            counts.remove(uid(old));
        }
        if let Some(new) = new {
            counts.insert(uid(new).to_owned(), self.start);
        }
    }

    pub fn on_pod(&self, change: &Change<Pod>) {
        if change.old.is_none()
            && let Some(pod) = &change.new
            && let Some(owner) = controller_of(&pod.metadata)
            && let Some(count) = self.counts.lock().get_mut(&owner.uid)
        {
            *count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, pod_of, set};
    use rkube_runtime::ObjectKey;
    use std::sync::Arc;

    #[test]
    fn count_changes_only_with_a_new_pod_of_its_set() {
        let web = set("web", 1);
        let db = set("db", 1);
        let arrivals = Arrivals::new(at(1));
        arrivals.on_set(None, Some(&web.metadata));
        arrivals.on_set(None, Some(&db.metadata));
        let start = arrivals.count(&web.metadata);
        let pod = Arc::new(pod_of(&web, "a"));
        let change = |old: Option<&Arc<Pod>>, new: Option<&Arc<Pod>>| Change {
            key: ObjectKey::of(&pod.metadata),
            old: old.cloned(),
            new: new.cloned(),
        };
        arrivals.on_pod(&change(None, Some(&pod)));
        arrivals.on_pod(&change(Some(&pod), Some(&pod)));
        arrivals.on_pod(&change(Some(&pod), None));
        arrivals.on_set(Some(&web.metadata), Some(&web.metadata));
        assert_eq!(arrivals.count(&web.metadata), start + 1);
        assert_eq!(arrivals.count(&db.metadata), start);
        assert!(Arrivals::new(at(2)).count(&web.metadata) > start + 1);
    }

    #[test]
    fn count_of_a_deleted_set_is_dropped() {
        let web = set("web", 1);
        let arrivals = Arrivals::new(at(1));
        arrivals.on_set(None, Some(&web.metadata));
        arrivals.on_set(Some(&web.metadata), None);
        let new = Some(Arc::new(pod_of(&web, "a")));
        arrivals.on_pod(&Change { key: ObjectKey::default(), old: None, new });
        assert!(arrivals.counts.lock().is_empty());
    }
}
