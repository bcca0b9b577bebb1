//! Node selectors and required node affinities that no suitable node meets.

use crate::nearest::nearest;
use crate::object::joined;
use crate::remedy::Workload;
use crate::{Finding, Remedy};
use rkube_api::affinity::NODE_NAME;
use rkube_wire::diagnostics::NodeGroup;
use serde_json::{Value, json};

pub const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// An entry of `nodeSelector`, or a requirement of the node affinity.
pub struct Unmet<'u> {
    pub is_affinity: bool,
    pub key: &'u str,
    pub operator: &'u str,
    pub values: &'u [String],
    pub existing_values: &'u [String],
    pub similar_keys: &'u [String],
}

/// Formats a requirement: `disk=ssd`, `zone NotIn (a, b)`.
pub fn requirement_text(key: &str, operator: &str, values: &[String]) -> String {
    match (operator, values) {
        ("In", [value]) => format!("{key}={value}"),
        (_, []) => format!("{key} {operator}"),
        _ => format!("{key} {operator} ({})", joined(values)),
    }
}

impl Unmet<'_> {
    pub fn explain(&self, workload: &Workload<'_>, group: &NodeGroup) -> Finding {
        let Unmet { key, operator, values, .. } = *self;
        let wanted = if operator == "In" { values.first() } else { None };
        let existing = || self.existing_values.iter().map(String::as_str);
        let near_value = wanted.and_then(|wanted| nearest(wanted, existing()));
        let (evidence, change) = match (self.similar_keys.first(), near_value) {
            (Some(near), _) => (
                format!("no node has the key {key}; the nearest is {near}"),
                Some(self.change(workload, near, None)),
            ),
            (None, _) if self.existing_values.is_empty() => {
                (format!("no node has the key {key}"), None)
            }
            (None, near) => (
                format!("the nodes have these values for {key}: {}", joined(existing())),
                near.map(|near| self.change(workload, key, Some(near))),
            ),
        };
        // The node's own labels describe its hardware and its name.
        let is_settable = key != NODE_NAME && !key.starts_with("kubernetes.io/");
        let value_to_set = if is_settable { wanted } else { None };
        let label = value_to_set.map(|value| {
            let label = format!("{key}={value}");
            Remedy::new("label a node that is meant for these pods").run(
                "",
                "label node {} {} --overwrite",
                &[&group.closest, &label],
            )
        });
        let remove = if self.is_affinity {
            workload.edit("change the node affinity")
        } else {
            workload.patch_spec("remove the requirement", json!({"nodeSelector": {key: null}}))
        };
        let source = if self.is_affinity { "node affinity" } else { "node selector" };
        let requirement = requirement_text(key, operator, values);
        let cause = format!("its {source} requires {requirement}, which no suitable node has");
        let remedies = change.into_iter().chain(label).chain([remove]).take(2);
        remedies.fold(
            Finding::error("NodeSelectorUnmet", workload, cause).part(key).evidence(evidence),
            Finding::remedy,
        )
    }

    /// A remedy that replaces the key, or the values.
    fn change(&self, workload: &Workload<'_>, key: &str, value: Option<&str>) -> Remedy {
        let values = value.map_or_else(|| self.values.to_vec(), |value| vec![value.to_owned()]);
        let action = format!("require {}", requirement_text(key, self.operator, &values));
        if !self.is_affinity {
            let mut selector = json!({self.key: null});
            selector[key] = values.first().map(String::as_str).into();
            return workload.patch_spec(action, json!({"nodeSelector": selector}));
        }
        let mut required = workload.pod_spec()["affinity"]["nodeAffinity"][REQUIRED].clone();
        let terms = required
            .get_mut("nodeSelectorTerms")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten();
        let lists = terms.filter_map(Value::as_object_mut).flat_map(|term| term.values_mut());
        for own in
            lists.filter_map(Value::as_array_mut).flatten().filter(|own| own["key"] == self.key)
        {
            own["key"] = key.into();
            if value.is_some() {
                own["values"] = json!(values);
            }
        }
        workload.patch_spec(action, json!({"affinity": {"nodeAffinity": {REQUIRED: required}}}))
    }
}
