//! Conformance tests for admission webhooks: custom resources, match conditions, and requests for webhook
//! configurations.

use crate::custom::{Custom, anything, versions};
use crate::pod_hooks::{DISALLOWED, WebhookFixture, create, rejected};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::admissionregistration::v1::MatchCondition;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should include webhook resources in discovery documents [Conformance]",
        |ctx| Box::pin(in_discovery(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should be able to deny custom resource creation, update and deletion [Conformance]",
        |ctx| Box::pin(denies_custom_objects(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate custom resource [Conformance]",
        |ctx| Box::pin(mutates_custom_objects(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate custom resource with pruning [Conformance]",
        |ctx| Box::pin(prunes_afterwards(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate custom resource with different stored version [Conformance]",
        |ctx| Box::pin(stored_in_another_version(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should deny crd creation [Conformance]",
        |ctx| Box::pin(denies_definitions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should not be able to mutate or prevent deletion of webhook configuration objects [Conformance]",
        |ctx| Box::pin(configurations_are_exempt(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should be able to create and update validating webhook configurations with match conditions [Conformance]",
        |ctx| Box::pin(validating_conditions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should be able to create and update mutating webhook configurations with match conditions [Conformance]",
        |ctx| Box::pin(mutating_conditions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should reject validating webhook configurations with invalid match conditions [Conformance]",
        |ctx| Box::pin(bad_validating_conditions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should reject mutating webhook configurations with invalid match conditions [Conformance]",
        |ctx| Box::pin(bad_mutating_conditions(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate everything except 'skip-me' configmaps [Conformance]",
        |ctx| Box::pin(skips_some(ctx)),
    ),
];

const GROUP: &str = "admissionregistration.k8s.io";
const CONFIGURATIONS: [&str; 2] =
    ["validatingwebhookconfigurations", "mutatingwebhookconfigurations"];

async fn document(ctx: &TestContext<'_>, path: &str) -> Result<Value> {
    let request = http::Request::get(path).body(Vec::new())?;
    Ok(ctx.client.request(request).await?)
}

async fn in_discovery(ctx: &TestContext<'_>) -> Result<()> {
    let has_v1 = |group: &Value| {
        let versions = group["versions"].as_array().into_iter().flatten();
        versions.into_iter().any(|version| version["version"] == "v1")
    };
    let groups = document(ctx, "/apis").await?;
    let mut found = groups["groups"].as_array().into_iter().flatten();
    ensure!(found.any(|group| group["name"] == GROUP && has_v1(group)), "{groups}");
    let group = document(ctx, &format!("/apis/{GROUP}")).await?;
    ensure!(group["name"] == GROUP && has_v1(&group), "{group}");
    let list = document(ctx, &format!("/apis/{GROUP}/v1")).await?;
    ensure!(list["groupVersion"] == format!("{GROUP}/v1"), "{list}");
    let resources = list["resources"].as_array().context("resources")?;
    for name in CONFIGURATIONS {
        ensure!(resources.iter().any(|resource| resource["name"] == name), "{name}");
    }
    Ok(())
}

/// Defines a kind that accepts any fields and is stored in version v1.
async fn any_kind(ctx: &TestContext<'_>) -> Result<Custom> {
    let none = json!({"strategy": "None"});
    Custom::define(ctx, versions([anything(), anything()], 0), none).await
}

/// Builds a webhook that matches both versions of a custom resource.
fn hook_of(
    hooked: &WebhookFixture<'_>,
    custom: &Custom,
    name: &str,
    path: &str,
    on: &[&str],
) -> Value {
    let mut hook = hooked.hook(name, path, (on, [&custom.group, "v1", &custom.plural]));
    hook["rules"][0]["apiVersions"] = json!(["v1", "v2"]);
    hook
}

async fn denies_custom_objects(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let custom = any_kind(ctx).await?;
    let on = ["CREATE", "UPDATE", "DELETE"];
    let name = "deny-unwanted-custom-resource-data";
    let hook = hook_of(&hooked, &custom, name, "/custom-resource", &on);
    hooked.validate(hooked.label_key(), &[hook]).await?;
    let objects = custom.objects(ctx, "v1");
    let with =
        |name: &str, value: &str| custom.object("v1", name, json!({"data": {DISALLOWED.0: value}}));
    let params = PostParams::default();
    let unwanted = "the custom resource contains unwanted data";
    let created = objects.create(&params, &with("cr-instance-1", DISALLOWED.1)).await;
    rejected(created.map_err(Into::into), unwanted)?;
    let name = "cr-instance-2";
    let mut kept = objects.create(&params, &with(name, "webhook-nondeletable")).await?;
    kept.data["data"][DISALLOWED.0] = DISALLOWED.1.into();
    rejected(objects.replace(name, &params, &kept).await.map_err(Into::into), unwanted)?;
    let gone = objects.delete(name, &DeleteParams::default()).await;
    let why = "the custom resource cannot be deleted because it contains unwanted key and value";
    rejected(gone.map_err(Into::into), why)?;
    kept.data["data"][DISALLOWED.0] = "webhook-allow".into();
    objects.replace(name, &params, &kept).await?;
    objects.delete(name, &DeleteParams::default()).await?;
    hooked.validating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    custom.remove().await
}

/// Registers two mutating webhooks for a kind, and creates an object of it.
async fn marked(
    ctx: &TestContext<'_>,
    hooked: &WebhookFixture<'_>,
    custom: &Custom,
) -> Result<DynamicObject> {
    let path = "/mutating-custom-resource";
    let first = "mutate-custom-resource-data-stage-1";
    let hooks = [
        hook_of(hooked, custom, first, path, &["CREATE", "UPDATE"]),
        hook_of(hooked, custom, "mutate-custom-resource-data-stage-2", path, &["CREATE"]),
    ];
    hooked.mutate(hooked.label_key(), &hooks).await?;
    let data = json!({"data": {"mutation-start": "yes"}});
    let object = custom.object("v1", "cr-instance-1", data);
    Ok(custom.objects(ctx, "v1").create(&PostParams::default(), &object).await?)
}

fn both_stages() -> Value {
    json!({"mutation-start": "yes", "mutation-stage-1": "yes", "mutation-stage-2": "yes"})
}

async fn mutates_custom_objects(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let custom = any_kind(ctx).await?;
    let created = marked(ctx, &hooked, &custom).await?;
    ensure!(created.data["data"] == both_stages(), "{created:?}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    custom.remove().await
}

async fn prunes_afterwards(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let text = json!({"type": "string"});
    let schema = json!({"type": "object", "properties": {"data": {"type": "object",
        "properties": {"mutation-start": text, "mutation-stage-1": text}}}});
    let none = json!({"strategy": "None"});
    let custom = Custom::define(ctx, versions([schema.clone(), schema], 0), none).await?;
    let created = marked(ctx, &hooked, &custom).await?;
    let wanted = json!({"mutation-start": "yes", "mutation-stage-1": "yes"});
    ensure!(created.data["data"] == wanted, "{created:?}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    custom.remove().await
}

async fn stored_in_another_version(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let custom = any_kind(ctx).await?;
    marked(ctx, &hooked, &custom).await?;
    let params = PatchParams::default();
    let versions = versions([anything(), anything()], 1);
    let change = Patch::Strategic(json!({"spec": {"versions": versions}}));
    custom.definitions().patch(&custom.name(), &params, &change).await?;
    let add = json!([{"op": "add", "path": "/dummy", "value": "test"}]);
    let add: Patch<()> = Patch::Json(serde_json::from_value(add)?);
    let patched = custom.objects(ctx, "v2").patch("cr-instance-1", &params, &add).await?;
    ensure!(patched.data["data"] == both_stages(), "{patched:?}");
    ensure!(patched.data["dummy"] == "test", "{patched:?}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    custom.remove().await
}

async fn denies_definitions(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let rule = (&["CREATE"][..], ["apiextensions.k8s.io", "*", "customresourcedefinitions"]);
    let mut hook = hooked.hook("deny-crd-with-unwanted-label", "/crd", rule);
    hook["objectSelector"] = hook["namespaceSelector"].take();
    hooked.validate(hooked.label_key(), &[hook]).await?;
    let group = format!("{}.example.com", ctx.namespace());
    let definition = json!({
        "metadata": {"name": format!("denied.{group}"),
            "labels": {hooked.label_key(): "true", DISALLOWED.0: DISALLOWED.1}},
        "spec": {"group": group, "scope": "Namespaced",
            "versions": versions([anything(), anything()], 0),
            "names": {"plural": "denied", "singular": "denied", "kind": "Denied",
                "listKind": "DeniedList"}}});
    let definitions: Api<CustomResourceDefinition> = Api::all(ctx.client.clone());
    rejected(create(&definitions, definition).await, "the crd contains unwanted label")?;
    hooked.validating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}

async fn configurations_are_exempt(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let blocking = format!("{}-blocking", hooked.label_key());
    let on_all = |name: &str, path: &str, on: &[&str]| {
        let mut hook = hooked.hook(name, path, (on, [GROUP, "*", ""]));
        hook["rules"][0]["resources"] = json!(CONFIGURATIONS);
        hook["failurePolicy"] = "Fail".into();
        hook
    };
    let deny = on_all("deny-webhook-configuration-deletions", "/always-deny", &["DELETE"]);
    hooked.validate(&blocking, &[deny]).await?;
    let label = on_all("add-label-to-webhook-configurations", "/add-label", &["CREATE"]);
    hooked.mutate(&blocking, &[label]).await?;
    let mut dummy = hooked.hook("dummy-webhook", "", (&["CREATE"], ["", "v1", "invalid"]));
    dummy["failurePolicy"] = "Ignore".into();
    let name = hooked.label_key();
    let unmarked = |labels: Option<BTreeMap<String, String>>| {
        ensure!(!labels.unwrap_or_default().contains_key("added-label"), "it was changed");
        Ok(())
    };
    unmarked(hooked.validate(name, &[dummy.clone()]).await?.metadata.labels)?;
    hooked.validating().delete(name, &DeleteParams::default()).await?;
    unmarked(hooked.mutate(name, &[dummy]).await?.metadata.labels)?;
    hooked.mutating().delete(name, &DeleteParams::default()).await?;
    hooked.validating().delete(&blocking, &DeleteParams::default()).await?;
    hooked.mutating().delete(&blocking, &DeleteParams::default()).await?;
    Ok(())
}

fn condition(number: u8, namespace: &str) -> MatchCondition {
    MatchCondition {
        name: format!("expression-{number}"),
        expression: format!("object.metadata.namespace == '{namespace}'"),
    }
}

fn conditional(hooked: &WebhookFixture<'_>, path: &str, conditions: &[MatchCondition]) -> Value {
    let rule = (&["CREATE"][..], ["", "v1", "configmaps"]);
    let mut hook = hooked.hook("webhook-with-match-conditions", path, rule);
    hook["matchConditions"] = json!(conditions);
    hook
}

async fn validating_conditions(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let (api, name) = (hooked.validating(), hooked.label_key());
    let one = vec![condition(1, "production")];
    hooked.validate(name, &[conditional(&hooked, "/always-deny", &one)]).await?;
    let mut known = api.get(name).await?;
    let hooks = known.webhooks.get_or_insert_default();
    ensure!(hooks[0].match_conditions.as_ref() == Some(&one));
    let two = vec![condition(1, "production"), condition(2, "staging")];
    hooks[0].match_conditions = Some(two.clone());
    api.replace(name, &PostParams::default(), &known).await?;
    let hooks = api.get(name).await?.webhooks.unwrap_or_default();
    ensure!(hooks[0].match_conditions.as_ref() == Some(&two));
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

async fn mutating_conditions(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let (api, name) = (hooked.mutating(), hooked.label_key());
    let one = vec![condition(1, "production")];
    hooked.mutate(name, &[conditional(&hooked, "/mutating-configmaps", &one)]).await?;
    let mut known = api.get(name).await?;
    let hooks = known.webhooks.get_or_insert_default();
    ensure!(hooks[0].match_conditions.as_ref() == Some(&one));
    let two = vec![condition(1, "production"), condition(2, "staging")];
    hooks[0].match_conditions = Some(two.clone());
    api.replace(name, &PostParams::default(), &known).await?;
    let hooks = api.get(name).await?.webhooks.unwrap_or_default();
    ensure!(hooks[0].match_conditions.as_ref() == Some(&two));
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

/// A match condition that does not compile.
fn nonsense() -> [MatchCondition; 1] {
    let expression = "... [] bad expression".to_owned();
    [MatchCondition { name: "invalid-expression-1".into(), expression }]
}

async fn bad_validating_conditions(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let hook = conditional(&hooked, "/always-deny", &nonsense());
    rejected(hooked.validate(hooked.label_key(), &[hook]).await, "compilation failed")
}

async fn bad_mutating_conditions(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let hook = conditional(&hooked, "/mutating-configmaps", &nonsense());
    rejected(hooked.mutate(hooked.label_key(), &[hook]).await, "compilation failed")
}

async fn skips_some(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let mut hook = hooked.mutate_configmaps(1);
    hook["matchConditions"] =
        json!([{"name": "skip-me", "expression": "object.metadata.name != 'skip-me'"}]);
    hooked.mutate(hooked.label_key(), &[hook]).await?;
    let created = hooked.made_of(json!({"mutation-start": "yes"})).await?;
    ensure!(created == json!({"mutation-start": "yes", "mutation-stage-1": "yes"}), "{created}");
    let map = json!({"metadata": {"name": "skip-me"}, "data": {"mutation-start": "yes"}});
    let skipped = json!(create(&hooked.maps(), map).await?.data);
    ensure!(skipped == json!({"mutation-start": "yes"}), "{skipped}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}
