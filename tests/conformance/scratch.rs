//! `emptyDir` volumes: permissions on disk and in memory, and sharing between containers.

use crate::outputs::{pod, pod_logs, script};
use crate::steps::{IMAGE, create};
use crate::world::{Test, TestContext, tests};
use anyhow::Result;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::json;

pub const TESTS: &[Test] = tests! { "[sig-storage] EmptyDir", "[Conformance]";
    "volumes should support (non-root,0644,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0644", "");
    "volumes should support (non-root,0644,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0644", "Memory");
    "volumes should support (non-root,0666,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0666", "");
    "volumes should support (non-root,0666,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0666", "Memory");
    "volumes should support (non-root,0777,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0777", "");
    "volumes should support (non-root,0777,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 1001, "0777", "Memory");
    "volumes should support (root,0644,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0644", "");
    "volumes should support (root,0644,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0644", "Memory");
    "volumes should support (root,0666,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0666", "");
    "volumes should support (root,0666,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0666", "Memory");
    "volumes should support (root,0777,default) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0777", "");
    "volumes should support (root,0777,tmpfs) [LinuxOnly] [NodeConformance]" => |s| writes(s, 0, "0777", "Memory");
    "volumes volume on default medium should have the correct mode [LinuxOnly] [NodeConformance]" => |s| has_mode(s, "");
    "volumes volume on tmpfs should have the correct mode [LinuxOnly] [NodeConformance]" => |s| has_mode(s, "Memory");
    "volumes pod should support shared volumes between containers" => shared;
    "wrapper volumes should not conflict" => beside_others;
};

/// A command that prints "in memory" if the volume is a tmpfs.
const IN_MEMORY: &str = "grep -q ' /v tmpfs ' /proc/mounts && echo in memory";

async fn writes(ctx: &TestContext<'_>, user: u32, mode: &str, medium: &str) -> Result<()> {
    let line = format!(
        "echo content > /v/file && chmod {mode} /v/file && cat /v/file && stat -c '%a %u' /v/file; \
         {IN_MEMORY}; true"
    );
    let mut container = script(&line);
    container["securityContext"] = json!({"runAsUser": user});
    ends(ctx, container, medium, format!("content\n{} {user}", &mode[1..])).await
}

async fn has_mode(ctx: &TestContext<'_>, medium: &str) -> Result<()> {
    let container = script(&format!("stat -c %a /v; {IN_MEMORY}; true"));
    ends(ctx, container, medium, "777".into()).await
}

async fn ends(
    ctx: &TestContext<'_>,
    mut container: serde_json::Value,
    medium: &str,
    wanted: String,
) -> Result<()> {
    container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let volumes = json!([{"name": "v", "emptyDir": {"medium": medium}}]);
    let mut lines = vec![wanted];
    if medium == "Memory" {
        lines.push("in memory".into());
    }
    pod_logs(ctx, pod(container, json!({"volumes": volumes})), lines).await
}

async fn shared(ctx: &TestContext<'_>) -> Result<()> {
    let mount = json!([{"name": "v", "mountPath": "/v"}]);
    let mut reader = script("until [ -s /v/told ]; do sleep 0.1; done; cat /v/told");
    reader["volumeMounts"] = mount.clone();
    let mut pod = pod(reader, json!({"volumes": [{"name": "v", "emptyDir": {}}]}));
    let writer = json!({"name": "writer", "image": IMAGE, "volumeMounts": mount,
        "command": ["sh", "-c", "echo Hello from the other > /v/new && mv /v/new /v/told"]});
    if let Some(containers) = pod["spec"]["containers"].as_array_mut() {
        containers.push(writer);
    }
    pod_logs(ctx, pod, vec!["Hello from the other".into()]).await
}

async fn beside_others(ctx: &TestContext<'_>) -> Result<()> {
    let metadata = json!({"name": "source"});
    create::<Secret>(ctx, json!({"metadata": metadata, "stringData": {"a": "1"}})).await?;
    create::<ConfigMap>(ctx, json!({"metadata": metadata, "data": {"b": "2"}})).await?;
    let mut container = script("cat /secret/a /map/b");
    container["volumeMounts"] = json!([{"name": "secret", "mountPath": "/secret"},
        {"name": "map", "mountPath": "/map"}]);
    let volumes = json!([{"name": "secret", "secret": {"secretName": "source"}},
        {"name": "map", "configMap": {"name": "source"}}]);
    pod_logs(ctx, pod(container, json!({"volumes": volumes})), vec!["12".into()]).await
}
