//! Conformance tests for ephemeral containers.

use crate::steps::{IMAGE, api, create, exec, is_ready, pod_spec, runs, wait};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, bail, ensure};
use futures::{AsyncBufReadExt, TryStreamExt};
use k8s_openapi::api::core::v1::{EphemeralContainer, Pod};
use kube::api::{LogParams, Patch, PatchParams, PostParams};
use serde_json::json;
use std::pin::pin;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] Ephemeral Containers [NodeConformance] will start an ephemeral container in an existing pod [Conformance]",
        |ctx| Box::pin(starts(ctx)),
    ),
    Test::new(
        "[sig-node] Ephemeral Containers [NodeConformance] should update the ephemeral containers in an existing pod [Conformance]",
        |ctx| Box::pin(updates(ctx)),
    ),
];

const POD: &str = "ephemeral-containers-target-pod";
const EPHEMERAL_CONTAINER: &str = "debugger";

/// Adds an ephemeral container to a pod, and checks exec and logs.
async fn starts(ctx: &TestContext<'_>) -> Result<()> {
    let main = json!({
        "name": "test-container-1", "image": IMAGE, "command": ["sleep"], "args": ["10000"],
    });
    let pod = json!({"metadata": {"name": POD}, "spec": pod_spec(json!([main]))});
    let pod: Pod = create(ctx, pod).await?;
    ensure!(pod.metadata.generation == Some(1), "{:?}", pod.metadata.generation);
    wait(ctx, POD, is_ready).await?;
    let added = json!({
        "name": EPHEMERAL_CONTAINER, "image": IMAGE, "stdin": true, "tty": true,
        "command": ["sh", "-c", "trap exit TERM; while true; do echo polo; sleep 2; done"],
        "targetContainerName": "test-container-1",
    });
    let patch = Patch::Strategic(json!({"spec": {"ephemeralContainers": [added]}}));
    let pods = api::<Pod>(ctx);
    pods.patch_ephemeral_containers(POD, &PatchParams::default(), &patch).await?;
    let pod = wait(ctx, POD, |pod: &Pod| runs(pod, EPHEMERAL_CONTAINER)).await?;
    ensure!(pod.metadata.generation == Some(2), "{:?}", pod.metadata.generation);
    ensure!(is_ready(&pod), "an ephemeral container must not affect readiness");

    let output = exec(ctx, POD, EPHEMERAL_CONTAINER, &["/bin/echo", "marco"]).await?;
    ensure!(output.contains("marco"), "{output}");
    let processes = exec(ctx, POD, EPHEMERAL_CONTAINER, &["ps", "-o", "args"]).await?;
    ensure!(processes.contains("sleep 10000"), "not the target's processes: {processes}");
    let follow = LogParams {
        container: Some(EPHEMERAL_CONTAINER.into()),
        follow: true,
        ..LogParams::default()
    };
    let mut lines = pin!(pods.log_stream(POD, &follow).await?.lines());
    while let Some(line) = lines.try_next().await? {
        if line.contains("polo") {
            return Ok(());
        }
    }
    bail!("the log has ended")
}

fn added(pod: &Pod) -> usize {
    pod.spec.as_ref().map_or(0, |spec| spec.ephemeral_containers.iter().flatten().count())
}

async fn updates(ctx: &TestContext<'_>) -> Result<()> {
    starts(ctx).await?;
    let pods = api::<Pod>(ctx);
    ensure!(added(&pods.get_ephemeral_containers(POD).await?) == 1);
    loop {
        let mut pod = pods.get(POD).await?;
        let spec = pod.spec.as_mut().context("a spec")?;
        spec.ephemeral_containers.get_or_insert_default().push(EphemeralContainer {
            name: "debugger2".into(),
            image: Some(IMAGE.into()),
            image_pull_policy: Some("IfNotPresent".into()),
            termination_message_policy: Some("File".into()),
            ..EphemeralContainer::default()
        });
        match pods.replace_ephemeral_containers(POD, &PostParams::default(), &pod).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" => {}
            done => break done.map(drop)?,
        }
    }
    ensure!(added(&pods.get_ephemeral_containers(POD).await?) == 2);
    Ok(())
}
