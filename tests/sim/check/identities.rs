//! Stable pod identities: a pod has terminated before its name is freed, and an `OrderedReady` StatefulSet starts from
//! the lowest ordinal. Without faults, no more pods are unavailable than its strategy allows.

use super::{Invariant, State, uid};
use crate::history::{Change, Event, Name, name_of};
use crate::rest::{controller, is_active, is_on_delete, is_ready, is_terminal};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

#[derive(Default)]
pub struct Identities {
    /// UIDs of pods that have been ready.
    served: HashSet<String>,
    /// The last pod of each name, by the uid of its set.
    last: HashMap<(String, Name), String>,
    /// The uid of the node that runs a pod, by the pod's uid.
    nodes: HashMap<String, String>,
}

impl Invariant for Identities {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        _: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        if event.kind != "Pod" {
            return;
        }
        let pod = &*event.object;
        self.note(now, pod);
        if event.change == Change::Deleted && self.still_runs(now, pod) {
            violations.push("gone though it may still run".into());
        }
        let Some(set) = now.owner("StatefulSet", pod) else { return };
        if event.change == Change::Added && set["spec"]["podManagementPolicy"] == "OrderedReady" {
            violations.extend(self.before_its_turn(now, set, pod));
        }
        if now.is_calm && set["status"]["replicas"] == set["spec"]["replicas"] {
            let wanted = set["spec"]["replicas"].as_i64().unwrap_or(1);
            let serve = now.owned("Pod", uid(set)).filter(|p| is_active(p) && is_ready(p)).count();
            let rolling = &set["spec"]["updateStrategy"]["rollingUpdate"];
            let away =
                if is_on_delete(set) { 0 } else { rolling["maxUnavailable"].as_i64().unwrap_or(1) };
            if (serve as i64) < wanted - away {
                violations
                    .push(format!("{serve} of {wanted} serve, though {away} may be unavailable"));
            }
        }
    }
}

impl Identities {
    fn note(&mut self, now: &State, pod: &Value) {
        if is_ready(pod) {
            self.served.insert(uid(pod).to_owned());
        }
        if let Some(owner) = controller(pod) {
            self.last.insert((owner.to_owned(), name_of(pod)), uid(pod).to_owned());
        }
        let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
        if let Some(node) = now.all("Node").find(|n| n["metadata"]["name"] == node)
            && pod["status"]["phase"] == "Running"
        {
            self.nodes.entry(uid(pod).to_owned()).or_insert_with(|| uid(node).to_owned());
        }
    }

    /// Whether the pod's node still exists and has not reported the pod as terminated.
    fn still_runs(&self, now: &State, pod: &Value) -> bool {
        let node = self.nodes.get(uid(pod));
        node.is_some_and(|node| now.all("Node").any(|n| uid(n) == node)) && !is_terminal(pod)
    }

    /// Every lower ordinal must have had a ready pod, and without faults must still have one. A stricter check is
    /// impossible, because the controller sees pod changes with a delay.
    fn before_its_turn(&self, now: &State, set: &Value, pod: &Value) -> Option<String> {
        let (namespace, name) = name_of(pod);
        let (set_name, ordinal) = name.rsplit_once('-')?;
        let place = |n: i64| (namespace.clone(), format!("{set_name}-{n}"));
        let serves = |n: &i64| {
            let last = self.last.get(&(uid(set).to_owned(), place(*n)));
            let there = now.objects["Pod"].get(&place(*n));
            last.is_some_and(|pod| self.served.contains(pod))
                && (!now.is_calm || there.is_some_and(|pod| is_active(pod) && is_ready(pod)))
        };
        let idle = (0..ordinal.parse().ok()?).find(|n| !serves(n))?;
        Some(format!("created before {set_name}-{idle} served"))
    }
}
