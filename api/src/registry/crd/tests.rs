//! Tests that CRD schemas which upstream accepts are accepted.

use super::Rules;
use crate::registry::Strategy;
use serde_json::{Value, json};

fn definition(version: Value) -> Value {
    let mut definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "boats.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "boats", "kind": "Boat"}, "versions": [version],
        },
    });
    Rules.default(&mut definition);
    Rules.prepare_create(&mut definition);
    definition
}

/// The errors of a definition with these properties. `more` is added to the schema's root.
fn schema_errors(properties: Value, more: Value) -> Vec<String> {
    let mut schema = json!({"type": "object", "properties": properties});
    schema.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap());
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": schema}});
    Rules.validate(&definition(version)).iter().map(ToString::to_string).collect()
}

fn rule(text: &str) -> Value {
    json!({"x-kubernetes-validations": [{"rule": text}]})
}

/// Adds a validation rule to a schema.
fn with_validation_rule(mut schema: Value, text: &str) -> Value {
    schema.as_object_mut().unwrap().extend(rule(text).as_object().cloned().unwrap());
    schema
}

#[test]
fn rules_within_the_cost_limit_are_accepted() {
    let either = || json!({"x-kubernetes-int-or-string": true});
    let text = |most: u64| json!({"type": "string", "maxLength": most});
    let oars = |text: &str| {
        let item = json!({"type": "object", "properties": {"left": either(), "right": either()}});
        json!({"oars": {"type": "array", "items": with_validation_rule(item, text)}})
    };
    let flags = json!({"type": "object", "maxProperties": 30,
        "additionalProperties": {"type": "string"}});
    let ports = || json!({"from": text(43), "to": text(43)});
    let crew = json!({"crew": {"type": "array", "maxItems": 12, "items": {"type": "string"}}});
    for (properties, more) in [
        (
            json!({"flags": with_validation_rule(flags.clone(), "self.all(name, !name.contains('_'))")}),
            json!({}),
        ),
        (
            json!({"flags": with_validation_rule(flags, "self.all(name, name.matches('^[a-z]+$'))")}),
            json!({}),
        ),
        (ports(), rule("cidr(self.from) == cidr(self.to)")),
        (ports(), rule("ip(self.from) == ip(self.to)")),
        (ports(), rule("quantity(self.from) == quantity(self.to)")),
        (oars("self.left == null"), json!({})),
        (oars("type(self.left) == string"), json!({})),
        (oars("has(self.left) == has(self.right)"), json!({})),
        (crew.clone(), rule("(has(self.crew) ? self.crew : []).exists(who, who == 'Ann')")),
        (crew, rule("(has(self.crew) ? self.crew : []).exists(who, who.contains('Ann'))")),
        (
            json!({"berth": {"type": "string"}}),
            rule("self.berth.split('-', 3).all(part, size(part) < 9)"),
        ),
    ] {
        assert_eq!(schema_errors(properties, more.clone()), [""; 0], "{more}");
    }
}

#[test]
fn rules_over_the_cost_limit_are_rejected() {
    let text = json!({"type": "string", "maxLength": 43});
    let found =
        schema_errors(json!({"from": text, "to": text}), rule("cidr(self.from) != cidr(self.to)"));
    assert!(found[0].contains("estimated rule cost exceeds budget by factor of more than 100x"));
}

#[test]
fn message_expression_cost_is_counted_once() {
    let named = json!({"x-kubernetes-validations":
        [{"rule": "self != 'x'", "messageExpression": "'no boat is called ' + self"}]});
    let mut name = json!({"type": "string", "maxLength": 40});
    name.as_object_mut().unwrap().extend(named.as_object().cloned().unwrap());
    assert_eq!(
        schema_errors(json!({"names": {"type": "array", "items": name}}), json!({})),
        [""; 0]
    );
}

#[test]
fn int_or_string_may_specify_types() {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    for draught in [
        json!({"x-kubernetes-int-or-string": true, "type": "integer"}),
        json!({"x-kubernetes-int-or-string": true, "type": "string", "anyOf": either}),
        json!({"x-kubernetes-int-or-string": true, "anyOf": either}),
        json!({"x-kubernetes-int-or-string": true, "allOf": [{"anyOf": either}, {"minimum": 1}]}),
        json!({"type": "string", "anyOf": either}),
    ] {
        assert_eq!(schema_errors(json!({"draught": draught}), json!({})), [""; 0], "{draught}");
    }
    let draught = json!({"type": "string", "oneOf": either});
    assert_eq!(schema_errors(json!({"draught": draught}), json!({})).len(), 2);
}

#[test]
fn old_self_is_allowed_in_atomic_maps_but_not_in_atomic_lists() {
    let same =
        || with_validation_rule(json!({"type": "string", "maxLength": 9}), "self == oldSelf");
    let owner = json!({"type": "object", "x-kubernetes-map-type": "atomic",
        "properties": {"name": same()}});
    assert_eq!(schema_errors(json!({"owner": owner}), json!({})), [""; 0]);
    let owners = json!({"type": "array", "x-kubernetes-list-type": "atomic", "maxItems": 9,
        "items": same()});
    let found = schema_errors(json!({"owners": owners}), json!({}));
    assert!(found.len() == 1 && found[0].contains("oldSelf cannot be used"), "{found:?}");
}

#[test]
fn junctor_fields_must_be_declared_only_at_the_root() {
    let condition =
        json!({"anyOf": [{"required": ["sail"], "properties": {"sail": {"minLength": 1}}}]});
    let mut rig = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    rig.as_object_mut().unwrap().extend(condition.as_object().cloned().unwrap());
    assert_eq!(schema_errors(json!({"rig": rig}), json!({})), [""; 0]);
    let found = schema_errors(json!({}), condition);
    assert!(found.len() == 1 && found[0].contains("properties[sail]: Required value"), "{found:?}");
}

#[test]
fn unparsable_column_path_is_accepted() {
    let found = |path: &str| {
        let column = json!({"name": "Crew", "type": "string", "jsonPath": path});
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema,
            "additionalPrinterColumns": [column]});
        Rules.validate(&definition(version)).len()
    };
    assert_eq!(found(".spec.crew[?(@.rank==\"mate\"]"), 0);
    assert_eq!(found("spec.crew"), 1);
}
