//! Matches nodes against a pod's node selector and node affinity terms.

use crate::selector::{Operator, Requirement};
use k8s_openapi::api::core::v1::{Affinity, NodeSelectorRequirement, NodeSelectorTerm, PodSpec};
use std::collections::BTreeMap;

/// The field that a term uses to select a node by name.
pub const NODE_NAME: &str = "metadata.name";

/// A term of node affinity: requirements that must all match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTerm {
    /// Requirements on the node's labels.
    pub labels: Vec<Requirement>,
    /// Requirements on the node's name.
    pub name: Vec<Requirement>,
}

impl NodeTerm {
    /// Converts a term. Returns `None` if the term is empty or has an unknown operator: such a term matches no node.
    pub fn of(term: &NodeSelectorTerm) -> Option<Self> {
        let read = |list: &Option<Vec<NodeSelectorRequirement>>| {
            list.iter().flatten().map(requirement).collect::<Option<Vec<_>>>()
        };
        let labels = read(&term.match_expressions)?;
        let name = read(&term.match_fields)?;
        let empty = labels.is_empty() && name.is_empty();
        (!empty).then_some(NodeTerm { labels, name })
    }

    /// Whether the term matches a node.
    pub fn matches(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.labels.iter().all(|r| r.matches(labels.get(&r.key).map(String::as_str)))
            && self.name.iter().all(|r| r.key == NODE_NAME && r.matches(Some(name)))
    }
}

fn requirement(r: &NodeSelectorRequirement) -> Option<Requirement> {
    let operator = Operator::of_word(&r.operator)?;
    Some(Requirement { key: r.key.clone(), operator, values: r.values.clone().unwrap_or_default() })
}

/// The terms of required node affinity, one of which must match. None where nothing is required.
pub fn required_nodes(affinity: Option<&Affinity>) -> Option<Vec<NodeTerm>> {
    let node = affinity?.node_affinity.as_ref()?;
    let required = node.required_during_scheduling_ignored_during_execution.as_ref()?;
    Some(required.node_selector_terms.iter().filter_map(NodeTerm::of).collect())
}

/// Whether a pod's node selector and required node affinity match a node.
pub fn selects_node(spec: &PodSpec, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let selected = |(key, value): (&String, &String)| labels.get(key) == Some(value);
    spec.node_selector.iter().flatten().all(selected)
        && required_nodes(spec.affinity.as_ref())
            .is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn selector_and_one_of_the_required_terms_must_match() {
        let labels = BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
        let by_name = |name: &str| json!({"matchFields": [{"key": NODE_NAME, "operator": "In", "values": [name]}]});
        let required = |terms: serde_json::Value| {
            json!({"containers": [], "affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
        };
        for (spec, expected) in [
            (json!({"containers": []}), true),
            (json!({"containers": [], "nodeSelector": {"disk": "ssd"}}), true),
            (json!({"containers": [], "nodeSelector": {"disk": "hdd"}}), false),
            (required(json!([by_name("n2"), by_name("n1")])), true),
            (required(json!([by_name("n2")])), false),
            (required(json!([{}])), false),
        ] {
            let typed: PodSpec = serde_json::from_value(spec.clone()).unwrap();
            assert_eq!(selects_node(&typed, "n1", &labels), expected, "{spec}");
        }
    }
}
