//! API operations on CustomResourceDefinitions, and watches of custom resources.

use crate::fixtures::{
    DEFINITIONS, define, definition, name, object, objects, open_schema, path, random, resource,
    text, undefine,
};
use crate::rest::{self, unique, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, bail, ensure};
use futures::{Stream, TryStreamExt};
use kube::Api;
use kube::api::{DeleteParams, PostParams, WatchEvent, WatchParams};
use kube::core::DynamicObject;
use serde_json::{Value, json};
use std::pin::{Pin, pin};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition resources [Privileged:ClusterAdmin] Simple CustomResourceDefinition creating/deleting custom resource definition objects works [Conformance]",
        |ctx| Box::pin(create_and_delete(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition resources [Privileged:ClusterAdmin] Simple CustomResourceDefinition listing custom resource definition objects works [Conformance]",
        |ctx| Box::pin(lists(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition resources [Privileged:ClusterAdmin] Simple CustomResourceDefinition getting/updating/patching custom resource definition status sub-resource works [Conformance]",
        |ctx| Box::pin(status(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition resources [Privileged:ClusterAdmin] custom resource defaulting for requests and from storage works [Conformance]",
        |ctx| Box::pin(defaulting(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition resources [Privileged:ClusterAdmin] should include custom resource definition resources in discovery documents [Conformance]",
        |ctx| Box::pin(in_discovery(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceDefinition Watch [Privileged:ClusterAdmin] CustomResourceDefinition Watch watch on custom resource definition objects [Conformance]",
        |ctx| Box::pin(watches(ctx)),
    ),
];

async fn create_and_delete(ctx: &TestContext<'_>) -> Result<()> {
    let definition = random();
    define(&ctx.client, &definition).await?;
    undefine(&ctx.client, &definition).await
}

async fn lists(ctx: &TestContext<'_>) -> Result<()> {
    let (client, label) = (&ctx.client, unique());
    let mut created = Vec::new();
    for _ in 0..10 {
        let mut definition = random();
        definition["metadata"]["labels"] = json!({"e2e-list-test-uuid": label});
        created.push(define(client, &definition).await?);
    }
    let other = random();
    define(client, &other).await?;
    let selected = format!("{DEFINITIONS}?labelSelector=e2e-list-test-uuid%3D{label}");
    let list = rest::get(client, &selected).await?.ok()?;
    let items = list["items"].as_array().context("items")?;
    assert_eq!(items.len(), 10);
    for item in items {
        let expected = created.iter().find(|m| name(m) == name(item)).context("one of them")?;
        assert_eq!(item["spec"], expected["spec"]);
    }
    rest::delete(client, &selected).await?.ok()?;
    until("all but one gone", async || {
        let left = rest::get(client, &selected).await?.ok()?;
        Ok(left["items"].as_array().is_some_and(Vec::is_empty).then_some(()))
    })
    .await?;
    rest::get(client, &path(&other)).await?.ok()?;
    undefine(client, &other).await
}

async fn status(ctx: &TestContext<'_>) -> Result<()> {
    let (client, definition) = (&ctx.client, random());
    let created = define(client, &definition).await?;
    let status = format!("{}/status", path(&definition));
    let has = |object: &Value, message: &str| {
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        // Upstream's Go types do not distinguish an empty string from a missing one.
        conditions.iter().any(|c| {
            c["message"] == message
                && ["type", "status", "reason"].iter().all(|k| text(c, &format!("/{k}")).is_empty())
        })
    };
    let updated = until("an update without conflict", async || {
        let mut read = rest::get(client, &status).await?.ok()?;
        assert_eq!(read["spec"], created["spec"]);
        let conditions = read["status"]["conditions"].as_array_mut().context("conditions")?;
        conditions.push(
            json!({"type": "", "status": "", "lastTransitionTime": null, "message": "updated"}),
        );
        let response = rest::put(client, &status, &read).await?;
        if response.status == 409 { Ok(None) } else { response.ok().map(Some) }
    })
    .await?;
    assert!(has(&updated, "updated"), "{updated}");
    let patch =
        json!([{"op": "add", "path": "/status/conditions", "value": [{"message": "patched"}]}]);
    let patched = rest::patch(client, &status, "json-patch", &patch).await?.ok()?;
    assert!(has(&patched, "patched"), "{patched}");
    undefine(client, &definition).await
}

async fn defaulting(ctx: &TestContext<'_>) -> Result<()> {
    let (client, mut definition) = (&ctx.client, random());
    let properties = "/spec/versions/0/schema/openAPIV3Schema/properties";
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] =
        json!({"a": {"type": "string"}, "b": {"type": "string"}});
    define(client, &definition).await?;
    let (api, kind) = (objects(client, &definition, "v1beta1"), resource(&definition, "v1beta1"));
    let params = PostParams::default();
    api.create(&params, &object(&kind, "cr-1", json!({}))?).await?;

    let add = |field: &str, value: &str| json!({"op": "add", "path": format!("{properties}/{field}/default"), "value": value});
    let patch = json!([add("a", "A")]);
    rest::patch(client, &path(&definition), "json-patch", &patch).await?.ok()?;
    until("a default in what is read", async || {
        let data = api.get("cr-1").await?.data;
        ensure!(data["a"].is_null() || data["a"] == "A", "{data}");
        Ok((data["a"] == "A").then_some(()))
    })
    .await?;

    let second = api.create(&params, &object(&kind, "cr-2", json!({}))?).await?;
    assert_eq!(second.data["a"], "A");
    let patch = json!([{"op": "remove", "path": format!("{properties}/a/default")}, add("b", "B")]);
    rest::patch(client, &path(&definition), "json-patch", &patch).await?.ok()?;
    until("another default, and the one that was stored", async || {
        let data = api.get("cr-2").await?.data;
        if data["b"].is_null() {
            return Ok(None);
        }
        assert_eq!((&data["a"], &data["b"]), (&json!("A"), &json!("B")));
        Ok(Some(()))
    })
    .await?;
    undefine(client, &definition).await
}

async fn in_discovery(ctx: &TestContext<'_>) -> Result<()> {
    let client = &ctx.client;
    let has = |group: &Value| {
        let versions = group["versions"].as_array().cloned().unwrap_or_default();
        group["name"] == "apiextensions.k8s.io" && versions.iter().any(|v| v["version"] == "v1")
    };
    let all = rest::get(client, "/apis").await?.ok()?;
    assert!(all["groups"].as_array().context("groups")?.iter().any(has));
    assert!(has(&rest::get(client, "/apis/apiextensions.k8s.io").await?.ok()?));
    let list = rest::get(client, "/apis/apiextensions.k8s.io/v1").await?.ok()?;
    assert_eq!(list["groupVersion"], "apiextensions.k8s.io/v1");
    let resources = list["resources"].as_array().context("resources")?;
    assert!(resources.iter().any(|r| r["name"] == "customresourcedefinitions"));
    Ok(())
}

async fn watches(ctx: &TestContext<'_>) -> Result<()> {
    let client = &ctx.client;
    let versions = json!([{"name": "v1beta1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": open_schema()}}]);
    let mut definition = definition("mygroup.example.com", "noxu", "Cluster", versions);
    definition["spec"]["names"] = json!({"plural": "noxus", "singular": "nonenglishnoxu",
        "kind": "WishIHadChosenNoxu", "listKind": "NoxuItemList",
        "shortNames": ["foo", "bar", "abc", "def"], "categories": ["all"]});
    define(client, &definition).await?;
    let (api, kind) = (objects(client, &definition, "v1beta1"), resource(&definition, "v1beta1"));
    let mut first = pin!(named(&api, "name1").await?);
    let mut second = pin!(named(&api, "name2").await?);
    let more = json!({"content": {"key": "value"}, "num": {"num1": i64::MAX, "num2": 1_000_000}});
    let patch = json!([{"op": "add", "path": "/dummy", "value": "test"}]);
    let mut created = Vec::new();
    for name in ["name1", "name2"] {
        let object = object(&kind, name, more.clone())?;
        created.push(api.create(&PostParams::default(), &object).await?);
        let path = format!("/apis/mygroup.example.com/v1beta1/noxus/{name}");
        rest::patch(client, &path, "json-patch", &patch).await?.ok()?;
        api.delete(name, &DeleteParams::default()).await?;
    }
    // An event for the other object would show up among a watch's own events.
    own_events(first.as_mut(), &created[0]).await?;
    own_events(second.as_mut(), &created[1]).await?;
    undefine(client, &definition).await
}

async fn named(
    api: &Api<DynamicObject>,
    name: &str,
) -> Result<impl Stream<Item = kube::Result<WatchEvent<DynamicObject>>> + use<>> {
    let params = WatchParams::default().fields(&format!("metadata.name={name}")).timeout(290);
    Ok(api.watch(&params, "0").await?)
}

async fn own_events(
    mut watch: Pin<&mut impl Stream<Item = kube::Result<WatchEvent<DynamicObject>>>>,
    made: &DynamicObject,
) -> Result<()> {
    let Some(WatchEvent::Added(added)) = watch.try_next().await? else { bail!("not created") };
    assert_eq!(&added, made);
    let Some(WatchEvent::Modified(changed)) = watch.try_next().await? else { bail!("no change") };
    assert_eq!(
        (&changed.metadata.uid, &changed.data["dummy"]),
        (&made.metadata.uid, &json!("test"))
    );
    let Some(WatchEvent::Deleted(gone)) = watch.try_next().await? else { bail!("not deleted") };
    assert_eq!(gone.metadata.uid, made.metadata.uid);
    Ok(())
}
