//! Scheduler predicates and preemption.

use crate::steps::{IMAGE, api, create, gone, is_ready, pod_spec, wait, web_pod};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube_runtime::wait::await_condition;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::serial(
        "[sig-scheduling] SchedulerPredicates [Serial] validates resource limits of pods that are allowed to run [Conformance]",
        |ctx| Box::pin(resource_limits(ctx)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that NodeSelector is respected if matching [Conformance]",
        |ctx| Box::pin(selected(ctx)),
    ),
    Test::new(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that NodeSelector is respected if not matching [Conformance]",
        |ctx| Box::pin(not_selected(ctx)),
    ),
    Test::new(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that there exists conflict between pods with same hostPort and protocol but one using 0.0.0.0 hostIP [Conformance]",
        |ctx| Box::pin(ports(ctx)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates basic preemption works [Conformance]",
        |ctx| Box::pin(basic(ctx)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates lower priority pod preemption by critical pod [Conformance]",
        |ctx| Box::pin(critical(ctx)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates pod disruption condition is added to the preempted pod [Conformance]",
        |ctx| Box::pin(condition(ctx)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] PreemptionExecutionPath runs ReplicaSets to verify preemption running path [Conformance]",
        |ctx| Box::pin(replica_sets(ctx)),
    ),
];

/// An extended resource whose capacity the tests set.
const SLOT: &str = "example.com/slot";
const FINALIZER: &str = "example.com/held";

/// Sets the only node's number of slots, or removes the resource.
async fn set_slots(ctx: &TestContext<'_>, slots: Option<u32>) -> Result<()> {
    let nodes: Api<Node> = Api::all(ctx.client.clone());
    let node = nodes.list(&ListParams::default()).await?.items.pop().context("a node")?;
    let amount = json!({ SLOT: slots.map(|slots| slots.to_string()) });
    let patch = Patch::Strategic(json!({"status": {"capacity": amount, "allocatable": amount}}));
    nodes.patch_status(&node.name_any(), &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Creates a PriorityClass for the test and returns its name.
async fn class(ctx: &TestContext<'_>, priority: i32) -> Result<String> {
    let name = format!("{}-{priority}", ctx.namespace());
    let class = json!({"metadata": {"name": name, "labels": label(ctx)}, "value": priority});
    let classes: Api<PriorityClass> = Api::all(ctx.client.clone());
    classes.create(&PostParams::default(), &serde_json::from_value(class)?).await?;
    Ok(name)
}

fn label(ctx: &TestContext<'_>) -> Value {
    json!({"trial": ctx.namespace()})
}

async fn delete_classes(ctx: &TestContext<'_>) -> Result<()> {
    let classes: Api<PriorityClass> = Api::all(ctx.client.clone());
    let own = ListParams::default().labels(&format!("trial={}", ctx.namespace()));
    classes.delete_collection(&DeleteParams::default(), &own).await?;
    ensure!(classes.list(&own).await?.items.is_empty());
    Ok(())
}

fn spec(class: &str, slots: u32) -> Value {
    let resources =
        json!({"requests": {SLOT: slots.to_string()}, "limits": {SLOT: slots.to_string()}});
    json!({
        "priorityClassName": class,
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "web", "image": IMAGE, "resources": resources}],
    })
}

/// Creates a pod and waits until it is unschedulable with a message that contains `why`.
async fn unschedulable(ctx: &TestContext<'_>, name: &str, spec: Value, why: &str) -> Result<()> {
    create::<Pod>(ctx, json!({"metadata": {"name": name}, "spec": spec})).await?;
    let is_reported = |pod: &Pod| {
        let conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let mut failures = conditions.into_iter().filter(|c| {
            c.type_ == "PodScheduled"
                && c.status == "False"
                && c.reason.as_deref() == Some("Unschedulable")
        });
        failures.any(|c| c.message.as_deref().is_some_and(|message| message.contains(why)))
    };
    wait(ctx, name, is_reported).await.map(drop)
}

async fn resource_limits(ctx: &TestContext<'_>) -> Result<()> {
    fill(ctx).await?;
    unschedulable(ctx, "third", spec("", 1), &format!("1 Insufficient {SLOT}")).await?;
    clean(ctx).await
}

async fn selected(ctx: &TestContext<'_>) -> Result<()> {
    let nodes: Api<Node> = Api::all(ctx.client.clone());
    let node = nodes.list(&ListParams::default()).await?.items.pop().context("a node")?.name_any();
    let label =
        |value: Value| Patch::Merge(json!({"metadata": {"labels": {"example.com/trial": value}}}));
    nodes.patch(&node, &PatchParams::default(), &label("42".into())).await?;
    let mut pod = web_pod("chosen", json!({}));
    pod["spec"]["nodeSelector"] = json!({"example.com/trial": "42"});
    create::<Pod>(ctx, pod).await?;
    let pod: Pod = wait(ctx, "chosen", is_ready).await?;
    ensure!(pod.spec.and_then(|spec| spec.node_name).as_deref() == Some(node.as_str()));
    nodes.patch(&node, &PatchParams::default(), &label(Value::Null)).await?;
    Ok(())
}

async fn not_selected(ctx: &TestContext<'_>) -> Result<()> {
    let mut spec = pod_spec(json!([{"name": "web", "image": IMAGE}]));
    spec["nodeSelector"] = json!({"example.com/trial": "nowhere"});
    unschedulable(ctx, "lost", spec, "1 node(s) didn't match Pod's node affinity/selector").await
}

async fn ports(ctx: &TestContext<'_>) -> Result<()> {
    let on = |ip: &str| {
        let port =
            json!({"containerPort": 8080, "hostPort": 54_322, "hostIP": ip, "protocol": "TCP"});
        pod_spec(json!([{"name": "web", "image": IMAGE, "ports": [port]}]))
    };
    create::<Pod>(ctx, json!({"metadata": {"name": "all"}, "spec": on("0.0.0.0")})).await?;
    wait(ctx, "all", is_ready).await?;
    unschedulable(ctx, "one", on("127.0.0.1"), "didn't have free ports").await
}

/// Fills two slots with a low-priority and a medium-priority pod, and returns both.
async fn fill(ctx: &TestContext<'_>) -> Result<[Pod; 2]> {
    set_slots(ctx, Some(2)).await?;
    let mut pods = Vec::new();
    for (name, priority) in [("low", 1), ("medium", 2)] {
        let class = class(ctx, priority).await?;
        create::<Pod>(ctx, json!({"metadata": {"name": name}, "spec": spec(&class, 1)})).await?;
        pods.push(wait(ctx, name, is_ready).await?);
    }
    pods.try_into().ok().context("two pods")
}

async fn medium_alone_is_left(ctx: &TestContext<'_>, medium: &Pod) -> Result<()> {
    gone::<Pod>(ctx, "low").await?;
    let now = api::<Pod>(ctx).get("medium").await?;
    ensure!(now.uid() == medium.uid() && is_ready(&now), "{now:?}");
    Ok(())
}

async fn basic(ctx: &TestContext<'_>) -> Result<()> {
    let [_, medium] = fill(ctx).await?;
    let high = class(ctx, 1000).await?;
    create::<Pod>(ctx, json!({"metadata": {"name": "high"}, "spec": spec(&high, 1)})).await?;
    wait(ctx, "high", is_ready).await?;
    medium_alone_is_left(ctx, &medium).await?;
    clean(ctx).await
}

async fn critical(ctx: &TestContext<'_>) -> Result<()> {
    let [_, medium] = fill(ctx).await?;
    let system: Api<Pod> = Api::namespaced(ctx.client.clone(), "kube-system");
    let name = format!("critical-{}", ctx.namespace());
    let pod = json!({"metadata": {"name": name}, "spec": spec("system-cluster-critical", 1)});
    system.create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
    let runs = |pod: Option<&Pod>| pod.is_some_and(is_ready);
    await_condition(system.clone(), &name, runs).await?;
    medium_alone_is_left(ctx, &medium).await?;
    system.delete(&name, &DeleteParams::default()).await?;
    clean(ctx).await
}

async fn condition(ctx: &TestContext<'_>) -> Result<()> {
    set_slots(ctx, Some(1)).await?;
    let low = class(ctx, 1).await?;
    let high = class(ctx, 2).await?;
    let metadata = json!({"name": "victim", "finalizers": [FINALIZER]});
    create::<Pod>(ctx, json!({"metadata": metadata, "spec": spec(&low, 1)})).await?;
    wait(ctx, "victim", is_ready).await?;
    create::<Pod>(ctx, json!({"metadata": {"name": "high"}, "spec": spec(&high, 1)})).await?;
    let ends = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
    let victim: Pod = wait(ctx, "victim", ends).await?;
    let conditions = victim.status.and_then(|status| status.conditions).unwrap_or_default();
    let why = conditions.iter().find(|c| c.type_ == "DisruptionTarget").context("a condition")?;
    ensure!(why.status == "True" && why.reason.as_deref() == Some("PreemptionByScheduler"));
    let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    api::<Pod>(ctx).patch("victim", &PatchParams::default(), &patch).await?;
    gone::<Pod>(ctx, "victim").await?;
    wait(ctx, "high", is_ready).await?;
    clean(ctx).await
}

/// ReplicaSets of increasing priority and pod size preempt those of lower priority.
async fn replica_sets(ctx: &TestContext<'_>) -> Result<()> {
    set_slots(ctx, Some(10)).await?;
    for (priority, replicas, slots, ready) in
        [(1, 10, 1, [10, 0, 0]), (2, 3, 2, [4, 3, 0]), (3, 2, 3, [0, 2, 2])]
    {
        let name = format!("set-{priority}");
        let class = class(ctx, priority).await?;
        let labels = json!({ "set": name });
        let template = json!({"metadata": {"labels": labels}, "spec": spec(&class, slots)});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
        create::<ReplicaSet>(ctx, json!({"metadata": {"name": name}, "spec": spec})).await?;
        have_ready(ctx, &ready[..priority as usize]).await?;
    }
    let highest = class(ctx, 4).await?;
    create::<Pod>(ctx, json!({"metadata": {"name": "last"}, "spec": spec(&highest, 4)})).await?;
    wait(ctx, "last", is_ready).await?;
    have_ready(ctx, &[0, 0, 2]).await?;
    clean(ctx).await
}

/// Waits until the ReplicaSets have these numbers of ready pods.
async fn have_ready(ctx: &TestContext<'_>, counts: &[i32]) -> Result<()> {
    for (index, count) in counts.iter().enumerate() {
        let has = |set: &ReplicaSet| {
            let ready = set.status.as_ref().and_then(|status| status.ready_replicas);
            ready.unwrap_or(0) == *count
        };
        wait(ctx, &format!("set-{}", index + 1), has).await?;
    }
    Ok(())
}

async fn clean(ctx: &TestContext<'_>) -> Result<()> {
    delete_classes(ctx).await?;
    set_slots(ctx, None).await
}
