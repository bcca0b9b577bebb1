//! Legacy and aggregated discovery, and the server version.

use crate::fixtures::{define, definition, open_schema, text, undefine};
use crate::rest::{self, unique, until};
use crate::world::{Scene, Test};
use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface [Conformance]",
        |scene| Box::pin(aggregated(scene)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface for CRDs [Conformance]",
        |scene| Box::pin(aggregated_custom(scene)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery endpoint Accept headers [Conformance]",
        |scene| Box::pin(raw(scene)),
    ),
    Test::new(
        "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery request for CRDs [Conformance]",
        |scene| Box::pin(raw_custom(scene)),
    ),
    Test::new(
        "[sig-api-machinery] Discovery should locate the groupVersion and a resource within each APIGroup [Conformance]",
        |scene| Box::pin(each_group(scene)),
    ),
    Test::new(
        "[sig-api-machinery] Discovery should validate PreferredVersion for each APIGroup [Conformance]",
        |scene| Box::pin(preferred(scene)),
    ),
    Test::new(
        "[sig-api-machinery] Servers with support for Table transformation should return a 406 for a backend which does not implement metadata [Conformance]",
        |scene| Box::pin(no_table(scene)),
    ),
    Test::new(
        "[sig-api-machinery] server version should find the server version [Conformance]",
        |scene| Box::pin(version(scene)),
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

async fn document(scene: &Scene<'_>, path: &str, accept: &str) -> Result<Value> {
    let headers = [("accept", accept)];
    let response = rest::send(&scene.client, Method::GET, path, &headers, "").await?;
    let content = response.headers.get("content-type").context("a type")?.to_str()?.to_owned();
    assert_eq!(content, RAW);
    response.ok()
}

/// Whether an aggregated document has a resource.
fn has(document: &Value, (group, version, resource): (&str, &str, &str)) -> bool {
    let groups = document["items"].as_array().into_iter().flatten();
    groups
        .filter(|g| text(g, "/metadata/name") == group)
        .flat_map(|g| g["versions"].as_array().into_iter().flatten())
        .filter(|v| v["version"] == version)
        .flat_map(|v| v["resources"].as_array().into_iter().flatten())
        .any(|r| r["resource"] == resource)
}

async fn all_there(scene: &Scene<'_>, accept: &str) -> Result<()> {
    let groups = document(scene, "/apis", accept).await?;
    EXPECTED.iter().for_each(|wanted| assert!(has(&groups, *wanted), "{wanted:?}"));
    assert!(has(&document(scene, "/api", accept).await?, CORE));
    Ok(())
}

async fn custom_there(scene: &Scene<'_>, accept: &str) -> Result<()> {
    let group = format!("group{}.example.com", unique());
    let versions = json!([{"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": open_schema()}}]);
    let definition = definition(&group, "testcrd", "Namespaced", versions);
    define(&scene.client, &definition).await?;
    until("the kind in the document", async || {
        let groups = document(scene, "/apis", accept).await?;
        Ok(has(&groups, (&group, "v1", "testcrds")).then_some(()))
    })
    .await?;
    undefine(&scene.client, &definition).await
}

async fn aggregated(scene: &Scene<'_>) -> Result<()> {
    all_there(scene, CLIENT_GO).await
}

async fn aggregated_custom(scene: &Scene<'_>) -> Result<()> {
    custom_there(scene, CLIENT_GO).await
}

async fn raw(scene: &Scene<'_>) -> Result<()> {
    all_there(scene, RAW).await
}

async fn raw_custom(scene: &Scene<'_>) -> Result<()> {
    custom_there(scene, RAW).await
}

async fn each_group(scene: &Scene<'_>) -> Result<()> {
    for (group, version, resource) in EXPECTED.into_iter().chain([CORE]) {
        let (path, name) = match group {
            "" => (format!("/api/{version}"), version.to_owned()),
            _ => (format!("/apis/{group}/{version}"), format!("{group}/{version}")),
        };
        let list = rest::get(&scene.client, &path).await?.ok()?;
        assert_eq!(list["groupVersion"], name);
        let resources = list["resources"].as_array().context("resources")?;
        assert!(resources.iter().any(|r| r["name"] == resource), "{path}");
    }
    Ok(())
}

async fn preferred(scene: &Scene<'_>) -> Result<()> {
    let list = rest::get(&scene.client, "/apis/").await?.ok()?;
    let groups = list["groups"].as_array().context("groups")?;
    assert!(!groups.is_empty());
    // Concurrent tests add and remove groups under `example.com`.
    for group in groups.iter().map(|g| text(g, "/name")).filter(|g| !g.ends_with(".example.com")) {
        let group = rest::get(&scene.client, &format!("/apis/{group}/")).await?.ok()?;
        let versions = group["versions"].as_array().context("versions")?;
        let preferred = &group["preferredVersion"]["groupVersion"];
        assert!(versions.iter().any(|v| v["groupVersion"] == *preferred), "{group}");
    }
    Ok(())
}

async fn no_table(scene: &Scene<'_>) -> Result<()> {
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}});
    let headers = [
        ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io"),
        ("content-type", "application/json"),
    ];
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response =
        rest::send(&scene.client, Method::POST, path, &headers, review.to_string()).await?;
    response.fails(406).map(drop)
}

async fn version(scene: &Scene<'_>) -> Result<()> {
    let version = rest::get(&scene.client, "/version").await?.ok()?;
    let (major, minor) = (text(&version, "/major"), text(&version, "/minor"));
    assert!(major.len() == 1 && ('1'..='9').any(|c| major.starts_with(c)), "{version}");
    // Digits, optionally followed by a suffix.
    let digits: String = minor.chars().filter(char::is_ascii_digit).collect();
    assert!(!digits.is_empty() && minor.starts_with(&digits), "{version}");
    Ok(())
}
