//! Pods in the API: lifecycle, status, generation, QoS class and RuntimeClass.

use crate::steps::SECOND_IMAGE;
use crate::wire::{Patch, Rest, pod, rejected};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new("[sig-node] Pods should patch a pod status [Conformance]", |ctx| {
        Box::pin(patched_status(ctx))
    }),
    Test::new("[sig-node] Pods should delete a collection of pods [Conformance]", |ctx| {
        Box::pin(collection(ctx))
    }),
    Test::new(
        "[sig-node] Pods should run through the lifecycle of Pods and PodStatus [Conformance]",
        |ctx| Box::pin(lifecycle(ctx)),
    ),
    Test::new("[sig-node] Pods should be updated [NodeConformance] [Conformance]", |ctx| {
        Box::pin(updated(ctx))
    }),
    Test::new(
        "[sig-node] Pods should be submitted and removed [NodeConformance] [Conformance]",
        |ctx| Box::pin(submitted(ctx)),
    ),
    Test::new(
        "[sig-node] Pods should allow activeDeadlineSeconds to be updated [NodeConformance] [Conformance]",
        |ctx| Box::pin(deadline(ctx)),
    ),
    Test::new("[sig-node] Pods should get a host IP [NodeConformance] [Conformance]", |ctx| {
        Box::pin(host_ip(ctx))
    }),
    Test::new(
        "[sig-node] Pods Extended Pods Set QOS Class should be set on Pods with matching resource requests and limits for memory and cpu [Conformance]",
        |ctx| Box::pin(qos_class(ctx)),
    ),
    Test::new(
        "[sig-node] Pods Extended (pod generation) Pod Generation pod generation should start at 1 and increment per update [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(generation(ctx)),
    ),
    Test::new(
        "[sig-node] Pods Extended (pod generation) Pod Generation issue 500 podspec updates and verify generation and observedGeneration eventually converge [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(many_generations(ctx)),
    ),
    Test::new(
        "[sig-node] Pods Extended (pod generation) Pod Generation custom-set generation on new pods and graceful delete [Conformance]",
        |ctx| Box::pin(own_generation(ctx)),
    ),
    Test::new(
        "[sig-node] RuntimeClass should reject a Pod requesting a non-existent RuntimeClass [NodeConformance] [Conformance]",
        |ctx| Box::pin(no_runtime_class(ctx)),
    ),
    Test::new(
        "[sig-node] RuntimeClass should reject a Pod requesting a deleted RuntimeClass [NodeConformance] [Conformance]",
        |ctx| Box::pin(deleted_runtime_class(ctx)),
    ),
    Test::new(
        "[sig-node] Sysctls [LinuxOnly] [NodeConformance] should reject invalid sysctls [Conformance]",
        |ctx| Box::pin(bad_sysctls(ctx)),
    ),
];

/// Creates a pod, waits until it runs, and returns its path.
async fn running(ctx: &TestContext<'_>, pod: Value) -> Result<(Rest, String)> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "pods");
    let created = rest.create(&path, &pod).await?;
    let path = format!("{path}/{}", crate::wire::name(&created)?);
    rest.wait(&path, |pod| pod["status"]["phase"] == "Running").await?;
    Ok((rest, path))
}

async fn patched_status(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = running(ctx, pod("test")).await?;
    let patch = json!({
        "metadata": {"annotations": {"patchedstatus": "true"}},
        "status": {"message": "Patched by e2e test", "reason": "E2E"},
    });
    let sub = format!("{path}/status");
    let patched = rest.patch(&sub, Patch::Strategic, &patch).await?;
    ensure!(patched["status"]["message"] == "Patched by e2e test", "{patched}");
    ensure!(patched["status"]["reason"] == "E2E", "{patched}");
    ensure!(patched["metadata"]["annotations"]["patchedstatus"] == "true", "{patched}");
    Ok(())
}

async fn collection(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "pods");
    for name in ["test-pod-1", "test-pod-2", "test-pod-3"] {
        let mut pod = pod(name);
        pod["metadata"]["labels"] = json!({"type": "Testing"});
        rest.create(&path, &pod).await?;
    }
    let selected = format!("{path}?labelSelector=type%3DTesting");
    ensure!(rest.items(&selected).await?.len() == 3, "three are there");
    rest.delete(&selected, &json!({"gracePeriodSeconds": 1})).await?;
    crate::wire::until(async || Ok(rest.items(&selected).await?.is_empty())).await
}

async fn lifecycle(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "pods");
    let mut watch = rest.watch(&format!("{path}?labelSelector=test-pod-static%3Dtrue")).await?;
    let mut pod = pod("pod-test");
    pod["metadata"]["labels"] = json!({"test-pod-static": "true"});
    rest.create(&path, &pod).await?;
    watch.expect("ADDED").await?;
    let ready = |_: &str, pod: &Value| pod["status"]["phase"] == "Running";
    watch.until(ready).await?;
    let one = format!("{path}/pod-test");
    let patch = json!({
        "metadata": {"labels": {"test-pod": "patched"}},
        "spec": {"containers": [{"name": "main", "image": SECOND_IMAGE}]},
    });
    rest.patch(&one, Patch::Strategic, &patch).await?;
    watch.until(|_, pod| pod["metadata"]["labels"]["test-pod"] == "patched").await?;
    let read = rest.get(&one).await?;
    ensure!(read["spec"]["containers"][0]["image"] == SECOND_IMAGE, "{read}");
    let condition = json!({"type": "E2E", "status": "False", "message": "Set from an e2e test"});
    let set = |pod: &mut Value| {
        let mut list = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        list.push(condition.clone());
        pod["status"]["conditions"] = list.into();
    };
    let sub = format!("{one}/status");
    rest.update(&sub, set).await?;
    let has = |_: &str, pod: &Value| {
        let conditions = pod["status"]["conditions"].as_array();
        conditions.is_some_and(|list| list.iter().any(|c| c["type"] == "E2E"))
    };
    watch.until(has).await?;
    let read = rest.get(&sub).await?;
    ensure!(has("", &read), "{read}");
    let selected = format!("{path}?labelSelector=test-pod-static%3Dtrue");
    rest.delete(&selected, &json!({"gracePeriodSeconds": 1})).await?;
    watch.until(|kind, _| kind == "DELETED").await?;
    rejected(rest.get(&one).await, 404).map(drop)
}

async fn updated(ctx: &TestContext<'_>) -> Result<()> {
    let mut pod = pod("update");
    pod["metadata"]["labels"] = json!({"name": "foo", "time": "first"});
    let (rest, path) = running(ctx, pod).await?;
    let selected = format!("{}?labelSelector=time%3Dsecond", ctx.path("v1", "pods"));
    ensure!(rest.items(&selected).await?.is_empty(), "none yet");
    rest.update(&path, |pod| pod["metadata"]["labels"]["time"] = "second".into()).await?;
    ensure!(rest.items(&selected).await?.len() == 1, "one by now");
    Ok(())
}

async fn submitted(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "pods");
    let selected = format!("{path}?labelSelector=time%3Dnow");
    let list = rest.get(&selected).await?;
    let version = crate::wire::text(&list, "/metadata/resourceVersion")?;
    let mut watch = rest.watch(&format!("{selected}&resourceVersion={version}")).await?;
    let mut pod = pod("submit");
    pod["metadata"]["labels"] = json!({"time": "now"});
    rest.create(&path, &pod).await?;
    ensure!(rest.items(&selected).await?.len() == 1, "one is there");
    watch.expect("ADDED").await?;
    watch.until(|_, pod| pod["status"]["phase"] == "Running").await?;
    rest.delete(&format!("{path}/submit"), &json!({"gracePeriodSeconds": 1})).await?;
    let gone = watch.until(|kind, _| kind == "DELETED").await?;
    ensure!(gone["metadata"]["deletionTimestamp"].is_string(), "{gone}");
    ensure!(!gone["spec"]["terminationGracePeriodSeconds"].is_null(), "{gone}");
    ensure!(rest.items(&selected).await?.is_empty(), "none is left");
    Ok(())
}

async fn deadline(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = running(ctx, pod("deadline")).await?;
    rest.update(&path, |pod| pod["spec"]["activeDeadlineSeconds"] = 1.into()).await?;
    let late = |pod: &Value| {
        pod["status"]["phase"] == "Failed" && pod["status"]["reason"] == "DeadlineExceeded"
    };
    rest.wait(&path, late).await.map(drop)
}

async fn host_ip(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = running(ctx, pod("hostip")).await?;
    rest.wait(&path, |pod| pod["status"]["hostIP"].is_string()).await.map(drop)
}

/// An unschedulable pod.
fn unscheduled(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["nodeSelector"] = json!({"nowhere": "true"});
    pod
}

async fn qos_class(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "pods");
    let mut pod = unscheduled("quality");
    let list = json!({"cpu": "100m", "memory": "100Mi"});
    pod["spec"]["containers"][0]["resources"] = json!({"requests": list, "limits": list});
    rest.create(&path, &pod).await?;
    let read = rest.get(&format!("{path}/quality")).await?;
    ensure!(read["status"]["qosClass"] == "Guaranteed", "{read}");
    Ok(())
}

/// A change to a pod.
type Change = fn(&mut Value);

async fn generation(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = running(ctx, pod("generation")).await?;
    ensure!(rest.get(&path).await?["metadata"]["generation"] == 1, "it begins at one");
    let changes: [(Change, u64); 4] = [
        (|pod| pod["spec"]["activeDeadlineSeconds"] = 3000.into(), 2),
        (|pod| pod["spec"]["containers"][0]["image"] = SECOND_IMAGE.into(), 3),
        (|pod| pod["metadata"]["labels"]["key"] = "value".into(), 3),
        (
            |pod| {
                let tolerations = &mut pod["spec"]["tolerations"];
                let mut list = tolerations.as_array().cloned().unwrap_or_default();
                list.push(json!({"key": "k", "operator": "Exists", "effect": "NoSchedule"}));
                *tolerations = list.into();
            },
            4,
        ),
    ];
    for (change, wanted) in changes {
        let changed = rest.update(&path, change).await?;
        ensure!(changed["metadata"]["generation"] == wanted, "{changed}");
        rest.wait(&path, |pod| pod["status"]["observedGeneration"] == wanted).await?;
    }
    Ok(())
}

async fn many_generations(ctx: &TestContext<'_>) -> Result<()> {
    const UPDATES: u32 = 500;
    let (rest, path) = running(ctx, pod("generation")).await?;
    for left in (0..UPDATES).rev() {
        // `activeDeadlineSeconds` may only decrease.
        let patch = json!({"spec": {"activeDeadlineSeconds": 10_000 + left}});
        rest.patch(&path, Patch::Merge, &patch).await?;
    }
    ensure!(rest.get(&path).await?["metadata"]["generation"] == UPDATES + 1, "each counts once");
    rest.wait(&path, |pod| pod["status"]["observedGeneration"] == UPDATES + 1).await.map(drop)
}

async fn own_generation(ctx: &TestContext<'_>) -> Result<()> {
    let mut pod = pod("generation");
    pod["metadata"]["generation"] = 100.into();
    pod["metadata"]["finalizers"] = json!(["e2e.example.com/finalizer"]);
    let (rest, path) = running(ctx, pod).await?;
    ensure!(rest.get(&path).await?["metadata"]["generation"] == 1, "the server counts");
    rest.delete(&path, &Value::Null).await?;
    ensure!(rest.get(&path).await?["metadata"]["generation"] == 2, "a deletion counts");
    rest.update(&path, |pod| pod["metadata"]["finalizers"] = json!([])).await?;
    rest.gone(&path).await
}

async fn no_runtime_class(ctx: &TestContext<'_>) -> Result<()> {
    let mut pod = pod("runtime-class");
    pod["spec"]["runtimeClassName"] = format!("{}-nonexistent", ctx.namespace()).into();
    let message = rejected(ctx.rest().create(&ctx.path("v1", "pods"), &pod).await, 403)?;
    ensure!(message.contains("pod rejected: RuntimeClass"), "{message}");
    Ok(())
}

async fn deleted_runtime_class(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let name = format!("{}-deleted", ctx.namespace());
    let classes = "/apis/node.k8s.io/v1/runtimeclasses";
    let class = json!({"metadata": {"name": name}, "handler": "runc"});
    rest.create(classes, &class).await?;
    rest.delete(&format!("{classes}/{name}"), &Value::Null).await?;
    rest.gone(&format!("{classes}/{name}")).await?;
    let mut pod = pod("runtime-class");
    pod["spec"]["runtimeClassName"] = name.into();
    let message = rejected(rest.create(&ctx.path("v1", "pods"), &pod).await, 403)?;
    ensure!(message.contains("pod rejected: RuntimeClass"), "{message}");
    Ok(())
}

async fn bad_sysctls(ctx: &TestContext<'_>) -> Result<()> {
    let mut pod = pod("sysctls");
    pod["spec"]["securityContext"] = json!({"sysctls": [
        {"name": "foo-", "value": "bar"},
        {"name": "kernel.shmmax", "value": "100000000"},
        {"name": "safe-and-unsafe", "value": "100000000"},
        {"name": "bar..", "value": "42"},
    ]});
    let message = rejected(ctx.rest().create(&ctx.path("v1", "pods"), &pod).await, 422)?;
    for bad in ["foo-", "bar.."] {
        ensure!(message.contains(&format!("Invalid value: \"{bad}\"")), "{message}");
    }
    ensure!(!message.contains("kernel.shmmax"), "{message}");
    Ok(())
}
