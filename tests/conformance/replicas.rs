//! ReplicationControllers and ReplicaSets: scaling, and adopting and releasing pods.

use crate::run::{eventually, run};
use crate::steps::{
    IMAGE, Namespaced, api, create, is_ready, pod_spec, pods, update, wait, web_pod,
};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, bail, ensure};
use futures::{Stream, TryStreamExt};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Pod, ReplicationController, ResourceQuota};
use kube::ResourceExt;
use kube::api::{
    Api, DeleteParams, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams,
};
use serde_json::{Value, json};
use std::pin::pin;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-apps] ReplicationController should serve a basic image on each replica with a public image [Conformance]",
        |ctx| Box::pin(serves::<ReplicationController>(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicationController should surface a failure condition on a common issue like exceeded quota [Conformance]",
        |ctx| Box::pin(quota(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicationController should adopt matching pods on creation [Conformance]",
        |ctx| Box::pin(adopts::<ReplicationController>(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicationController should release no longer matching pods [Conformance]",
        |ctx| Box::pin(releases::<ReplicationController>(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicationController should test the lifecycle of a ReplicationController [Conformance]",
        |ctx| Box::pin(lifecycle(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicationController should get and update a ReplicationController scale [Conformance]",
        |ctx| Box::pin(scale(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicaSet should serve a basic image on each replica with a public image [Conformance]",
        |ctx| Box::pin(serves::<ReplicaSet>(ctx)),
    ),
    Test::new(
        "[sig-apps] ReplicaSet should adopt matching pods on creation and release no longer matching pods [Conformance]",
        |ctx| {
            Box::pin(async {
                adopts::<ReplicaSet>(ctx).await?;
                relabel_releases(ctx, "name=pod-adoption").await
            })
        },
    ),
];

/// A kind that maintains a number of pod replicas.
trait Replicated: Namespaced {
    fn selector(labels: Value) -> Value;
}

impl Replicated for ReplicationController {
    fn selector(labels: Value) -> Value {
        labels
    }
}

impl Replicated for ReplicaSet {
    fn selector(labels: Value) -> Value {
        json!({"matchLabels": labels})
    }
}

async fn keep<K: Replicated>(ctx: &TestContext<'_>, name: &str, replicas: i32) -> Result<K> {
    let labels = json!({"name": name});
    let spec = json!({
        "replicas": replicas,
        "selector": K::selector(labels.clone()),
        "template": {
            "metadata": {"labels": labels},
            "spec": pod_spec(json!([{"name": "web", "image": IMAGE}])),
        },
    });
    create(ctx, json!({"metadata": {"name": name, "labels": labels}, "spec": spec})).await
}

/// Waits until the status counts this many ready pods.
async fn count(ctx: &TestContext<'_>, name: &str, replicas: i32) -> Result<ReplicationController> {
    wait(ctx, name, |rc: &ReplicationController| {
        let status = rc.status.clone().unwrap_or_default();
        status.replicas == replicas && status.ready_replicas.unwrap_or(0) == replicas
    })
    .await
}

async fn serves<K: Replicated>(ctx: &TestContext<'_>) -> Result<()> {
    keep::<K>(ctx, "serve", 1).await?;
    let pods = eventually_some(ctx, "name=serve").await?;
    let [pod] = pods.as_slice() else { bail!("{} pods", pods.len()) };
    let pod = wait(ctx, &pod.name_any(), is_ready).await?;
    let ip = pod.status.clone().and_then(|s| s.pod_ip).context("an address")?;
    let url = format!("http://{ip}:8080/");
    let page = tokio::task::block_in_place(|| {
        eventually("a response", 30, || {
            let ran = run("curl", &["-s", "--max-time", "5", &url]);
            (ran.code == 0).then_some(ran.stdout)
        })
    });
    ensure!(page.contains(&pod.name_any()), "{page}");
    Ok(())
}

/// Waits until a selector matches some pods, and returns them.
async fn eventually_some(ctx: &TestContext<'_>, selector: &str) -> Result<Vec<Pod>> {
    let params = WatchParams::default().labels(selector);
    let mut events = pin!(api::<Pod>(ctx).watch(&params, "0").await?);
    while let Some(event) = events.try_next().await? {
        if matches!(event, WatchEvent::Added(_) | WatchEvent::Modified(_)) {
            return pods(ctx, selector).await;
        }
    }
    bail!("the watch has ended")
}

async fn quota(ctx: &TestContext<'_>) -> Result<()> {
    let name = "condition-test";
    let spec = json!({"hard": {"pods": "2"}});
    create::<ResourceQuota>(ctx, json!({"metadata": {"name": name}, "spec": spec})).await?;
    wait(ctx, name, |quota: &ResourceQuota| {
        let hard = quota.status.as_ref().and_then(|status| status.hard.as_ref());
        hard.and_then(|hard| hard.get("pods")).is_some_and(|pods| pods.0 == "2")
    })
    .await?;
    keep::<ReplicationController>(ctx, name, 3).await?;
    let failed = |wanted: bool| {
        move |rc: &ReplicationController| {
            let status = rc.status.clone().unwrap_or_default();
            let mut conditions = status.conditions.iter().flatten();
            status.observed_generation >= rc.metadata.generation
                && conditions.any(|c| c.type_ == "ReplicaFailure") == wanted
        }
    };
    wait(ctx, name, failed(true)).await?;
    let fewer = |rc: &mut ReplicationController| {
        rc.spec.get_or_insert_default().replicas = Some(2);
    };
    update(ctx, name, fewer).await?;
    wait(ctx, name, failed(false)).await?;
    Ok(())
}

fn is_owned(pod: &Pod, uid: &str) -> bool {
    let owners = pod.metadata.owner_references.iter().flatten();
    owners.into_iter().any(|owner| owner.controller == Some(true) && owner.uid == uid)
}

async fn adopts<K: Replicated>(ctx: &TestContext<'_>) -> Result<()> {
    let name = "pod-adoption";
    create::<Pod>(ctx, web_pod(name, json!({"name": name}))).await?;
    wait(ctx, name, is_ready).await?;
    let keeper = keep::<K>(ctx, name, 1).await?;
    let uid = keeper.meta().uid.clone().unwrap_or_default();
    wait(ctx, name, |pod: &Pod| is_owned(pod, &uid)).await?;
    Ok(())
}

async fn releases<K: Replicated>(ctx: &TestContext<'_>) -> Result<()> {
    keep::<K>(ctx, "pod-release", 1).await?;
    eventually_some(ctx, "name=pod-release").await?;
    relabel_releases(ctx, "name=pod-release").await
}

/// Checks that a pod is released when its labels no longer match.
async fn relabel_releases(ctx: &TestContext<'_>, selector: &str) -> Result<()> {
    let pods = pods(ctx, selector).await?;
    let name = pods.first().context("a pod")?.name_any();
    let relabel = |pod: &mut Pod| {
        pod.metadata.labels = Some([("name".into(), "not-matching-name".into())].into());
    };
    update(ctx, &name, relabel).await?;
    let is_free = |pod: &Pod| pod.metadata.owner_references.iter().flatten().count() == 0;
    wait(ctx, &name, is_free).await?;
    Ok(())
}

type EventResult = kube::Result<WatchEvent<ReplicationController>>;

/// Reads the watch until an event satisfies `wanted`.
async fn until(
    events: &mut (impl Stream<Item = EventResult> + Unpin),
    wanted: impl Fn(&WatchEvent<ReplicationController>) -> bool,
) -> Result<()> {
    while let Some(event) = events.try_next().await? {
        if wanted(&event) {
            return Ok(());
        }
    }
    bail!("the watch has ended")
}

async fn lifecycle(ctx: &TestContext<'_>) -> Result<()> {
    let name = "rc-test";
    let api: Api<ReplicationController> = api(ctx);
    let params = WatchParams::default().labels("name=rc-test");
    let mut events = pin!(api.watch(&params, "0").await?);
    let is_change = |event: &WatchEvent<_>| matches!(event, WatchEvent::Modified(_));
    keep::<ReplicationController>(ctx, name, 1).await?;
    until(&mut events, |event| matches!(event, WatchEvent::Added(_))).await?;
    count(ctx, name, 1).await?;
    let patch = PatchParams::default();
    let labels = Patch::Strategic(json!({"metadata": {"labels": {"test-rc": "patched"}}}));
    let patched = api.patch(name, &patch, &labels).await?;
    ensure!(patched.labels()["test-rc"] == "patched");
    until(&mut events, is_change).await?;
    let none = Patch::Strategic(json!({"status": {"readyReplicas": 0, "availableReplicas": 0}}));
    let emptied = api.patch_status(name, &patch, &none).await?;
    ensure!(emptied.status.unwrap_or_default().ready_replicas.unwrap_or(0) == 0);
    until(&mut events, is_change).await?;
    ensure!(api.get_status(name).await?.status.unwrap_or_default().replicas == 1);
    let two = Patch::Strategic(json!({"spec": {"replicas": 2}}));
    api.patch_scale(name, &patch, &two).await?;
    until(&mut events, is_change).await?;
    let mut rc = count(ctx, name, 2).await?;
    ensure!(rc.labels()["test-rc"] == "patched");
    loop {
        rc.status.get_or_insert_default().available_replicas = Some(1);
        match api.replace_status(name, &PostParams::default(), &rc).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" => {
                rc = api.get(name).await?;
            }
            done => break done.map(drop)?,
        }
    }
    until(&mut events, is_change).await?;
    let everywhere: Api<ReplicationController> = Api::all(ctx.client.clone());
    let ours = ListParams::default().labels("name=rc-test,test-rc=patched");
    let found = everywhere.list(&ours).await?.items;
    ensure!(found.iter().any(|rc| rc.namespace().as_deref() == Some(ctx.namespace())));
    api.delete_collection(&DeleteParams::default(), &ListParams::default().labels("name=rc-test"))
        .await?;
    until(&mut events, |event| matches!(event, WatchEvent::Deleted(_))).await
}

async fn scale(ctx: &TestContext<'_>) -> Result<()> {
    let name = "e2e-rc";
    let api: Api<ReplicationController> = api(ctx);
    keep::<ReplicationController>(ctx, name, 1).await?;
    let counted = |wanted: i32| {
        move |rc: &ReplicationController| {
            rc.status.as_ref().is_some_and(|status| status.replicas == wanted)
        }
    };
    wait(ctx, name, counted(1)).await?;
    let mut scale = api.get_scale(name).await?;
    ensure!(scale.status.as_ref().is_some_and(|status| status.replicas == 1));
    // Update unconditionally.
    scale.metadata.resource_version = None;
    scale.spec.get_or_insert_default().replicas = Some(2);
    api.replace_scale(name, &PostParams::default(), &scale).await?;
    wait(ctx, name, counted(2)).await?;
    Ok(())
}
