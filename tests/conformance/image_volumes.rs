//! Image volumes: the files of an image, mounted into a container.

use crate::image::SERVER;
use crate::steps::{IMAGE, create, exec, is_ready, wait};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

pub const TESTS: &[Test] = &[Test::new(
    "[sig-node] ImageVolume should succeed with pod and pull policy of Always [LinuxOnly] [MinimumKubeletVersion:1.35] [Conformance]",
    |ctx| Box::pin(always(ctx)),
)];

async fn always(ctx: &TestContext<'_>) -> Result<()> {
    let container = json!({
        "name": "test-container", "image": IMAGE,
        "command": ["/bin/sh", "-c", "while true; do echo test; sleep 1; done"],
        "volumeMounts": [{"name": "volume", "mountPath": "/volume"}],
    });
    let pod = json!({"metadata": {"name": "test-pod"}, "spec": {
        "restartPolicy": "Always",
        "terminationGracePeriodSeconds": 0,
        "containers": [container],
        "volumes": [{"name": "volume", "image": {"reference": SERVER, "pullPolicy": "Always"}}],
    }});
    create::<Pod>(ctx, pod).await?;
    wait(ctx, "test-pod", is_ready).await?;
    // The two files come from different layers.
    let run = ["sh", "-c", "cat /volume/about; ls /volume/server"];
    let found = exec(ctx, "test-pod", "test-container", &run).await?;
    ensure!(found == "rkube's test server\n/volume/server\n", "{found}");
    Ok(())
}
