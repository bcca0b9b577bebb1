//! ConfigMap, Secret, downward API and projected volumes: their contents, permissions and updates.

use crate::outputs::{pod, pod_logs, script};
use crate::steps::{api, create, exec, is_ready, update, wait};
use crate::wire::until;
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{Api, DeleteParams};
use serde_json::{Value, json};

/// The source of a volume.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    ConfigMap,
    Secret,
    Downward,
}

/// A volume's source, and whether it is wrapped in a projected volume.
#[derive(Clone, Copy)]
struct Volume(Kind, bool);

macro_rules! tests {
    ($prefix:literal, $volume:expr, $($title:literal => $run:expr;)*) => {
        &[$(Test::new(
            concat!("[sig-storage] ", $prefix, " ", $title, " [Conformance]"),
            |ctx| Box::pin(async move { $run(ctx, $volume).await }),
        )),*]
    };
}

macro_rules! of_config_maps {
    ($prefix:literal, $volume:expr) => {
        tests! { $prefix, $volume,
            "optional updates should be reflected in volume [NodeConformance]" => optional;
            "should be consumable from pods in volume [NodeConformance]" => plain;
            "should be consumable from pods in volume as non-root [NodeConformance]" => not_as_root;
            "should be consumable from pods in volume with defaultMode set [LinuxOnly] [NodeConformance]" => default_mode;
            "should be consumable from pods in volume with mappings [NodeConformance]" => mapped;
            "should be consumable from pods in volume with mappings and Item mode set [LinuxOnly] [NodeConformance]" => item_mode;
            "should be consumable from pods in volume with mappings as non-root [NodeConformance]" => mapped_not_as_root;
            "should be consumable in multiple volumes in the same pod [NodeConformance]" => twice;
            "updates should be reflected in volume [NodeConformance]" => updated;
        }
    };
}

macro_rules! of_secrets {
    ($prefix:literal, $volume:expr) => {
        tests! { $prefix, $volume,
            "optional updates should be reflected in volume [NodeConformance]" => optional;
            "should be consumable from pods in volume [NodeConformance]" => plain;
            "should be consumable from pods in volume as non-root with defaultMode and fsGroup set [LinuxOnly] [NodeConformance]" => by_group;
            "should be consumable from pods in volume with defaultMode set [LinuxOnly] [NodeConformance]" => default_mode;
            "should be consumable from pods in volume with mappings [NodeConformance]" => mapped;
            "should be consumable from pods in volume with mappings and Item Mode set [LinuxOnly] [NodeConformance]" => item_mode;
            "should be consumable in multiple volumes in a pod [NodeConformance]" => twice;
        }
    };
}

macro_rules! of_fields {
    ($prefix:literal, $volume:expr) => {
        tests! { $prefix, $volume,
            "should provide container's cpu limit [NodeConformance]" => |s, v| amount(s, v, "limits.cpu", "2");
            "should provide container's cpu request [NodeConformance]" => |s, v| amount(s, v, "requests.cpu", "1");
            "should provide container's memory limit [NodeConformance]" => |s, v| amount(s, v, "limits.memory", "67108864");
            "should provide container's memory request [NodeConformance]" => |s, v| amount(s, v, "requests.memory", "33554432");
            "should provide node allocatable (cpu) as default cpu limit if the limit is not set [NodeConformance]" => |s, v| allocatable(s, v, "cpu");
            "should provide node allocatable (memory) as default memory limit if the limit is not set [NodeConformance]" => |s, v| allocatable(s, v, "memory");
            "should provide podname only [NodeConformance]" => name;
            "should set DefaultMode on files [LinuxOnly] [NodeConformance]" => |s, v| name_with_mode(s, v, json!({"defaultMode": 0o400}), json!({}));
            "should set mode on item file [LinuxOnly] [NodeConformance]" => |s, v| name_with_mode(s, v, json!({}), json!({"mode": 0o400}));
            "should update annotations on modification [NodeConformance]" => |s, v| own_change(s, v, "annotations");
            "should update labels on modification [NodeConformance]" => |s, v| own_change(s, v, "labels");
        }
    };
}

/// The tests, grouped by volume source.
pub const GROUPS: &[&[Test]] = &[
    of_config_maps!("ConfigMap", Volume(Kind::ConfigMap, false)),
    of_config_maps!("Projected configMap", Volume(Kind::ConfigMap, true)),
    of_secrets!("Secrets", Volume(Kind::Secret, false)),
    of_secrets!("Projected secret", Volume(Kind::Secret, true)),
    of_fields!("Downward API volume", Volume(Kind::Downward, false)),
    of_fields!("Projected downwardAPI", Volume(Kind::Downward, true)),
    tests! { "ConfigMap", Volume(Kind::ConfigMap, false),
        "binary data should be reflected in volume [NodeConformance]" => binary;
    },
    tests! { "EmptyDir wrapper volumes", Volume(Kind::ConfigMap, false),
        "should not cause race condition when used for configmaps [Serial]" => many_at_once;
    },
    tests! { "Secrets", Volume(Kind::Secret, false),
        "should be able to mount in a volume regardless of a different secret existing with same name in different namespace [NodeConformance]" => same_name_in_other_namespace;
    },
    tests! { "Projected combined", Volume(Kind::ConfigMap, true),
        "should project all components that make up the projection API [Projection] [NodeConformance]" => combined;
    },
    tests! { "Subpath Atomic writer volumes", Volume(Kind::ConfigMap, false),
        "should support subpaths with configmap pod" => sub_path;
        "should support subpaths with configmap pod with mountPath of existing file" => over_a_file;
        "should support subpaths with downward pod" => |s, _| sub_path(s, Volume(Kind::Downward, false));
        "should support subpaths with projected pod" => |s, _| sub_path(s, Volume(Kind::ConfigMap, true));
        "should support subpaths with secret pod" => |s, _| sub_path(s, Volume(Kind::Secret, false));
    },
];

impl Volume {
    /// Builds the volume `name` from the keys of `object`. `more` holds additional fields of the volume source.
    fn of(self, name: &str, object: &str, mut more: Value) -> Value {
        let Volume(kind, projected) = self;
        let source = match kind {
            Kind::ConfigMap => "configMap",
            Kind::Secret => "secret",
            Kind::Downward => "downwardAPI",
        };
        match kind {
            Kind::Secret if !projected => more["secretName"] = object.into(),
            Kind::ConfigMap | Kind::Secret => more["name"] = object.into(),
            Kind::Downward => {}
        }
        if !projected {
            return json!({"name": name, source: more});
        }
        let mode = more["defaultMode"].take();
        json!({"name": name, "projected": {"defaultMode": mode, "sources": [{source: more}]}})
    }

    /// Creates an object whose key `data-1` has this value, with two more keys.
    async fn create_source(self, ctx: &TestContext<'_>, name: &str, value: &str) -> Result<()> {
        let metadata = json!({"name": name});
        let data = json!({"data-1": value, "data-2": "value-2", "data-3": "value-3"});
        match self.0 {
            Kind::ConfigMap => {
                create::<ConfigMap>(ctx, json!({"metadata": metadata, "data": data})).await?;
            }
            Kind::Secret => {
                create::<Secret>(ctx, json!({"metadata": metadata, "stringData": data})).await?;
            }
            Kind::Downward => {}
        }
        Ok(())
    }

    async fn change(self, ctx: &TestContext<'_>, name: &str, value: &str) -> Result<()> {
        let key = "data-1".to_owned();
        if self.0 == Kind::ConfigMap {
            let change = |map: &mut ConfigMap| {
                map.data.get_or_insert_default().insert(key.clone(), value.into());
            };
            return update(ctx, name, change).await.map(drop);
        }
        let change = |secret: &mut Secret| {
            secret.data.get_or_insert_default().insert(key.clone(), ByteString(value.into()));
        };
        update(ctx, name, change).await.map(drop)
    }

    async fn remove(self, ctx: &TestContext<'_>, name: &str) -> Result<()> {
        let options = DeleteParams::default();
        match self.0 {
            Kind::ConfigMap => api::<ConfigMap>(ctx).delete(name, &options).await.map(drop)?,
            _ => api::<Secret>(ctx).delete(name, &options).await.map(drop)?,
        }
        Ok(())
    }
}

/// Builds a pod that mounts these volumes under `/v`. `more` is merged into the pod's spec.
fn with(line: &str, volumes: &[Value], more: Value) -> Value {
    let mut container = script(line);
    let mount = |v: &Value| {
        let path = format!("/v/{}", v["name"].as_str().unwrap_or_default());
        json!({"name": v["name"], "mountPath": path})
    };
    container["volumeMounts"] = volumes.iter().map(mount).collect();
    let mut pod = pod(container, more);
    pod["spec"]["volumes"] = json!(volumes);
    pod
}

async fn logs(ctx: &TestContext<'_>, pod: Value, wanted: &str) -> Result<()> {
    pod_logs(ctx, pod, vec![wanted.into()]).await
}

/// Reads one file from a volume whose source has these fields. `more` is merged into the pod's spec.
async fn reads(
    ctx: &TestContext<'_>,
    volume: Volume,
    (path, wanted): (&str, &str),
    fields: Value,
    more: Value,
) -> Result<()> {
    volume.create_source(ctx, "source", "value-1").await?;
    let line = format!("cat /v/a/{path}; stat -L -c :%a /v/a/{path}");
    logs(ctx, with(&line, &[volume.of("a", "source", fields)], more), wanted).await
}

async fn plain(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    reads(ctx, volume, ("data-1", "value-1:644"), json!({}), json!({})).await
}

async fn default_mode(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    let fields = json!({"defaultMode": 0o400});
    reads(ctx, volume, ("data-1", "value-1:400"), fields, json!({})).await
}

fn user() -> Value {
    json!({"securityContext": {"runAsUser": 1000}})
}

async fn not_as_root(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    reads(ctx, volume, ("data-1", "value-1:644"), json!({}), user()).await
}

async fn by_group(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    let security = json!({"securityContext": {"runAsUser": 1000, "fsGroup": 1001}});
    let fields = json!({"defaultMode": 0o440});
    reads(ctx, volume, ("data-1", "value-1:440"), fields, security).await
}

fn items(mode: Value) -> Value {
    json!({"items": [{"key": "data-2", "path": "path/to/data-2", "mode": mode}]})
}

const MAPPED: &str = "path/to/data-2";

async fn mapped(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    reads(ctx, volume, (MAPPED, "value-2:644"), items(Value::Null), json!({})).await
}

async fn mapped_not_as_root(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    reads(ctx, volume, (MAPPED, "value-2:644"), items(Value::Null), user()).await
}

async fn item_mode(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    reads(ctx, volume, (MAPPED, "value-2:400"), items(0o400.into()), json!({})).await
}

async fn twice(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    volume.create_source(ctx, "source", "value-1").await?;
    let volumes = ["a", "b"].map(|name| volume.of(name, "source", json!({})));
    let line = "cat /v/a/data-1; echo -n +; cat /v/b/data-1";
    logs(ctx, with(line, &volumes, json!({})), "value-1+value-1").await
}

async fn same_name_in_other_namespace(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    let other = ctx.cluster.namespace(&format!("{}-other", ctx.namespace()));
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &other.name);
    let secret = json!({"metadata": {"name": "source"}, "stringData": {"data-1": "not this"}});
    secrets.create(&Default::default(), &serde_json::from_value(secret)?).await?;
    plain(ctx, volume).await
}

/// Starts a long-running pod with these volumes and waits until it is ready.
async fn start_idle_pod(ctx: &TestContext<'_>, volumes: &[Value]) -> Result<()> {
    create::<Pod>(ctx, with("exec sleep 600", volumes, json!({}))).await?;
    wait(ctx, "output", is_ready).await.map(drop)
}

/// Waits until a file in the pod has this content. An empty string stands for a missing file.
async fn until_file_is(ctx: &TestContext<'_>, file: &str, wanted: &str) -> Result<()> {
    until(async || Ok(exec(ctx, "output", "main", &["cat", file]).await? == wanted)).await
}

async fn updated(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    volume.create_source(ctx, "source", "value-1").await?;
    start_idle_pod(ctx, &[volume.of("a", "source", json!({}))]).await?;
    until_file_is(ctx, "/v/a/data-1", "value-1").await?;
    volume.change(ctx, "source", "value-4").await?;
    until_file_is(ctx, "/v/a/data-1", "value-4").await
}

async fn optional(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    volume.create_source(ctx, "gone", "value-1").await?;
    volume.create_source(ctx, "changed", "value-1").await?;
    let volumes = ["gone", "changed", "made"];
    start_idle_pod(ctx, &volumes.map(|name| volume.of(name, name, json!({"optional": true}))))
        .await?;
    until_file_is(ctx, "/v/gone/data-1", "value-1").await?;
    until_file_is(ctx, "/v/made/data-1", "").await?;
    volume.remove(ctx, "gone").await?;
    volume.change(ctx, "changed", "value-4").await?;
    volume.create_source(ctx, "made", "value-5").await?;
    until_file_is(ctx, "/v/made/data-1", "value-5").await?;
    until_file_is(ctx, "/v/changed/data-1", "value-4").await?;
    until_file_is(ctx, "/v/gone/data-1", "").await
}

async fn binary(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    let map = json!({"metadata": {"name": "source"}, "data": {"data-1": "value-1"},
        "binaryData": {"dump.bin": "3q2+7w=="}});
    create::<ConfigMap>(ctx, map).await?;
    let line = "cat /v/a/data-1; od -An -tx1 /v/a/dump.bin";
    let pod = with(line, &[volume.of("a", "source", json!({}))], json!({}));
    logs(ctx, pod, "value-1 de ad be ef").await
}

/// Starts several pods at once, each with many volumes. None may block another.
async fn many_at_once(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    const VOLUMES: usize = 50;
    let name = |n: usize| format!("source-{n}");
    for n in 0..VOLUMES {
        volume.create_source(ctx, &name(n), "value-1").await?;
    }
    let volumes: Vec<Value> =
        (0..VOLUMES).map(|n| volume.of(&name(n), &name(n), json!({}))).collect();
    let pods = ["one", "two", "three", "four", "five"];
    for pod in pods {
        let mut all = with("exec sleep 600", &volumes, json!({}));
        all["metadata"]["name"] = pod.into();
        create::<Pod>(ctx, all).await?;
    }
    for pod in pods {
        wait(ctx, pod, is_ready).await?;
        let found = exec(ctx, pod, "main", &["sh", "-c", "cat /v/*/data-1"]).await?;
        ensure!(found == "value-1".repeat(VOLUMES), "{pod}: {found}");
    }
    Ok(())
}

async fn combined(ctx: &TestContext<'_>, _: Volume) -> Result<()> {
    Volume(Kind::ConfigMap, true).create_source(ctx, "map", "value-1").await?;
    Volume(Kind::Secret, true).create_source(ctx, "secret", "value-1").await?;
    let item = |path: &str| json!([{"key": "data-1", "path": path}]);
    let own = json!([{"path": "podname", "fieldRef": {"fieldPath": "metadata.name"}}]);
    let sources = json!([{"configMap": {"name": "map", "items": item("from-map")}},
        {"secret": {"name": "secret", "items": item("from-secret")}},
        {"downwardAPI": {"items": own}}]);
    let volume = json!({"name": "a", "projected": {"sources": sources}});
    let line = "cd /v/a; cat podname from-map from-secret";
    logs(ctx, with(line, &[volume], json!({})), "outputvalue-1value-1").await
}

/// A downward API source with one file for a field of the pod.
fn own_field(path: &str, field: &str) -> Value {
    json!({"items": [{"path": path, "fieldRef": {"fieldPath": field}}]})
}

async fn sub_path(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    volume.create_source(ctx, "source", "output").await?;
    let fields = match volume.0 {
        Kind::Downward => own_field("data-1", "metadata.name"),
        _ => json!({}),
    };
    let mut pod = with("cat /v/file", &[volume.of("a", "source", fields)], json!({}));
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "a", "mountPath": "/v/file", "subPath": "data-1"}]);
    logs(ctx, pod, "output").await
}

async fn over_a_file(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    volume.create_source(ctx, "source", "value-1").await?;
    let mut pod = with("cat /etc/passwd", &[volume.of("a", "source", json!({}))], json!({}));
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "a", "mountPath": "/etc/passwd", "subPath": "data-1"}]);
    logs(ctx, pod, "value-1").await
}

async fn name(ctx: &TestContext<'_>, volume: Volume) -> Result<()> {
    let fields = own_field("podname", "metadata.name");
    reads(ctx, volume, ("podname", "output:644"), fields, json!({})).await
}

async fn name_with_mode(
    ctx: &TestContext<'_>,
    volume: Volume,
    mut fields: Value,
    item: Value,
) -> Result<()> {
    fields["items"] = own_field("podname", "metadata.name")["items"].take();
    fields["items"][0]["mode"] = item["mode"].clone();
    reads(ctx, volume, ("podname", "output:400"), fields, json!({})).await
}

fn resource(field: &str) -> Value {
    let source = json!({"containerName": "main", "resource": field});
    json!({"items": [{"path": "amount", "resourceFieldRef": source}]})
}

async fn amount(ctx: &TestContext<'_>, volume: Volume, field: &str, wanted: &str) -> Result<()> {
    let line = "echo \"<$(cat /v/a/amount)>\"";
    let mut pod = with(line, &[volume.of("a", "", resource(field))], json!({}));
    pod["spec"]["containers"][0]["resources"] = json!({
        "requests": {"cpu": "250m", "memory": "32Mi"}, "limits": {"cpu": "1250m", "memory": "64Mi"}});
    logs(ctx, pod, &format!("<{wanted}>")).await
}

async fn allocatable(ctx: &TestContext<'_>, volume: Volume, what: &str) -> Result<()> {
    let amount = crate::outputs::allocatable(ctx, what).await?;
    let line = "echo \"<$(cat /v/a/amount)>\"";
    let pod = with(line, &[volume.of("a", "", resource(&format!("limits.{what}")))], json!({}));
    logs(ctx, pod, &format!("<{amount}>")).await
}

async fn own_change(ctx: &TestContext<'_>, volume: Volume, what: &str) -> Result<()> {
    let fields = own_field("told", &format!("metadata.{what}"));
    let mut pod = with("exec sleep 600", &[volume.of("a", "", fields)], json!({}));
    pod["metadata"][what] = json!({"key": "value1"});
    create::<Pod>(ctx, pod).await?;
    wait(ctx, "output", is_ready).await?;
    until_has_line(ctx, "key=\"value1\"").await?;
    update::<Pod>(ctx, "output", |pod| {
        let map = match what {
            "labels" => &mut pod.metadata.labels,
            _ => &mut pod.metadata.annotations,
        };
        map.get_or_insert_default().insert("key".into(), "value2".into());
    })
    .await?;
    until_has_line(ctx, "key=\"value2\"").await
}

async fn until_has_line(ctx: &TestContext<'_>, wanted: &str) -> Result<()> {
    until(async || {
        let text = exec(ctx, "output", "main", &["cat", "/v/a/told"]).await?;
        Ok(text.lines().any(|line| line == wanted))
    })
    .await
}
