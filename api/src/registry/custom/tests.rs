//! Tests of custom kinds.

use super::kinds;
use super::strategy::columns;
use serde_json::{Value, json};

#[test]
fn an_invalid_printer_column_is_omitted() {
    let column = |name: &str, path: &str| json!({"name": name, "type": "string", "jsonPath": path});
    let version = json!({"additionalPrinterColumns":
        [column("Crew", ".spec.crew[?(@.rank"), column("Sail", ".spec.sail")]});
    let (columns, cells) = columns(&version);
    assert_eq!(columns.iter().map(|column| &column.name).collect::<Vec<_>>(), ["Name", "Sail"]);
    assert_eq!(cells.len(), 1);
}

#[test]
fn cel_rules_run_only_on_structurally_valid_objects() {
    let rule = |rule: &str| json!([{"rule": rule, "message": rule}]);
    let schema = json!({"type": "object", "x-kubernetes-validations": rule("has(self.spec)"),
        "properties": {"spec": {"type": "object", "required": ["count"],
            "x-kubernetes-validations": rule("self.count > 0"),
            "properties": {"word": {"type": "string", "pattern": "^[a-z]*$"},
                "count": {"type": "integer"}}}}});
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": schema}});
    let definition = json!({"metadata": {"name": "blocks.x.io"}, "spec": {"group": "x.io",
        "scope": "Namespaced", "names": {"kind": "Block", "plural": "blocks"},
        "versions": [version]}, "status": {
            "acceptedNames": {"kind": "Block", "plural": "blocks"}, "storedVersions": ["v1"],
            "conditions": [{"type": "Established", "status": "True"}]}});
    let kinds = kinds(&definition, 1);
    let errors = |object: Value| -> Vec<String> {
        let found = kinds[0].strategy.validate(&object).into_iter();
        found.map(|error| error.to_string()).collect()
    };
    let block = |more: Value| {
        let mut object = json!({"apiVersion": "x.io/v1", "kind": "Block",
            "metadata": {"name": "a", "namespace": "b"}});
        object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        object
    };
    assert_eq!(
        errors(block(json!({"spec": {"word": "A", "count": 0}}))),
        [
            "spec.word: Invalid value: \"A\": spec.word in body should match '^[a-z]*$'",
            "spec: Invalid value: \"object\": self.count > 0",
        ]
    );
    assert_eq!(
        errors(block(json!({"spec": {}}))),
        [
            "spec.count: Required value",
            "<nil>: Invalid value: null: some validation rules were not checked because the object \
             was invalid; correct the existing errors to complete validation",
        ]
    );
    assert_eq!(errors(block(json!({}))), ["<nil>: Invalid value: \"object\": has(self.spec)"]);
}
