//! The commands and environment of containers: arguments, variables, `/etc/hosts`, Services and RuntimeClasses.

use crate::containers;
use crate::image::SERVER;
use crate::outputs::{env_of, pod, pod_logs, script, shows};
use crate::steps::{
    IMAGE, api, container_status, create, exec, is_ready, phase, pod_spec, update, wait, web_pod,
};
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};

pub const TESTS: &[Test] = tests! { "[sig-node]", "[Conformance]";
    "Containers should be able to override the image's default arguments (container cmd) [NodeConformance]" => arguments;
    "Containers should be able to override the image's default command (container entrypoint) [NodeConformance]" => |s| shows(s, json!({"command": ["/bin/id"]}), &["uid=0"]);
    "Containers should be able to override the image's default command and arguments [NodeConformance]" => |s| shows(s, json!({"command": ["/bin/echo"], "args": ["override", "arguments"]}), &["override arguments"]);
    "Containers should use the image defaults if command and args are blank [NodeConformance]" => image_defaults;
    "ConfigMap should be consumable as environment variable names with various prefixes" => |s| prefixes(s, "configMapRef");
    "Secrets should be consumable as environment variable names variable names with various prefixes" => |s| prefixes(s, "secretRef");
    "ConfigMap should update ConfigMap successfully [NodeConformance]" => updated_map;
    "Container Runtime blackbox test when starting a container that exits should run with the expected status [NodeConformance]" => exit_status;
    "InitContainer [NodeConformance] should not start app containers if init containers fail on a RestartAlways pod" => init_fails_again;
    "KubeletManagedEtcHosts should test kubelet managed /etc/hosts file [NodeConformance]" => managed_hosts;
    "Pods should contain environment variables for services [NodeConformance]" => service_variables;
    "PreStop should call prestop when killing a pod" => pre_stop;
    "RuntimeClass should schedule a Pod requesting a RuntimeClass and initialize its Overhead [NodeConformance]" => |s| runtime_class(s, json!({"podFixed": {"cpu": "10m", "memory": "1Mi"}}));
    "RuntimeClass should schedule a Pod requesting a RuntimeClass without PodOverhead [NodeConformance]" => |s| runtime_class(s, Value::Null);
    "Security Context when creating containers with AllowPrivilegeEscalation should not allow privilege escalation when false [LinuxOnly] [NodeConformance]" => no_escalation;
    "Variable Expansion should fail substituting values in a volume subpath with absolute path" => |s| bad_sub_path(s, "/tmp");
    "Variable Expansion should fail substituting values in a volume subpath with backticks" => |s| bad_sub_path(s, "..");
    "Variable Expansion should verify that a failing subpath expansion can be modified during the lifecycle of a container [Slow]" => mended_sub_path;
    "Variable Expansion should succeed in writing subpaths in container" => written_sub_path;
};

async fn arguments(ctx: &TestContext<'_>) -> Result<()> {
    // The image's entrypoint fails and logs the unknown first argument.
    let container = json!({"name": "main", "image": SERVER, "args": ["override", "arguments"]});
    let mut spec = pod_spec(json!([container]));
    spec["restartPolicy"] = "Never".into();
    create::<Pod>(ctx, json!({"metadata": {"name": "pod"}, "spec": spec})).await?;
    let failed = |pod: &Pod| phase(pod) == "Failed";
    wait(ctx, "pod", failed).await?;
    let log = api::<Pod>(ctx).logs("pod", &LogParams::default()).await?;
    ensure!(log.contains("not a server: Some(\"override\")"), "{log}");
    Ok(())
}

async fn image_defaults(ctx: &TestContext<'_>) -> Result<()> {
    create::<Pod>(ctx, web_pod("pod", json!({}))).await?;
    wait(ctx, "pod", is_ready).await?;
    let program = exec(ctx, "pod", "web", &["cat", "/proc/1/cmdline"]).await?;
    ensure!(program.contains("/bin/web") || program.contains("httpd"), "{program:?}");
    Ok(())
}

/// Exposes an object's keys as environment variables, also with prefixes that are not valid in a shell.
async fn prefixes(ctx: &TestContext<'_>, kind: &str) -> Result<()> {
    let metadata = json!({"name": "source"});
    if kind == "configMapRef" {
        let map = json!({"metadata": metadata, "data": {"data-1": "value-1", "1-a": "b"}});
        create::<ConfigMap>(ctx, map).await?;
    } else {
        let secret = json!({"metadata": metadata, "stringData": {"data-1": "value-1", "1-a": "b"}});
        create::<Secret>(ctx, secret).await?;
    }
    let mut container = env_of(&[]);
    container["envFrom"] = ["", "p-", "#?! "]
        .map(|prefix| json!({"prefix": prefix, kind: {"name": "source"}}))
        .into_iter()
        .collect();
    shows(ctx, container, &["\ndata-1=value-1", "1-a=b", "p-data-1=value-1", "#?! 1-a=b"]).await
}

async fn updated_map(ctx: &TestContext<'_>) -> Result<()> {
    create::<ConfigMap>(ctx, json!({"metadata": {"name": "map"}, "data": {"data": "value"}}))
        .await?;
    let change = |map: &mut ConfigMap| {
        map.data.get_or_insert_default().insert("data".into(), "another".into());
    };
    update(ctx, "map", change).await?;
    let map = api::<ConfigMap>(ctx).get("map").await?;
    ensure!(map.data.iter().flatten().any(|(_, value)| value == "another"), "{map:?}");
    Ok(())
}

/// Runs a container that fails once and then succeeds, under each restart policy.
async fn exit_status(ctx: &TestContext<'_>) -> Result<()> {
    let line = "if [ -e /v/again ]; then exit 0; fi; touch /v/again; exit 1";
    let cases = [("Always", "Running", 1), ("OnFailure", "Succeeded", 1), ("Never", "Failed", 0)];
    let name = |policy: &str| format!("pod-{}", policy.to_lowercase());
    for (policy, ..) in cases {
        let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", line],
            "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let mut spec = pod_spec(json!([container]));
        spec["restartPolicy"] = policy.into();
        spec["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        create::<Pod>(ctx, json!({"metadata": {"name": name(policy)}, "spec": spec})).await?;
    }
    for (policy, wanted, restarts) in cases {
        let as_wanted = |pod: &Pod| {
            let count = container_status(pod, "main").map_or(0, |status| status.restart_count);
            phase(pod) == wanted && count >= restarts
        };
        wait(ctx, &name(policy), as_wanted).await.with_context(|| format!("policy {policy}"))?;
    }
    Ok(())
}

async fn init_fails_again(ctx: &TestContext<'_>) -> Result<()> {
    let main = json!([containers::container("main", "sleep 600", json!({}))]);
    let init = [("init1", "false"), ("init2", "true")];
    create::<Pod>(ctx, containers::pod("Always", &init, main)).await?;
    let again = |pod: &Pod| {
        let mut init = pod.status.iter().flat_map(|s| s.init_container_statuses.iter().flatten());
        init.next().is_some_and(|status| status.restart_count >= 1)
    };
    let pod = wait(ctx, "pod", again).await?;
    let main = container_status(&pod, "main").context("a status")?;
    let waits = main.state.as_ref().is_some_and(|state| state.waiting.is_some());
    ensure!(phase(&pod) == "Pending" && waits && main.restart_count == 0, "{main:?}");
    Ok(())
}

async fn managed_hosts(ctx: &TestContext<'_>) -> Result<()> {
    // The header of a `hostNetwork` pod has additional text before the period.
    const MARK: &str = "# Kubernetes-managed hosts file.";
    create::<Pod>(ctx, web_pod("own", json!({}))).await?;
    let mut on_node = pod(script("exec sleep 600"), json!({"hostNetwork": true}));
    on_node["metadata"]["name"] = "on-node".into();
    create::<Pod>(ctx, on_node).await?;
    wait(ctx, "own", is_ready).await?;
    wait(ctx, "on-node", is_ready).await?;
    let own = exec(ctx, "own", "web", &["cat", "/etc/hosts"]).await?;
    ensure!(own.contains(MARK), "{own}");
    let nodes = exec(ctx, "on-node", "main", &["cat", "/etc/hosts"]).await?;
    ensure!(!nodes.is_empty() && !nodes.contains(MARK), "{nodes}");
    Ok(())
}

async fn service_variables(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({"ports": [{"port": 8765, "targetPort": 8080}], "selector": {"app": "none"}});
    let service = json!({"metadata": {"name": "foo-service"}, "spec": spec});
    let service = create::<Service>(ctx, service).await?;
    let ip = service.spec.and_then(|spec| spec.cluster_ip).context("an address")?;
    let lines = [
        format!("FOO_SERVICE_SERVICE_HOST={ip}"),
        "FOO_SERVICE_SERVICE_PORT=8765".into(),
        format!("FOO_SERVICE_PORT=tcp://{ip}:8765"),
        format!("FOO_SERVICE_PORT_8765_TCP_ADDR={ip}"),
    ];
    pod_logs(ctx, pod(env_of(&[]), json!({})), lines.into()).await
}

async fn pre_stop(ctx: &TestContext<'_>) -> Result<()> {
    // A second container shares the volume and logs that the hook ran.
    let mount = json!([{"name": "v", "mountPath": "/v"}]);
    let hook = json!({"preStop": {"exec": {"command": ["touch", "/v/stopped"]}}});
    let tester = json!({"name": "tester", "image": IMAGE, "command": ["sleep", "600"],
        "volumeMounts": mount, "lifecycle": hook});
    let line = "trap '' TERM; until [ -e /v/stopped ]; do sleep 0.1; done; echo the hook was called; sleep 1";
    let server = json!({"name": "server", "image": IMAGE, "command": ["sh", "-c", line],
        "volumeMounts": mount});
    let spec = json!({"terminationGracePeriodSeconds": 10, "containers": [tester, server],
        "volumes": [{"name": "v", "emptyDir": {}}]});
    create::<Pod>(ctx, json!({"metadata": {"name": "pod"}, "spec": spec})).await?;
    wait(ctx, "pod", is_ready).await?;
    let follow = LogParams { container: Some("server".into()), follow: true, ..Default::default() };
    let pods = api::<Pod>(ctx);
    let log = pods.log_stream("pod", &follow).await?;
    pods.delete("pod", &DeleteParams::default()).await?;
    let mut text = String::new();
    futures::AsyncReadExt::read_to_string(&mut std::pin::pin!(log), &mut text).await?;
    ensure!(text.contains("the hook was called"), "{text:?}");
    Ok(())
}

async fn runtime_class(ctx: &TestContext<'_>, overhead: Value) -> Result<()> {
    let classes: Api<RuntimeClass> = Api::all(ctx.client.clone());
    let name = format!("{}-handler", ctx.namespace());
    let class =
        json!({"metadata": {"name": name}, "handler": "test-handler", "overhead": overhead});
    classes.create(&PostParams::default(), &serde_json::from_value(class)?).await?;
    let mut requesting = web_pod("pod", json!({}));
    requesting["spec"]["runtimeClassName"] = name.as_str().into();
    create::<Pod>(ctx, requesting).await?;
    let placed = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    let pod = wait(ctx, "pod", placed).await?;
    classes.delete(&name, &DeleteParams::default()).await?;
    let found = json!(pod.spec.and_then(|spec| spec.overhead));
    ensure!(found == overhead["podFixed"], "{found}");
    Ok(())
}

async fn no_escalation(ctx: &TestContext<'_>) -> Result<()> {
    let mut container = script("grep NoNewPrivs /proc/self/status");
    container["securityContext"] = json!({"allowPrivilegeEscalation": false, "runAsUser": 1000});
    shows(ctx, container, &["NoNewPrivs:\t1"]).await
}

/// A pod does not start if its `subPathExpr` expands to a path outside the volume.
async fn bad_sub_path(ctx: &TestContext<'_>, value: &str) -> Result<()> {
    let container = in_sub_path("true", json!({"name": "WHERE", "value": value}));
    rejected_sub_path(ctx, pod(container, json!({}))).await
}

/// A container that mounts the volume's subdirectory named by the variable `WHERE`.
fn in_sub_path(line: &str, variable: Value) -> Value {
    let mut container = script(line);
    container["env"] = json!([variable]);
    container["volumeMounts"] =
        json!([{"name": "work", "mountPath": "/v", "subPathExpr": "$(WHERE)"}]);
    container
}

/// The variable comes from a pod annotation. The container starts once the annotation is corrected.
async fn mended_sub_path(ctx: &TestContext<'_>) -> Result<()> {
    let field = json!({"fieldRef": {"fieldPath": "metadata.annotations['where']"}});
    let container = in_sub_path("exec sleep 600", json!({"name": "WHERE", "valueFrom": field}));
    let mut pod = pod(container, json!({}));
    pod["metadata"]["annotations"] = json!({"where": "/absolute"});
    rejected_sub_path(ctx, pod).await?;
    let mend = |pod: &mut Pod| {
        pod.metadata.annotations.get_or_insert_default().insert("where".into(), "below".into());
    };
    update(ctx, "output", mend).await?;
    wait(ctx, "output", is_ready).await.map(drop)
}

async fn rejected_sub_path(ctx: &TestContext<'_>, pod: Value) -> Result<()> {
    create::<Pod>(ctx, pod).await?;
    let rejected = |pod: &Pod| {
        let state = container_status(pod, "main").and_then(|status| status.state.as_ref());
        let reason = state.and_then(|state| state.waiting.as_ref()?.reason.clone());
        reason.as_deref() == Some("CreateContainerConfigError")
    };
    wait(ctx, "output", rejected).await.map(drop)
}

async fn written_sub_path(ctx: &TestContext<'_>) -> Result<()> {
    let mut writer = script("exec sleep 600");
    writer["env"] = json!([{"name": "POD_NAME", "value": "foo"}]);
    writer["volumeMounts"] = json!([
        {"name": "work", "mountPath": "/subpath_mount", "subPathExpr": "$(POD_NAME)"},
        {"name": "work", "mountPath": "/volume_mount"},
    ]);
    create::<Pod>(ctx, pod(writer, json!({}))).await?;
    wait(ctx, "output", is_ready).await?;
    exec(ctx, "output", "main", &["touch", "/subpath_mount/test.log"]).await?;
    let found = exec(ctx, "output", "main", &["ls", "/volume_mount/foo"]).await?;
    ensure!(found == "test.log\n", "{found:?}");
    Ok(())
}
