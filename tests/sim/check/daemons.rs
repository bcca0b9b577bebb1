//! DaemonSet invariants: one pod per node, or one per template with `maxSurge`. Without faults, no more nodes lack a
//! pod than allowed.

use super::{Invariant, State, uid};
use crate::history::{Change, Event};
use crate::rest::{is_active, is_on_delete, is_ready};
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};

#[derive(Default)]
pub struct Daemons {
    /// The set that created each pod, by pod UID; users may make a set adopt other pods.
    made_by: HashMap<String, String>,
}

/// The target node of a DaemonSet pod.
fn node_of(pod: &Value) -> &Value {
    let terms = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution";
    let terms = pod.pointer(terms).unwrap_or(&Value::Null);
    &terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
}

impl Invariant for Daemons {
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
        let Some(set) = now.owner("DaemonSet", pod) else { return };
        let rolls = !is_on_delete(set);
        let surge = rolls && set["spec"]["updateStrategy"]["rollingUpdate"]["maxSurge"] != 0;
        if event.change == Change::Added {
            self.made_by.insert(uid(pod).to_owned(), uid(set).to_owned());
            let made = |p: &&Value| self.made_by.get(uid(p)).is_some_and(|by| by == uid(set));
            let others = now.owned("Pod", uid(set)).filter(made);
            let others = others.filter(|p| uid(p) != uid(pod) && node_of(p) == node_of(pod));
            let hash = |p: &Value| p["metadata"]["labels"]["controller-revision-hash"].clone();
            let too_many =
                others.filter(|p| !surge || is_active(p) && hash(p) == hash(pod)).count();
            if too_many > 0 {
                violations.push(format!("created for {}, which has {too_many}", node_of(pod)));
            }
        }
        if now.is_calm {
            let serve = now.owned("Pod", uid(set)).filter(|p| is_active(p) && is_ready(p));
            let serve: BTreeSet<_> = serve.filter_map(|p| p["spec"]["nodeName"].as_str()).collect();
            let nodes = now.all("Node").count();
            if serve.len() + usize::from(rolls && !surge) < nodes {
                violations.push(format!("serves on {serve:?} alone, surge {surge}"));
            }
        }
    }
}
