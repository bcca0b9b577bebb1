//! Conformance tests for Events. `v1` and `events.k8s.io/v1` serve the same objects.

use crate::wire::{Patch, Rest};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-instrumentation] Events API should ensure that an event can be fetched, patched, deleted, and listed [Conformance]",
        |ctx| Box::pin(one_event(ctx)),
    ),
    Test::new(
        "[sig-instrumentation] Events API should delete a collection of events [Conformance]",
        |ctx| Box::pin(collection(ctx, "events.k8s.io/v1", event)),
    ),
    Test::new(
        "[sig-instrumentation] Events should manage the lifecycle of an event [Conformance]",
        |ctx| Box::pin(one_core_event(ctx)),
    ),
    Test::new(
        "[sig-instrumentation] Events should delete a collection of events [Conformance]",
        |ctx| Box::pin(collection(ctx, "v1", core_event)),
    ),
];

const TIME: &str = "2017-09-19T13:49:16.000000Z";

fn event(namespace: &str, name: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"testevent": namespace}},
        "regarding": {"namespace": namespace}, "eventTime": TIME, "note": format!("This is {name}"),
        "action": "Do", "reason": "Test", "type": "Normal",
        "reportingController": "test-controller", "reportingInstance": "test-node",
    })
}

fn core_event(namespace: &str, name: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"testevent": namespace}},
        "involvedObject": {"namespace": namespace}, "message": format!("This is {name}"),
        "reason": "Test", "type": "Normal", "count": 1,
    })
}

/// Removes the fields that the server changes on every write.
fn settled(mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| field != "resourceVersion" && field != "managedFields");
    }
    object
}

async fn one_event(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("events.k8s.io/v1", "events");
    rest.create(&path, &event(ctx.namespace(), "event-test")).await?;
    let core = ctx.path("v1", "events");
    for selected in [
        format!("{core}?fieldSelector=source%3Dtest-controller"),
        format!("{core}?fieldSelector=reportingComponent%3Dtest-controller"),
        format!("{path}?fieldSelector=reportingController%3Dtest-controller"),
    ] {
        let found = rest.items(&selected).await?;
        ensure!(found.len() == 1 && found[0]["metadata"]["name"] == "event-test", "{selected}");
    }
    // In this version, only the series of an event may change.
    let patch = json!({"series": {"count": 2, "lastObservedTime": TIME}});
    check_lifecycle(ctx, &rest, "events.k8s.io/v1", patch).await
}

async fn one_core_event(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "events");
    rest.create(&path, &core_event(ctx.namespace(), "event-test")).await?;
    check_lifecycle(ctx, &rest, "v1", json!({"message": "This is a test event - patched"})).await
}

/// Lists, patches, updates and deletes an event, and checks that no other field changes.
async fn check_lifecycle(
    ctx: &TestContext<'_>,
    rest: &Rest,
    version: &str,
    patch: Value,
) -> Result<()> {
    let label = format!("labelSelector=testevent%3D{}", ctx.namespace());
    let everywhere = format!("{}?{label}", crate::wire::collection(version, "", "events"));
    let here = format!("{}?{label}", ctx.path(version, "events"));
    for list in [&everywhere, &here] {
        ensure!(rest.items(list).await?.len() == 1, "one is in {list}");
    }
    let path = format!("{}/event-test", ctx.path(version, "events"));
    let mut wanted = rest.get(&path).await?;
    rest.patch(&path, Patch::Strategic, &patch).await?;
    for (field, value) in patch.as_object().into_iter().flatten() {
        wanted[field] = value.clone();
    }
    let patched = rest.get(&path).await?;
    ensure!(settled(patched.clone()) == settled(wanted.clone()), "{patched} and not {wanted}");
    wanted["series"] = json!({"count": 100, "lastObservedTime": TIME});
    let series = wanted["series"].clone();
    rest.update(&path, |event| event["series"] = series.clone()).await?;
    let updated = rest.get(&path).await?;
    ensure!(settled(updated.clone()) == settled(wanted.clone()), "{updated} and not {wanted}");
    rest.delete(&path, &Value::Null).await?;
    for list in [&everywhere, &here] {
        ensure!(rest.items(list).await?.is_empty(), "none is in {list}");
    }
    Ok(())
}

async fn collection(
    ctx: &TestContext<'_>,
    version: &str,
    event: fn(&str, &str) -> Value,
) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path(version, "events");
    for number in 1..=3 {
        let name = format!("test-event-{number}");
        rest.create(&path, &event(ctx.namespace(), &name)).await?;
    }
    let selected = format!("{path}?labelSelector=testevent%3D{}", ctx.namespace());
    ensure!(rest.items(&selected).await?.len() == 3, "three are there");
    rest.delete(&selected, &Value::Null).await?;
    ensure!(rest.items(&selected).await?.is_empty(), "none is left");
    Ok(())
}
