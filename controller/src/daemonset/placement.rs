//! Decides which nodes should run a DaemonSet's pods, and pins each pod to its node.

use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{
        Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration,
    },
};
use rkube_api::{
    affinity::{NODE_NAME, selects_node},
    toleration::tolerates,
};
use rkube_runtime::Pod;

/// Taints that a daemon pod tolerates indefinitely, so that it runs as long as its node exists.
const TOLERATED_TAINTS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// Tolerated by `hostNetwork` pods, which may be what provides the pod network.
const NETWORK_UNAVAILABLE_TAINT: (&str, &str) =
    ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// A node's eligibility for a DaemonSet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fit {
    /// The node should run a pod.
    pub run: bool,
    /// An existing pod may keep running.
    pub stay: bool,
}

/// Decides which nodes are eligible for a pod template.
#[derive(Debug)]
pub(super) struct Placement {
    spec: PodSpec,
}

impl Placement {
    pub fn of(set: &DaemonSet) -> Self {
        let mut spec = set.spec.template.spec.clone().unwrap_or_default();
        tolerate(&mut spec);
        Placement { spec }
    }

    pub fn fit(&self, node: &Node) -> Fit {
        let name = node.metadata.name.as_deref().unwrap_or("");
        let labels = node.metadata.labels.clone().unwrap_or_default();
        let named = self.spec.node_name.as_deref().filter(|n| !n.is_empty());
        if named.is_some_and(|n| n != name) || !selects_node(&self.spec, name, &labels) {
            return Fit::default();
        }
        let taints = node.spec.iter().flat_map(|s| s.taints.iter().flatten());
        let mut fit = Fit { run: true, stay: true };
        for taint in taints.filter(|taint| !self.tolerates(taint)) {
            fit.run &= taint.effect != "NoSchedule" && taint.effect != "NoExecute";
            fit.stay &= taint.effect != "NoExecute";
        }
        fit
    }

    fn tolerates(&self, taint: &Taint) -> bool {
        self.spec.tolerations.iter().flatten().any(|t| tolerates(t, taint))
    }

    /// The pod spec for `node`, which the scheduler can bind only to that node.
    pub fn spec_on(&self, node: &str) -> PodSpec {
        let mut spec = self.spec.clone();
        let by_name = NodeSelectorRequirement {
            key: NODE_NAME.into(),
            operator: "In".into(),
            values: Some(vec![node.into()]),
        };
        let term = NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![by_name]) };
        let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        // The node satisfies the template's required affinity, so its name can replace all of it.
        affinity.required_during_scheduling_ignored_during_execution =
            Some(NodeSelector { node_selector_terms: vec![term] });
        spec
    }
}

/// Adds the default tolerations of daemon pods.
fn tolerate(spec: &mut PodSpec) {
    let network = (spec.host_network == Some(true)).then_some(NETWORK_UNAVAILABLE_TAINT);
    let all = spec.tolerations.get_or_insert_default();
    for (key, effect) in TOLERATED_TAINTS.into_iter().chain(network) {
        let toleration = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        let same = |t: &&mut Toleration| {
            let timeless = Toleration { toleration_seconds: None, ..(**t).clone() };
            timeless == toleration
        };
        match all.iter_mut().find(same) {
            Some(known) => *known = toleration,
            None => all.push(toleration),
        }
    }
}

/// The node that a pod is bound or pinned to.
pub(super) fn node_of(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    if let Some(node) = spec.node_name.as_deref().filter(|n| !n.is_empty()) {
        return Some(node);
    }
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    let fields = required.node_selector_terms.iter().flat_map(|t| t.match_fields.iter().flatten());
    let mut names = fields.filter(|f| f.key == NODE_NAME && f.operator == "In");
    match names.find_map(|f| f.values.as_deref())? {
        [node] => Some(node),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn set(spec: Value) -> DaemonSet {
        let mut whole = json!({"containers": []});
        whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        serde_json::from_value(json!({"spec": {"selector": {}, "template": {"spec": whole}}}))
            .unwrap()
    }

    fn node(taints: Value) -> Node {
        let node = json!({"metadata": {"name": "n1", "labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn node_eligibility_depends_on_selector_and_taints() {
        let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
        let none = json!([]);
        let unready = "node.kubernetes.io/not-ready";
        for (spec, taints, run, stay) in [
            (json!({}), none.clone(), true, true),
            (json!({"nodeSelector": {"disk": "hdd"}}), none.clone(), false, false),
            (json!({"nodeName": "n2"}), none.clone(), false, false),
            (json!({"nodeName": "n1"}), none, true, true),
            (json!({}), taint("x", "PreferNoSchedule"), true, true),
            (json!({}), taint("x", "NoSchedule"), false, true),
            (json!({}), taint("x", "NoExecute"), false, false),
            (json!({"tolerations": [{"key": "x"}]}), taint("x", "NoExecute"), true, true),
            (json!({}), taint(unready, "NoExecute"), true, true),
            (json!({}), taint(unready, "NoSchedule"), false, true),
            (json!({}), taint("node.kubernetes.io/unschedulable", "NoSchedule"), true, true),
            (
                json!({}),
                taint(NETWORK_UNAVAILABLE_TAINT.0, NETWORK_UNAVAILABLE_TAINT.1),
                false,
                true,
            ),
            (
                json!({"hostNetwork": true}),
                taint(NETWORK_UNAVAILABLE_TAINT.0, NETWORK_UNAVAILABLE_TAINT.1),
                true,
                true,
            ),
        ] {
            let fit = Placement::of(&set(spec.clone())).fit(&node(taints.clone()));
            assert_eq!(fit, Fit { run, stay }, "{spec} {taints}");
        }
    }

    #[test]
    fn pod_is_pinned_to_its_node_by_name() {
        let preferred = json!([{"weight": 1, "preference": {"matchExpressions": []}}]);
        let required = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]});
        let seconds = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
            "effect": "NoExecute", "tolerationSeconds": 5}]);
        let set = set(json!({"tolerations": seconds, "affinity": {"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": preferred,
            "requiredDuringSchedulingIgnoredDuringExecution": required}}}));
        let spec = Placement::of(&set).spec_on("n1");
        let of_node = json!({"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": preferred,
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
                {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]}}});
        assert_eq!(json!(spec.affinity), of_node);
        let tolerations = spec.tolerations.clone().unwrap();
        assert_eq!((tolerations.len(), tolerations[0].toleration_seconds), (6, None));
        let mut pod = Pod { spec: Some(spec.into()), ..Pod::default() };
        assert_eq!(node_of(&pod), Some("n1"));
        pod.spec.as_mut().unwrap().node_name = Some("n2".into());
        assert_eq!(node_of(&pod), Some("n2"));
        assert_eq!(node_of(&Pod::default()), None);
    }
}
