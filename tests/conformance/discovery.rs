//! Legacy and aggregated discovery, and the server version.

use crate::fixtures::{define, definition, open_schema, text, undefine};
use crate::rest::{self, unique, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface [Conformance]",
        |ctx| Box::pin(aggregated(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface for CRDs [Conformance]",
        |ctx| Box::pin(aggregated_custom(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery endpoint Accept headers [Conformance]",
        |ctx| Box::pin(raw(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery request for CRDs [Conformance]",
        |ctx| Box::pin(raw_custom(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Discovery should locate the groupVersion and a resource within each APIGroup [Conformance]",
        |ctx| Box::pin(each_group(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Discovery should validate PreferredVersion for each APIGroup [Conformance]",
        |ctx| Box::pin(preferred(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Servers with support for Table transformation should return a 406 for a backend which does not implement metadata [Conformance]",
        |ctx| Box::pin(no_table(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] server version should find the server version [Conformance]",
        |ctx| Box::pin(version(ctx)),
    ),
];

/// The `Accept` header of client-go, in order of preference.
const CLIENT_GO: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
const RAW: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

const CORE: (&str, &str, &str) = ("", "v1", "namespaces");
const EXPECTED: [(&str, &str, &str); 18] = [
    ("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations"),
    ("apiextensions.k8s.io", "v1", "customresourcedefinitions"),
    ("apiregistration.k8s.io", "v1", "apiservices"),
    ("apps", "v1", "deployments"),
    ("authentication.k8s.io", "v1", "tokenreviews"),
    ("authorization.k8s.io", "v1", "selfsubjectaccessreviews"),
    ("autoscaling", "v1", "horizontalpodautoscalers"),
    ("autoscaling", "v2", "horizontalpodautoscalers"),
    ("batch", "v1", "jobs"),
    ("certificates.k8s.io", "v1", "certificatesigningrequests"),
    ("coordination.k8s.io", "v1", "leases"),
    ("discovery.k8s.io", "v1", "endpointslices"),
    ("events.k8s.io", "v1", "events"),
    ("networking.k8s.io", "v1", "ingresses"),
    ("node.k8s.io", "v1", "runtimeclasses"),
    ("policy", "v1", "poddisruptionbudgets"),
    ("scheduling.k8s.io", "v1", "priorityclasses"),
    ("storage.k8s.io", "v1", "csinodes"),
];

async fn document(ctx: &TestContext<'_>, path: &str, accept: &str) -> Result<Value> {
    let headers = [("accept", accept)];
    let response = rest::send(&ctx.client, Method::GET, path, &headers, "").await?;
    let content = response.headers.get("content-type").context("a type")?.to_str()?.to_owned();
    assert_eq!(content, RAW);
    response.ok()
}

/// Whether an aggregated discovery document lists a resource.
fn has(document: &Value, (group, version, resource): (&str, &str, &str)) -> bool {
    let groups = document["items"].as_array().into_iter().flatten();
    groups
        .filter(|g| text(g, "/metadata/name") == group)
        .flat_map(|g| g["versions"].as_array().into_iter().flatten())
        .filter(|v| v["version"] == version)
        .flat_map(|v| v["resources"].as_array().into_iter().flatten())
        .any(|r| r["resource"] == resource)
}

async fn check_builtin_resources(ctx: &TestContext<'_>, accept: &str) -> Result<()> {
    let groups = document(ctx, "/apis", accept).await?;
    EXPECTED.iter().for_each(|wanted| assert!(has(&groups, *wanted), "{wanted:?}"));
    assert!(has(&document(ctx, "/api", accept).await?, CORE));
    Ok(())
}

async fn check_custom_resource(ctx: &TestContext<'_>, accept: &str) -> Result<()> {
    let group = format!("group{}.example.com", unique());
    let versions = json!([{"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": open_schema()}}]);
    let definition = definition(&group, "testcrd", "Namespaced", versions);
    define(&ctx.client, &definition).await?;
    until("the kind in the document", async || {
        let groups = document(ctx, "/apis", accept).await?;
        Ok(has(&groups, (&group, "v1", "testcrds")).then_some(()))
    })
    .await?;
    undefine(&ctx.client, &definition).await
}

async fn aggregated(ctx: &TestContext<'_>) -> Result<()> {
    check_builtin_resources(ctx, CLIENT_GO).await
}

async fn aggregated_custom(ctx: &TestContext<'_>) -> Result<()> {
    check_custom_resource(ctx, CLIENT_GO).await
}

async fn raw(ctx: &TestContext<'_>) -> Result<()> {
    check_builtin_resources(ctx, RAW).await
}

async fn raw_custom(ctx: &TestContext<'_>) -> Result<()> {
    check_custom_resource(ctx, RAW).await
}

async fn each_group(ctx: &TestContext<'_>) -> Result<()> {
    for (group, version, resource) in EXPECTED.into_iter().chain([CORE]) {
        let (path, name) = match group {
            "" => (format!("/api/{version}"), version.to_owned()),
            _ => (format!("/apis/{group}/{version}"), format!("{group}/{version}")),
        };
        let list = rest::get(&ctx.client, &path).await?.ok()?;
        assert_eq!(list["groupVersion"], name);
        let resources = list["resources"].as_array().context("resources")?;
        assert!(resources.iter().any(|r| r["name"] == resource), "{path}");
    }
    Ok(())
}

async fn preferred(ctx: &TestContext<'_>) -> Result<()> {
    let list = rest::get(&ctx.client, "/apis/").await?.ok()?;
    let groups = list["groups"].as_array().context("groups")?;
    assert!(!groups.is_empty());
    // Concurrent tests add and remove groups under `example.com`.
    for group in groups.iter().map(|g| text(g, "/name")).filter(|g| !g.ends_with(".example.com")) {
        let group = rest::get(&ctx.client, &format!("/apis/{group}/")).await?.ok()?;
        let versions = group["versions"].as_array().context("versions")?;
        let preferred = &group["preferredVersion"]["groupVersion"];
        assert!(versions.iter().any(|v| v["groupVersion"] == *preferred), "{group}");
    }
    Ok(())
}

async fn no_table(ctx: &TestContext<'_>) -> Result<()> {
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}});
    let headers = [
        ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io"),
        ("content-type", "application/json"),
    ];
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response =
        rest::send(&ctx.client, Method::POST, path, &headers, review.to_string()).await?;
    response.fails(406).map(drop)
}

async fn version(ctx: &TestContext<'_>) -> Result<()> {
    let version = rest::get(&ctx.client, "/version").await?.ok()?;
    let (major, minor) = (text(&version, "/major"), text(&version, "/minor"));
    assert!(major.len() == 1 && ('1'..='9').any(|c| major.starts_with(c)), "{version}");
    // Digits, optionally followed by a suffix.
    let digits: String = minor.chars().filter(char::is_ascii_digit).collect();
    assert!(!digits.is_empty() && minor.starts_with(&digits), "{version}");
    Ok(())
}
