//! The taints that follow from a node's conditions, and when they evict a pod.

use crate::common::{after, spec_seconds};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rkube_api::object::typed::is_node_ready;
use rkube_api::toleration::tolerates;
use rkube_runtime::Pod;

pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(super) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Node conditions, each with the `NoSchedule` taint that applies while it is true.
const CONDITION_TAINTS: [(&str, &str); 5] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
    ("DiskFailed", "node.rkube.dev/disk-failed"),
];

/// The status of a node's condition, empty if it has none.
pub(crate) fn condition<'a>(node: &'a Node, kind: &str) -> &'a str {
    let conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
    conditions.filter(|c| c.type_ == kind).map(|c| c.status.as_str()).next().unwrap_or("")
}

/// Whether a node is not ready and has the `out-of-service` taint. An operator sets it after making sure that the
/// machine is off; nothing else can know that its pods have stopped.
pub(crate) fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE) && !is_node_ready(node)
}

/// The taints that the node's conditions require, with other taints preserved; `None` if nothing changes. `evict`
/// allows adding `NoExecute` taints.
pub(super) fn wanted(node: &Node, ready: &str, evict: bool, now: Timestamp) -> Option<Vec<Taint>> {
    let old = node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    let mut new: Vec<Taint> =
        old.iter().filter(|t| !is_ours(t) || keeps(t, node, ready, evict)).cloned().collect();
    for (key, effect) in keys(node, ready, evict) {
        if !new.iter().any(|t| t.key == key && t.effect == effect) {
            let time_added = Some(crate::common::seconds(now));
            new.push(Taint { key: key.into(), effect: effect.into(), time_added, value: None });
        }
    }
    (old != new).then_some(new)
}

/// While eviction is disabled, an existing `NoExecute` taint stays as long as the node is unhealthy.
fn keeps(taint: &Taint, node: &Node, ready: &str, evict: bool) -> bool {
    let evict = evict || taint.effect == "NoExecute";
    keys(node, ready, evict)
        .iter()
        .any(|(key, effect)| taint.key == *key && taint.effect == *effect)
}

fn is_ours(taint: &Taint) -> bool {
    let of_health = [NOT_READY, UNREACHABLE].contains(&taint.key.as_str());
    let of_pressure = CONDITION_TAINTS.iter().any(|(_, key)| taint.key == *key);
    match taint.effect.as_str() {
        "NoSchedule" => of_health || of_pressure || taint.key == UNSCHEDULABLE,
        "NoExecute" => of_health,
        _ => false,
    }
}

fn keys(node: &Node, ready: &str, evict: bool) -> Vec<(&'static str, &'static str)> {
    let health = match ready {
        "True" => None,
        // A node that has not reported yet is not ready, but its pods are not evicted.
        "False" | "" => Some(NOT_READY),
        _ => Some(UNREACHABLE),
    };
    let mut keys = Vec::new();
    if let Some(key) = health {
        keys.push((key, "NoSchedule"));
        if evict && !ready.is_empty() {
            keys.push((key, "NoExecute"));
        }
    }
    let pressures = CONDITION_TAINTS.iter().filter(|(kind, _)| condition(node, kind) == "True");
    keys.extend(pressures.map(|(_, key)| (*key, "NoSchedule")));
    if node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true) {
        keys.push((UNSCHEDULABLE, "NoSchedule"));
    }
    keys
}

/// The node's `NoExecute` taints. Only this controller sets `timeAdded`; any other taint counts from when it was first
/// seen, taken from `known`, the previous result.
pub(super) fn no_execute_taints(node: &Node, known: &[Taint], now: Timestamp) -> Vec<Taint> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let timed = |taint: &Taint| {
        let same = |k: &&Taint| k.key == taint.key && k.value == taint.value;
        let seen = || known.iter().find(same).and_then(|k| k.time_added.clone());
        let time_added = taint.time_added.clone().or_else(seen).or(Some(Time(now)));
        Taint { time_added, ..taint.clone() }
    };
    taints.filter(|t| t.effect == "NoExecute").map(timed).collect()
}

/// When the taints evict a pod that was scheduled at `since`; `None` if it tolerates them indefinitely.
pub(super) fn eviction(pod: &Pod, taints: &[Taint], since: Timestamp) -> Option<Timestamp> {
    let tolerations = pod.spec.as_ref().and_then(|s| s.tolerations.as_deref()).unwrap_or_default();
    taints.iter().filter_map(|taint| evicted_at(tolerations, taint, since)).min()
}

fn evicted_at(tolerations: &[Toleration], taint: &Taint, since: Timestamp) -> Option<Timestamp> {
    let added = taint.time_added.as_ref().map_or(since, |t| t.0.max(since));
    let mut fitting = tolerations.iter().filter(|t| tolerates(t, taint)).peekable();
    if fitting.peek().is_none() {
        return Some(added);
    }
    let shortest = fitting.filter_map(|t| t.toleration_seconds).min()?;
    Some(after(added, spec_seconds(shortest.max(0))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::json;

    #[test]
    fn tolerations_determine_eviction_time() {
        let taint = |key: &str| Taint {
            key: key.into(),
            effect: "NoExecute".into(),
            time_added: Some(crate::common::seconds(at(100))),
            value: None,
        };
        let exists = |key: &str, seconds: Option<i64>| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        let cases = [
            (json!([]), Some(100)),
            (json!([exists(UNREACHABLE, Some(300))]), Some(400)),
            (json!([exists(UNREACHABLE, Some(300)), exists(UNREACHABLE, Some(30))]), Some(130)),
            (json!([exists(UNREACHABLE, Some(-1))]), Some(100)),
            (json!([exists(UNREACHABLE, None)]), None),
            (json!([exists(NOT_READY, None)]), Some(100)),
            (json!([{"operator": "Exists"}]), None),
            (json!([{"key": UNREACHABLE, "value": "x"}]), Some(100)),
        ];
        for (tolerations, expected) in cases {
            let pod =
                json!({"metadata": {}, "spec": {"containers": [], "tolerations": tolerations}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let leaves = eviction(&pod, &[taint(UNREACHABLE)], at(0));
            assert_eq!(leaves, expected.map(at), "{tolerations}");
            // For a pod that was scheduled later, the toleration counts from then.
            let leaves = eviction(&pod, &[taint(UNREACHABLE)], at(1000));
            assert_eq!(leaves, expected.map(|second| at(second + 900)), "{tolerations}");
        }
    }

    #[test]
    fn a_taint_without_a_time_counts_from_when_it_was_first_seen() {
        let node = |taints: serde_json::Value| -> Node {
            serde_json::from_value(json!({"metadata": {}, "spec": {"taints": taints}})).unwrap()
        };
        let times = |taints: &[Taint]| -> Vec<_> {
            taints.iter().map(|t| t.time_added.as_ref().unwrap().0).collect()
        };
        let mine = json!({"key": "mine", "effect": "NoExecute"});
        let weak = json!({"key": "weak", "effect": "NoSchedule"});
        let timed =
            json!({"key": "timed", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:07Z"});
        let first = no_execute_taints(&node(json!([mine, weak, timed])), &[], at(20));
        assert_eq!(times(&first), [at(20), at(7)]);
        let other = json!({"key": "other", "effect": "NoExecute"});
        let second = no_execute_taints(&node(json!([other, mine])), &first, at(30));
        assert_eq!(times(&second), [at(30), at(20)]);
    }

    #[test]
    fn taints_match_conditions_and_unrelated_taints_are_kept() {
        let node = |ready: &str, taints: serde_json::Value| -> Node {
            serde_json::from_value(json!({
                "metadata": {"name": "n1"},
                "spec": {"taints": taints, "unschedulable": true},
                "status": {"conditions": [
                    {"type": "Ready", "status": ready}, {"type": "DiskPressure", "status": "True"},
                ]},
            }))
            .unwrap()
        };
        let mine = json!({"key": "mine", "effect": "NoExecute"});
        let keys = |node: &Node, ready: &str, evict: bool| -> Vec<String> {
            let taints = wanted(node, ready, evict, at(5)).unwrap();
            taints
                .iter()
                .map(|t| format!("{}:{}", t.key.rsplit('/').next().unwrap(), t.effect))
                .collect()
        };
        let unknown = node("Unknown", json!([mine]));
        let rest = ["disk-pressure:NoSchedule", "unschedulable:NoSchedule"];
        let tainted = ["mine:NoExecute", "unreachable:NoSchedule", "unreachable:NoExecute"];
        assert_eq!(keys(&unknown, "Unknown", true), [&tainted[..], &rest].concat());
        assert_eq!(keys(&unknown, "Unknown", false), [&tainted[..2], &rest].concat());
        let recovered = node("True", json!(wanted(&unknown, "Unknown", true, at(5))));
        assert_eq!(keys(&recovered, "True", true), [&tainted[..1], &rest].concat());
        let calm = node("True", json!(wanted(&recovered, "True", true, at(5))));
        assert_eq!(wanted(&calm, "True", true, at(6)), None);
    }
}
