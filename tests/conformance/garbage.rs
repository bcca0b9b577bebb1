//! The garbage collector: background and foreground deletion, and orphaning.

use crate::wire::{Rest, code, pod, until};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

macro_rules! tests {
    ($($title:literal => $run:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::new(
            concat!("[sig-api-machinery] Garbage collector should ", $title, " [Conformance]"),
            |ctx| Box::pin($run(ctx)),
        )),*];
    };
}

tests! {
    "delete RS created by deployment when not orphaning" => |ctx| deployment(ctx, "Background");
    "orphan RS created by deployment when deleteOptions.PropagationPolicy is Orphan" => |ctx| deployment(ctx, "Orphan");
    "delete pods created by rc when not orphaning" => |ctx| controller(ctx, "Background");
    "orphan pods created by rc if delete options say so [Serial]" => |ctx| controller(ctx, "Orphan");
    "keep the rc around until all its pods are deleted if the deleteOptions says so [Serial]" => |ctx| controller(ctx, "Foreground");
    "not delete dependents that have both valid owner and owner that's waiting for dependents to be deleted [Serial]" => two_owners;
    "not be blocked by dependency circle" => circle;
}

fn template(labels: &Value) -> Value {
    let mut template = pod("");
    template["metadata"] = json!({"labels": labels});
    json!({"metadata": template["metadata"], "spec": template["spec"]})
}

/// Lists the objects that have this owner.
async fn owned(rest: &Rest, path: &str, owner: &Value) -> Result<Vec<Value>> {
    let mut items = rest.items(path).await?;
    let uid = &owner["metadata"]["uid"];
    items.retain(|item| owners(item).iter().any(|reference| reference["uid"] == *uid));
    Ok(items)
}

fn owners(object: &Value) -> Vec<Value> {
    object["metadata"]["ownerReferences"].as_array().cloned().unwrap_or_default()
}

fn delete_options(policy: &str, uid: &Value) -> Value {
    json!({"propagationPolicy": policy, "preconditions": {"uid": uid}})
}

async fn deployment(ctx: &TestContext<'_>, policy: &str) -> Result<()> {
    let rest = ctx.rest();
    let labels = json!({"app": "gc"});
    let object = json!({"metadata": {"name": "gc"}, "spec": {
        "replicas": 2, "selector": {"matchLabels": labels}, "template": template(&labels),
    }});
    let created = rest.create(&ctx.path("apps/v1", "deployments"), &object).await?;
    let sets = ctx.path("apps/v1", "replicasets");
    until(async || Ok(!owned(&rest, &sets, &created).await?.is_empty())).await?;
    let path = format!("{}/gc", ctx.path("apps/v1", "deployments"));
    rest.delete(&path, &delete_options(policy, &created["metadata"]["uid"])).await?;
    rest.gone(&path).await?;
    if policy == "Orphan" {
        let left = rest.items(&sets).await?;
        ensure!(left.len() == 1 && owners(&left[0]).is_empty(), "{left:?}");
        Ok(())
    } else {
        until(async || Ok(rest.items(&sets).await?.is_empty())).await
    }
}

async fn replication_controller(
    ctx: &TestContext<'_>,
    name: &str,
    replicas: usize,
) -> Result<Value> {
    let rest = ctx.rest();
    let labels = json!({"app": name});
    let object = json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": labels, "template": template(&labels),
    }});
    let created = rest.create(&ctx.path("v1", "replicationcontrollers"), &object).await?;
    let pods = ctx.path("v1", "pods");
    until(async || Ok(owned(&rest, &pods, &created).await?.len() == replicas)).await?;
    Ok(created)
}

async fn controller(ctx: &TestContext<'_>, policy: &str) -> Result<()> {
    const REPLICAS: usize = 3;
    let rest = ctx.rest();
    let created = replication_controller(ctx, "gc", REPLICAS).await?;
    let pods = ctx.path("v1", "pods");
    let path = format!("{}/gc", ctx.path("v1", "replicationcontrollers"));
    rest.delete(&path, &delete_options(policy, &created["metadata"]["uid"])).await?;
    if policy == "Foreground" {
        // The pods may exist as long as their controller does, but must not outlive it.
        until(async || match rest.get(&path).await {
            Ok(controller) => {
                ensure!(controller["metadata"]["deletionTimestamp"].is_string(), "it stays");
                Ok(false)
            }
            Err(error) if code(&error) == 404 => Ok(true),
            Err(error) => Err(error),
        })
        .await?;
        let left = rest.items(&pods).await?;
        ensure!(left.is_empty(), "gone before its pods: {left:?}");
        return Ok(());
    }
    rest.gone(&path).await?;
    if policy == "Orphan" {
        let left = rest.items(&pods).await?;
        let free =
            |pod: &Value| owners(pod).is_empty() && pod["metadata"]["deletionTimestamp"].is_null();
        ensure!(left.len() == REPLICAS && left.iter().all(free), "{left:?}");
        Ok(())
    } else {
        until(async || Ok(rest.items(&pods).await?.is_empty())).await
    }
}

async fn two_owners(ctx: &TestContext<'_>) -> Result<()> {
    const REPLICAS: usize = 4;
    let rest = ctx.rest();
    let deleted = replication_controller(ctx, "to-be-deleted", REPLICAS).await?;
    let staying = replication_controller(ctx, "to-stay", 0).await?;
    let pods = ctx.path("v1", "pods");
    let reference = json!({
        "apiVersion": "v1", "kind": "ReplicationController", "name": "to-stay",
        "uid": staying["metadata"]["uid"],
    });
    let all = owned(&rest, &pods, &deleted).await?;
    for pod in &all[..REPLICAS / 2] {
        let path = format!("{pods}/{}", crate::wire::name(pod)?);
        let add = |pod: &mut Value| {
            let mut list = owners(pod);
            list.push(reference.clone());
            pod["metadata"]["ownerReferences"] = list.into();
        };
        rest.update(&path, add).await?;
    }
    let path = format!("{}/to-be-deleted", ctx.path("v1", "replicationcontrollers"));
    rest.delete(&path, &delete_options("Foreground", &deleted["metadata"]["uid"])).await?;
    rest.gone(&path).await?;
    let left = rest.items(&pods).await?;
    ensure!(left.len() == REPLICAS / 2, "{} are left", left.len());
    for pod in &left {
        ensure!(pod["metadata"]["deletionTimestamp"].is_null(), "{pod}");
        let owners = owners(pod);
        ensure!(owners.len() == 1 && owners[0]["uid"] == reference["uid"], "{owners:?}");
    }
    Ok(())
}

async fn circle(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let pods = ctx.path("v1", "pods");
    let mut created = Vec::new();
    for name in ["pod1", "pod2", "pod3"] {
        created.push(rest.create(&pods, &pod(name)).await?);
    }
    for (number, owner) in [(0, 2), (1, 0), (2, 1)] {
        let metadata = &created[owner]["metadata"];
        let reference = json!([{
            "apiVersion": "v1", "kind": "Pod", "name": metadata["name"], "uid": metadata["uid"],
            "controller": true, "blockOwnerDeletion": true,
        }]);
        let path = format!("{pods}/pod{}", number + 1);
        rest.update(&path, |pod| pod["metadata"]["ownerReferences"] = reference.clone()).await?;
    }
    let options = delete_options("Foreground", &created[0]["metadata"]["uid"]);
    rest.delete(&format!("{pods}/pod1"), &options).await?;
    until(async || Ok(rest.items(&pods).await?.is_empty())).await
}
