//! `x-kubernetes-validations`: the CEL rules of a CustomResourceDefinition, at any depth of its schema.
//!
//! [`check`] validates the rules' syntax, types and cost when a definition is written. [`Rules`] holds the compiled
//! rules and validates objects against them. Both take a structural `openAPIV3Schema` as JSON.

mod check;
#[cfg(test)]
mod costs;
mod rule;
pub(super) mod shape;
#[cfg(test)]
mod tests;

pub use check::check;

use crate::error::FieldError;
use rkube_cel::{Budget, EvalError, RUNTIME_BUDGET};
use rule::{Outcome, Rule, compile_rules};
use serde_json::Value as Json;
use shape::{Shape, map_keys};
use std::collections::BTreeMap;
use std::sync::Arc;

const EXTENSION: &str = "x-kubernetes-validations";

/// The rules of one version of a custom resource, compiled.
#[derive(Debug)]
pub struct Rules {
    root: Node,
}

/// The rules of one schema node and its descendants.
#[derive(Debug, Default)]
struct Node {
    rules: Vec<Rule>,
    shape: Option<Arc<Shape>>,
    items: Option<Box<Node>>,
    additional: Option<Box<Node>>,
    properties: BTreeMap<String, Node>,
    all_of: Vec<Node>,
    /// The keys of a list of type map. Only items of such lists have an `oldSelf`.
    keys: Option<Vec<String>>,
}

/// Collects the errors, warnings and cost of one validation.
struct Findings<'w> {
    errors: Vec<FieldError>,
    warnings: &'w mut Vec<String>,
    budget: Budget,
    /// No further rule is evaluated.
    exhausted: bool,
}

/// Whether the value, or else its nearest ancestor that has an old value, equals the old value.
type Unchanged = bool;

impl Rules {
    /// Compiles the rules of a schema. Returns `None` if it has no rules.
    pub fn compile(schema: &Json) -> Option<Rules> {
        let mut table = rkube_cel::ObjectTable::default();
        let shape = shape::shape(schema, true, check::ROOT_TYPE, &mut table);
        let table: Arc<dyn rkube_cel::ObjectTypes> = Arc::new(table);
        let root = node(schema, shape.as_ref(), &table);
        (!root.is_empty()).then_some(Rules { root })
    }

    /// Validates an object. With ratcheting, a failed rule goes to `warnings` instead if the value that it checks is
    /// unchanged.
    pub fn validate(
        &self,
        new: &Json,
        old: Option<&Json>,
        warnings: &mut Vec<String>,
    ) -> Vec<FieldError> {
        let budget = Budget::new(RUNTIME_BUDGET);
        let mut findings = Findings { errors: Vec::new(), warnings, budget, exhausted: false };
        let kept = old == Some(new);
        self.root.validate(&mut findings, "", new, old, kept);
        findings.errors
    }
}

/// Compiles the rules of a schema. For an `allOf` branch, `shape` is that of the enclosing schema.
fn node(
    schema: &Json,
    shape: Option<&Arc<Shape>>,
    table: &Arc<dyn rkube_cel::ObjectTypes>,
) -> Node {
    let Some(shape) = shape else { return Node::default() };
    let below = |key: &str, shape: Option<&Arc<Shape>>| {
        let schema = &schema[key];
        let node = node(schema, shape, table);
        (!node.is_empty()).then(|| Box::new(node))
    };
    let mut properties = BTreeMap::new();
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        let node = node(schema, shape.property(name), table);
        if !node.is_empty() {
            properties.insert(name.clone(), node);
        }
    }
    let all_of = schema["allOf"].as_array().into_iter().flatten();
    let all_of = all_of.map(|s| node(s, Some(shape), table)).filter(|n| !n.is_empty());
    Node {
        rules: compile_rules(schema, shape, table),
        items: below("items", shape.element()),
        additional: below("additionalProperties", shape.element()),
        properties,
        all_of: all_of.collect(),
        keys: (schema["x-kubernetes-list-type"] == "map").then(|| map_keys(schema)),
        shape: Some(Arc::clone(shape)),
    }
}

impl Node {
    fn is_empty(&self) -> bool {
        self.rules.is_empty()
            && self.items.is_none()
            && self.additional.is_none()
            && self.properties.is_empty()
            && self.all_of.is_empty()
    }

    fn validate(
        &self,
        f: &mut Findings,
        path: &str,
        new: &Json,
        old: Option<&Json>,
        kept: Unchanged,
    ) {
        if new.is_null() || f.exhausted {
            return;
        }
        self.evaluate(f, path, new, old.filter(|o| !o.is_null()), kept);
        for node in &self.all_of {
            node.validate(f, path, new, old, kept);
        }
        match new {
            Json::Array(items) => self.list(f, path, items, old, kept),
            Json::Object(map) => self.map(f, path, map, old, kept),
            _ => {}
        }
    }

    fn list(
        &self,
        f: &mut Findings,
        path: &str,
        new: &[Json],
        old: Option<&Json>,
        kept: Unchanged,
    ) {
        let Some(node) = &self.items else { return };
        let old = old.and_then(Json::as_array);
        for (i, item) in new.iter().enumerate() {
            let before = self.keys.as_ref().and_then(|keys| {
                old?.iter().find(|o| keys.iter().all(|k| o.get(k) == item.get(k)))
            });
            let path = format!("{path}[{i}]");
            node.validate(f, &path, item, before, still_unchanged(kept, item, before));
        }
    }

    fn map(
        &self,
        f: &mut Findings,
        path: &str,
        new: &serde_json::Map<String, Json>,
        old: Option<&Json>,
        kept: Unchanged,
    ) {
        if self.additional.is_none() && self.properties.is_empty() {
            return;
        }
        for (name, value) in new {
            let before = old.and_then(|o| o.get(name));
            let kept = still_unchanged(kept, value, before);
            if let Some(node) = &self.additional {
                node.validate(f, &format!("{path}[{name}]"), value, before, kept);
            }
            if let Some(node) = self.properties.get(name) {
                node.validate(f, &child(path, name), value, before, kept);
            }
        }
    }

    fn evaluate(
        &self,
        f: &mut Findings,
        path: &str,
        new: &Json,
        old: Option<&Json>,
        kept: Unchanged,
    ) {
        if self.rules.is_empty() {
            return;
        }
        let Some(shape) = &self.shape else { return };
        let this = shape.value(new);
        let before = old.map(|o| shape.value(o));
        for rule in &self.rules {
            if f.exhausted {
                return;
            }
            let outcome = rule.evaluate(&this, before.as_ref(), &mut f.budget);
            let shown = shown(new, &shape.type_name);
            f.take(rule, outcome, path, shown, kept);
        }
    }
}

/// Computes [`Unchanged`] for a child value.
fn still_unchanged(kept: Unchanged, new: &Json, old: Option<&Json>) -> Unchanged {
    old.map_or(kept, |old| old == new)
}

impl Findings<'_> {
    fn take(&mut self, rule: &Rule, outcome: Outcome, path: &str, value: Json, kept: Unchanged) {
        let text = rule.shown();
        let invalid = |detail: String| FieldError::Invalid {
            path: path.into(),
            value: value.clone(),
            detail,
        };
        let out = "validation failed due to running out of cost budget, no further validation rules will be run";
        match outcome {
            Outcome::Passes => {}
            Outcome::NoBudget => {
                self.exhausted = true;
                self.errors.push(invalid(out.into()));
            }
            Outcome::Error(error @ EvalError::CostLimit) => {
                self.exhausted = true;
                self.errors.push(invalid(format!(
                    "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {text}"
                )));
            }
            Outcome::Error(cause @ EvalError::NoOverload) => {
                self.errors.push(invalid(format!(
                    "'{cause}': call arguments did not match a supported operator, function or macro signature for rule: {text}"
                )));
            }
            Outcome::Error(failure) => {
                self.errors.push(invalid(format!("{failure} evaluating rule: {text}")));
            }
            Outcome::Fails(message) => {
                let place = rule.error_path(path);
                let error = rule.error(place, value, message);
                if kept && !rule.transition {
                    self.warnings.push(error.to_string());
                } else {
                    self.errors.push(error);
                }
            }
        }
    }
}

/// The value to show in an error: the value itself if it is a scalar, otherwise its type.
fn shown(value: &Json, type_name: &str) -> Json {
    match value {
        Json::Array(_) | Json::Object(_) | Json::Null => type_name.into(),
        scalar => scalar.clone(),
    }
}

/// Appends a field name to a path.
fn child(path: &str, name: &str) -> String {
    if path.is_empty() { name.into() } else { format!("{path}.{name}") }
}
