//! Scheduler predicates and preemption.

use crate::steps::{IMAGE, api, create, gone, is_ready, pod_spec, wait, web_pod};
use crate::world::{Scene, Test};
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
        |scene| Box::pin(resource_limits(scene)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that NodeSelector is respected if matching [Conformance]",
        |scene| Box::pin(selected(scene)),
    ),
    Test::new(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that NodeSelector is respected if not matching [Conformance]",
        |scene| Box::pin(not_selected(scene)),
    ),
    Test::new(
        "[sig-scheduling] SchedulerPredicates [Serial] validates that there exists conflict between pods with same hostPort and protocol but one using 0.0.0.0 hostIP [Conformance]",
        |scene| Box::pin(ports(scene)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates basic preemption works [Conformance]",
        |scene| Box::pin(basic(scene)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates lower priority pod preemption by critical pod [Conformance]",
        |scene| Box::pin(critical(scene)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] validates pod disruption condition is added to the preempted pod [Conformance]",
        |scene| Box::pin(condition(scene)),
    ),
    Test::serial(
        "[sig-scheduling] SchedulerPreemption [Serial] PreemptionExecutionPath runs ReplicaSets to verify preemption running path [Conformance]",
        |scene| Box::pin(replica_sets(scene)),
    ),
];

/// An extended resource whose capacity the tests set.
const SLOT: &str = "example.com/slot";
const FINALIZER: &str = "example.com/held";

/// Sets the only node's number of slots, or removes the resource.
async fn set_slots(scene: &Scene<'_>, slots: Option<u32>) -> Result<()> {
    let nodes: Api<Node> = Api::all(scene.client.clone());
    let node = nodes.list(&ListParams::default()).await?.items.pop().context("a node")?;
    let amount = json!({ SLOT: slots.map(|slots| slots.to_string()) });
    let patch = Patch::Strategic(json!({"status": {"capacity": amount, "allocatable": amount}}));
    nodes.patch_status(&node.name_any(), &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Creates a PriorityClass for the test and returns its name.
async fn class(scene: &Scene<'_>, priority: i32) -> Result<String> {
    let name = format!("{}-{priority}", scene.namespace());
    let class = json!({"metadata": {"name": name, "labels": label(scene)}, "value": priority});
    let classes: Api<PriorityClass> = Api::all(scene.client.clone());
    classes.create(&PostParams::default(), &serde_json::from_value(class)?).await?;
    Ok(name)
}

fn label(scene: &Scene<'_>) -> Value {
    json!({"trial": scene.namespace()})
}

async fn delete_classes(scene: &Scene<'_>) -> Result<()> {
    let classes: Api<PriorityClass> = Api::all(scene.client.clone());
    let own = ListParams::default().labels(&format!("trial={}", scene.namespace()));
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
async fn unschedulable(scene: &Scene<'_>, name: &str, spec: Value, why: &str) -> Result<()> {
    create::<Pod>(scene, json!({"metadata": {"name": name}, "spec": spec})).await?;
    let is_reported = |pod: &Pod| {
        let conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let mut failures = conditions.into_iter().filter(|c| {
            c.type_ == "PodScheduled"
                && c.status == "False"
                && c.reason.as_deref() == Some("Unschedulable")
        });
        failures.any(|c| c.message.as_deref().is_some_and(|message| message.contains(why)))
    };
    wait(scene, name, is_reported).await.map(drop)
}

async fn resource_limits(scene: &Scene<'_>) -> Result<()> {
    fill(scene).await?;
    unschedulable(scene, "third", spec("", 1), &format!("1 Insufficient {SLOT}")).await?;
    clean(scene).await
}

async fn selected(scene: &Scene<'_>) -> Result<()> {
    let nodes: Api<Node> = Api::all(scene.client.clone());
    let node = nodes.list(&ListParams::default()).await?.items.pop().context("a node")?.name_any();
    let label =
        |value: Value| Patch::Merge(json!({"metadata": {"labels": {"example.com/trial": value}}}));
    nodes.patch(&node, &PatchParams::default(), &label("42".into())).await?;
    let mut pod = web_pod("chosen", json!({}));
    pod["spec"]["nodeSelector"] = json!({"example.com/trial": "42"});
    create::<Pod>(scene, pod).await?;
    let pod: Pod = wait(scene, "chosen", is_ready).await?;
    ensure!(pod.spec.and_then(|spec| spec.node_name).as_deref() == Some(node.as_str()));
    nodes.patch(&node, &PatchParams::default(), &label(Value::Null)).await?;
    Ok(())
}

async fn not_selected(scene: &Scene<'_>) -> Result<()> {
    let mut spec = pod_spec(json!([{"name": "web", "image": IMAGE}]));
    spec["nodeSelector"] = json!({"example.com/trial": "nowhere"});
    unschedulable(scene, "lost", spec, "1 node(s) didn't match Pod's node affinity/selector").await
}

async fn ports(scene: &Scene<'_>) -> Result<()> {
    let on = |ip: &str| {
        let port =
            json!({"containerPort": 8080, "hostPort": 54_322, "hostIP": ip, "protocol": "TCP"});
        pod_spec(json!([{"name": "web", "image": IMAGE, "ports": [port]}]))
    };
    create::<Pod>(scene, json!({"metadata": {"name": "all"}, "spec": on("0.0.0.0")})).await?;
    wait(scene, "all", is_ready).await?;
    unschedulable(scene, "one", on("127.0.0.1"), "didn't have free ports").await
}

/// Fills two slots with a low-priority and a medium-priority pod, and returns both.
async fn fill(scene: &Scene<'_>) -> Result<[Pod; 2]> {
    set_slots(scene, Some(2)).await?;
    let mut pods = Vec::new();
    for (name, priority) in [("low", 1), ("medium", 2)] {
        let class = class(scene, priority).await?;
        create::<Pod>(scene, json!({"metadata": {"name": name}, "spec": spec(&class, 1)})).await?;
        pods.push(wait(scene, name, is_ready).await?);
    }
    pods.try_into().ok().context("two pods")
}

async fn medium_alone_is_left(scene: &Scene<'_>, medium: &Pod) -> Result<()> {
    gone::<Pod>(scene, "low").await?;
    let now = api::<Pod>(scene).get("medium").await?;
    ensure!(now.uid() == medium.uid() && is_ready(&now), "{now:?}");
    Ok(())
}

async fn basic(scene: &Scene<'_>) -> Result<()> {
    let [_, medium] = fill(scene).await?;
    let high = class(scene, 1000).await?;
    create::<Pod>(scene, json!({"metadata": {"name": "high"}, "spec": spec(&high, 1)})).await?;
    wait(scene, "high", is_ready).await?;
    medium_alone_is_left(scene, &medium).await?;
    clean(scene).await
}

async fn critical(scene: &Scene<'_>) -> Result<()> {
    let [_, medium] = fill(scene).await?;
    let system: Api<Pod> = Api::namespaced(scene.client.clone(), "kube-system");
    let name = format!("critical-{}", scene.namespace());
    let pod = json!({"metadata": {"name": name}, "spec": spec("system-cluster-critical", 1)});
    system.create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
    let runs = |pod: Option<&Pod>| pod.is_some_and(is_ready);
    await_condition(system.clone(), &name, runs).await?;
    medium_alone_is_left(scene, &medium).await?;
    system.delete(&name, &DeleteParams::default()).await?;
    clean(scene).await
}

async fn condition(scene: &Scene<'_>) -> Result<()> {
    set_slots(scene, Some(1)).await?;
    let (low, high) = (class(scene, 1).await?, class(scene, 2).await?);
    let metadata = json!({"name": "victim", "finalizers": [FINALIZER]});
    create::<Pod>(scene, json!({"metadata": metadata, "spec": spec(&low, 1)})).await?;
    wait(scene, "victim", is_ready).await?;
    create::<Pod>(scene, json!({"metadata": {"name": "high"}, "spec": spec(&high, 1)})).await?;
    let ends = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
    let victim: Pod = wait(scene, "victim", ends).await?;
    let conditions = victim.status.and_then(|status| status.conditions).unwrap_or_default();
    let why = conditions.iter().find(|c| c.type_ == "DisruptionTarget").context("a condition")?;
    ensure!(why.status == "True" && why.reason.as_deref() == Some("PreemptionByScheduler"));
    let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    api::<Pod>(scene).patch("victim", &PatchParams::default(), &patch).await?;
    gone::<Pod>(scene, "victim").await?;
    wait(scene, "high", is_ready).await?;
    clean(scene).await
}

/// ReplicaSets of increasing priority and pod size preempt those of lower priority.
async fn replica_sets(scene: &Scene<'_>) -> Result<()> {
    set_slots(scene, Some(10)).await?;
    for (priority, replicas, slots, ready) in
        [(1, 10, 1, [10, 0, 0]), (2, 3, 2, [4, 3, 0]), (3, 2, 3, [0, 2, 2])]
    {
        let (name, class) = (format!("set-{priority}"), class(scene, priority).await?);
        let labels = json!({ "set": name });
        let template = json!({"metadata": {"labels": labels}, "spec": spec(&class, slots)});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
        create::<ReplicaSet>(scene, json!({"metadata": {"name": name}, "spec": spec})).await?;
        have_ready(scene, &ready[..priority as usize]).await?;
    }
    let highest = class(scene, 4).await?;
    create::<Pod>(scene, json!({"metadata": {"name": "last"}, "spec": spec(&highest, 4)})).await?;
    wait(scene, "last", is_ready).await?;
    have_ready(scene, &[0, 0, 2]).await?;
    clean(scene).await
}

/// Waits until the ReplicaSets have these numbers of ready pods.
async fn have_ready(scene: &Scene<'_>, counts: &[i32]) -> Result<()> {
    for (index, count) in counts.iter().enumerate() {
        let has = |set: &ReplicaSet| {
            let ready = set.status.as_ref().and_then(|status| status.ready_replicas);
            ready.unwrap_or(0) == *count
        };
        wait(scene, &format!("set-{}", index + 1), has).await?;
    }
    Ok(())
}

async fn clean(scene: &Scene<'_>) -> Result<()> {
    delete_classes(scene).await?;
    set_slots(scene, None).await
}
