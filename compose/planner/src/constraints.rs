//! `deploy.placement`: the nodes on which a service may run, and how its replicas spread over them.

use crate::labels;
use crate::placement::{NODE_LABEL, required};
use crate::planner::Member;
use crate::pod::{ARCH_LABEL, node_architecture};
use crate::report::Key;
use serde_json::{Value, json};

/// The node label that stands for an attribute of a node in Docker Swarm.
fn label<'a>(attribute: &'a str, key: &Key) -> Option<&'a str> {
    let label = match attribute {
        "node.hostname" => Some(NODE_LABEL),
        "node.platform.os" => Some("kubernetes.io/os"),
        "node.platform.arch" => Some(ARCH_LABEL),
        other => other.strip_prefix("node.labels."),
    };
    if label.is_none() {
        key.warn(format!(
            "ignored: nodes have no {attribute}; use `node.hostname` or `node.labels.NAME`"
        ));
    }
    label
}

fn placement<'a>(member: &'a Member) -> Key<'a> {
    member.key.at("deploy").at("placement")
}

/// The `matchExpressions` that the pod's node must meet.
pub(crate) fn expressions(members: &[Member]) -> Vec<Value> {
    let mut expressions = Vec::new();
    for member in members {
        let constraints = &member.service.deploy.placement.constraints;
        for (key, text) in placement(member).items("constraints", constraints) {
            let mut forms = [("!=", "NotIn"), ("==", "In")].into_iter();
            let Some(((attribute, value), operator)) =
                forms.find_map(|(sign, operator)| Some((text.split_once(sign)?, operator)))
            else {
                key.reject("expected `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`");
                continue;
            };
            let Some(label) = label(attribute.trim(), &key) else { continue };
            let value =
                if label == ARCH_LABEL { node_architecture(value.trim()) } else { value.trim() };
            expressions.push(json!({"key": label, "operator": operator, "values": [value]}));
        }
    }
    expressions
}

/// Whether two results of [`expressions`] require different values of one label.
pub(crate) fn exclude_each_other(first: &[Value], second: &[Value]) -> bool {
    let contradict = |a: &Value, b: &Value| {
        let are_equalities = a["operator"] == "In" && b["operator"] == "In";
        are_equalities && a["key"] == b["key"] && a["values"] != b["values"]
    };
    first.iter().any(|a| second.iter().any(|b| contradict(a, b)))
}

/// The `podAntiAffinity` for `max_replicas_per_node`.
pub(crate) fn anti_affinity(owner: &Member) -> Option<Value> {
    let limit = owner.service.deploy.placement.max_replicas_per_node?.0;
    if limit > 1 {
        let key = placement(owner).at("max_replicas_per_node");
        key.warn(
            "ignored: only the limit 1 is enforced; replicas still spread evenly over the nodes",
        );
    }
    let term = json!({"labelSelector": selector(owner), "topologyKey": NODE_LABEL});
    (limit == 1 && !owner.is_one_off).then(|| required(json!([term])))
}

/// The `topologySpreadConstraints`. A service with one replica has them too, so that scaling does not change its template.
pub(crate) fn spread(owner: &Member) -> Value {
    let preferences =
        placement(owner).items("preferences", &owner.service.deploy.placement.preferences);
    let preferred = preferences.iter().filter_map(|(key, entry)| label(entry.get("spread")?, key));
    let constraint = |label| json!({"maxSkew": 1, "topologyKey": label, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector(owner)});
    preferred.filter(|label| *label != NODE_LABEL).chain([NODE_LABEL]).map(constraint).collect()
}

fn selector(owner: &Member) -> Value {
    json!({"matchLabels": {labels::SERVICE: owner.object_name}})
}
