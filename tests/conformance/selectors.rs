//! Field selectors on custom resources, across versions that a webhook converts.
//!
//! Upstream's webhook is a pod behind a Service. This one runs in the test process.

use crate::fixtures::{define, definition, object, resource, undefine};
use crate::hooks::HookServer;
use crate::rest::unique;
use crate::world::{Test, TestContext};
use anyhow::{Context, Result};
use futures::{Stream, StreamExt, TryStreamExt};
use kube::Api;
use kube::api::{DeleteParams, ListParams, PostParams, WatchEvent, WatchParams};
use kube::core::DynamicObject;
use kube_runtime::watcher::{self, Event, watcher};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::pin::Pin;

pub const TESTS: &[Test] = &[Test::new(
    "[sig-api-machinery] CustomResourceFieldSelectors [Privileged:ClusterAdmin] CustomResourceFieldSelectors MUST list and watch custom resources matching the field selector [Conformance]",
    |ctx| Box::pin(selected(ctx)),
)];

/// Converts between v1 (`hostPort: a:1`) and v2 (`host: a`, `port: 1`).
fn convert(review: &Value) -> Value {
    let request = &review["request"];
    let wanted = request["desiredAPIVersion"].as_str().unwrap_or_default();
    let objects = request["objects"].as_array().cloned().unwrap_or_default();
    let converted: Vec<Value> = objects.into_iter().map(|o| converted(o, wanted)).collect();
    json!({"kind": "ConversionReview", "apiVersion": review["apiVersion"], "response": {
        "uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": converted}})
}

fn converted(mut object: Value, wanted: &str) -> Value {
    let mut take = |key: &str| {
        let taken = object.as_object_mut().and_then(|o| o.remove(key));
        taken.and_then(|value| value.as_str().map(str::to_owned))
    };
    if wanted.ends_with("/v2") {
        let both = take("hostPort").unwrap_or_default();
        let (host, port) = both.split_once(':').unwrap_or((&both, ""));
        (object["host"], object["port"]) = (host.into(), port.into());
    } else {
        let (host, port) = (take("host").unwrap_or_default(), take("port").unwrap_or_default());
        object["hostPort"] = format!("{host}:{port}").into();
    }
    object["apiVersion"] = wanted.into();
    object
}

fn two_versions(hook: &HookServer) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties: Value =
            fields.iter().map(|f| (f.to_string(), json!({"type": "string"}))).collect();
        let paths: Vec<Value> =
            fields.iter().map(|f| json!({"jsonPath": format!(".{f}")})).collect();
        json!({"name": name, "served": true, "storage": name == "v1", "selectableFields": paths,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}})
    };
    let versions = json!([version("v1", &["hostPort"]), version("v2", &["host", "port"])]);
    let name = format!("e2e-test-crd-selectable-fields-{}-crd", unique());
    let mut definition = definition("stable.example.com", &name, "Namespaced", versions);
    definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {
        "clientConfig": hook.by_url("/crdconvert"), "conversionReviewVersions": ["v1", "v1beta1"]}});
    definition
}

type Names = BTreeSet<String>;

async fn listed(api: &Api<DynamicObject>, fields: &str) -> Result<Names> {
    let list = api.list(&ListParams::default().fields(fields)).await?;
    Ok(list.items.into_iter().filter_map(|o| o.metadata.name).collect())
}

type Seen = Result<(bool, String)>;

/// Streams the objects that enter (`true`) or leave (`false`) a watch's selection.
async fn watched(
    api: &Api<DynamicObject>,
    fields: &str,
) -> Result<Pin<Box<dyn Stream<Item = Seen>>>> {
    let events = api.watch(&WatchParams::default().fields(fields), "0").await?;
    Ok(Box::pin(events.map_err(Into::into).try_filter_map(async |event| {
        Ok(match event {
            WatchEvent::Added(object) => Some((true, name_of(object))),
            WatchEvent::Deleted(object) => Some((false, name_of(object))),
            _ => None,
        })
    })))
}

/// Like [`watched`], but through an informer.
fn informed(api: &Api<DynamicObject>, fields: &str) -> Pin<Box<dyn Stream<Item = Seen>>> {
    let events = watcher(api.clone(), watcher::Config::default().fields(fields));
    Box::pin(events.map_err(Into::into).try_filter_map(async |event| {
        Ok(match event {
            Event::Apply(object) | Event::InitApply(object) => Some((true, name_of(object))),
            Event::Delete(object) => Some((false, name_of(object))),
            Event::Init | Event::InitDone => None,
        })
    }))
}

fn name_of(object: DynamicObject) -> String {
    object.metadata.name.unwrap_or_default()
}

/// Checks that the next events are these objects entering or leaving the selection.
async fn expect(
    stream: &mut Pin<Box<dyn Stream<Item = Seen>>>,
    come: bool,
    names: &[&String],
) -> Result<()> {
    let mut seen = BTreeSet::new();
    for _ in names {
        seen.insert(stream.next().await.context("an event")??);
    }
    let wanted = names.iter().map(|name| (come, (*name).clone())).collect();
    assert_eq!(seen, wanted);
    Ok(())
}

async fn selected(ctx: &TestContext<'_>) -> Result<()> {
    let hook = HookServer::start(|review| convert(&review)).await;
    let definition = two_versions(&hook);
    define(&ctx.client, &definition).await?;
    let kind = resource(&definition, "v2");
    let api = |version: &str| -> Api<DynamicObject> {
        let kind = resource(&definition, version);
        Api::namespaced_with(ctx.client.clone(), ctx.namespace(), &kind)
    };
    let (one, two) = (api("v1"), api("v2"));
    let (host, both, joined) = ("host=host1", "host=host1,port=80", "hostPort=host1:80");
    let mut of_host = [watched(&two, host).await?, informed(&two, host)];
    let mut of_both =
        [watched(&two, both).await?, watched(&one, joined).await?, informed(&two, both)];

    let mut names = Vec::new();
    for fields in [
        json!({"host": "host1", "port": "80"}),
        json!({"host": "host1", "port": "8080"}),
        json!({"host": "host2"}),
    ] {
        let name = format!("selectable-field-cr{}", unique());
        two.create(&PostParams::default(), &object(&kind, &name, fields)?).await?;
        names.push(name);
    }
    let only = |index: usize| Names::from([names[index].clone()]);
    assert_eq!(listed(&two, host).await?, Names::from([names[0].clone(), names[1].clone()]));
    assert_eq!(listed(&two, both).await?, only(0));
    assert_eq!(listed(&one, joined).await?, only(0));
    assert_eq!(listed(&one, "hostPort=host1:8080").await?, only(1));
    for stream in &mut of_host {
        expect(stream, true, &[&names[0], &names[1]]).await?;
    }
    for stream in &mut of_both {
        expect(stream, true, &[&names[0]]).await?;
    }

    let now = DeleteParams::default().grace_period(0);
    two.delete_collection(&now, &ListParams::default().fields(both)).await?;
    let mut second = two.get(&names[1]).await?;
    second.data["host"] = "host2".into();
    two.replace(&names[1], &PostParams::default(), &second).await?;
    assert!(listed(&two, host).await?.is_empty());
    assert!(listed(&two, both).await?.is_empty());
    for stream in &mut of_host {
        expect(stream, false, &[&names[0], &names[1]]).await?;
    }
    for stream in &mut of_both {
        expect(stream, false, &[&names[0]]).await?;
    }
    undefine(&ctx.client, &definition).await
}
