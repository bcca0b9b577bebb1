//! Conversion webhooks in a pod: custom resources are served in versions other than their storage version.

use crate::custom::{Custom, versions};
use crate::pod_hooks::{CONVERSION, ca_bundle, client_config, pause};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] CustomResourceConversionWebhook [Privileged:ClusterAdmin] should be able to convert from CR v1 to CR v2 [Conformance]",
        |ctx| Box::pin(one_object(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] CustomResourceConversionWebhook [Privileged:ClusterAdmin] should be able to convert a non homogeneous list of CRs [Conformance]",
        |ctx| Box::pin(a_mixed_list(ctx)),
    ),
];

fn schemas() -> [Value; 2] {
    let text = json!({"type": "string"});
    [
        json!({"type": "object", "properties": {"hostPort": text}}),
        json!({"type": "object", "properties": {"host": text, "port": text}}),
    ]
}

/// Creates the CRD and waits until conversion works.
async fn converted(ctx: &TestContext<'_>) -> Result<Custom> {
    let ca_bundle = ca_bundle(ctx).await?;
    let conversion = json!({"strategy": "Webhook", "webhook": {
        "clientConfig": client_config(CONVERSION, "/crdconvert", Some(ca_bundle)),
        "conversionReviewVersions": ["v1", "v1beta1"]}});
    let custom = Custom::define(ctx, versions(schemas(), 0), conversion).await?;
    let objects = custom.objects(ctx, "v2");
    let stub = custom.object("v2", "stub", json!({}));
    while objects.create(&PostParams::default(), &stub).await.is_err() {
        pause().await;
    }
    objects.delete("stub", &DeleteParams::default()).await?;
    Ok(custom)
}

fn is_v1(custom: &Custom, object: &DynamicObject) -> Result<()> {
    let types = object.types.clone().unwrap_or_default();
    ensure!(types.api_version == format!("{}/v1", custom.group), "{object:?}");
    ensure!(object.data == json!({"hostPort": "localhost:8080"}), "{object:?}");
    Ok(())
}

fn is_v2(custom: &Custom, object: &DynamicObject) -> Result<()> {
    let types = object.types.clone().unwrap_or_default();
    ensure!(types.api_version == format!("{}/v2", custom.group), "{object:?}");
    ensure!(object.data == json!({"host": "localhost", "port": "8080"}), "{object:?}");
    Ok(())
}

async fn one_object(ctx: &TestContext<'_>) -> Result<()> {
    let custom = converted(ctx).await?;
    let object = custom.object("v1", "cr-instance-1", json!({"hostPort": "localhost:8080"}));
    custom.objects(ctx, "v1").create(&PostParams::default(), &object).await?;
    is_v2(&custom, &custom.objects(ctx, "v2").get("cr-instance-1").await?)?;
    custom.remove().await
}

async fn a_mixed_list(ctx: &TestContext<'_>) -> Result<()> {
    let custom = converted(ctx).await?;
    let (v1, v2) = (custom.objects(ctx, "v1"), custom.objects(ctx, "v2"));
    let object = |name| custom.object("v1", name, json!({"hostPort": "localhost:8080"}));
    v1.create(&PostParams::default(), &object("cr-instance-1")).await?;
    let change = Patch::Merge(json!({"spec": {"versions": versions(schemas(), 1)}}));
    custom.definitions().patch(&custom.name(), &PatchParams::default(), &change).await?;
    v1.create(&PostParams::default(), &object("cr-instance-2")).await?;
    for (api, check) in [(v1, is_v1 as fn(&Custom, &DynamicObject) -> Result<()>), (v2, is_v2)] {
        let list = api.list(&ListParams::default()).await?.items;
        let names: Vec<_> = list.iter().filter_map(|o| o.metadata.name.as_deref()).collect();
        ensure!(names == ["cr-instance-1", "cr-instance-2"], "{names:?}");
        list.iter().try_for_each(|object| check(&custom, object))?;
    }
    custom.remove().await
}
