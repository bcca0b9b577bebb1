//! The container lifecycle: init containers, hooks, probes and termination messages.

use crate::run::eventually;
use crate::steps::{IMAGE, api, container_status, create, is_ready, phase, pod_spec, wait};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use kube::api::DeleteParams;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] InitContainer [NodeConformance] should invoke init containers on a RestartNever pod [Conformance]",
        |ctx| Box::pin(init_never(ctx)),
    ),
    Test::new(
        "[sig-node] InitContainer [NodeConformance] should invoke init containers on a RestartAlways pod [Conformance]",
        |ctx| Box::pin(init_always(ctx)),
    ),
    Test::new(
        "[sig-node] InitContainer [NodeConformance] should not start app containers and fail the pod if init containers fail on a RestartNever pod [Conformance]",
        |ctx| Box::pin(init_fails(ctx)),
    ),
    Test::new(
        "[sig-node] Container Runtime blackbox test on terminated container should report termination message as empty when pod succeeds and TerminationMessagePolicy FallbackToLogsOnError is set [NodeConformance] [Conformance]",
        |ctx| {
            let policy = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
            Box::pin(terminates_with(ctx, "echo DONE; true", policy, (0, "")))
        },
    ),
    Test::new(
        "[sig-node] Container Runtime blackbox test on terminated container should report termination message from file when pod succeeds and TerminationMessagePolicy FallbackToLogsOnError is set [NodeConformance] [Conformance]",
        |ctx| {
            let policy = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
            let line = "echo -n OK > /dev/termination-log; true";
            Box::pin(terminates_with(ctx, line, policy, (0, "OK")))
        },
    ),
    Test::new(
        "[sig-node] Container Runtime blackbox test on terminated container should report termination message from log output if TerminationMessagePolicy FallbackToLogsOnError is set [NodeConformance] [Conformance]",
        |ctx| {
            let policy = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
            Box::pin(terminates_with(ctx, "echo -n DONE; false", policy, (1, "DONE")))
        },
    ),
    Test::new(
        "[sig-node] Container Runtime blackbox test on terminated container should report termination message if TerminationMessagePath is set as non-root user and at a non-default path [NodeConformance] [Conformance]",
        |ctx| {
            let policy = json!({
                "terminationMessagePath": "/dev/termination-custom-log",
                "securityContext": {"runAsUser": 1000},
            });
            let line = "echo -n DONE > /dev/termination-custom-log";
            Box::pin(terminates_with(ctx, line, policy, (0, "DONE")))
        },
    ),
    Test::new(
        "[sig-node] Kubelet when scheduling a busybox command that always fails in a pod should have an terminated reason [NodeConformance] [Conformance]",
        |ctx| Box::pin(terminates_with(ctx, "false", json!({}), (1, ""))),
    ),
    Test::new(
        "[sig-node] Kubelet when scheduling a busybox command that always fails in a pod should be possible to delete [NodeConformance] [Conformance]",
        |ctx| {
            Box::pin(async {
                terminates_with(ctx, "false", json!({}), (1, "")).await?;
                api::<Pod>(ctx).delete("pod", &DeleteParams::default()).await?;
                crate::steps::gone::<Pod>(ctx, "pod").await
            })
        },
    ),
    Test::new(
        "[sig-node] Container Lifecycle Hook when create a pod with lifecycle hook should execute poststart exec hook properly [NodeConformance] [Conformance]",
        |ctx| Box::pin(hook(ctx, "postStart", Handler::Exec)),
    ),
    Test::new(
        "[sig-node] Container Lifecycle Hook when create a pod with lifecycle hook should execute poststart http hook properly [NodeConformance] [Conformance]",
        |ctx| Box::pin(hook(ctx, "postStart", Handler::Http)),
    ),
    Test::new(
        "[sig-node] Container Lifecycle Hook when create a pod with lifecycle hook should execute prestop exec hook properly [NodeConformance] [Conformance]",
        |ctx| Box::pin(hook(ctx, "preStop", Handler::Exec)),
    ),
    Test::new(
        "[sig-node] Container Lifecycle Hook when create a pod with lifecycle hook should execute prestop http hook properly [NodeConformance] [Conformance]",
        |ctx| Box::pin(hook(ctx, "preStop", Handler::Http)),
    ),
    Test::new(
        "[sig-node] Probing container should be restarted with a exec \"cat /tmp/health\" liveness probe [NodeConformance] [Conformance]",
        |ctx| {
            let line = "echo ok > /tmp/health; sleep 2; rm /tmp/health; sleep 600";
            Box::pin(restarted(ctx, line, json!({"exec": {"command": ["cat", "/tmp/health"]}})))
        },
    ),
    Test::new(
        "[sig-node] Probing container should be restarted with a /healthz http liveness probe [NodeConformance] [Conformance]",
        |ctx| {
            let line = "mkdir /w; echo ok > /w/healthz; (sleep 2; rm /w/healthz) & exec httpd -f -p 8080 -h /w";
            let probe = json!({"httpGet": {"path": "/healthz", "port": 8080}});
            Box::pin(restarted(ctx, line, probe))
        },
    ),
];

/// A pod with these init containers (name and shell command) and main containers.
pub fn pod(policy: &str, init: &[(&str, &str)], main: Value) -> Value {
    let of = |(name, line): &(&str, &str)| container(name, line, json!({}));
    let mut spec = pod_spec(main);
    spec["restartPolicy"] = policy.into();
    spec["initContainers"] = init.iter().map(of).collect();
    json!({"metadata": {"name": "pod"}, "spec": spec})
}

/// A container that runs a shell command. The fields of `more` are added to it.
pub fn container(name: &str, line: &str, more: Value) -> Value {
    let mut container = json!({"name": name, "image": IMAGE, "command": ["sh", "-c", line]});
    for (key, value) in more.as_object().into_iter().flatten() {
        container[key] = value.clone();
    }
    container
}

fn init(pod: &Pod) -> &[ContainerStatus] {
    let statuses = pod.status.as_ref().and_then(|s| s.init_container_statuses.as_deref());
    statuses.unwrap_or_default()
}

fn ended(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    status.state.as_ref()?.terminated.as_ref()
}

fn assert_initialized(pod: &Pod, wanted: &str) -> Result<()> {
    let mut conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let condition = conditions.find(|c| c.type_ == "Initialized").context("a condition")?;
    ensure!(condition.status == wanted, "{condition:?}");
    Ok(())
}

fn assert_init_done(pod: &Pod) -> Result<()> {
    assert_initialized(pod, "True")?;
    ensure!(init(pod).len() == 2, "{:?}", init(pod));
    let done = |s: &ContainerStatus| s.ready && ended(s).is_some_and(|end| end.exit_code == 0);
    ensure!(init(pod).iter().all(done), "{:?}", init(pod));
    Ok(())
}

async fn init_never(ctx: &TestContext<'_>) -> Result<()> {
    let main = json!([container("run1", "true", json!({}))]);
    create::<Pod>(ctx, pod("Never", &[("init1", "true"), ("init2", "true")], main)).await?;
    let pod = wait(ctx, "pod", |pod: &Pod| phase(pod) == "Succeeded").await?;
    assert_init_done(&pod)
}

async fn init_always(ctx: &TestContext<'_>) -> Result<()> {
    let main = json!([container("run1", "sleep 600", json!({}))]);
    create::<Pod>(ctx, pod("Always", &[("init1", "true"), ("init2", "true")], main)).await?;
    let pod = wait(ctx, "pod", |pod: &Pod| phase(pod) == "Running").await?;
    assert_init_done(&pod)
}

async fn init_fails(ctx: &TestContext<'_>) -> Result<()> {
    let main = json!([container("run1", "true", json!({}))]);
    create::<Pod>(ctx, pod("Never", &[("init1", "true"), ("init2", "false")], main)).await?;
    let pod = wait(ctx, "pod", |pod: &Pod| phase(pod) == "Failed").await?;
    assert_initialized(&pod, "False")?;
    let codes: Vec<_> = init(&pod).iter().map(|s| ended(s).map(|end| end.exit_code)).collect();
    ensure!(codes == [Some(0), Some(1)], "{codes:?}");
    let main = container_status(&pod, "run1").context("a status")?;
    let waiting = main.state.as_ref().and_then(|state| state.waiting.as_ref());
    let reason = waiting.and_then(|waiting| waiting.reason.as_deref());
    ensure!(reason == Some("PodInitializing"), "{main:?}");
    Ok(())
}

/// Runs a container and checks its exit code and termination message.
async fn terminates_with(
    ctx: &TestContext<'_>,
    line: &str,
    more: Value,
    (code, message): (i32, &str),
) -> Result<()> {
    create::<Pod>(ctx, pod("Never", &[], json!([container("main", line, more)]))).await?;
    let over = |pod: &Pod| container_status(pod, "main").is_some_and(|s| ended(s).is_some());
    let pod = wait(ctx, "pod", over).await?;
    let end = container_status(&pod, "main").and_then(ended).context("an end")?;
    ensure!(end.exit_code == code, "{end:?}");
    ensure!(end.reason.as_deref().is_some_and(|reason| !reason.is_empty()), "{end:?}");
    ensure!(end.message.as_deref().unwrap_or_default() == message, "{end:?}");
    Ok(())
}

enum Handler {
    Exec,
    Http,
}

/// A lifecycle hook sends a request to another pod, which logs it.
async fn hook(ctx: &TestContext<'_>, when: &str, handler: Handler) -> Result<()> {
    // The server logs the path of each request.
    let server = json!(["httpd", "-f", "-vvv", "-p", "8080", "-h", "/www"]);
    let web = json!([{"name": "web", "image": IMAGE, "command": server}]);
    let target = json!({"metadata": {"name": "handler"}, "spec": pod_spec(web)});
    create::<Pod>(ctx, target).await?;
    let target = wait(ctx, "handler", is_ready).await?;
    let ip = target.status.and_then(|status| status.pod_ip).context("an address")?;
    let hook_path = format!("/hook-{when}");
    let hook = match handler {
        Handler::Exec => {
            let line = format!("wget -qO- http://{ip}:8080{hook_path} || true");
            json!({"exec": {"command": ["sh", "-c", line]}})
        }
        Handler::Http => json!({"httpGet": {"host": ip, "path": hook_path, "port": 8080}}),
    };
    let more = json!({"lifecycle": {when: hook}});
    // An error response to the hook kills the container. Only the request matters here.
    let mut hooked = pod("Always", &[], json!([container("main", "sleep 600", more)]));
    hooked["spec"]["terminationGracePeriodSeconds"] = 10.into();
    create::<Pod>(ctx, hooked).await?;
    if when == "preStop" {
        wait(ctx, "pod", is_ready).await?;
        api::<Pod>(ctx).delete("pod", &DeleteParams::default()).await?;
    }
    let kubectl = |args: &[&str]| ctx.cluster.rkubectl(args);
    tokio::task::block_in_place(|| {
        eventually("the hook's request in the log", 30, || {
            let log = kubectl(&["-n", ctx.namespace(), "logs", "handler"]).stdout;
            log.contains(&hook_path).then_some(())
        })
    });
    Ok(())
}

/// Checks that a container is restarted once its liveness probe starts to fail.
async fn restarted(ctx: &TestContext<'_>, line: &str, mut probe: Value) -> Result<()> {
    probe["periodSeconds"] = 1.into();
    probe["failureThreshold"] = 1.into();
    let main = container("main", line, json!({"livenessProbe": probe}));
    create::<Pod>(ctx, pod("Always", &[], json!([main]))).await?;
    let again = |pod: &Pod| container_status(pod, "main").is_some_and(|s| s.restart_count > 0);
    let pod = wait(ctx, "pod", again).await?;
    ensure!(phase(&pod) == "Running", "{}", phase(&pod));
    Ok(())
}
