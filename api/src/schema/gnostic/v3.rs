//! Encodes `openapi.v3.Document`. The field numbers come from gnostic's `OpenAPIv3.proto`.

use super::super::wire::Writer;
use super::{bounds, entries, flag, items, named, text, texts, vendor_extensions};
use serde_json::Value;

/// The media type that clients send in `Accept`.
pub const ACCEPT: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";
/// The response's `Content-Type`, without `@` for the same reason as in version 2.
pub const CONTENT_TYPE: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

/// Encodes a document from [`super::super::openapi::v3`].
pub fn encode(document: &Value) -> Vec<u8> {
    let mut w = Writer::default();
    w.text(1, text(document, "openapi"));
    w.message(2, |w| {
        w.text(1, text(&document["info"], "title"));
        w.text(6, text(&document["info"], "version"));
    });
    w.message(4, |w| {
        for (path, item) in entries(document, "paths") {
            named(w, 1, path, |w| path_item(w, item));
        }
    });
    w.message(5, |w| w.message(1, |w| schemas(w, &document["components"], "schemas")));
    w.finish()
}

fn path_item(w: &mut Writer, item: &Value) {
    for (number, method) in [(4, "get"), (5, "put"), (6, "post"), (7, "delete"), (10, "patch")] {
        if let Some(operation) = item.get(method) {
            w.message(number, |w| write_operation(w, operation));
        }
    }
    items(item, "parameters").for_each(|p| parameter(w, 13, p));
}

fn write_operation(w: &mut Writer, operation: &Value) {
    texts(w, 1, operation, "tags");
    w.text(3, text(operation, "description"));
    w.text(5, text(operation, "operationId"));
    items(operation, "parameters").for_each(|p| parameter(w, 6, p));
    if let Some(body) = operation.get("requestBody") {
        w.message(7, |w| {
            w.message(1, |w| {
                content(w, 2, body);
                flag(w, 3, body, "required");
            });
        });
    }
    w.message(8, |w| {
        for (code, response) in entries(operation, "responses") {
            named(w, 2, code, |w| {
                w.message(1, |w| {
                    w.text(1, text(response, "description"));
                    content(w, 3, response);
                });
            });
        }
    });
    vendor_extensions(w, 13, operation);
}

/// `ParameterOrReference { parameter = 1 }`
fn parameter(w: &mut Writer, number: u32, p: &Value) {
    w.message(number, |w| {
        w.message(1, |w| {
            w.text(1, text(p, "name"));
            w.text(2, text(p, "in"));
            w.text(3, text(p, "description"));
            flag(w, 4, p, "required");
            slot(w, 10, &p["schema"]);
        });
    });
}

/// `MediaTypes`, each with its schema.
fn content(w: &mut Writer, number: u32, holder: &Value) {
    if holder.get("content").is_some() {
        w.message(number, |w| {
            for (media_type, inner) in entries(holder, "content") {
                named(w, 1, media_type, |w| slot(w, 1, &inner["schema"]));
            }
        });
    }
}

/// `SchemasOrReferences` and `Properties`.
fn schemas(w: &mut Writer, holder: &Value, key: &str) {
    for (name, schema) in entries(holder, key) {
        named(w, 1, name, |w| either(w, schema));
    }
}

/// A field of the type `SchemaOrReference`.
fn slot(w: &mut Writer, number: u32, s: &Value) {
    w.message(number, |w| either(w, s));
}

/// `SchemaOrReference { schema = 1 | reference = 2 { _ref = 1 } }`
fn either(w: &mut Writer, s: &Value) {
    match s.get("$ref").and_then(Value::as_str) {
        Some(reference) => w.message(2, |w| w.string(1, reference)),
        None => w.message(1, |w| schema(w, s)),
    }
}

fn schema(w: &mut Writer, s: &Value) {
    flag(w, 1, s, "nullable");
    w.text(9, text(s, "title"));
    bounds(w, 10, s);
    w.text(25, text(s, "type"));
    for (number, key) in [(26, "allOf"), (27, "oneOf"), (28, "anyOf")] {
        items(s, key).for_each(|inner| slot(w, number, inner));
    }
    if let Some(inner) = s.get("not") {
        w.message(29, |w| schema(w, inner));
    }
    if let Some(inner) = s.get("items") {
        w.message(30, |w| slot(w, 1, inner));
    }
    if s.get("properties").is_some() {
        w.message(31, |w| schemas(w, s, "properties"));
    }
    match s.get("additionalProperties") {
        Some(Value::Bool(allowed)) => w.message(32, |w| w.bool(2, *allowed)),
        Some(inner) => w.message(32, |w| slot(w, 1, inner)),
        None => {}
    }
    default(w, &s["default"]);
    w.text(34, text(s, "description"));
    w.text(35, text(s, "format"));
    vendor_extensions(w, 36, s);
}

/// `DefaultType { number = 1 | boolean = 2 | string = 3 }`, which cannot represent objects and lists.
fn default(w: &mut Writer, value: &Value) {
    match value {
        Value::Number(number) => {
            w.message(33, |w| w.double(1, number.as_f64().unwrap_or_default()));
        }
        Value::Bool(value) => w.message(33, |w| w.bool(2, *value)),
        Value::String(value) => w.message(33, |w| w.string(3, value)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::wire::{Raw, Reader};
    use super::encode;
    use crate::registry::builtin;
    use crate::schema;

    /// The payloads of the length-delimited fields with this number.
    fn fields(message: &[u8], wanted: u32) -> Vec<&[u8]> {
        let mut reader = Reader::new(message);
        let mut found = Vec::new();
        while let Some((number, raw)) = reader.next().expect("a message") {
            if let (true, Raw::Bytes(bytes)) = (number == wanted, raw) {
                found.push(bytes);
            }
        }
        found
    }

    /// Follows a path of field numbers, taking the first field with each number.
    fn at<'a>(message: &'a [u8], numbers: &[u32]) -> &'a [u8] {
        numbers.iter().fold(message, |inside, number| fields(inside, *number)[0])
    }

    /// Finds the value of the `NamedX` entry with this name.
    fn called<'a>(message: &'a [u8], number: u32, name: &str) -> &'a [u8] {
        let all = fields(message, number);
        let named = all.into_iter().find(|entry| at(entry, &[1]) == name.as_bytes());
        at(named.expect(name), &[2])
    }

    #[test]
    fn message_matches_the_json_document() {
        let document =
            schema::openapi::v3(schema::builtin(), &builtin().kinds, "apis/apps/v1").unwrap();
        let message = encode(&document);
        assert_eq!(at(&message, &[1]), b"3.0.0");
        let path = "/apis/apps/v1/namespaces/{namespace}/deployments/{name}";
        let patch = at(called(at(&message, &[4]), 1, path), &[10]);
        assert_eq!(at(patch, &[5]), b"patchAppsV1NamespacedDeployment");
        let kind = called(patch, 13, "x-kubernetes-group-version-kind");
        assert!(at(kind, &[2]).starts_with(b"{\"group\":\"apps\""));
        let names: Vec<&[u8]> = fields(patch, 6).iter().map(|p| at(p, &[1, 1])).collect();
        assert_eq!(names[2], b"fieldValidation");
        let body = called(at(patch, &[7, 1, 2]), 1, "application/merge-patch+json");
        assert!(at(body, &[1, 2, 1]).ends_with(b"meta.v1.Patch"));

        let schemas = at(&message, &[5, 1]);
        assert_eq!(
            fields(schemas, 1).len(),
            document["components"]["schemas"].as_object().unwrap().len()
        );
        let spec = at(called(schemas, 1, "io.k8s.api.apps.v1.DeploymentSpec"), &[1]);
        assert_eq!(fields(spec, 23), [b"selector".as_slice(), b"template"]);
        let replicas = at(called(at(spec, &[31]), 1, "replicas"), &[1]);
        assert_eq!((at(replicas, &[25]), at(replicas, &[35])), (&b"integer"[..], &b"int32"[..]));
        let template = at(called(at(spec, &[31]), 1, "template"), &[1]);
        assert!(at(template, &[26, 2, 1]).ends_with(b"core.v1.PodTemplateSpec"));
    }
}
