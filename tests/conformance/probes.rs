//! Liveness and readiness probes.

use crate::containers::{container, pod};
use crate::image::SERVER;
use crate::steps::{api, container_status, create, is_ready, wait};
use crate::wire::until;
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

pub const TESTS: &[Test] = tests! { "[sig-node] Probing container", "[NodeConformance] [Conformance]";
    "should *not* be restarted with a exec \"cat /tmp/health\" liveness probe" => |ctx| {
        let line = format!("cat /tmp/health && {LOG_PROBE}");
        check_not_restarted(ctx, "touch /tmp/health; exec sleep 600", json!({"exec": {"command": ["sh", "-c", line]}}))
    };
    "should *not* be restarted with a /healthz http liveness probe" => |ctx| {
        let server = "mkdir /w; touch /w/healthz; exec httpd -f -vvv -p 8080 -h /w";
        check_not_restarted(ctx, server, json!({"httpGet": {"path": "/healthz", "port": 8080}}))
    };
    "should *not* be restarted with a tcp:8080 liveness probe" => |ctx| {
        let server = "while nc -l -p 8080 < /dev/null > /dev/null; do echo /healthz; done";
        check_not_restarted(ctx, server, json!({"tcpSocket": {"port": 8080}}))
    };
    "should *not* be restarted with a GRPC liveness probe" => |ctx| grpc_healthy(ctx);
    "should be restarted with a GRPC liveness probe" => |ctx| grpc_unhealthy(ctx);
    "should have monotonically increasing restart count" => |ctx| restart_count_increases(ctx);
    "with readiness probe should not be ready before initial delay and never restart" => initial_delay;
    "with readiness probe that fails should never be ready and never restart" => never_ready;
};

/// The port of the gRPC health service.
const GRPC_PORT: u16 = 5000;
/// A command that records a probe in the container's log.
const LOG_PROBE: &str = "echo /healthz > /proc/1/fd/1";
/// After this many probes without a restart, none is expected.
const MIN_PROBES: usize = 4;
/// The initial delay of the readiness probe, in seconds.
const INITIAL_DELAY_SECONDS: i64 = 3;

/// Builds a single-container pod with a probe.
fn probed(line: &str, which: &str, mut probe: Value) -> Value {
    probe["periodSeconds"] = 1.into();
    pod("Always", &[], json!([container("main", line, json!({which: probe}))]))
}

async fn until_probed(ctx: &TestContext<'_>, sign: &str) -> Result<()> {
    until(async || {
        let log = api::<Pod>(ctx).logs("pod", &Default::default()).await;
        Ok(log.is_ok_and(|log| log.matches(sign).count() >= MIN_PROBES))
    })
    .await
}

fn status(pod: &Pod) -> Result<&ContainerStatus> {
    container_status(pod, "main").context("a status")
}

async fn check_not_restarted(ctx: &TestContext<'_>, line: &str, mut probe: Value) -> Result<()> {
    // The server needs a moment to start listening.
    probe["initialDelaySeconds"] = 1.into();
    probe["timeoutSeconds"] = 30.into();
    create::<Pod>(ctx, probed(line, "livenessProbe", probe)).await?;
    until_probed(ctx, "/healthz").await?;
    was_not_restarted(ctx).await
}

async fn was_not_restarted(ctx: &TestContext<'_>) -> Result<()> {
    let pod = api::<Pod>(ctx).get("pod").await?;
    ensure!(status(&pod)?.restart_count == 0, "{:?}", pod.status);
    Ok(())
}

/// A gRPC server that reports every service as healthy, except `ailing`.
fn grpc_server(service: &str) -> Value {
    let probe = json!({"grpc": {"port": GRPC_PORT, "service": service}, "periodSeconds": 1,
        "timeoutSeconds": 30, "failureThreshold": 1});
    let listens =
        json!({"tcpSocket": {"port": GRPC_PORT}, "periodSeconds": 1, "failureThreshold": 60});
    let server = json!({"name": "main", "image": SERVER, "livenessProbe": probe,
        "startupProbe": listens, "args": ["netexec", format!("--port={GRPC_PORT}")]});
    pod("Always", &[], json!([server]))
}

async fn grpc_healthy(ctx: &TestContext<'_>) -> Result<()> {
    create::<Pod>(ctx, grpc_server("")).await?;
    until_probed(ctx, "/grpc.health.v1.Health/Check").await?;
    was_not_restarted(ctx).await
}

async fn grpc_unhealthy(ctx: &TestContext<'_>) -> Result<()> {
    create::<Pod>(ctx, grpc_server("ailing")).await?;
    let again = |pod: &Pod| status(pod).is_ok_and(|status| status.restart_count > 0);
    wait(ctx, "pod", again).await.map(drop)
}

/// The restart count increases by one at a time, however long the back-off is.
async fn restart_count_increases(ctx: &TestContext<'_>) -> Result<()> {
    let probe = json!({"exec": {"command": ["false"]}, "failureThreshold": 1});
    create::<Pod>(ctx, probed("exec sleep 600", "livenessProbe", probe)).await?;
    for restarts in 1..=3 {
        let more = |pod: &Pod| status(pod).is_ok_and(|status| status.restart_count >= restarts);
        let pod = wait(ctx, "pod", more).await?;
        ensure!(status(&pod)?.restart_count == restarts, "{:?}", pod.status);
    }
    Ok(())
}

async fn initial_delay(ctx: &TestContext<'_>) -> Result<()> {
    let probe =
        json!({"exec": {"command": ["true"]}, "initialDelaySeconds": INITIAL_DELAY_SECONDS});
    create::<Pod>(ctx, probed("exec sleep 600", "readinessProbe", probe)).await?;
    let pod = wait(ctx, "pod", is_ready).await?;
    let status = status(&pod)?;
    let running = status.state.as_ref().and_then(|state| state.running.as_ref());
    let started = running.and_then(|r| r.started_at.as_ref()).context("a time")?.0;
    let mut conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let ready =
        conditions.find(|c| c.type_ == "Ready").and_then(|c| c.last_transition_time.as_ref());
    let since: fn(Timestamp) -> i64 = Timestamp::as_second;
    let waited = since(ready.context("a time")?.0) - since(started);
    ensure!(
        waited >= INITIAL_DELAY_SECONDS - 1 && status.restart_count == 0,
        "ready after {waited} s: {status:?}"
    );
    Ok(())
}

async fn never_ready(ctx: &TestContext<'_>) -> Result<()> {
    let line = format!("{LOG_PROBE}; false");
    let probe = json!({"exec": {"command": ["sh", "-c", line]}});
    create::<Pod>(ctx, probed("exec sleep 600", "readinessProbe", probe)).await?;
    until_probed(ctx, "/healthz").await?;
    let pod = api::<Pod>(ctx).get("pod").await?;
    let status = status(&pod)?;
    ensure!(!status.ready && status.restart_count == 0 && !is_ready(&pod), "{status:?}");
    Ok(())
}
