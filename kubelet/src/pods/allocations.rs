//! Tracks the CPU and memory allocated to the node's pods, and the deferred resizes.

use crate::pod::rules::resize::{Pending, admit};
use crate::pod::spec::resources::{Amount, pod_requests, qos_class};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The allocations of one node.
#[derive(Default)]
pub struct Allocations {
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// Requests by pod UID.
    allocated: BTreeMap<String, Amount>,
    /// Resizes that did not fit, in the order in which they are served.
    deferred: Vec<Deferred>,
}

struct Deferred {
    uid: String,
    amount: Amount,
    /// Higher priority first, then Guaranteed pods. Equal ranks keep their order of arrival.
    rank: Reverse<(i32, bool)>,
}

impl Allocations {
    /// Records what is already allocated to a pod.
    pub fn record(&self, uid: &str, amount: Amount) {
        let before = self.state.lock().allocated.insert(uid.to_owned(), amount);
        if before.is_some_and(|before| before != amount) {
            self.changed.send_replace(());
        }
    }

    /// Replaces the pod's allocation with its current requests.
    ///
    /// # Errors
    /// The requests do not fit alongside the other pods and the higher-ranked deferred resizes. The resize then stays
    /// queued until it succeeds or is withdrawn.
    pub fn resize(&self, pod: &Pod, capacity: Amount) -> Result<(), Pending> {
        let uid = pod.uid().unwrap_or_default();
        let amount = pod_requests(pod);
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let rank = Reverse((priority, qos_class(pod) == "Guaranteed"));
        let mut state = self.state.lock();
        match state.deferred.iter_mut().find(|resize| resize.uid == uid) {
            Some(resize) if resize.amount == amount => {}
            Some(resize) => {
                resize.amount = amount;
                self.changed.send_replace(());
            }
            None => {
                let position = state.deferred.partition_point(|resize| resize.rank <= rank);
                state.deferred.insert(position, Deferred { uid: uid.clone(), amount, rank });
            }
        }
        let mut expected = state.allocated.clone();
        for earlier in state.deferred.iter().take_while(|resize| resize.uid != uid) {
            if admit(earlier.amount, capacity, sum_without(&expected, &earlier.uid)).is_ok() {
                expected.insert(earlier.uid.clone(), earlier.amount);
            }
        }
        admit(amount, capacity, sum_without(&expected, &uid))?;
        state.deferred.retain(|resize| resize.uid != uid);
        state.allocated.insert(uid, amount);
        self.changed.send_replace(());
        Ok(())
    }

    /// Removes the pod's deferred resize, if it has one.
    pub fn withdraw(&self, uid: &str) {
        let mut state = self.state.lock();
        if let Some(position) = state.deferred.iter().position(|resize| resize.uid == uid) {
            state.deferred.remove(position);
            self.changed.send_replace(());
        }
    }

    /// Releases the allocation of a terminated pod.
    pub fn free(&self, uid: &str) {
        self.withdraw(uid);
        if self.state.lock().allocated.remove(uid).is_some() {
            self.changed.send_replace(());
        }
    }

    /// Signals each change after which a deferred resize may fit.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

fn sum_without(amounts: &BTreeMap<String, Amount>, uid: &str) -> Amount {
    let others = || amounts.iter().filter(|(other, _)| *other != uid).map(|(_, amount)| amount);
    Amount {
        cpu_milli: Some(others().filter_map(|amount| amount.cpu_milli).sum()),
        memory: Some(others().filter_map(|amount| amount.memory).sum()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(uid: &str, priority: i32, list: &str, cpu: &str) -> Pod {
        let container = json!({"name": "c", "resources": {list: {"cpu": cpu, "memory": "1Mi"}}});
        let spec = json!({"priority": priority, "containers": [container]});
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    #[test]
    fn deferred_resizes_are_served_by_priority_then_qos_then_age() {
        let allocations = Allocations::default();
        let capacity = Amount { cpu_milli: Some(1000), memory: Some(1 << 30) };
        let resize = |pod: &Pod| allocations.resize(pod, capacity).is_ok();
        assert!(resize(&pod("full", 0, "requests", "1")));
        let mut waiting = vec![
            pod("old", 0, "requests", "1"),
            pod("young", 0, "requests", "1"),
            pod("guaranteed", 0, "limits", "1"),
            pod("important", 1, "requests", "1"),
            pod("infeasible", 2, "requests", "2"),
        ];
        assert!(!waiting.iter().any(resize));
        waiting.swap(0, 1);
        let mut previous = "full";
        for expected in ["important", "guaranteed", "old", "young"] {
            let changes = allocations.watch();
            allocations.free(previous);
            assert!(changes.has_changed().unwrap());
            let served = waiting.remove(waiting.iter().position(resize).unwrap());
            assert_eq!(served.uid().unwrap(), expected);
            previous = expected;
        }
    }
}
