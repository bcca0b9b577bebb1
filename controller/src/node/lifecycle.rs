//! Plans the actions that follow from a node's health.

use super::evidence::{Evidence, LATE_LEASE_AGE};
use super::taint::{condition, eviction, wanted};
use crate::common::{is_ready, is_terminal, pod_condition, seconds};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use rkube_api::object::typed::is_node_unreachable;
use rkube_runtime::{Plan, Pod, Reconcile};
use std::{sync::Arc, time::Duration};

/// A node and its pods.
#[derive(Clone, Debug)]
pub struct View {
    pub node: Arc<Node>,
    /// When its lease or status was last seen to change, by this process's clock.
    pub last_heartbeat: Timestamp,
    pub pods: Vec<Arc<Pod>>,
    /// The `NoExecute` taints, each with the time from which it counts.
    pub no_execute: Vec<Taint>,
    /// Whether any node of the cluster is Ready. If none is, the problem is likely in the control plane, and evicting
    /// pods would not help.
    pub any_ready: bool,
    /// Whether any node reports that it cannot reach this one.
    pub is_reported: bool,
    /// Set if those reports are conclusive.
    pub evidence: Option<Evidence>,
    /// The pods that may be replaced early.
    pub replaceable: Vec<Arc<Pod>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write these conditions, leaving the others unchanged.
    PatchConditions(Vec<NodeCondition>),
    /// Replace the node's taints, with a resource version precondition.
    PatchTaints(Vec<Taint>),
    /// Set the pod's `Ready` condition to false.
    MarkNotReady(Arc<Pod>),
    /// Evict the pod because of the node's taints.
    Evict(Arc<Pod>),
    /// Evict the pod because of the evidence.
    Replace(Arc<Pod>),
    /// Record a `NodeNotReady` event.
    RecordNotReady,
}

#[derive(Clone, Debug)]
pub struct Reconciler {
    /// A node without a heartbeat for this long is NotReady.
    pub grace_period: Duration,
    /// Whether evidence shortens the grace period.
    pub marks_early: bool,
    /// The requeue interval for a node that is not ready.
    pub period: Duration,
}

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        let grace_period = if view.evidence.is_some() && self.marks_early {
            self.grace_period.min(LATE_LEASE_AGE)
        } else {
            self.grace_period
        };
        let silent_at = view.last_heartbeat.saturating_add(grace_period).unwrap_or(Timestamp::MAX);
        let silent = silent_at <= now;
        if !silent {
            plan.recheck_at(silent_at, now);
        }
        let posted = condition(&view.node, "Ready");
        if silent && posted != "Unknown" {
            plan.push(Action::PatchConditions(unknown(view, now)));
            plan.push(Action::RecordNotReady);
        }
        let ready = if silent { "Unknown" } else { posted };
        let taints = wanted(&view.node, ready, view.any_ready, now);
        plan.actions.extend(taints.map(Action::PatchTaints));
        if silent {
            let stale = view.pods.iter().filter(|pod| is_stale(pod, &view.node));
            plan.actions.extend(stale.cloned().map(Action::MarkNotReady));
        }
        // A witness whose lease was late may count again.
        if ready != "True" || view.is_reported {
            plan.recheck(self.period);
        }
        if view.any_ready {
            evict(&mut plan, view, silent, now);
        }
        plan
    }
}

const STATUS_NEVER_UPDATED: (&str, &str) =
    ("NodeStatusNeverUpdated", "Kubelet never posted node status.");
const STATUS_UNKNOWN: (&str, &str) = ("NodeStatusUnknown", "Kubelet stopped posting node status.");

/// The kubelet's conditions, set to `Unknown`.
fn unknown(View { node, evidence, .. }: &View, now: Timestamp) -> Vec<NodeCondition> {
    let conditions = node.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let kinds = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
    let changed = |kind: &&str| condition(node, kind) != "Unknown";
    kinds
        .into_iter()
        .filter(changed)
        .map(|kind| {
            let old = conditions.iter().find(|c| c.type_ == kind);
            let (reason, message) =
                if old.is_some() { STATUS_UNKNOWN } else { STATUS_NEVER_UPDATED };
            let message = match evidence.as_ref() {
                Some(evidence) if kind == "Ready" => {
                    format!("{message} Also, {}.", evidence.text())
                }
                _ => message.into(),
            };
            let heartbeat = old.and_then(|c| c.last_heartbeat_time.clone());
            NodeCondition {
                type_: kind.into(),
                status: "Unknown".into(),
                reason: Some(reason.into()),
                message: Some(message),
                last_heartbeat_time: heartbeat.or_else(|| node.metadata.creation_timestamp.clone()),
                last_transition_time: Some(seconds(now)),
            }
        })
        .collect()
}

/// Whether a pod of an unreachable node has a stale `Ready` condition. A kubelet that still reports, even that its node
/// is not ready, maintains its pods' conditions itself.
fn is_stale(pod: &Pod, node: &Node) -> bool {
    if !is_ready(pod) || is_terminal(pod) {
        return false;
    }
    let since = |at: &Option<_>| {
        at.clone().map(|t: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time| t.0)
    };
    let of_pod = pod_condition(pod, "Ready").and_then(|c| since(&c.last_transition_time));
    !is_node_unreachable(node) || of_pod < unready_since(node)
}

fn unready_since(node: &Node) -> Option<Timestamp> {
    let mut conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let ready = conditions.find(|c| c.type_ == "Ready")?;
    ready.last_transition_time.as_ref().map(|t| t.0)
}

/// Evicts the pods whose toleration has expired, and those that may be replaced early.
fn evict(plan: &mut Plan<Action>, view: &View, is_silent: bool, now: Timestamp) {
    let replace_at = match &view.evidence {
        Some(evidence) if is_silent => evidence.replace_at,
        _ => None,
    };
    if let Some(at) = replace_at.filter(|at| *at > now) {
        plan.recheck_at(at, now);
    }
    let is_replaced = |pod| {
        replace_at.is_some_and(|at| at <= now)
            && view.replaceable.iter().any(|other| Arc::ptr_eq(other, pod))
    };
    for pod in &view.pods {
        if pod.metadata.deletion_timestamp.is_some() || is_terminal(pod) {
            continue;
        }
        match eviction(pod, &view.no_execute, placed(pod)) {
            Some(at) if at <= now => plan.push(Action::Evict(pod.clone())),
            Some(_) if is_replaced(pod) => plan.push(Action::Replace(pod.clone())),
            Some(at) => plan.recheck_at(at, now),
            None => {}
        }
    }
}

/// When the pod was scheduled.
fn placed(pod: &Pod) -> Timestamp {
    let scheduled =
        pod_condition(pod, "PodScheduled").and_then(|c| c.last_transition_time.as_ref());
    scheduled.or(pod.metadata.creation_timestamp.as_ref()).map_or(Timestamp::MIN, |time| time.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::json;

    const RECONCILER: Reconciler = Reconciler {
        grace_period: Duration::from_secs(50),
        marks_early: true,
        period: Duration::from_secs(5),
    };

    fn node(ready: &str, taints: serde_json::Value) -> Arc<Node> {
        let node = json!({
            "metadata": {"name": "n1"},
            "spec": {"taints": taints},
            "status": {"conditions": [{
                "type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:01:00Z",
            }]},
        });
        Arc::new(serde_json::from_value(node).unwrap())
    }

    fn pod(ready_since: &str) -> Arc<Pod> {
        let toleration = json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists",
            "effect": "NoExecute", "tolerationSeconds": 300});
        let pod = json!({
            "metadata": {"name": "p"},
            "spec": {"containers": [], "tolerations": [toleration]},
            "status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": ready_since},
            ]},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn view(node: Arc<Node>, last_heartbeat: i64) -> View {
        let no_execute = super::super::taint::no_execute_taints(&node, &[], at(last_heartbeat));
        let pods = vec![pod("1970-01-01T00:00:30Z")];
        View {
            node,
            last_heartbeat: at(last_heartbeat),
            pods,
            no_execute,
            any_ready: true,
            is_reported: false,
            evidence: None,
            replaceable: Vec::new(),
        }
    }

    fn secs(seconds: u64) -> Option<Duration> {
        Some(Duration::from_secs(seconds))
    }

    #[test]
    fn node_becomes_unknown_exactly_at_end_of_grace_period() {
        let view = view(node("True", json!([])), 1000);
        assert_eq!(
            RECONCILER.reconcile(&view, at(1001)),
            Plan { actions: vec![], recheck_after: secs(49) }
        );
        assert_eq!(
            RECONCILER.reconcile(&view, at(1049)),
            Plan { actions: vec![], recheck_after: secs(1) }
        );
        let plan = RECONCILER.reconcile(&view, at(1050));
        let [Action::PatchConditions(c), Action::RecordNotReady, Action::PatchTaints(t), mark] =
            &plan.actions[..]
        else {
            panic!("{:?}", plan.actions)
        };
        assert_eq!(c.len(), 4);
        assert_eq!((c[0].type_.as_str(), c[0].status.as_str()), ("Ready", "Unknown"));
        assert_eq!(c[0].message.as_deref(), Some("Kubelet stopped posting node status."));
        assert_eq!(c[1].message.as_deref(), Some("Kubelet never posted node status."));
        assert_eq!(
            t.iter().map(|t| t.effect.as_str()).collect::<Vec<_>>(),
            ["NoSchedule", "NoExecute"]
        );
        assert_eq!(*mark, Action::MarkNotReady(view.pods[0].clone()));
    }

    #[test]
    fn pods_are_evicted_when_toleration_expires_unless_no_node_is_ready() {
        let taint = json!([
            {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"},
            {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": "1970-01-01T00:18:20Z"},
        ]);
        let mut view = view(node("Unknown", taint), 1000);
        let marked = Action::MarkNotReady(view.pods[0].clone());
        let plan = RECONCILER.reconcile(&view, at(1397));
        assert_eq!(plan, Plan { actions: vec![marked.clone()], recheck_after: secs(3) });
        let evict = Action::Evict(view.pods[0].clone());
        assert_eq!(RECONCILER.reconcile(&view, at(1400)).actions, [marked.clone(), evict]);
        view.any_ready = false;
        assert_eq!(RECONCILER.reconcile(&view, at(1400)).actions, [marked]);
    }

    fn with_evidence(view: View, replace_at: Option<Timestamp>) -> View {
        let evidence = Some(Evidence { witnesses: vec!["a".into(), "b".into()], replace_at });
        View { evidence, replaceable: view.pods.clone(), ..view }
    }

    #[test]
    fn evidence_marks_a_node_once_its_lease_is_late_unless_the_grace_period_is_explicit() {
        let view = with_evidence(view(node("True", json!([])), 1000), None);
        let waiting = |seconds| Plan { actions: vec![], recheck_after: secs(seconds) };
        assert_eq!(RECONCILER.reconcile(&view, at(1010)), waiting(1));
        let plan = RECONCILER.reconcile(&view, at(1011));
        let Action::PatchConditions(conditions) = &plan.actions[0] else { panic!("{plan:?}") };
        assert!(conditions[0].message.as_ref().unwrap().ends_with("to the probes of a, b."));
        let explicit = Reconciler { marks_early: false, ..RECONCILER };
        assert_eq!(explicit.reconcile(&view, at(1011)), waiting(39));
    }

    #[test]
    fn pods_are_replaced_only_while_the_evidence_holds_and_the_lease_is_late() {
        let taint = json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": at(1011)}]);
        let view = with_evidence(view(node("Unknown", taint), 1000), Some(at(1014)));
        let replaces = |view: &View, now| {
            let actions = RECONCILER.reconcile(view, at(now)).actions;
            actions.contains(&Action::Replace(view.pods[0].clone()))
        };
        assert_eq!([1013, 1014].map(|now| replaces(&view, now)), [false, true]);
        assert!(!replaces(&View { last_heartbeat: at(1012), ..view.clone() }, 1014));
        assert!(!replaces(&View { evidence: None, ..view.clone() }, 1100));
        assert!(!replaces(&View { replaceable: Vec::new(), ..view.clone() }, 1100));
    }

    #[test]
    fn pods_are_marked_not_ready_only_if_kubelet_is_silent() {
        let marks = |view: &View, now: i64| {
            let actions = RECONCILER.reconcile(view, at(now)).actions;
            actions.into_iter().filter(|a| matches!(a, Action::MarkNotReady(_))).count()
        };
        assert_eq!(marks(&view(node("False", json!([])), 1000), 1001), 0);
        assert_eq!(marks(&view(node("False", json!([])), 1000), 1050), 1, "it is silent");
        let mut view = view(node("Unknown", json!([])), 1000);
        assert_eq!(marks(&view, 1050), 1);
        view.pods = vec![pod("1970-01-01T00:02:00Z")];
        assert_eq!(marks(&view, 1050), 0, "the kubelet reported it ready afterwards");
    }
}
