//! The OpenAPI definitions of custom kinds: their declared schemas plus `apiVersion`, `kind` and `metadata`.

use super::{Form, definition_name, reference};
use crate::registry::{Kind, custom::Custom};
use serde_json::{Map, Value, json};

/// The descriptions of the fields that every object has.
pub(super) struct Common<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub metadata: &'a str,
}

/// The published definition of a kind.
pub(super) fn object(kind: &Kind, custom: &Custom, form: Form, common: &Common<'_>) -> Value {
    let open = custom.node.preserve;
    let mut out = match (custom.declared.as_object(), form) {
        // Clients that validate with OpenAPI v2 would treat the listed properties as the only ones allowed.
        (Some(_), Form::V2) if open => json!({"type": "object"}),
        (Some(_), _) => {
            let mut out = custom.declared.clone();
            if form == Form::V2 {
                simplify(&mut out);
            }
            embedded(&mut out, form, common);
            whole(&mut out, form, common);
            out
        }
        (None, _) => json!({"type": "object"}),
    };
    let name = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
    out["x-kubernetes-group-version-kind"] = json!([name]);
    out
}

/// The published definition of a kind's list.
pub(super) fn list(kind: &Kind, custom: &Custom, form: Form, common: &Common<'_>) -> Value {
    let item = reference(form, &kind.type_name);
    let metadata = reference(form, &definition_name("meta.v1.ListMeta"));
    let mut out = json!({
        "description": format!("{} is a list of {}", custom.list_kind, kind.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "items": {"type": "array", "items": item, "description": format!(
                "List of {}. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md", kind.plural)},
            "metadata": place(form, metadata, "Standard list metadata."),
        },
    });
    type_names(&mut out, common);
    let name = json!({"group": kind.group, "version": kind.version, "kind": custom.list_kind});
    out["x-kubernetes-group-version-kind"] = json!([name]);
    out
}

/// A reference with a description. OpenAPI v3 allows no siblings of `$ref`, so it is wrapped there.
fn place(form: Form, reference: Value, text: &str) -> Value {
    match form {
        Form::V2 => {
            let mut out = reference;
            out["description"] = text.into();
            out
        }
        Form::V3 => json!({"description": text, "allOf": [reference]}),
    }
}

fn type_names(out: &mut Value, common: &Common<'_>) {
    for (key, text) in [("apiVersion", common.api_version), ("kind", common.kind)] {
        out["properties"][key] = json!({"type": "string", "description": text});
    }
}

fn whole(out: &mut Value, form: Form, common: &Common<'_>) {
    if !out["properties"].is_object() {
        out["properties"] = json!({});
    }
    type_names(out, common);
    let metadata = reference(form, &definition_name("meta.v1.ObjectMeta"));
    out["properties"]["metadata"] = place(form, metadata, common.metadata);
}

/// Adds `apiVersion`, `kind` and `metadata` to the schemas of embedded resources.
fn embedded(schema: &mut Value, form: Form, common: &Common<'_>) {
    each_below(schema, &mut |inner| embedded(inner, form, common));
    let flag = |key: &str| schema.get(key) == Some(&Value::Bool(true));
    let open = flag("x-kubernetes-preserve-unknown-fields") && form == Form::V2;
    if flag("x-kubernetes-embedded-resource") && !open {
        whole(schema, form, common);
        let mut required = schema["required"].as_array().cloned().unwrap_or_default();
        for key in ["kind", "apiVersion"] {
            if !required.iter().any(|r| r == key) {
                required.push(key.into());
            }
        }
        schema["required"] = required.into();
    }
}

/// Removes what OpenAPI v2 lacks or its clients cannot handle.
fn simplify(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    for key in ["allOf", "oneOf", "anyOf", "not"] {
        map.remove(key);
    }
    let flag = |map: &Map<String, Value>, key: &str| map.get(key) == Some(&Value::Bool(true));
    let open = flag(map, "x-kubernetes-preserve-unknown-fields");
    let nullable = flag(map, "nullable");
    if nullable || open {
        map.remove("items");
        map.remove("properties");
    }
    map.remove("nullable");
    let ty = map.get("type").and_then(Value::as_str).unwrap_or("");
    let bare = ty == "array" && !map.contains_key("items");
    if nullable || bare || open && ty == "object" {
        map.remove("type");
    }
    let loose: Vec<String> = map
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .filter(|(_, p)| p.get("nullable") == Some(&Value::Bool(true)))
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(required) = map.get_mut("required").and_then(Value::as_array_mut) {
        required.retain(|r| !loose.iter().any(|name| r == name.as_str()));
        if required.is_empty() {
            map.remove("required");
        }
    }
    each_below(schema, &mut simplify);
}

fn each_below(schema: &mut Value, go: &mut dyn FnMut(&mut Value)) {
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        properties.values_mut().for_each(&mut *go);
    }
    for key in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(key).filter(|v| v.is_object()) {
            go(inner);
        }
    }
}
