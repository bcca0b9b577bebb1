//! Selects pods without decoding thousands of replicas that are in the same state.

use super::pods::access::pods_with_hidden_faults;
use super::pods::case::Container;
use crate::cluster::Cluster;
use crate::collection::{Item, Likeness};
use crate::object::ObjectRef;
use rkube_api::kinds;
use rkube_api::object::{controller, is_ready, is_terminating, list, name, text};
use rkube_api::selector::LabelSelector;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Up to this many pods are all decoded.
const MAX_DISTINCT_PODS: usize = 100;

/// The pods that match a selector. In a long list, the oldest of the replicas that are alike appears in place of most
/// of the others, so counts are exact but names are not. [`Cluster::represented_by`] has the names.
pub fn select<'a>(
    cluster: &Cluster<'a>,
    namespace: &str,
    selector: &LabelSelector,
) -> Option<Vec<&'a Value>> {
    Some(decode(cluster, &cluster.select_items(kinds::POD, namespace, selector)?))
}

/// The pods that a workload controls, in the form of [`select`].
pub fn owned<'a>(cluster: &Cluster<'a>, owner: &Value) -> Option<Vec<&'a Value>> {
    Some(decode(cluster, &cluster.owned_items(kinds::POD, owner)?))
}

fn decode<'a>(cluster: &Cluster<'a>, pods: &[&'a Item]) -> Vec<&'a Value> {
    let mut chosen = pods.to_vec();
    if pods.len() > MAX_DISTINCT_PODS {
        let denied = pods_with_hidden_faults(cluster, &pods[0].namespace);
        let reference =
            |at: &usize| ObjectRef::new(kinds::POD, &pods[*at].namespace, &pods[*at].name);
        for (oldest, others) in substitutions(pods, &denied) {
            others.iter().for_each(|other| chosen[*other] = pods[oldest]);
            cluster.represent(reference(&oldest), others.iter().map(reference).collect());
        }
    }
    chosen.into_iter().map(Item::value).collect()
}

/// For each group of pods that are alike, the position of the oldest and of those that it replaces. The pods that rules
/// use as samples stay: the first by name, and the first and last of the newest.
fn substitutions(pods: &[&Item], denied: &HashSet<&str>) -> Vec<(usize, Vec<usize>)> {
    let of = |position: usize| pods[position].likeness(likeness);
    let mut groups = HashMap::<_, Vec<usize>>::new();
    for (position, pod) in pods.iter().enumerate() {
        groups.entry((of(position).hash, denied.contains(&*pod.name))).or_default().push(position);
    }
    let substitute = |mut group: Vec<usize>| {
        let all = group.iter().copied();
        let created = |position: &usize| &of(*position).created;
        let oldest = all.clone().min_by_key(created)?;
        let kept =
            [oldest, group[0], all.clone().max_by_key(created)?, all.rev().max_by_key(created)?];
        group.retain(|position| !kept.contains(position));
        Some((oldest, group))
    };
    groups.into_values().filter_map(substitute).collect()
}

fn likeness(pod: &Value) -> Likeness {
    let metadata = &pod["metadata"];
    let mut hasher = DefaultHasher::new();
    let is_scheduled = pod["spec"]["nodeName"].is_string();
    (signature(pod, &HashSet::new()), metadata["labels"].to_string(), is_scheduled)
        .hash(&mut hasher);
    // Whether a failed pod is reported depends on when it failed.
    (pod["status"]["phase"] == "Failed").then(|| name(pod)).hash(&mut hasher);
    Likeness { hash: hasher.finish(), created: text(&metadata["creationTimestamp"]).into() }
}

/// What replicas with the same findings have in common.
pub fn signature(pod: &Value, denied: &HashSet<&str>) -> String {
    let status = &pod["status"];
    // A finding about a deletion names its pod, and each pod of a StatefulSet has its own claims.
    let is_single = !list(&pod["metadata"]["finalizers"]).is_empty() && is_terminating(pod)
        || !is_ready(pod)
            && !pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"].is_null();
    let owner = match controller(pod) {
        Some(owner) if !is_single => owner,
        _ => &pod["metadata"],
    };
    let mut parts = vec![
        text(&owner["uid"]).to_owned(),
        text(&pod["metadata"]["labels"]["controller-revision-hash"]).to_owned(),
        format!("{} {} {}", status["phase"], status["reason"], is_terminating(pod)),
        denied.contains(name(pod)).to_string(),
    ];
    let conditions = list(&status["conditions"]).iter();
    parts.extend(conditions.map(|c| format!("{}{}", text(&c["type"]), text(&c["status"]))));
    let mut may_be_node = !is_ready(pod);
    for container in Container::all(pod) {
        let exit = container.last_exit();
        let restarts = container.restarts().min(4);
        let reason =
            if exit.is_null() { container.waiting_reason() } else { text(&exit["reason"]) };
        parts.push(format!("{reason} {} {restarts} {}", exit["exitCode"], container.is_ready()));
        may_be_node &=
            container.is_ready() || container.is_being_created() || container.has_succeeded();
    }
    if may_be_node || is_terminating(pod) {
        parts.push(text(&pod["spec"]["nodeName"]).into());
    }
    parts.join("|")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::Builder;
    use serde_json::json;

    #[test]
    fn only_replicas_that_are_alike_are_replaced() {
        let mut builder = Builder::new(Default::default());
        let phases = ["Running"; 9].into_iter().chain(["Failed"; 5]);
        for (position, phase) in phases.enumerate() {
            let created = match position {
                3 => "1",
                4..=6 => "3",
                _ => "2",
            };
            let metadata = json!({"name": format!("p{position:02}"), "creationTimestamp": created,
                "labels": {"canary": (position == 7).to_string()},
                "ownerReferences": [{"uid": "set", "controller": true}]});
            builder.push(&json!({"metadata": metadata, "status": {"phase": phase}}));
        }
        let pods = builder.finish();
        let mut found = substitutions(&Vec::from_iter(pods.within("")), &HashSet::from(["p02"]));
        found.retain(|(_, others)| !others.is_empty());
        assert_eq!(found, [(3, vec![1, 5, 8])]);
    }
}
