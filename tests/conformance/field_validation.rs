//! Strict field validation of built-in and custom objects.

use crate::fixtures::{define, open_schema, random_of_two, text, undefine};
use crate::rest::{self, ApiResponse};
use crate::world::{Test, TestContext};
use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] FieldValidation should detect unknown and duplicate fields of a typed object [Conformance]",
        |ctx| Box::pin(typed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should detect unknown metadata fields of a typed object [Conformance]",
        |ctx| Box::pin(typed_metadata(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should create/apply a valid CR for CRD with validation schema [Conformance]",
        |ctx| Box::pin(valid(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should create/apply a CR with unknown fields for CRD with no validation schema [Conformance]",
        |ctx| Box::pin(without_schema(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should create/apply an invalid CR with extra properties for CRD with validation schema [Conformance]",
        |ctx| Box::pin(extra(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should detect unknown metadata fields in both the root and embedded object of a CR [Conformance]",
        |ctx| Box::pin(metadata(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] FieldValidation should detect duplicates in a CR when preserving unknown fields [Conformance]",
        |ctx| Box::pin(duplicates(ctx)),
    ),
];

/// Posts a Deployment whose metadata and spec begin with these fields.
async fn deployment(ctx: &TestContext<'_>, metadata: &str, spec: &str) -> Result<ApiResponse> {
    let body = format!(
        r#"{{"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {{"name": "my-dep", {metadata} "labels": {{"app": "nginx"}}}},
        "spec": {{{spec} "selector": {{"matchLabels": {{"app": "nginx"}}}},
        "template": {{"metadata": {{"labels": {{"app": "nginx"}}}},
        "spec": {{"containers": [{{"name": "nginx", "image": "nginx:latest"}}]}}}}}}}}"#
    );
    let query = "fieldManager=field_validation_mgr&fieldValidation=Strict";
    let path = format!("/apis/apps/v1/namespaces/{}/deployments?{query}", ctx.namespace());
    let json = [("content-type", "application/json")];
    rest::send(&ctx.client, Method::POST, &path, &json, body).await
}

async fn typed(ctx: &TestContext<'_>) -> Result<()> {
    let spec = r#""unknownField": "foo", "replicas": 2, "replicas": 3,"#;
    let message = deployment(ctx, "", spec).await?.fails(400)?;
    let wanted = r#"strict decoding error: unknown field "spec.unknownField", duplicate field "spec.replicas""#;
    assert!(message.contains(wanted), "{message}");
    Ok(())
}

async fn typed_metadata(ctx: &TestContext<'_>) -> Result<()> {
    let message = deployment(ctx, r#""unknownMeta": "foo","#, "").await?.fails(400)?;
    assert!(
        message.contains(r#"strict decoding error: unknown field "metadata.unknownMeta""#),
        "{message}"
    );
    Ok(())
}

/// Upstream's schema: a cron expression, a list map of ports and a string. If `open`, `spec` preserves unknown fields.
fn schema(open: bool) -> Value {
    let text = json!({"type": "string"});
    let number = json!({"type": "integer", "format": "int32"});
    let mut spec = json!({"type": "object", "properties": {
        "foo": text,
        "cronSpec": {"type": "string",
            "pattern": r"^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$"},
        "ports": {"type": "array", "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["containerPort", "protocol"],
            "items": {"type": "object", "required": ["containerPort", "protocol"],
                "properties": {"containerPort": number, "hostIP": text, "hostPort": number,
                    "name": text, "protocol": text}}}}});
    if open {
        spec["x-kubernetes-preserve-unknown-fields"] = true.into();
    }
    json!({"type": "object", "properties": {"spec": spec}})
}

/// Defines a kind with this schema and returns the response to a server-side apply. `head` is appended to the object's
/// metadata, and `body` is prepended to its spec.
async fn applied(
    ctx: &TestContext<'_>,
    schema: &Value,
    head: &str,
    body: &str,
) -> Result<ApiResponse> {
    let definition = random_of_two(schema);
    define(&ctx.client, &definition).await?;
    let kind = text(&definition, "/spec/names/kind");
    let manifest = format!(
        "\napiVersion: mygroup.example.com/v1beta1\nkind: {kind}\nmetadata:\n  name: mytest\n\
         {head}spec:\n{body}  cronSpec: \"* * * * */5\"\n  ports:\n  - name: x\n    \
         containerPort: 80\n    protocol: TCP"
    );
    let plural = text(&definition, "/spec/names/plural");
    let path = format!("/apis/mygroup.example.com/v1beta1/{plural}/mytest");
    let response = rest::apply(&ctx.client, &path, &manifest).await?;
    undefine(&ctx.client, &definition).await?;
    Ok(response)
}

async fn valid(ctx: &TestContext<'_>) -> Result<()> {
    applied(ctx, &schema(false), "", "  foo: foo1\n").await?.ok().map(drop)
}

async fn without_schema(ctx: &TestContext<'_>) -> Result<()> {
    applied(ctx, &open_schema(), "", "  unknown: uk1\n").await?.ok().map(drop)
}

async fn extra(ctx: &TestContext<'_>) -> Result<()> {
    let schema = schema(false);
    let head = "unknownField: unknown\n";
    let message = applied(ctx, &schema, head, "  foo: foo1\n").await?.text;
    assert!(message.contains(".unknownField: field not declared in schema"), "{message}");
    Ok(())
}

async fn metadata(ctx: &TestContext<'_>) -> Result<()> {
    let mut schema = schema(true);
    schema["properties"]["spec"]["properties"]["template"] = json!({
        "type": "object", "x-kubernetes-embedded-resource": true, "properties": {
            "metadata": {"type": "object", "properties": {"name": {"type": "string"}}},
            "spec": {"type": "object"}}});
    let template = "  template:\n    apiversion: foo/v1\n    kind: Sub\n    metadata:\n        \
        unknownSubMeta: unknown\n        name: subobject\n        namespace: ns\n  foo: foo1\n";
    let message = applied(ctx, &schema, "  unknownMeta: unknown\n", template).await?.text;
    for field in [".spec.template.metadata.unknownSubMeta", ".metadata.unknownMeta"] {
        assert!(message.contains(&format!("{field}: field not declared in schema")), "{message}");
    }
    Ok(())
}

async fn duplicates(ctx: &TestContext<'_>) -> Result<()> {
    let schema = schema(true);
    let body = "  unknown: uk1\n  foo: foo1\n  foo: foo2\n";
    let message = applied(ctx, &schema, "", body).await?.text;
    assert!(message.contains(r#"line 9: key \"foo\" already set in map"#), "{message}");
    Ok(())
}
