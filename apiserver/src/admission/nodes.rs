//! The NodeRestriction and TaintNodesByCondition admission plugins.
//!
//! A compromised node must not be able to attract other nodes' workloads or to hide. It cannot modify other nodes'
//! objects, and on its own Node it cannot change taints or the labels that schedulers rely on.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use crate::context::Cx;
use rkube_api::ApiError;
use rkube_api::object;
use rkube_api::object::text;
use rkube_api::registry::Kind;
use rkube_store::Precondition;
use serde_json::{Value, json};

/// Limits what a node may write.
pub struct NodeRestriction;

impl Plugin for NodeRestriction {
    fn name(&self) -> &'static str {
        "NodeRestriction"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        let writes = matches!(a.operation, Operation::Create | Operation::Update);
        writes && a.identity().node_name().is_some() && !matches!(a.subresource, "eviction")
    }

    fn admit_now(&self, _context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let old = (!a.old.is_null()).then_some(a.old);
        node_restriction(a.cx, a.kind, &a.object, old)
    }
}

/// Taints a new node, so that no pods are scheduled to it until a controller has seen it become ready.
pub struct TaintNodesByCondition;

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";

impl Plugin for TaintNodesByCondition {
    fn name(&self) -> &'static str {
        "TaintNodesByCondition"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("", "nodes")
    }

    fn admit_now(&self, _context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let taint = json!({"key": NOT_READY_TAINT, "effect": "NoSchedule"});
        let Some(spec) = a.object.get_mut("spec").filter(|spec| spec.is_object()) else {
            a.object["spec"] = json!({"taints": [taint]});
            return Ok(());
        };
        let Some(taints) = spec["taints"].as_array_mut() else {
            spec["taints"] = json!([taint]);
            return Ok(());
        };
        if !taints.iter().any(|t| t["key"] == NOT_READY_TAINT && t["effect"] == "NoSchedule") {
            taints.push(taint);
        }
        Ok(())
    }
}

/// Labels in the reserved domains that a kubelet may set.
const KUBELET_LABELS: [&str; 12] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "node.kubernetes.io/instance-type",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "node.kubernetes.io/windows-build",
];

/// Fields of a pod's status that name its ResourceClaims.
const CLAIM_STATUSES: [&str; 2] = ["resourceClaimStatuses", "extendedResourceClaimStatus"];

/// Checks a write by a node against the node restrictions. Other users always pass.
///
/// # Errors
///
/// 403 naming the forbidden change.
pub fn node_restriction(
    cx: &Cx,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let Some(node) = cx.identity.node_name() else { return Ok(()) };
    let name = object::name(new);
    let forbidden = |why: String| Err(ApiError::forbidden(&kind.group, &kind.plural, name, why));
    let kind_key = (kind.group.as_str(), kind.plural.as_str());
    let is_named_after_node = matches!(
        kind_key,
        ("", "nodes") | ("coordination.k8s.io", "leases") | ("storage.k8s.io", "csinodes")
    );
    if is_named_after_node && name != node {
        return forbidden(format!("node {node:?} is not allowed to modify {name:?}"));
    }
    match kind_key {
        ("", "nodes") => match node_violation(new, old) {
            Some(why) => forbidden(format!("node {node:?} {why}")),
            None => Ok(()),
        },
        ("", "pods") => {
            // A node must not change which selectors match a pod or what owns it.
            let differs =
                |old: &Value, field: &str| old["metadata"][field] != new["metadata"][field];
            match old {
                Some(old) if differs(old, "labels") || differs(old, "ownerReferences") => {
                    forbidden(format!(
                        "node {node:?} is not allowed to change a pod's labels or owners"
                    ))
                }
                // Changing these would let the node read other pods' claims.
                Some(old)
                    if CLAIM_STATUSES.iter().any(|f| old["status"][f] != new["status"][f]) =>
                {
                    forbidden(format!(
                        "node {node:?} is not allowed to change a pod's resource claims"
                    ))
                }
                Some(_) => Ok(()),
                None => forbidden(format!("node {node:?} is not allowed to create pods")),
            }
        }
        ("", "persistentvolumeclaims") => {
            if old.is_some_and(|old| is_resize_status_update(new, old)) {
                Ok(())
            } else {
                forbidden(format!(
                    "node {node:?} is not allowed to update fields of a PersistentVolumeClaim other than its \
                 resize status"
                ))
            }
        }
        _ => Ok(()),
    }
}

/// Whether a PersistentVolumeClaim has changed only in the status fields that nodes report during a resize.
fn is_resize_status_update(new: &Value, old: &Value) -> bool {
    let rest = |claim: &Value| {
        let mut claim = claim.clone();
        for field in ["resourceVersion", "managedFields"] {
            claim["metadata"][field].take();
        }
        for field in ["capacity", "conditions", "allocatedResourceStatuses"] {
            claim["status"][field].take();
        }
        claim
    };
    rest(new) == rest(old)
}

/// The precondition that no other node has the pod CIDR, whichever client allocates it.
pub fn pod_cidr_preconditions(new: &Value, old: &Value) -> Vec<Precondition> {
    let range = text(&new["spec"]["podCIDR"]);
    if range.is_empty() || old["spec"]["podCIDR"] == range {
        return Vec::new();
    }
    let term = format!("podCIDR={range}").into();
    vec![Precondition::NoneIndexed { resource: "nodes".into(), term }]
}

fn node_violation(new: &Value, old: Option<&Value>) -> Option<String> {
    let none = Value::Null;
    let before = old.unwrap_or(&none);
    if old.is_some() && new["spec"]["taints"] != before["spec"]["taints"] {
        return Some("is not allowed to modify taints".into());
    }
    if new["metadata"]["ownerReferences"] != before["metadata"]["ownerReferences"] {
        return Some("is not allowed to set ownerReferences".into());
    }
    if !new["spec"]["configSource"].is_null() {
        return Some("is not allowed to set configSource".into());
    }
    let labels = |v: &'_ Value| v["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    let now = labels(new);
    let had = labels(before);
    let mut changed: Vec<&String> = now
        .keys()
        .chain(had.keys())
        .filter(|key| now.get(*key) != had.get(*key))
        .filter(|key| is_protected(key))
        .collect();
    changed.sort();
    changed.dedup();
    (!changed.is_empty()).then(|| {
        let list: Vec<&str> = changed.iter().map(|k| k.as_str()).collect();
        format!("is not allowed to modify labels: {}", list.join(", "))
    })
}

fn is_protected(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let below = |root: &str| domain == root || domain.ends_with(&format!(".{root}"));
    if below("node-restriction.kubernetes.io") {
        return true;
    }
    if KUBELET_LABELS.contains(&label)
        || below("kubelet.kubernetes.io")
        || domain == "node.kubernetes.io"
    {
        return false;
    }
    below("kubernetes.io") || below("k8s.io")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(labels: Value, taints: Value) -> Value {
        json!({"metadata": {"name": "n", "labels": labels}, "spec": {"taints": taints}})
    }

    #[test]
    fn node_may_update_only_the_resize_status_of_a_claim() {
        let claim = |size: &str, volume: &str, step: Value| {
            json!({"metadata": {"name": "c", "resourceVersion": size},
                "spec": {"volumeName": volume},
                "status": {"phase": "Bound", "capacity": {"storage": size},
                    "allocatedResourceStatuses": step}})
        };
        let old = claim("1Gi", "v", json!({"storage": "NodeResizePending"}));
        assert!(is_resize_status_update(&claim("2Gi", "v", Value::Null), &old));
        assert!(!is_resize_status_update(&claim("1Gi", "w", Value::Null), &old));
    }

    #[test]
    fn node_may_not_change_protected_labels_or_taints() {
        let old = node(json!({"kubernetes.io/os": "linux"}), json!([]));
        let cases = [
            (json!({"kubernetes.io/os": "linux", "mine": "x"}), json!([]), true),
            (json!({"kubernetes.io/os": "windows"}), json!([]), true),
            (json!({"node-restriction.kubernetes.io/safe": "yes"}), json!([]), false),
            (json!({"node-role.kubernetes.io/control-plane": ""}), json!([]), false),
            (json!({}), json!([{"key": "a", "effect": "NoSchedule"}]), false),
        ];
        for (labels, taints, fine) in cases {
            let new = node(labels.clone(), taints);
            assert_eq!(node_violation(&new, Some(&old)).is_none(), fine, "{labels}");
        }
        let first = node(json!({}), json!([{"key": "a", "effect": "NoSchedule"}]));
        assert!(node_violation(&first, None).is_none());
    }
}
