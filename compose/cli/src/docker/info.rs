//! `docker info` and `version`, with which scripts test whether Docker works.

use super::args::FormatFlag;
use super::host::Host;
use super::output::print_formatted;
use super::survey::Survey;
use rkube_api::object::{name, text};
use rkube_api::quantity::Quantity;
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use serde_json::{Value, json};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The lines of `info`, each with its field.
const LINES: [(&str, &str); 11] = [
    ("Containers", "Containers"),
    (" Running", "ContainersRunning"),
    (" Stopped", "ContainersStopped"),
    ("Server Version", "ServerVersion"),
    ("Nodes", "Nodes"),
    ("Kernel Version", "KernelVersion"),
    ("Operating System", "OperatingSystem"),
    ("OSType", "OSType"),
    ("Architecture", "Architecture"),
    ("CPUs", "NCPU"),
    ("Total Memory", "MemTotal"),
];

pub fn client_version(ctx: &Context) {
    ctx.io.line(format!("rkubectl docker version v{VERSION}"));
}

/// The release of rkube, which `gitVersion` has between the version of Kubernetes and the commit.
async fn server_version(ctx: &Context) -> Result<String> {
    let version = ctx.http().await?.get("/version").await?;
    let version = text(&version["gitVersion"]);
    let with_commit = version.split_once("+rkube.").map_or(version, |(_, rest)| rest);
    Ok(printable(&Vec::from_iter(with_commit.split('.').take(3)).join(".")))
}

pub async fn version(ctx: &Context, flag: &FormatFlag) -> Result<()> {
    let Some(format) = &flag.format else {
        client_version(ctx);
        ctx.io.line(format!("Server: rkube {}", server_version(ctx).await?));
        return Ok(());
    };
    let mut document = json!({"Client": {"Version": VERSION, "Os": std::env::consts::OS}});
    if !format.contains(".Client") || format.contains(".Server") {
        document["Server"] = json!({"Version": server_version(ctx).await?, "Os": "linux"});
    }
    print_formatted(ctx, format, &document)
}

pub async fn info(host: &Host, flag: &FormatFlag) -> Result<()> {
    let ctx = &host.ctx;
    let (survey, version) = tokio::try_join!(Survey::read(host, &[]), server_version(ctx))?;
    let idle = survey.map(|_, _, container| Some(container.is_idle()))?;
    let stopped = idle.iter().filter(|is_idle| **is_idle).count();
    let mut document = json!({
        "Containers": idle.len(),
        "ContainersRunning": idle.len() - stopped,
        "ContainersPaused": 0,
        "ContainersStopped": stopped,
        "ServerVersion": version,
        "OSType": "linux",
        "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]],
        "Swarm": {"LocalNodeState": "inactive"},
    });
    json_patch::merge(&mut document, &of_nodes(&survey.nodes));
    if let Some(format) = &flag.format {
        return print_formatted(ctx, format, &document);
    }
    ctx.io.line("Server:");
    for (title, field) in LINES {
        let value = match &document[field] {
            Value::Null => continue,
            Value::String(text) => printable(text),
            bytes if field == "MemTotal" => rkube_cli::build::size(bytes.as_u64().unwrap_or(0)),
            number => number.to_string(),
        };
        ctx.io.line(format!(" {title}: {value}"));
    }
    Ok(())
}

/// The fields that describe the first node, and the capacity of all. There are none if the user may not read the nodes.
fn of_nodes(nodes: &[Value]) -> Value {
    let Some(first) = nodes.first() else { return json!({}) };
    let total = |resource: &str| -> i64 {
        let amounts =
            nodes.iter().map(|node| Quantity::from_value(&node["status"]["capacity"][resource]));
        amounts.flatten().map(|amount| amount.value()).sum()
    };
    let system = &first["status"]["nodeInfo"];
    let architecture = match text(&system["architecture"]) {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    };
    json!({
        "Name": name(first),
        "Nodes": nodes.len(),
        "KernelVersion": system["kernelVersion"],
        "OperatingSystem": system["osImage"],
        "Architecture": architecture,
        "NCPU": total("cpu"),
        "MemTotal": total("memory"),
    })
}
