//! API operations on FlowSchemas and PriorityLevelConfigurations.

use crate::fixtures::text;
use crate::rest::{self, unique, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, bail};
use futures::TryStreamExt;
use kube::Api;
use kube::api::{WatchEvent, WatchParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::{Value, json};
use std::pin::pin;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] API priority and fairness should support FlowSchema API operations [Conformance]",
        |ctx| Box::pin(flow_schemas(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] API priority and fairness should support PriorityLevelConfiguration API operations [Conformance]",
        |ctx| Box::pin(priority_levels(ctx)),
    ),
];

const GROUP: &str = "flowcontrol.apiserver.k8s.io";

/// The parameters that differ between FlowSchema and PriorityLevelConfiguration.
struct Subject {
    kind: &'static str,
    plural: &'static str,
    spec: Value,
    /// A field under `spec` that the patch and the update set to `numbers`.
    field: &'static str,
    numbers: [i64; 2],
}

async fn flow_schemas(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({
        "matchingPrecedence": 10000,
        "priorityLevelConfiguration": {"name": "global-default"},
        "distinguisherMethod": {"type": "ByUser"},
        "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "example-e2e-non-existent-user"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}],
    });
    let field = "/matchingPrecedence";
    let numbers = [9999, 9000];
    let subject = Subject { kind: "FlowSchema", plural: "flowschemas", spec, field, numbers };
    operations(ctx, &subject).await
}

async fn priority_levels(ctx: &TestContext<'_>) -> Result<()> {
    let kind = "PriorityLevelConfiguration";
    let plural = "prioritylevelconfigurations";
    let spec = json!({"type": "Limited", "limited": {
        "nominalConcurrencyShares": 2, "limitResponse": {"type": "Reject"}}});
    let field = "/limited/nominalConcurrencyShares";
    let numbers = [4, 6];
    operations(ctx, &Subject { kind, plural, spec, field, numbers }).await
}

/// Builds a merge patch for `spec` that sets the number at a JSON pointer.
fn nested(pointer: &str, number: i64) -> Value {
    pointer.rsplit('/').filter(|k| !k.is_empty()).fold(json!(number), |v, key| json!({key: v}))
}

async fn discovered(ctx: &TestContext<'_>, subject: &Subject) -> Result<()> {
    let all = rest::get(&ctx.client, "/apis").await?.ok()?;
    let groups = all["groups"].as_array().context("groups")?;
    let listed = groups.iter().find(|g| g["name"] == GROUP).context("the group")?;
    let group = rest::get(&ctx.client, &format!("/apis/{GROUP}")).await?.ok()?;
    for group in [listed, &group] {
        let versions = group["versions"].as_array().context("versions")?;
        assert!(versions.iter().any(|v| v["version"] == "v1"), "{group}");
    }
    let list = rest::get(&ctx.client, &format!("/apis/{GROUP}/v1")).await?.ok()?;
    let resources = list["resources"].as_array().context("resources")?;
    for name in [subject.plural.to_owned(), format!("{}/status", subject.plural)] {
        assert!(resources.iter().any(|r| r["name"] == name), "{name}");
    }
    Ok(())
}

async fn operations(ctx: &TestContext<'_>, subject: &Subject) -> Result<()> {
    discovered(ctx, subject).await?;
    let client = &ctx.client;
    let all = format!("/apis/{GROUP}/v1/{}", subject.plural);
    let label = unique();
    let selected = format!("{all}?labelSelector=example-e2e%3D{label}");
    let template = json!({"apiVersion": format!("{GROUP}/v1"), "kind": subject.kind,
        "metadata": {"generateName": "e2e-example-", "labels": {"example-e2e": label}},
        "spec": subject.spec});
    for _ in 0..2 {
        rest::post(client, &all, &template).await?.ok()?;
    }
    let created = rest::post(client, &all, &template).await?.ok()?;
    let one = format!("{all}/{}", text(&created, "/metadata/name"));
    let read = rest::get(client, &one).await?.ok()?;
    assert_eq!(read["metadata"]["uid"], created["metadata"]["uid"]);
    let list = rest::get(client, &selected).await?.ok()?;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(3));

    let kind = GroupVersionKind::gvk(GROUP, "v1", subject.kind);
    let resource = ApiResource::from_gvk_with_plural(&kind, subject.plural);
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
    let params = WatchParams::default().labels(&format!("example-e2e={label}"));
    let mut watch = pin!(api.watch(&params, text(&list, "/metadata/resourceVersion")).await?);
    changes(ctx, subject, &one, &created).await?;
    loop {
        let event = watch.try_next().await?;
        let Some(WatchEvent::Modified(seen)) = event else { bail!("{event:?}") };
        if seen.metadata.annotations.is_some_and(|a| a.get("patched").is_some_and(|p| p == "true"))
        {
            break;
        }
    }
    status(ctx, subject, &one, &created).await?;

    rest::delete(client, &one).await?.ok()?;
    rest::get(client, &one).await?.fails(404)?;
    for left in [2, 0] {
        let list = rest::get(client, &selected).await?.ok()?;
        assert_eq!(list["items"].as_array().map(Vec::len), Some(left));
        if left > 0 {
            rest::delete(client, &selected).await?.ok()?;
        }
    }
    Ok(())
}

async fn changes(
    ctx: &TestContext<'_>,
    subject: &Subject,
    one: &str,
    created: &Value,
) -> Result<()> {
    let client = &ctx.client;
    let [patched_to, updated_to] = subject.numbers;
    let patch = json!({"metadata": {"annotations": {"patched": "true"}},
        "spec": nested(subject.field, patched_to)});
    let patched = rest::patch(client, one, "merge-patch", &patch).await?.ok()?;
    assert_eq!(patched["metadata"]["annotations"]["patched"], "true");
    assert_eq!(patched["spec"].pointer(subject.field), Some(&json!(patched_to)));
    let version = |o: &Value| text(o, "/metadata/resourceVersion").parse::<u64>();
    assert!(version(created)? < version(&patched)?);
    let updated = unless_conflict(ctx, one, one, |object| {
        object["metadata"]["annotations"]["updated"] = "true".into();
        if let Some(field) = object["spec"].pointer_mut(subject.field) {
            *field = updated_to.into();
        }
    })
    .await?;
    assert_eq!(updated["metadata"]["annotations"]["updated"], "true");
    assert_eq!(updated["spec"].pointer(subject.field), Some(&json!(updated_to)));
    Ok(())
}

async fn status(
    ctx: &TestContext<'_>,
    subject: &Subject,
    one: &str,
    created: &Value,
) -> Result<()> {
    let client = &ctx.client;
    let status = format!("{one}/status");
    let read = rest::get(client, &status).await?.ok()?;
    assert_eq!(read["apiVersion"], format!("{GROUP}/v1"));
    assert_eq!(read["kind"], subject.kind);
    assert_eq!(read["metadata"]["uid"], created["metadata"]["uid"]);
    let has = |object: &Value, kind: &str| {
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.iter().any(|c| c["type"] == kind)
    };
    let patch = json!({"status": {"conditions": [
        {"type": "PatchStatusFailed", "status": "False", "reason": "e2e"}]}});
    let patched = rest::patch(client, &status, "merge-patch", &patch).await?.ok()?;
    assert!(has(&patched, "PatchStatusFailed"), "{patched}");
    let updated = unless_conflict(ctx, one, &status, |object| {
        let condition = json!({"type": "StatusUpdateFailed", "status": "False", "reason": "E2E",
            "message": "Set from an e2e test", "lastTransitionTime": null});
        if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
            conditions.push(condition);
        }
    })
    .await?;
    assert!(has(&updated, "StatusUpdateFailed"), "{updated}");
    Ok(())
}

/// Reads, changes and replaces an object, retrying on conflict.
async fn unless_conflict(
    ctx: &TestContext<'_>,
    read: &str,
    write: &str,
    change: impl Fn(&mut Value),
) -> Result<Value> {
    until("an update without conflict", async || {
        let mut object = rest::get(&ctx.client, read).await?.ok()?;
        change(&mut object);
        let response = rest::put(&ctx.client, write, &object).await?;
        if response.status == 409 { Ok(None) } else { response.ok().map(Some) }
    })
    .await
}
