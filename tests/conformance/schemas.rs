//! The published OpenAPI schemas of CustomResourceDefinitions, and kubectl's use of them.

use crate::fixtures::{self, definition, name, open_schema, path, text, undefine};
use crate::rest::{self, unique, until};
use crate::run::CommandOutput;
use crate::steps::KUBECTL;
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for CRD with validation schema [Conformance]",
        |ctx| Box::pin(with_schema(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for CRD without validation schema [Conformance]",
        |ctx| Box::pin(without_schema(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for CRD preserving unknown fields at the schema root [Conformance]",
        |ctx| Box::pin(open_root(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for CRD preserving unknown fields in an embedded object [Conformance]",
        |ctx| Box::pin(open_inside(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for multiple CRDs of different groups [Conformance]",
        |ctx| Box::pin(groups(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for multiple CRDs of same group but different versions [Conformance]",
        |ctx| Box::pin(versions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] works for multiple CRDs of same group and version but different kinds [Conformance]",
        |ctx| Box::pin(kinds(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] updates the published spec when one version gets renamed [Conformance]",
        |ctx| Box::pin(renamed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourcePublishOpenAPI [Privileged:ClusterAdmin] removes definition from spec when one version gets changed to not be served [Conformance]",
        |ctx| Box::pin(not_served(ctx)),
    ),
];

fn foo() -> Value {
    let text = |description: &str| json!({"type": "string", "description": description});
    json!({"type": "object", "description": "Foo CRD for Testing", "properties": {
        "spec": {"type": "object", "description": "Specification of Foo", "properties": {
            "bars": {"type": "array", "description": "List of Bars and their specs.", "items": {
                "type": "object", "required": ["name"], "properties": {
                    "name": text("Name of Bar."), "age": text("Age of Bar."),
                    "feeling": {"type": "string", "enum": ["Great", "Down"],
                        "description": "Whether Bar is feeling great."},
                    "bazs": {"type": "array", "description": "List of Bazs.",
                        "items": {"type": "string"}}}}}}},
        "status": {"type": "object", "description": "Status of Foo", "properties": {
            "bars": {"type": "array", "description": "List of Bars and their statuses.", "items": {
                "type": "object", "properties": {
                    "name": text("Name of Bar."),
                    "available": {"type": "boolean", "description": "Whether the Bar is installed."},
                    "quxType": {"type": "string", "pattern": "in-tree|out-of-tree",
                        "description": "Indicates to external qux type."}}}}}}}})
}

fn waldo() -> Value {
    json!({"type": "object", "description": "Waldo CRD for Testing", "properties": {
        "spec": {"type": "object", "description": "Specification of Waldo", "properties": {
            "dummy": {"type": "object", "description": "Dummy property."}}},
        "status": {"type": "object", "description": "Status of Waldo", "properties": {
            "bars": {"type": "array", "description": "List of Bars and their statuses.",
                "items": {"type": "object"}}}}}})
}

/// Defines a kind with a schema in these versions and waits until OpenAPI publishes them all. They must equal
/// `expected`, if it is given.
async fn publish(
    ctx: &TestContext<'_>,
    schema: &Value,
    expected: Option<&Value>,
    group: &str,
    versions: &[&str],
) -> Result<Value> {
    let group = format!("crd-publish-openapi-test-{group}.example.com");
    let kind = format!("e2e-test-crd-publish-openapi-{}-crd", unique());
    let entry = |version: &&str| {
        json!({"name": version, "served": true, "storage": *version == versions[0],
            "schema": {"openAPIV3Schema": schema}})
    };
    let versions = versions.iter().map(entry).collect();
    let definition = definition(&group, &kind, "Namespaced", versions);
    fixtures::define(&ctx.client, &definition).await?;
    shown(ctx, &definition, expected).await?;
    Ok(definition)
}

/// Deletes a CRD and waits until the OpenAPI document has none of its versions.
async fn clean_up(ctx: &TestContext<'_>, definition: &Value) -> Result<()> {
    undefine(&ctx.client, definition).await?;
    for version in fixtures::served(definition) {
        gone(ctx, &title(definition, &version)).await?;
    }
    Ok(())
}

/// The OpenAPI definition name of a kind: `com.example.group.v1.Kind`.
fn title(definition: &Value, version: &str) -> String {
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let group: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.{}", group.join("."), text(definition, "/spec/names/kind"))
}

/// The published OpenAPI definition of a kind.
async fn published(ctx: &TestContext<'_>, title: &str) -> Result<Option<Value>> {
    let document = rest::get(&ctx.client, "/openapi/v2").await?.ok()?;
    Ok(document["definitions"].get(title).cloned())
}

/// Waits until all served versions are published, and compares them with `expected`.
async fn shown(ctx: &TestContext<'_>, definition: &Value, expected: Option<&Value>) -> Result<()> {
    for version in fixtures::served(definition) {
        let title = title(definition, &version);
        let mut found = until(&title, async || published(ctx, &title).await).await?;
        let Some(expected) = expected else { continue };
        // Like upstream, ignore the fields that every kind has.
        let out = found.as_object_mut().context("a schema")?;
        out.remove("x-kubernetes-group-version-kind");
        if let Some(properties) = out.get_mut("properties").and_then(Value::as_object_mut) {
            properties
                .retain(|name, _| !["apiVersion", "kind", "metadata"].contains(&name.as_str()));
        }
        assert_eq!(found, *expected);
    }
    Ok(())
}

async fn gone(ctx: &TestContext<'_>, title: &str) -> Result<()> {
    let what = format!("{title} gone");
    until(&what, async || Ok(published(ctx, title).await?.is_none().then_some(()))).await
}

/// Runs kubectl on one custom resource.
struct Kubectl<'a> {
    ctx: &'a TestContext<'a>,
    plural: &'a str,
    /// The JSON fields `kind`, `apiVersion` and `metadata` of an object.
    head: String,
}

impl<'a> Kubectl<'a> {
    fn new(ctx: &'a TestContext<'a>, definition: &'a Value, name: &str) -> Self {
        let kind = text(definition, "/spec/names/kind");
        let version = fixtures::served(definition).remove(0);
        let head =
            format!(r#""kind":"{kind}","apiVersion":"{version}","metadata":{{"name":"{name}"}}"#);
        Kubectl { ctx, plural: text(definition, "/spec/names/plural"), head }
    }

    fn run(&self, args: &[&str], input: &str) -> CommandOutput {
        let args = [&["--namespace", self.ctx.namespace()], args].concat();
        self.ctx.cluster.kubectl_with(&KUBECTL, &args, input)
    }

    /// Runs a command with an object on standard input.
    fn submit(&self, command: &str, rest: &str) -> CommandOutput {
        self.run(&[command, "-f", "-"], &format!("{{{},{rest}}}", self.head))
    }

    /// Creates, deletes, applies and deletes an object.
    fn accepts(&self, name: &str, rest: &str) {
        for command in ["create", "apply"] {
            self.submit(command, rest).ok();
            self.run(&["delete", self.plural, name], "").ok();
        }
    }

    /// Checks that `create` and `apply` both fail with one of these messages.
    fn rejects(&self, rest: &str, wanted: &[&str]) {
        for command in ["create", "apply"] {
            let message = self.submit(command, rest).fails();
            assert!(wanted.iter().any(|w| message.contains(w)), "{message}");
        }
    }

    fn explains(&self, below: &str, pattern: &str) -> Result<()> {
        let output = self.run(&["explain", &format!("{}{below}", self.plural)], "").ok();
        ensure!(Regex::new(pattern)?.is_match(&output), "{pattern}: {output}");
        Ok(())
    }
}

async fn with_schema(ctx: &TestContext<'_>) -> Result<()> {
    let definition = publish(ctx, &foo(), Some(&foo()), "foo", &["v1"]).await?;
    let kubectl = Kubectl::new(ctx, &definition, "test-foo");
    kubectl.accepts("test-foo", r#""spec":{"bars":[{"name":"test-bar"}]}"#);
    kubectl.rejects(
        r#""spec":{"bars":[{"name":"test-bar","feeling":"NonExistentValue"}]}"#,
        &[r#"Unsupported value: "NonExistentValue""#],
    );
    kubectl.rejects(r#""spec":{"foo":true}"#, &[r#"unknown field "spec.foo""#]);
    kubectl.rejects(
        r#""spec":{"bars":[{"age":"10"}]}"#,
        &[r#"missing required field "name""#, "spec.bars[0].name: Required value"],
    );
    kubectl.explains("", "(?s)DESCRIPTION:.*Foo CRD for Testing.*FIELDS:.*apiVersion.*<string>.*APIVersion defines.*spec.*<Object>.*Specification of Foo")?;
    kubectl.explains(".metadata", "(?s)DESCRIPTION:.*Standard object's metadata.*FIELDS:.*creationTimestamp.*<string>.*CreationTimestamp is a timestamp")?;
    kubectl.explains(".spec", r"(?s)DESCRIPTION:.*Specification of Foo.*FIELDS:.*bars.*<\[\]Object>.*List of Bars and their specs")?;
    kubectl.explains(".spec.bars", r"(?s)(FIELD|RESOURCE):.*bars.*<\[\]Object>.*DESCRIPTION:.*List of Bars and their specs.*FIELDS:.*bazs.*<\[\]string>.*List of Bazs.*name.*<string>.*Name of Bar")?;
    let missing = format!("{}.spec.bars2", kubectl.plural);
    let message = kubectl.run(&["explain", &missing], "").fails();
    assert!(message.contains(r#"field "bars2" does not exist"#), "{message}");
    clean_up(ctx, &definition).await
}

async fn without_schema(ctx: &TestContext<'_>) -> Result<()> {
    let shown = json!({"type": "object"});
    let definition = publish(ctx, &open_schema(), Some(&shown), "empty", &["v1"]).await?;
    let kubectl = Kubectl::new(ctx, &definition, "test-cr");
    kubectl.accepts("test-cr", r#""a":{"b":[{"c":"d"}]}"#);
    kubectl.explains("", "(?s)DESCRIPTION:.*<empty>")?;
    clean_up(ctx, &definition).await
}

async fn open_root(ctx: &TestContext<'_>) -> Result<()> {
    let mut schema = waldo();
    schema["description"] = "preserve-unknown-properties at root for Testing".into();
    schema["x-kubernetes-preserve-unknown-fields"] = true.into();
    let definition = publish(ctx, &schema, None, "unknown-at-root", &["v1"]).await?;
    let kubectl = Kubectl::new(ctx, &definition, "test-cr");
    kubectl.accepts("test-cr", r#""a":{"b":[{"c":"d"}]}"#);
    let kind = text(&definition, "/spec/names/kind");
    kubectl.explains("", &format!("(?s)KIND:.*{kind}"))?;
    clean_up(ctx, &definition).await
}

async fn open_inside(ctx: &TestContext<'_>) -> Result<()> {
    let mut schema = waldo();
    schema["description"] = "preserve-unknown-properties in nested field for Testing".into();
    schema["properties"]["spec"]["x-kubernetes-preserve-unknown-fields"] = true.into();
    let definition = publish(ctx, &schema, None, "unknown-in-nested", &["v1"]).await?;
    let kubectl = Kubectl::new(ctx, &definition, "test-cr");
    kubectl.accepts("test-cr", r#""spec":{"a":null,"b":[{"c":"d"}]}"#);
    kubectl.explains(
        "",
        "(?s)DESCRIPTION:.*preserve-unknown-properties in nested field for Testing",
    )?;
    clean_up(ctx, &definition).await
}

/// Publishes the Foo and Waldo CRDs at the same time, each in the given group and version.
async fn both(ctx: &TestContext<'_>, foo_in: [&str; 2], waldo_in: [&str; 2]) -> Result<()> {
    let first = publish(ctx, &foo(), Some(&foo()), foo_in[0], &[foo_in[1]]).await?;
    let second = publish(ctx, &waldo(), Some(&waldo()), waldo_in[0], &[waldo_in[1]]).await?;
    shown(ctx, &second, Some(&waldo())).await?;
    shown(ctx, &first, Some(&foo())).await?;
    clean_up(ctx, &first).await?;
    clean_up(ctx, &second).await
}

async fn groups(ctx: &TestContext<'_>) -> Result<()> {
    both(ctx, ["foo", "v1"], ["waldo", "v1beta1"]).await
}

async fn versions(ctx: &TestContext<'_>) -> Result<()> {
    let definition = publish(ctx, &foo(), Some(&foo()), "multi-ver", &["v2", "v3"]).await?;
    clean_up(ctx, &definition).await?;
    both(ctx, ["common-group", "v4"], ["common-group", "v5"]).await
}

async fn kinds(ctx: &TestContext<'_>) -> Result<()> {
    both(ctx, ["common-group", "v6"], ["common-group", "v6"]).await
}

async fn renamed(ctx: &TestContext<'_>) -> Result<()> {
    let mut definition = publish(ctx, &foo(), Some(&foo()), "multi-ver", &["v2", "v3"]).await?;
    let old = fixtures::served(&definition).remove(1);
    let patch = json!([
        {"op": "test", "path": "/spec/versions/1/name", "value": "v3"},
        {"op": "replace", "path": "/spec/versions/1/name", "value": "v4"}]);
    rest::patch(&ctx.client, &path(&definition), "json-patch", &patch).await?.ok()?;
    definition["spec"]["versions"][1]["name"] = "v4".into();
    shown(ctx, &definition, Some(&foo())).await?;
    gone(ctx, &title(&definition, &old)).await?;
    shown(ctx, &definition, Some(&foo())).await?;
    clean_up(ctx, &definition).await
}

async fn not_served(ctx: &TestContext<'_>) -> Result<()> {
    let versions = ["v5", "v6alpha1"];
    let definition = publish(ctx, &foo(), Some(&foo()), "multi-to-single-ver", &versions).await?;
    let old = fixtures::served(&definition).remove(1);
    let changed = until("an update without conflict", async || {
        let mut read = rest::get(&ctx.client, &path(&definition)).await?.ok()?;
        read["spec"]["versions"][1]["served"] = false.into();
        let response = rest::put(&ctx.client, &path(&definition), &read).await?;
        if response.status == 409 { Ok(None) } else { response.ok().map(Some) }
    })
    .await?;
    assert_eq!(name(&changed), name(&definition));
    gone(ctx, &title(&definition, &old)).await?;
    shown(ctx, &changed, Some(&foo())).await?;
    clean_up(ctx, &changed).await
}
