//! Tests of structural schemas.

use super::*;
use crate::schema::{self, FieldValidation};
use serde_json::json;

fn cron() -> Value {
    json!({"type": "object", "properties": {
        "spec": {"type": "object", "required": ["cronSpec"], "properties": {
            "cronSpec": {"type": "string", "pattern": r"^\d+$"},
            "image": {"type": "string", "default": "busybox", "maxLength": 9},
            "replicas": {"type": "integer", "minimum": 1, "maximum": 10},
            "mode": {"type": "string", "enum": ["a", "b"]},
            "port": {"x-kubernetes-int-or-string": true},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "disks": {"type": "array", "x-kubernetes-preserve-unknown-fields": true,
                "items": {"type": "object", "properties": {
                    "of": {"type": "object", "properties": {"name": {"type": "string"}}}}}},
            "labels": {"type": "object", "additionalProperties": {"type": "string"}},
            "names": {"type": "array", "x-kubernetes-list-type": "set",
                "items": {"type": "string"}},
            "ports": {"type": "array", "maxItems": 2, "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["number"],
                "items": {"type": "object", "required": ["number"], "properties": {
                    "number": {"type": "integer"},
                    "protocol": {"type": "string", "default": "TCP"}}}},
            "template": {"type": "object", "x-kubernetes-embedded-resource": true,
                "x-kubernetes-preserve-unknown-fields": true},
            "maybe": {"type": "string", "nullable": true, "default": "x"},
            "either": {"type": "object",
                "properties": {"x": {"type": "string"}, "y": {"type": "string"}},
                "oneOf": [{"required": ["x"]}, {"required": ["y"]}]},
        }},
    }})
}

fn object(spec: Value) -> Value {
    json!({"apiVersion": "a.b/v1", "kind": "Cron", "metadata": {"name": "x"}, "spec": spec})
}

fn validation_errors(spec: Value, old: Option<Value>) -> Vec<String> {
    let old = old.map(object);
    let found = Node::parse(&cron()).validate(&object(spec), old.as_ref());
    found.iter().map(ToString::to_string).collect()
}

#[test]
fn errors_match_upstream() {
    for (spec, want) in [
        (json!({"cronSpec": "1"}), vec![]),
        (json!({}), vec!["spec.cronSpec: Required value"]),
        (
            json!({"cronSpec": 1}),
            vec![
                "spec.cronSpec: Invalid value: \"integer\": spec.cronSpec in body must be of type string: \"integer\"",
            ],
        ),
        (
            json!({"cronSpec": "x"}),
            vec![
                "spec.cronSpec: Invalid value: \"x\": spec.cronSpec in body should match '^\\d+$'",
            ],
        ),
        (
            json!({"cronSpec": "1", "replicas": 15}),
            vec![
                "spec.replicas: Invalid value: 15: spec.replicas in body should be less than or equal to 10",
            ],
        ),
        (
            json!({"cronSpec": "1", "mode": "c"}),
            vec!["spec.mode: Unsupported value: \"c\": supported values: \"a\", \"b\""],
        ),
        (
            json!({"cronSpec": "1", "image": "0123456789"}),
            vec!["spec.image: Too long: may not be more than 9 bytes"],
        ),
        (
            json!({"cronSpec": "1", "port": true}),
            vec![
                "spec.port: Invalid value: \"boolean\": spec.port in body must be of type integer,string: \"boolean\"",
            ],
        ),
        (
            json!({"cronSpec": "1", "names": ["a", "b", "a"]}),
            vec!["spec.names[2]: Duplicate value: \"a\""],
        ),
        (
            json!({"cronSpec": "1", "ports": [{"number": 1}, {"number": 1}]}),
            vec!["spec.ports[1]: Duplicate value: {\"number\":1}"],
        ),
        (
            json!({"cronSpec": "1", "ports": [{}, {"number": 1}, {"number": 2}]}),
            vec![
                "spec.ports: Too many: 3: must have at most 2 items",
                "spec.ports[0].number: Required value",
            ],
        ),
        (
            json!({"cronSpec": "1", "template": {"kind": "X"}}),
            vec!["spec.template.apiVersion: Required value: must not be empty"],
        ),
        (
            json!({"cronSpec": "1", "either": {"x": "1", "y": "2"}}),
            vec![
                "<nil>: Invalid value: \"\": \"spec.either\" must validate one and only one schema (oneOf). Found 2 valid alternatives",
            ],
        ),
    ] {
        assert_eq!(validation_errors(spec.clone(), None), want, "{spec}");
    }
}

#[test]
fn unchanged_invalid_values_are_tolerated() {
    let old = json!({"cronSpec": "x", "replicas": 99, "ports": [{"number": 1, "protocol": 5}]});
    let mut new = old.clone();
    new["image"] = "nginx".into();
    assert_eq!(validation_errors(new.clone(), Some(old.clone())), Vec::<String>::new());
    new["replicas"] = 98.into();
    new["ports"] = json!([{"number": 2}, {"number": 1, "protocol": 5}]);
    assert_eq!(
        validation_errors(new, Some(old)),
        [
            "spec.replicas: Invalid value: 98: spec.replicas in body should be less than or equal to 10"
        ]
    );
}

#[test]
fn defaults_are_applied_and_nulls_dropped() {
    let node = Node::parse(&cron());
    let mut value = object(json!({"cronSpec": null, "image": null, "maybe": null,
        "ports": [{"number": 1}], "free": {"n": null}}));
    apply_defaults(&node, &mut value);
    drop_nulls(&node, &mut value);
    assert_eq!(
        value["spec"],
        json!({"image": "busybox", "maybe": null, "free": {"n": null},
            "ports": [{"number": 1, "protocol": "TCP"}]})
    );
    assert!(node.has_defaults());
}

#[test]
fn pruning_keeps_declared_fields() {
    let node = Node::parse(&cron());
    let mut value = object(json!({"cronSpec": "1", "foo": 1, "free": {"a": {"b": 1}},
        "disks": [{"of": {"name": "a", "x": 1}, "more": {"y": 1}}],
        "labels": {"a": "b"}, "ports": [{"number": 1, "x": 2}],
        "template": {"apiVersion": "v1", "kind": "X", "metadata": {"q": 1}, "spec": {}}}));
    value["other"] = 1.into();
    prune(&node, &mut value);
    assert_eq!(
        value,
        object(json!({"cronSpec": "1", "free": {"a": {"b": 1}}, "labels": {"a": "b"},
            "disks": [{"of": {"name": "a"}, "more": {"y": 1}}], "ports": [{"number": 1}],
            "template": {"apiVersion": "v1", "kind": "X", "metadata": {"q": 1}, "spec": {}}}))
    );
    let found = unknown(&node.properties["spec"], &json!({"foo": 1, "ports": [{"x": 1}]}));
    assert_eq!(found, ["foo", "ports[0].x"]);
}

#[test]
fn decoding_finds_unknown_fields_and_leaves_types_to_validation() {
    let node = Node::parse(&cron());
    let schema = types::schema_of("b.a.v1.Cron", &node);
    let id = schema.id("b.a.v1.Cron").unwrap();
    let mut sent = object(json!({"cronSpec": 5, "image": null, "foo": 1, "free": {"x": {"y": 1}},
        "ports": [{"number": "a", "x": 1}], "names": {"not": "a list"},
        "template": {"apiVersion": "v1", "kind": "X", "metadata": {"nope": 1}, "data": 1}}));
    sent["metadata"]["wrong"] = 1.into();
    let body = sent.to_string();
    let decoded = schema::decode(&schema, id, body.as_bytes(), FieldValidation::Warn).unwrap();
    let mut found = decoded.warnings;
    found.sort();
    assert_eq!(
        found,
        [
            "unknown field \"metadata.wrong\"",
            "unknown field \"spec.foo\"",
            "unknown field \"spec.ports[0].x\"",
            "unknown field \"spec.template.metadata.nope\"",
        ]
    );
    assert_eq!(
        decoded.value["spec"],
        json!({"cronSpec": 5, "image": null, "free": {"x": {"y": 1}}, "ports": [{"number": "a"}],
            "names": {"not": "a list"},
            "template": {"apiVersion": "v1", "kind": "X", "metadata": {}, "data": 1}})
    );
    let strict = schema::decode(&schema, id, body.as_bytes(), FieldValidation::Strict);
    let message = strict.unwrap_err().message;
    assert!(
        message.starts_with("Cron in version \"v1\" cannot be handled as a Cron: strict decoding error: unknown field"),
        "{message}"
    );
}
