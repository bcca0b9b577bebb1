//! Explains why pods cannot run on a node: the node's own problems, and pod requirements that it does not meet.

use super::Finding;
use crate::describe::node::taint_text;
use crate::describe::{list, text};
use rkube_api::quantity::Quantity;
use rkube_api::selector::{Operator, Requirement};
use serde_json::Value;
use std::collections::BTreeMap;

/// Explains a node's problems.
pub fn explain(node: &Value) -> Finding {
    let problems = failing_conditions(node);
    let state = if problems.is_empty() { "ready" } else { "has problems" };
    let mut finding = Finding::new(format!("node/{}: {state}", text(&node["metadata"]["name"])));
    finding.below = problems.into_iter().map(Finding::new).collect();
    finding
}

/// The problems that a node's conditions report.
pub fn failing_conditions(node: &Value) -> Vec<String> {
    let mut out = Vec::new();
    for c in list(&node["status"]["conditions"]) {
        let good = if c["type"] == "Ready" { "True" } else { "False" };
        if text(&c["status"]) != good {
            out.push(format!(
                "{}={} ({}): {}",
                text(&c["type"]),
                text(&c["status"]),
                text(&c["reason"]),
                text(&c["message"])
            ));
        }
    }
    if node["spec"]["unschedulable"] == true {
        out.push("cordoned: it accepts no new pods".into());
    }
    out
}

/// The reasons why a pod cannot be scheduled on a node, as far as the client can determine them. `placed` holds the
/// pods on the node, if known.
pub fn unschedulable_reasons(node: &Value, pod: &Value, placed: Option<&[Value]>) -> Vec<String> {
    let mut out = Vec::new();
    let spec = &pod["spec"];
    if node["spec"]["unschedulable"] == true {
        out.push("it is cordoned".to_owned());
    }
    for taint in list(&node["spec"]["taints"]) {
        let hard = matches!(text(&taint["effect"]), "NoSchedule" | "NoExecute");
        if hard && taint["key"] != "node.kubernetes.io/unschedulable" && !tolerated(taint, spec) {
            out.push(format!("taint {} is not tolerated", taint_text(taint)));
        }
    }
    let labels = &node["metadata"]["labels"];
    for (key, value) in spec["nodeSelector"].as_object().into_iter().flatten() {
        if labels[key] != *value {
            let has = match labels[key].as_str() {
                Some(has) => format!("has {has}"),
                None => "has no such label".to_owned(),
            };
            out.push(format!("node selector requires {key}={}, the node {has}", text(value)));
        }
    }
    let terms = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        ["nodeSelectorTerms"];
    if !list(terms).is_empty() && !list(terms).iter().any(|t| term_fits(t, node)) {
        out.push("no required node affinity term matches".into());
    }
    if let Some(placed) = placed {
        out.extend(missing_resources(node, pod, placed));
    }
    out
}

fn tolerated(taint: &Value, spec: &Value) -> bool {
    list(&spec["tolerations"]).iter().any(|t| {
        let key = text(&t["key"]).is_empty() || t["key"] == taint["key"];
        let effect = text(&t["effect"]).is_empty() || t["effect"] == taint["effect"];
        let value = t["operator"] == "Exists" || text(&t["value"]) == text(&taint["value"]);
        key && effect && value
    })
}

/// Whether a node affinity term matches a node.
pub(super) fn term_fits(term: &Value, node: &Value) -> bool {
    let fits = |e: &Value, has: Option<&str>| {
        let key = text(&e["key"]).to_owned();
        let values = list(&e["values"]).iter().map(|value| text(value).to_owned()).collect();
        Operator::of_word(text(&e["operator"]))
            .is_some_and(|operator| Requirement { key, operator, values }.matches(has))
    };
    let labels = &node["metadata"]["labels"];
    list(&term["matchExpressions"]).iter().all(|e| fits(e, labels[text(&e["key"])].as_str()))
        && list(&term["matchFields"]).iter().all(|e| fits(e, node["metadata"]["name"].as_str()))
}

/// A pod's requests, in thousandths of each resource: the sum of its containers or its largest init container, plus its
/// overhead.
fn requests(pod: &Value) -> BTreeMap<String, i64> {
    let spec = &pod["spec"];
    let of = |c: &Value| -> BTreeMap<String, i64> {
        let amounts = c["resources"]["requests"].as_object().into_iter().flatten();
        amounts
            .filter_map(|(k, v)| Some((k.clone(), Quantity::from_value(v).ok()?.as_milli())))
            .collect()
    };
    let mut all: BTreeMap<String, i64> = BTreeMap::new();
    for c in list(&spec["containers"]) {
        for (name, amount) in of(c) {
            let sum = all.entry(name).or_default();
            *sum = sum.saturating_add(amount);
        }
    }
    for c in list(&spec["initContainers"]) {
        let stays = c["restartPolicy"] == "Always";
        for (name, amount) in of(c) {
            let sum = all.entry(name).or_default();
            *sum = if stays { sum.saturating_add(amount) } else { (*sum).max(amount) };
        }
    }
    for (name, v) in spec["overhead"].as_object().into_iter().flatten() {
        let amount = Quantity::from_value(v).map_or(0, |q| q.as_milli());
        let sum = all.entry(name.clone()).or_default();
        *sum = sum.saturating_add(amount);
    }
    all
}

fn missing_resources(node: &Value, pod: &Value, placed: &[Value]) -> Vec<String> {
    let here = |p: &&Value| {
        p["spec"]["nodeName"] == node["metadata"]["name"]
            && !matches!(text(&p["status"]["phase"]), "Succeeded" | "Failed")
    };
    let others: Vec<&Value> = placed.iter().filter(here).collect();
    let allocatable = &node["status"]["allocatable"];
    let all = |name: &str| Quantity::from_value(&allocatable[name]).map_or(0, |q| q.as_milli());
    let mut out = Vec::new();
    let slots = all("pods") / 1000;
    if !allocatable["pods"].is_null() && i64::try_from(others.len()).is_ok_and(|n| n >= slots) {
        out.push(format!("pods: all {slots} slots are in use"));
    }
    for (name, requested) in requests(pod) {
        let used: i64 = others
            .iter()
            .map(|p| requests(p).get(&name).copied().unwrap_or(0))
            .fold(0, i64::saturating_add);
        let free = all(&name).saturating_sub(used).max(0);
        if requested > free {
            let show = |milli: i64| amount(&name, milli);
            out.push(format!(
                "{name}: requests {}, {} of {} are free",
                show(requested),
                show(free),
                show(all(&name))
            ));
        }
    }
    out
}

/// Formats an amount for display: `700m`, `2`, `512Mi`.
pub(super) fn amount(name: &str, milli: i64) -> String {
    if name == "cpu" && milli % 1000 != 0 {
        return format!("{milli}m");
    }
    let whole = milli / 1000;
    if name == "memory" || name.ends_with("storage") || name.starts_with("hugepages-") {
        for (unit, size) in [("Gi", 1_i64 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)] {
            if whole >= size {
                let tenths = whole.saturating_mul(10) / size;
                return if tenths % 10 == 0 {
                    format!("{}{unit}", tenths / 10)
                } else {
                    format!("{}.{}{unit}", tenths / 10, tenths % 10)
                };
            }
        }
    }
    whole.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unschedulable_reasons_lists_every_unmet_requirement() {
        let node = json!({"metadata": {"name": "n", "labels": {"disk": "slow"}},
            "spec": {"unschedulable": true, "taints": [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]},
            "status": {"allocatable": {"cpu": "4", "memory": "1Gi", "pods": "1"}}});
        let pod = json!({"spec": {"nodeSelector": {"disk": "fast"}, "containers": [{"resources": {"requests": {"memory": "2Gi"}}}],
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "zone", "operator": "Exists"}]}]}}}}});
        let placed = [
            json!({"spec": {"nodeName": "n", "containers": [{"resources": {"requests": {"memory": "256Mi"}}}]}}),
        ];
        assert_eq!(
            unschedulable_reasons(&node, &pod, Some(&placed)),
            [
                "it is cordoned",
                "taint gpu=yes:NoSchedule is not tolerated",
                "node selector requires disk=fast, the node has slow",
                "no required node affinity term matches",
                "pods: all 1 slots are in use",
                "memory: requests 2Gi, 768Mi of 1Gi are free",
            ]
        );
        let tolerant = json!({"spec": {"tolerations": [{"operator": "Exists"}]}});
        assert_eq!(unschedulable_reasons(&node, &tolerant, None), ["it is cordoned"]);
    }
}
