//! Upstream's CustomResourceDefinition fixtures, and helpers that create and delete them.

use crate::rest::{self, unique, until};
use anyhow::Result;

use kube::Client;

use serde_json::{Value, json};

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A schema that allows everything.
pub fn open_schema() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// A definition whose kind equals its singular name.
pub fn definition(group: &str, name: &str, scope: &str, versions: Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{name}s.{group}")},
        "spec": {"group": group, "scope": scope, "versions": versions, "names": {
            "plural": format!("{name}s"), "singular": name,
            "kind": name, "listKind": format!("{name}List")}},
    })
}

/// A cluster-scoped definition with two versions of this schema and a unique name.
pub fn random_of_two(schema: &Value) -> Value {
    let version = |name: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage,
            "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}})
    };
    let versions = json!([version("v1beta1", false), version("v1", true)]);
    definition("mygroup.example.com", &format!("foo{}a", unique()), "Cluster", versions)
}

pub fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn name(definition: &Value) -> &str {
    text(definition, "/metadata/name")
}

pub fn path(definition: &Value) -> String {
    format!("{DEFINITIONS}/{}", name(definition))
}

/// The `apiVersion`s that are served.
pub fn served(definition: &Value) -> Vec<String> {
    let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
    let group = text(definition, "/spec/group");
    versions
        .filter(|v| v["served"] == true)
        .map(|v| format!("{group}/{}", text(v, "/name")))
        .collect()
}

/// Creates a CRD and waits until discovery lists all its versions.
pub async fn define(client: &Client, definition: &Value) -> Result<Value> {
    let created = rest::post(client, DEFINITIONS, definition).await?.ok()?;
    for version in served(definition) {
        let what = format!("{version} in discovery");
        until(&what, async || Ok(is_discovered(client, definition, &version).await?.then_some(())))
            .await?;
    }
    Ok(created)
}

/// Deletes a CRD and waits until discovery lists none of its versions.
pub async fn undefine(client: &Client, definition: &Value) -> Result<()> {
    rest::delete(client, &path(definition)).await?.ok()?;
    for version in served(definition) {
        let what = format!("{version} gone from discovery");
        until(&what, async || {
            Ok((!is_discovered(client, definition, &version).await?).then_some(()))
        })
        .await?;
    }
    Ok(())
}

async fn is_discovered(client: &Client, definition: &Value, version: &str) -> Result<bool> {
    let response = rest::get(client, &format!("/apis/{version}")).await?;
    if response.status == 404 {
        return Ok(false);
    }
    let plural = text(definition, "/spec/names/plural");
    let resources = response.ok()?["resources"].take();
    Ok(resources.as_array().is_some_and(|all| all.iter().any(|r| r["name"] == plural)))
}
