//! Deployments and ReplicaSets: lifecycle, rollouts, status and scale.

use crate::steps::SECOND_IMAGE;
use crate::wire::{Patch, Rest, pod, text, until};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-apps] Deployment should run the lifecycle of a Deployment [Conformance]",
        |ctx| Box::pin(deployment(ctx)),
    ),
    Test::new(
        "[sig-apps] Deployment should validate Deployment Status endpoints [Conformance]",
        |ctx| Box::pin(status(ctx, "deployments")),
    ),
    Test::new(
        "[sig-apps] Deployment Deployment should have a working scale subresource [Conformance]",
        |ctx| Box::pin(scale(ctx, "deployments")),
    ),
    Test::new(
        "[sig-apps] Deployment RollingUpdateDeployment should delete old pods and create new ones [Conformance]",
        |ctx| Box::pin(rolled(ctx)),
    ),
    Test::new(
        "[sig-apps] Deployment RecreateDeployment should delete old pods and create new ones [Conformance]",
        |ctx| Box::pin(recreated(ctx)),
    ),
    Test::new(
        "[sig-apps] Deployment deployment should delete old replica sets [Conformance]",
        |ctx| Box::pin(without_history(ctx)),
    ),
    Test::new("[sig-apps] Deployment deployment should support rollover [Conformance]", |ctx| {
        Box::pin(rolled_over(ctx))
    }),
    Test::new(
        "[sig-apps] Deployment deployment should support proportional scaling [Conformance]",
        |ctx| Box::pin(scaled_in_proportion(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicaSet should validate Replicaset Status endpoints [Conformance]",
        |ctx| Box::pin(status(ctx, "replicasets")),
    ),
    Test::new(
        "[sig-apps] ReplicaSet Replicaset should have a working scale subresource [Conformance]",
        |ctx| Box::pin(scale(ctx, "replicasets")),
    ),
    Test::new("[sig-apps] ReplicaSet Replace and Patch tests [Conformance]", |ctx| {
        Box::pin(replaced(ctx))
    }),
    Test::new(
        "[sig-apps] ReplicaSet should list and delete a collection of ReplicaSets [Conformance]",
        |ctx| Box::pin(collection(ctx)),
    ),
];

/// A workload with this many replicas of an idle pod.
fn workload(name: &str, replicas: u32) -> Value {
    let labels = json!({"name": name});
    json!({
        "metadata": {"name": name, "labels": {"e2e": name, "name": name}},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod("")["spec"]},
        },
    })
}

async fn create(ctx: &TestContext<'_>, plural: &str, replicas: u32) -> Result<String> {
    let path = ctx.path("apps/v1", plural);
    ctx.rest().create(&path, &workload("test", replicas)).await?;
    Ok(format!("{path}/test"))
}

async fn ready(rest: &Rest, path: &str, replicas: u32) -> Result<Value> {
    let all = |object: &Value| {
        let status = &object["status"];
        status["observedGeneration"].as_u64() >= object["metadata"]["generation"].as_u64()
            && status["readyReplicas"].as_u64().unwrap_or(0) == u64::from(replicas)
            && status["replicas"].as_u64().unwrap_or(0) == u64::from(replicas)
    };
    rest.wait(path, all).await
}

async fn deployment(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let collection = ctx.path("apps/v1", "deployments");
    let mut watch = rest.watch(&format!("{collection}?labelSelector=e2e%3Dtest")).await?;
    let path = create(ctx, "deployments", 2).await?;
    watch.expect("ADDED").await?;
    ready(&rest, &path, 2).await?;
    let patch = json!({
        "metadata": {"labels": {"test-deployment": "patched"}},
        "spec": {"replicas": 1, "template": {"spec": {
            "terminationGracePeriodSeconds": 2,
            "containers": [{"name": "main", "image": SECOND_IMAGE}],
        }}},
    });
    rest.patch(&path, Patch::Strategic, &patch).await?;
    watch.until(|kind, d| kind == "MODIFIED" && d["spec"]["replicas"] == 1).await?;
    let patched = ready(&rest, &path, 1).await?;
    let spec = &patched["spec"]["template"]["spec"];
    ensure!(spec["containers"][0]["image"] == SECOND_IMAGE, "{patched}");
    ensure!(spec["terminationGracePeriodSeconds"] == 2, "{patched}");
    let everywhere = "/apis/apps/v1/deployments?labelSelector=test-deployment%3Dpatched";
    let own = |d: &Value| d["metadata"]["namespace"] == ctx.namespace();
    ensure!(rest.items(everywhere).await?.iter().any(own), "not in all namespaces");
    let mut whole = workload("test", 2);
    whole["metadata"]["labels"]["test-deployment"] = "updated".into();
    rest.replace(&path, &whole).await?;
    let shown = rest.get(&format!("{path}/status")).await?;
    ensure!(shown["metadata"]["labels"]["test-deployment"] == "updated", "{shown}");
    ready(&rest, &path, 2).await?;
    let patch = json!({"status": {"readyReplicas": 0, "availableReplicas": 0}});
    rest.patch(&format!("{path}/status"), Patch::Strategic, &patch).await?;
    let emptied = |_: &str, d: &Value| d["status"]["readyReplicas"].as_u64().unwrap_or(0) == 0;
    watch.until(emptied).await?;
    ready(&rest, &path, 2).await?;
    let label = format!("{collection}?labelSelector=e2e%3Dtest");
    rest.delete(&label, &json!({"gracePeriodSeconds": 1})).await?;
    watch.until(|kind, _| kind == "DELETED").await.map(drop)
}

/// Custom conditions are kept, whether they are written by update or by patch.
pub async fn status(ctx: &TestContext<'_>, plural: &str) -> Result<()> {
    let rest = ctx.rest();
    let path = create(ctx, plural, 1).await?;
    let before = ready(&rest, &path, 1).await?;
    let sub = format!("{path}/status");
    ensure!(rest.get(&sub).await?["metadata"]["uid"] == before["metadata"]["uid"]);
    let condition = json!({
        "type": "StatusUpdate", "status": "True", "reason": "E2E",
        "message": "Set from an e2e test",
    });
    let version = text(&before, "/metadata/resourceVersion")?;
    let watched = ctx.path("apps/v1", plural);
    let mut watch = rest.watch(&format!("{watched}?resourceVersion={version}")).await?;
    let add = |object: &mut Value| {
        let mut list = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        list.push(condition.clone());
        object["status"]["conditions"] = list.into();
    };
    rest.update(&sub, add).await?;
    let has = |wanted: &'static str| {
        move |_: &str, object: &Value| {
            let conditions = object["status"]["conditions"].as_array();
            conditions.is_some_and(|list| list.iter().any(|c| c["type"] == wanted))
        }
    };
    watch.until(has("StatusUpdate")).await?;
    let patch = json!({"status": {"conditions": [{"type": "StatusPatched", "status": "True"}]}});
    rest.patch(&sub, Patch::Strategic, &patch).await?;
    watch.until(has("StatusPatched")).await.map(drop)
}

pub async fn scale(ctx: &TestContext<'_>, plural: &str) -> Result<()> {
    let rest = ctx.rest();
    let path = create(ctx, plural, 1).await?;
    let sub = format!("{path}/scale");
    let mut scale = rest.get(&sub).await?;
    ensure!(scale["kind"] == "Scale" && scale["spec"]["replicas"] == 1, "{scale}");
    // Update unconditionally, because the status may have been written since the read.
    scale["metadata"]["resourceVersion"] = Value::Null;
    scale["spec"]["replicas"] = 2.into();
    let scaled = rest.replace(&sub, &scale).await?;
    ensure!(scaled["spec"]["replicas"] == 2, "{scaled}");
    ensure!(rest.get(&path).await?["spec"]["replicas"] == 2, "not scaled");
    let patched = rest.patch(&sub, Patch::Merge, &json!({"spec": {"replicas": 4}})).await?;
    ensure!(patched["spec"]["replicas"] == 4, "{patched}");
    ensure!(rest.get(&path).await?["spec"]["replicas"] == 4, "not scaled");
    Ok(())
}

async fn replaced(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = create(ctx, "replicasets", 1).await?;
    ready(&rest, &path, 1).await?;
    let scaled = json!({"spec": {"replicas": 2}});
    rest.patch(&format!("{path}/scale"), Patch::Merge, &scaled).await?;
    ready(&rest, &path, 2).await?;
    let patch = json!({
        "metadata": {"labels": {"test-rs": "patched"}},
        "spec": {"replicas": 3, "template": {"spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "main", "image": SECOND_IMAGE}],
        }}},
    });
    rest.patch(&path, Patch::Strategic, &patch).await?;
    let patched = ready(&rest, &path, 3).await?;
    ensure!(patched["metadata"]["labels"]["test-rs"] == "patched", "{patched}");
    let spec = &patched["spec"]["template"]["spec"];
    ensure!(spec["containers"][0]["image"] == SECOND_IMAGE, "{patched}");
    Ok(())
}

async fn collection(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = create(ctx, "replicasets", 2).await?;
    ready(&rest, &path, 2).await?;
    let own = |object: &Value| object["metadata"]["namespace"] == ctx.namespace();
    let everywhere = rest.items("/apis/apps/v1/replicasets?labelSelector=e2e%3Dtest").await?;
    ensure!(everywhere.iter().any(own), "not in all namespaces");
    let selected = format!("{}?labelSelector=e2e%3Dtest", ctx.path("apps/v1", "replicasets"));
    rest.delete(&selected, &Value::Null).await?;
    ensure!(rest.items(&selected).await?.is_empty(), "one is left");
    let pods = ctx.path("v1", "pods");
    until(async || Ok(rest.items(&pods).await?.is_empty())).await
}

/// A Deployment adopts a ReplicaSet with the same selector and replaces its pods.
async fn rolled(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let sets = ctx.path("apps/v1", "replicasets");
    let mut old = workload("test", 1);
    old["metadata"]["annotations"] = json!({REVISION: "3546343826724305832"});
    rest.create(&sets, &old).await?;
    ready(&rest, &format!("{sets}/test"), 1).await?;
    let mut new = workload("test", 1);
    new["spec"]["template"]["spec"]["containers"][0]["image"] = SECOND_IMAGE.into();
    let deployments = ctx.path("apps/v1", "deployments");
    rest.create(&deployments, &new).await?;
    let path = format!("{deployments}/test");
    let next = |d: &Value| d["metadata"]["annotations"][REVISION] == "3546343826724305833";
    rest.wait(&path, next).await?;
    completed(&rest, &path, 1).await?;
    let all = rest.items(&sets).await?;
    ensure!(all.len() == 2, "the old one is kept: {all:?}");
    let old = all.iter().find(|set| set["metadata"]["name"] == "test");
    ensure!(old.is_some_and(|set| set["spec"]["replicas"] == 0), "{all:?}");
    Ok(())
}

const REVISION: &str = "deployment.kubernetes.io/revision";

/// Waits until all pods have the newest template and no others are left.
async fn completed(rest: &Rest, path: &str, replicas: u64) -> Result<()> {
    let done = |d: &Value| {
        let count = |field: &str| d["status"][field].as_u64().unwrap_or(0);
        d["status"]["observedGeneration"].as_u64() >= d["metadata"]["generation"].as_u64()
            && ["replicas", "updatedReplicas", "availableReplicas"].map(count) == [replicas; 3]
    };
    rest.wait(path, done).await.map(drop)
}

async fn recreated(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let deployments = ctx.path("apps/v1", "deployments");
    let mut object = workload("test", 1);
    object["spec"]["strategy"] = json!({"type": "Recreate"});
    rest.create(&deployments, &object).await?;
    let path = format!("{deployments}/test");
    completed(&rest, &path, 1).await?;
    let first = rest.get(&path).await?;
    ensure!(first["metadata"]["annotations"][REVISION] == "1", "{first}");
    let pods = ctx.path("v1", "pods");
    let list = rest.get(&pods).await?;
    let version = text(&list, "/metadata/resourceVersion")?;
    let mut watch = rest.watch(&format!("{pods}?resourceVersion={version}")).await?;
    let patch = json!({"spec": {"template": {"spec": {"containers": [
        {"name": "main", "image": SECOND_IMAGE},
    ]}}}});
    rest.patch(&path, Patch::Strategic, &patch).await?;
    completed(&rest, &path, 1).await?;
    // The new pod must not appear before the old one has terminated.
    let mut ended = false;
    watch
        .until(|kind, pod| {
            let phase = &pod["status"]["phase"];
            ended |= kind == "DELETED" || *phase == "Succeeded" || *phase == "Failed";
            kind == "ADDED"
        })
        .await?;
    ensure!(ended, "old and new at the same time");
    Ok(())
}

async fn without_history(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let sets = ctx.path("apps/v1", "replicasets");
    rest.create(&sets, &workload("test", 1)).await?;
    ready(&rest, &format!("{sets}/test"), 1).await?;
    let mut new = workload("test", 1);
    new["spec"]["revisionHistoryLimit"] = 0.into();
    new["spec"]["template"]["spec"]["containers"][0]["image"] = SECOND_IMAGE.into();
    let deployments = ctx.path("apps/v1", "deployments");
    rest.create(&deployments, &new).await?;
    until(async || {
        let all = rest.items(&sets).await?;
        Ok(all.len() == 1 && all[0]["metadata"]["name"] != "test")
    })
    .await
}

/// The replica counts of the ReplicaSets, ordered by revision.
async fn replicas(ctx: &TestContext<'_>) -> Result<Vec<u64>> {
    let revision = |set: &Value| -> Option<u64> {
        set["metadata"]["annotations"][REVISION].as_str()?.parse().ok()
    };
    let mut sets = ctx.rest().items(&ctx.path("apps/v1", "replicasets")).await?;
    sets.sort_by_key(revision);
    Ok(sets.iter().filter_map(|set| set["spec"]["replicas"].as_u64()).collect())
}

/// A third template replaces both a template that cannot start and its predecessor.
async fn rolled_over(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = create(ctx, "deployments", 1).await?;
    ready(&rest, &path, 1).await?;
    let image = |image: &str| json!({"spec": {"template": {"spec": {"containers": [{"name": "main", "image": image}]}}}});
    rest.patch(&path, Patch::Strategic, &image("registry.rkube.local/none:1")).await?;
    until(async || Ok(replicas(ctx).await? == [1, 1])).await?;
    rest.patch(&path, Patch::Strategic, &image(SECOND_IMAGE)).await?;
    completed(&rest, &path, 1).await?;
    until(async || Ok(replicas(ctx).await? == [0, 0, 1])).await
}

/// Scaling during a rollout grows the old and the new ReplicaSet proportionally.
async fn scaled_in_proportion(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let mut object = workload("test", 10);
    object["spec"]["strategy"] =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}});
    let collection = ctx.path("apps/v1", "deployments");
    rest.create(&collection, &object).await?;
    let path = format!("{collection}/test");
    ready(&rest, &path, 10).await?;
    let containers = json!([{"name": "main", "image": "registry.rkube.local/none:1"}]);
    let broken = json!({"spec": {"template": {"spec": {"containers": containers}}}});
    rest.patch(&path, Patch::Strategic, &broken).await?;
    until(async || Ok(replicas(ctx).await? == [8, 5])).await?;
    let larger = json!({"spec": {"replicas": 30}});
    rest.patch(&path, Patch::Strategic, &larger).await?;
    until(async || Ok(replicas(ctx).await? == [20, 13])).await
}
