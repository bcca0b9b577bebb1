//! In-place resizing of a running pod's CPU and memory.

use crate::steps::{IMAGE, api, container_status, create, exec, is_ready, wait};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] Pod InPlace Resize Container guaranteed pods with multiple containers 3 containers - increase cpu & mem on c1, c2, decrease cpu & mem on c3 - net increase [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(guaranteed(ctx, &[(25, 40), (27, 42), (19, 34)])),
    ),
    Test::new(
        "[sig-node] Pod InPlace Resize Container guaranteed pods with multiple containers 3 containers - increase cpu & mem on c1, decrease cpu & mem on c2, c3 - net decrease [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(guaranteed(ctx, &[(25, 40), (17, 32), (19, 34)])),
    ),
    Test::new(
        "[sig-node] Pod InPlace Resize Container guaranteed pods with multiple containers 3 containers - increase: CPU (c1,c3), memory (c2, c3) ; decrease: CPU (c2) [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(guaranteed(ctx, &[(25, 35), (17, 42), (29, 44)])),
    ),
    Test::new(
        "[sig-node] Pod InPlace Resize Container burstable pods - extended 6 containers - various operations performed (including adding limits and requests) [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| {
            let before =
                [[20, 0, 0, 0], [0, 0, 35, 0], [20, 0, 35, 0], [20, 0, 0, 0], [0, 0, 35, 0]];
            let after =
                [[25, 35, 0, 0], [0, 0, 30, 50], [20, 0, 30, 0], [15, 0, 35, 0], [20, 0, 40, 0]];
            Box::pin(async move { create_and_resize(ctx, &before, &after).await })
        },
    ),
    Test::new(
        "[sig-node] Pod InPlace Resize Container burstable pods - extended resize with equivalents [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(resize_and_revert(ctx, &[[2, 10, 0, 0]], &[[1, 5, 0, 0]])),
    ),
    Test::new(
        "[sig-node] Pod InPlace Resize Container resize pod via the replace endpoint [MinimumKubeletVersion:1.34] [Conformance]",
        |ctx| Box::pin(replaced(ctx)),
    ),
];

const POD: &str = "resized";

/// CPU request and limit in millicores, then memory request and limit in MiB. 0 means unset.
type Amounts = [i64; 4];

fn resources([cpu, cpu_limit, memory, memory_limit]: Amounts) -> Value {
    let amounts = |cpu: i64, memory: i64| {
        let mut amounts = json!({});
        if cpu > 0 {
            amounts["cpu"] = format!("{cpu}m").into();
        }
        if memory > 0 {
            amounts["memory"] = format!("{memory}Mi").into();
        }
        amounts
    };
    let mut resources = json!({});
    for (side, amounts) in
        [("requests", amounts(cpu, memory)), ("limits", amounts(cpu_limit, memory_limit))]
    {
        if amounts != json!({}) {
            resources[side] = amounts;
        }
    }
    resources
}

fn containers(of: &[Amounts]) -> Vec<Value> {
    let container = |(index, of): (usize, &Amounts)| {
        json!({
            "name": format!("c{}", index + 1), "image": IMAGE,
            "command": ["sh", "-c", "trap exit TERM; while true; do sleep 1; done"],
            "resources": resources(*of),
        })
    };
    of.iter().enumerate().map(container).collect()
}

async fn created(ctx: &TestContext<'_>, of: &[Amounts]) -> Result<Pod> {
    let spec = json!({
        "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 0,
        "containers": containers(of),
    });
    create::<Pod>(ctx, json!({"metadata": {"name": POD}, "spec": spec})).await?;
    actuated(ctx, of).await
}

/// Waits until the container statuses report these amounts, and verifies them against the cgroups.
async fn actuated(ctx: &TestContext<'_>, of: &[Amounts]) -> Result<Pod> {
    let wanted: Vec<ResourceRequirements> =
        of.iter().map(|of| serde_json::from_value(resources(*of))).collect::<Result<_, _>>()?;
    let has_all = |pod: &Pod| {
        let has = |(index, wanted): (usize, &ResourceRequirements)| {
            let status = container_status(pod, &format!("c{}", index + 1));
            status.is_some_and(|s| s.resources.as_ref() == Some(wanted) && s.restart_count == 0)
        };
        let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let resizes = conditions.into_iter().any(|c| c.type_.starts_with("PodResize"));
        is_ready(pod) && !resizes && wanted.iter().enumerate().all(has)
    };
    let pod = wait(ctx, POD, has_all).await?;
    for (index, of) in of.iter().enumerate() {
        check_cgroup(ctx, &format!("c{}", index + 1), *of).await?;
    }
    Ok(pod)
}

/// Checks the container's cgroup settings, under cgroup v1 or v2.
async fn check_cgroup(ctx: &TestContext<'_>, container: &str, of: Amounts) -> Result<()> {
    let [cpu, cpu_limit, _, memory_limit] = of;
    let read = async |v1: &str, v2: &str| -> Result<String> {
        let script = format!("cd /sys/fs/cgroup; cat {v1} 2>/dev/null || cat {v2}");
        Ok(exec(ctx, POD, container, &["sh", "-c", &script]).await?.trim().to_owned())
    };
    if memory_limit > 0 {
        let limit = read("memory/memory.limit_in_bytes", "memory.max").await?;
        ensure!(limit == (memory_limit << 20).to_string(), "{container}: {limit}");
    }
    let quota = read("cpu/cpu.cfs_quota_us", "cpu.max").await?;
    let quota = quota.split(' ').next().unwrap_or_default();
    let wanted = match cpu_limit {
        0 if quota == "max" => "max".to_owned(),
        0 => "-1".to_owned(),
        limit => (limit * 100).max(1000).to_string(),
    };
    ensure!(quota == wanted, "{container}: {quota} and not {wanted}");
    let shares = read("cpu/cpu.shares", "cpu.weight").await?;
    let wanted = (cpu * 1024 / 1000).max(2);
    let weight = 1 + ((wanted - 2) * 9999) / 262_142;
    ensure!([wanted, weight].contains(&shares.parse()?), "{container}: {shares}");
    Ok(())
}

async fn create_and_resize(
    ctx: &TestContext<'_>,
    before: &[Amounts],
    after: &[Amounts],
) -> Result<()> {
    let pod = created(ctx, before).await?;
    ensure!(pod.metadata.generation == Some(1), "{:?}", pod.metadata.generation);
    resize(ctx, after).await?;
    actuated(ctx, after).await.map(drop)
}

async fn resize(ctx: &TestContext<'_>, of: &[Amounts]) -> Result<()> {
    let only = |(index, of): (usize, &Amounts)| json!({"name": format!("c{}", index + 1), "resources": resources(*of)});
    let all: Vec<Value> = of.iter().enumerate().map(only).collect();
    let patch = Patch::Strategic(json!({"spec": {"containers": all}}));
    let patched = api::<Pod>(ctx).patch_resize(POD, &PatchParams::default(), &patch).await?;
    let spec = patched.spec.unwrap_or_default();
    for (container, of) in spec.containers.iter().zip(of) {
        let wanted: ResourceRequirements = serde_json::from_value(resources(*of))?;
        ensure!(container.resources.as_ref() == Some(&wanted), "{container:?}");
    }
    Ok(())
}

async fn resize_and_revert(
    ctx: &TestContext<'_>,
    before: &[Amounts],
    after: &[Amounts],
) -> Result<()> {
    create_and_resize(ctx, before, after).await?;
    resize(ctx, before).await?;
    actuated(ctx, before).await.map(drop)
}

async fn guaranteed(ctx: &TestContext<'_>, after: &[(i64, i64)]) -> Result<()> {
    let both = |(cpu, memory): &(i64, i64)| [*cpu, *cpu, *memory, *memory];
    let before: Vec<Amounts> = [(20, 35), (22, 37), (24, 39)].iter().map(both).collect();
    let after: Vec<Amounts> = after.iter().map(both).collect();
    resize_and_revert(ctx, &before, &after).await
}

async fn replaced(ctx: &TestContext<'_>) -> Result<()> {
    created(ctx, &[[20, 0, 35, 0]]).await?;
    let pods = api::<Pod>(ctx);
    let after = [25, 0, 40, 0];
    let path = format!("/api/v1/namespaces/{}/pods/{POD}/resize", ctx.namespace());
    loop {
        let mut pod = pods.get(POD).await?;
        if let Some(spec) = &mut pod.spec {
            spec.containers[0].resources = serde_json::from_value(resources(after))?;
        }
        let request = http::Request::put(&path).header("content-type", "application/json");
        let request = request.body(serde_json::to_vec(&pod)?)?;
        match ctx.client.request::<Pod>(request).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" => {}
            done => break done.map(drop)?,
        }
    }
    let pod = actuated(ctx, &[after]).await?;
    ensure!(pod.metadata.generation == Some(2), "{:?}", pod.metadata.generation);
    // The `resize` subresource returns the same pod.
    let client: &Client = &ctx.client;
    let request = http::Request::get(&path).body(Vec::new())?;
    let shown: Pod = client.request(request).await?;
    ensure!(shown.spec == pod.spec && shown.metadata.uid == pod.metadata.uid);
    Ok(())
}
