//! `cluster-info dump`: dumps the nodes, and the objects and logs of some namespaces, for debugging.

use rkube_api::object::{list, text};
use rkube_cli::client::{JSON, escape};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::{Format, OutputFlags};
use serde_json::Value;
use std::path::Path;

/// Display addresses of the control plane.
#[derive(clap::Args, Debug)]
pub struct ClusterInfoArgs {
    #[command(subcommand)]
    pub sub: Option<Sub>,
}

#[derive(clap::Subcommand, Debug)]
pub enum Sub {
    /// Dump relevant information for debugging and diagnosis
    Dump(DumpArgs),
}

#[derive(clap::Args, Debug)]
pub struct DumpArgs {
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Namespaces to dump
    #[arg(long, value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Directory to write files to; defaults to stdout, as does -
    #[arg(long, default_value = "", hide_default_value = true)]
    output_directory: String,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, default_value = "20s")]
    pod_running_timeout: String,
    #[command(flatten)]
    output: OutputFlags,
}

/// The resources that are dumped for each namespace.
const DUMPED_RESOURCES: [(&str, &str); 7] = [
    ("/api/v1", "events"),
    ("/api/v1", "replicationcontrollers"),
    ("/api/v1", "services"),
    ("/apis/apps/v1", "daemonsets"),
    ("/apis/apps/v1", "deployments"),
    ("/apis/apps/v1", "replicasets"),
    ("/api/v1", "pods"),
];

pub async fn dump(ctx: &Context, args: &DumpArgs) -> Result<()> {
    let format = match args.output.format(true)? {
        Format::Human { .. } => Format::Json,
        other => other,
    };
    let http = ctx.http().await?;
    let nodes = http.get("/api/v1/nodes").await?;
    show(ctx, args, &format, "nodes", &nodes)?;
    for namespace in namespaces(ctx, args).await? {
        for (base, plural) in DUMPED_RESOURCES {
            let path = format!("{base}/namespaces/{}/{plural}", escape(&namespace));
            match http.get(&path).await {
                Ok(found) => show(ctx, args, &format, &format!("{namespace}/{plural}"), &found)?,
                Err(e) if e.is_not_found() => {}
                Err(e) => return Err(e),
            }
        }
        logs(ctx, args, &namespace).await?;
    }
    if to_files(args) {
        ctx.io.line(format!("Cluster info dumped to {}", args.output_directory));
    }
    Ok(())
}

fn to_files(args: &DumpArgs) -> bool {
    !matches!(args.output_directory.as_str(), "" | "-")
}

async fn namespaces(ctx: &Context, args: &DumpArgs) -> Result<Vec<String>> {
    if args.all_namespaces {
        let namespace_list = ctx.http().await?.get("/api/v1/namespaces").await?;
        return Ok(list(&namespace_list["items"])
            .iter()
            .map(|n| text(&n["metadata"]["name"]).to_owned())
            .collect());
    }
    if args.namespaces.is_empty() {
        return Ok(vec!["kube-system".into(), ctx.namespace().await?]);
    }
    Ok(args.namespaces.clone())
}

fn show(ctx: &Context, args: &DumpArgs, format: &Format, name: &str, object: &Value) -> Result<()> {
    let text = format.render(&args.output.shown(object.clone()), name)?.unwrap_or_default();
    let ending = if matches!(format, Format::Yaml) { "yaml" } else { "json" };
    write(ctx, args, &format!("{name}.{ending}"), text.as_bytes())
}

fn write(ctx: &Context, args: &DumpArgs, name: &str, bytes: &[u8]) -> Result<()> {
    if !to_files(args) {
        ctx.io.print_raw(bytes);
        return Ok(());
    }
    let path = Path::new(&args.output_directory).join(name);
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    std::fs::write(&path, bytes).map_err(|e| Error::msg(format!("{}: {e}", path.display())))
}

async fn logs(ctx: &Context, args: &DumpArgs, namespace: &str) -> Result<()> {
    let http = ctx.http().await?;
    let pods = http.get(&format!("/api/v1/namespaces/{}/pods", escape(namespace))).await?;
    for pod in list(&pods["items"]) {
        let name = text(&pod["metadata"]["name"]);
        let mut all = Vec::new();
        for container in rkube_cli::pods::containers(pod, true) {
            let head = format!(
                "==== START logs for container {container} of pod {namespace}/{name} ====\n"
            );
            let path = format!(
                "/api/v1/namespaces/{}/pods/{}/log?container={}",
                escape(namespace),
                escape(name),
                escape(&container)
            );
            let log = match http.bytes(http::Method::GET, &path, "*/*", JSON, Vec::new()).await {
                Ok(log) => log.to_vec(),
                Err(e) => format!("Create log error: {}\n", e.unprefixed()).into_bytes(),
            };
            let tail =
                format!("==== END logs for container {container} of pod {namespace}/{name} ====\n");
            all.extend([head.into_bytes(), log, tail.into_bytes()].concat());
        }
        write(ctx, args, &format!("{namespace}/{name}/logs.txt"), &all)?;
    }
    Ok(())
}
