//! The environment, user and files of a container. Each test runs one pod to completion and reads its log.

use crate::steps::{IMAGE, api, create, pod_spec, wait};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret};
use kube::api::{Api, ListParams, LogParams};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] Downward API should provide pod name, namespace and IP address as env vars [NodeConformance] [Conformance]",
        |ctx| {
            let env = [
                field("POD_NAME", "metadata.name"),
                field("POD_NAMESPACE", "metadata.namespace"),
                field("POD_IP", "status.podIP"),
            ];
            let namespace = format!("POD_NAMESPACE={}", ctx.namespace());
            let lines = vec!["POD_NAME=output".to_owned(), namespace, "POD_IP=10.42.".to_owned()];
            Box::pin(container_logs(ctx, env_of(&env), lines))
        },
    ),
    Test::new(
        "[sig-node] Downward API should provide host IP as an env var [NodeConformance] [Conformance]",
        |ctx| shows(ctx, env_of(&[field("HOST_IP", "status.hostIP")]), &["HOST_IP=10.99.0.11"]),
    ),
    Test::new(
        "[sig-node] Downward API should provide hostIPs as an env var [NodeConformance] [Conformance]",
        |ctx| shows(ctx, env_of(&[field("HOST_IPS", "status.hostIPs")]), &["HOST_IPS=10.99.0.11"]),
    ),
    Test::new(
        "[sig-node] Downward API should provide pod UID as env vars [NodeConformance] [Conformance]",
        |ctx| Box::pin(uid(ctx)),
    ),
    Test::new(
        "[sig-node] Downward API should provide container's limits.cpu/memory and requests.cpu/memory as env vars [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = env_of(&resource_fields());
            container["resources"] = json!({
                "requests": {"cpu": "250m", "memory": "32Mi"},
                "limits": {"cpu": "1250m", "memory": "64Mi"},
            });
            let lines = [
                "CPU_LIMIT=2",
                "CPU_REQUEST=1",
                "MEMORY_LIMIT=67108864",
                "MEMORY_REQUEST=33554432",
            ];
            shows(ctx, container, &lines)
        },
    ),
    Test::new(
        "[sig-node] Downward API should provide default limits.cpu/memory from node allocatable [NodeConformance] [Conformance]",
        |ctx| Box::pin(no_limits(ctx)),
    ),
    Test::new(
        "[sig-node] Variable Expansion should allow composing env vars into new env vars [NodeConformance] [Conformance]",
        |ctx| {
            let env = [
                json!({"name": "FOO", "value": "foo-value"}),
                json!({"name": "BAR", "value": "bar-value"}),
                json!({"name": "FOOBAR", "value": "$(FOO);;$(BAR)"}),
            ];
            let lines = ["FOO=foo-value", "BAR=bar-value", "FOOBAR=foo-value;;bar-value"];
            shows(ctx, env_of(&env), &lines)
        },
    ),
    Test::new(
        "[sig-node] Variable Expansion should allow substituting values in a container's command [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = script("TEST_VAR=wrong echo \"$(TEST_VAR)\"");
            container["env"] = json!([{"name": "TEST_VAR", "value": "test-value"}]);
            shows(ctx, container, &["test-value"])
        },
    ),
    Test::new(
        "[sig-node] Variable Expansion should allow substituting values in a container's args [NodeConformance] [Conformance]",
        |ctx| {
            let container = json!({
                "command": ["sh", "-c"], "args": ["TEST_VAR=wrong echo \"$(TEST_VAR)\""],
                "env": [{"name": "TEST_VAR", "value": "test-value"}],
            });
            shows(ctx, container, &["test-value"])
        },
    ),
    Test::new(
        "[sig-node] Variable Expansion should allow substituting values in a volume subpath [Conformance]",
        |ctx| {
            let mut container = script("test -d /testcontainer/output; echo found $?");
            container["env"] = json!([field("POD_NAME", "metadata.name")]);
            container["volumeMounts"] = json!([
                {"name": "work", "mountPath": "/logscontainer", "subPathExpr": "$(POD_NAME)"},
                {"name": "work", "mountPath": "/testcontainer"},
            ]);
            shows(ctx, container, &["found 0"])
        },
    ),
    Test::new(
        "[sig-node] ConfigMap should be consumable via environment variable [NodeConformance] [Conformance]",
        |ctx| Box::pin(environment(ctx, Source::ConfigMap, KeySelection::OneKey)),
    ),
    Test::new(
        "[sig-node] ConfigMap should be consumable via the environment [NodeConformance] [Conformance]",
        |ctx| Box::pin(environment(ctx, Source::ConfigMap, KeySelection::All)),
    ),
    Test::new(
        "[sig-node] Secrets should be consumable from pods in env vars [NodeConformance] [Conformance]",
        |ctx| Box::pin(environment(ctx, Source::Secret, KeySelection::OneKey)),
    ),
    Test::new(
        "[sig-node] Secrets should be consumable via the environment [NodeConformance] [Conformance]",
        |ctx| Box::pin(environment(ctx, Source::Secret, KeySelection::All)),
    ),
    Test::new(
        "[sig-node] Security Context When creating a container with runAsUser should run the container with uid 65534 [LinuxOnly] [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = script("test $(id -u) -eq 65534 && echo as wanted");
            container["securityContext"] = json!({"runAsUser": 65534});
            shows(ctx, container, &["as wanted"])
        },
    ),
    Test::new(
        "[sig-node] Security Context When creating a pod with privileged should run the container as unprivileged when false [LinuxOnly] [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = script("ip link add dummy0 type dummy 2>&1 || true");
            container["securityContext"] = json!({"privileged": false});
            shows(ctx, container, &["Operation not permitted"])
        },
    ),
    Test::new(
        "[sig-node] Security Context When creating a pod with readOnlyRootFilesystem should run the container with writable rootfs when readOnlyRootFilesystem=false [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = script("touch checkfile && echo written");
            container["securityContext"] = json!({"readOnlyRootFilesystem": false});
            shows(ctx, container, &["written"])
        },
    ),
    Test::new(
        "[sig-node] Security Context should support container.SecurityContext.RunAsUser And container.SecurityContext.RunAsGroup [LinuxOnly] [Conformance]",
        |ctx| {
            let mut container = script("id");
            container["securityContext"] = json!({"runAsUser": 1001, "runAsGroup": 2002});
            shows(ctx, container, &["uid=1001", "gid=2002"])
        },
    ),
    Test::new(
        "[sig-node] Security Context should support pod.Spec.SecurityContext.RunAsUser And pod.Spec.SecurityContext.RunAsGroup [LinuxOnly] [Conformance]",
        |ctx| {
            let security = json!({"runAsUser": 1001, "runAsGroup": 2002});
            let pod = pod(script("id"), json!({"securityContext": security}));
            Box::pin(pod_logs(ctx, pod, vec!["uid=1001".into(), "gid=2002".into()]))
        },
    ),
    Test::new(
        "[sig-node] Sysctls [LinuxOnly] [NodeConformance] should support sysctls [Environment:NotInUserNS] [Conformance]",
        |ctx| {
            let sysctls = json!([{"name": "kernel.shm_rmid_forced", "value": "1"}]);
            let container = script("echo forced $(cat /proc/sys/kernel/shm_rmid_forced)");
            let pod = pod(container, json!({"securityContext": {"sysctls": sysctls}}));
            Box::pin(pod_logs(ctx, pod, vec!["forced 1".into()]))
        },
    ),
    Test::new(
        "[sig-node] Kubelet when scheduling a busybox command in a pod should print the output to logs [NodeConformance] [Conformance]",
        |ctx| shows(ctx, script("echo 'Hello World'"), &["Hello World"]),
    ),
    Test::new(
        "[sig-node] Kubelet when scheduling a read only busybox container should not write to root filesystem [LinuxOnly] [NodeConformance] [Conformance]",
        |ctx| {
            let mut container = script("echo test 2>&1 > /file || true");
            container["securityContext"] = json!({"readOnlyRootFilesystem": true});
            shows(ctx, container, &["Read-only file system"])
        },
    ),
    Test::new(
        "[sig-node] Kubelet when scheduling an agnhost Pod with hostAliases should write entries to /etc/hosts [NodeConformance] [Conformance]",
        |ctx| {
            let aliases = json!([{"ip": "123.45.67.89", "hostnames": ["foo", "bar"]}]);
            let pod = pod(script("cat /etc/hosts"), json!({"hostAliases": aliases}));
            let lines = ["# Entries added by HostAliases.", "123.45.67.89\tfoo\tbar"];
            Box::pin(pod_logs(ctx, pod, lines.map(str::to_owned).into()))
        },
    ),
];

type Running<'a> = futures::future::LocalBoxFuture<'a, Result<()>>;

/// A container that runs a shell command.
pub fn script(line: &str) -> Value {
    json!({"command": ["sh", "-c", line]})
}

/// A container that prints its environment.
pub fn env_of(env: &[Value]) -> Value {
    json!({"command": ["env"], "env": env})
}

fn field(name: &str, path: &str) -> Value {
    json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}})
}

fn resource_fields() -> [Value; 4] {
    let of = |name: &str, resource: &str| json!({"name": name, "valueFrom": {"resourceFieldRef": {"resource": resource}}});
    [
        of("CPU_LIMIT", "limits.cpu"),
        of("MEMORY_LIMIT", "limits.memory"),
        of("CPU_REQUEST", "requests.cpu"),
        of("MEMORY_REQUEST", "requests.memory"),
    ]
}

/// Builds a pod that runs this container once. `more` is merged into its spec.
pub fn pod(mut container: Value, more: Value) -> Value {
    container["name"] = "main".into();
    container["image"] = IMAGE.into();
    let mut spec = pod_spec(json!([container]));
    spec["restartPolicy"] = "Never".into();
    spec["volumes"] = json!([{"name": "work", "emptyDir": {}}]);
    for (key, value) in more.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    json!({"metadata": {"name": "output"}, "spec": spec})
}

/// Runs a container to success and checks that its log contains all `lines`.
pub fn shows<'a>(ctx: &'a TestContext<'a>, container: Value, lines: &[&str]) -> Running<'a> {
    Box::pin(container_logs(ctx, container, lines.iter().map(|line| (*line).to_owned()).collect()))
}

async fn container_logs(ctx: &TestContext<'_>, container: Value, lines: Vec<String>) -> Result<()> {
    pod_logs(ctx, pod(container, json!({})), lines).await
}

/// Runs a pod to success and checks that its log contains all `lines`.
pub async fn pod_logs(ctx: &TestContext<'_>, pod: Value, lines: Vec<String>) -> Result<()> {
    let log = output(ctx, pod).await?;
    for line in lines {
        ensure!(log.contains(&line), "not in the log: {line:?}\n{log}");
    }
    Ok(())
}

/// Runs a pod to completion and returns its log.
async fn output(ctx: &TestContext<'_>, pod: Value) -> Result<String> {
    create::<Pod>(ctx, pod).await?;
    let phase = |pod: &Pod| pod.status.as_ref().and_then(|status| status.phase.clone());
    let ended = |pod: &Pod| matches!(phase(pod).as_deref(), Some("Succeeded" | "Failed"));
    let ended = wait(ctx, "output", ended).await?;
    let of_main = LogParams { container: Some("main".into()), ..Default::default() };
    let log = api::<Pod>(ctx).logs("output", &of_main).await?;
    ensure!(phase(&ended).as_deref() == Some("Succeeded"), "{log}");
    Ok(log)
}

async fn uid(ctx: &TestContext<'_>) -> Result<()> {
    let log = output(ctx, pod(env_of(&[field("POD_UID", "metadata.uid")]), json!({}))).await?;
    let uid = api::<Pod>(ctx).get("output").await?.metadata.uid.unwrap_or_default();
    ensure!(log.contains(&format!("POD_UID={uid}")), "{log}");
    Ok(())
}

/// The limits of a container default to the node's allocatable resources.
async fn no_limits(ctx: &TestContext<'_>) -> Result<()> {
    let [cpu, memory, ..] = resource_fields();
    let cpu_line = format!("CPU_LIMIT={}", allocatable(ctx, "cpu").await?);
    let memory_line = format!("MEMORY_LIMIT={}", allocatable(ctx, "memory").await?);
    container_logs(ctx, env_of(&[cpu, memory]), vec![cpu_line, memory_line]).await
}

/// The node's allocatable amount of a resource, as an integer.
pub async fn allocatable(ctx: &TestContext<'_>, what: &str) -> Result<i64> {
    let nodes: Api<Node> = Api::all(ctx.client.clone());
    let node = nodes.list(&ListParams::default()).await?.items.pop().context("a node")?;
    let allocatable = node.status.and_then(|status| status.allocatable).unwrap_or_default();
    let quantity = rkube_api::quantity::Quantity::parse(&allocatable.get(what).context("none")?.0);
    Ok(quantity.map_err(|error| anyhow!("{what} of the node: {error:?}"))?.value())
}

enum Source {
    ConfigMap,
    Secret,
}

enum KeySelection {
    OneKey,
    All,
}

/// Checks environment variables from a ConfigMap or Secret: one key, or all keys with and without a prefix.
async fn environment(ctx: &TestContext<'_>, source: Source, how: KeySelection) -> Result<()> {
    let metadata = json!({"name": "source"});
    let data = json!({"data_1": "value-1", "data_2": "value-2"});
    let (kind, key) = match source {
        Source::ConfigMap => {
            create::<ConfigMap>(ctx, json!({"metadata": metadata, "data": data})).await?;
            ("configMapRef", "configMapKeyRef")
        }
        Source::Secret => {
            create::<Secret>(ctx, json!({"metadata": metadata, "stringData": data})).await?;
            ("secretRef", "secretKeyRef")
        }
    };
    let (container, lines) = match how {
        KeySelection::OneKey => {
            let from = json!({key: {"name": "source", "key": "data_1"}});
            let env = json!({"name": "FROM_SOURCE", "valueFrom": from});
            (env_of(&[env]), vec!["FROM_SOURCE=value-1"])
        }
        KeySelection::All => {
            let mut container = env_of(&[]);
            let source = json!({"name": "source"});
            container["envFrom"] = json!([{kind: source}, {"prefix": "p-", kind: source}]);
            (container, vec!["data_1=value-1", "data_2=value-2", "p-data_1=value-1"])
        }
    };
    container_logs(ctx, container, lines.into_iter().map(str::to_owned).collect()).await
}
