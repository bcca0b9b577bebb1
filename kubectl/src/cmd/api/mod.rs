//! The commands `api-resources`, `api-versions`, `version` and `cluster-info`.

pub mod cluster_dump;

use rkube_api::object::{list, text};
use rkube_api::terminal::escape;
use rkube_cli::context::Context;
use rkube_cli::discovery::ApiResource;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_cli::printers::{json, yaml};
use serde_json::{Value, json};
use std::collections::HashSet;

/// Print the supported resources on the server.
#[derive(clap::Args, Debug)]
pub struct ApiResourcesArgs {
    /// Output format: name or wide
    #[arg(long, short = 'o', default_value = "", hide_default_value = true)]
    output: String,
    /// API group to list
    #[arg(long)]
    api_group: Option<String>,
    /// List only namespaced resources, or with =false only cluster-scoped ones
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    namespaced: Option<bool>,
    /// Ignored; accepted for compatibility with kubectl: discovery is not cached
    #[arg(long, hide = true)]
    cached: bool,
    /// Verbs that a listed resource must all support
    #[arg(long, value_delimiter = ',')]
    verbs: Vec<String>,
    /// Categories that a listed resource must all belong to
    #[arg(long, value_delimiter = ',')]
    categories: Vec<String>,
    /// Sort key: name or kind
    #[arg(long, default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Omit the column headers
    #[arg(long)]
    no_headers: bool,
}

/// Print the client and server version information.
#[derive(clap::Args, Debug)]
pub struct VersionArgs {
    /// Print only the client version
    #[arg(long)]
    client: bool,
    /// Output format: yaml or json
    #[arg(long, short = 'o', default_value = "", hide_default_value = true)]
    output: String,
}

pub async fn resources(ctx: &Context, args: &ApiResourcesArgs) -> Result<()> {
    // Keep only the preferred version of each resource, which comes first.
    let mut seen = HashSet::new();
    let mut resources: Vec<&ApiResource> = ctx
        .resources()
        .await?
        .iter()
        .filter(|r| {
            args.api_group.as_ref().is_none_or(|g| *g == r.group)
                && args.namespaced.is_none_or(|n| n == r.namespaced)
                && args.verbs.iter().all(|v| r.verbs.contains(v))
                && args.categories.iter().all(|c| r.categories.contains(c))
                && !r.verbs.is_empty()
                && seen.insert(r.qualified())
        })
        .collect();
    match args.sort_by.as_str() {
        "" => resources.sort_by(|a, b| (&a.group, &a.plural).cmp(&(&b.group, &b.plural))),
        "name" => resources.sort_by(|a, b| a.plural.cmp(&b.plural)),
        "kind" => resources.sort_by(|a, b| a.kind.cmp(&b.kind)),
        _ => return Err(Error::msg("--sort-by accepts only name or kind")),
    }
    let wide = match args.output.as_str() {
        "name" => {
            resources.iter().for_each(|r| ctx.io.line(r.qualified()));
            return Ok(());
        }
        "" => false,
        "wide" => true,
        other => return Err(Error::msg(format!("--output {other} is not available"))),
    };
    let mut table = String::new();
    if !args.no_headers {
        table.push_str("NAME\tSHORTNAMES\tAPIVERSION\tNAMESPACED\tKIND");
        table.push_str(if wide { "\tVERBS\tCATEGORIES\n" } else { "\n" });
    }
    for r in resources {
        let row = format!(
            "{}\t{}\t{}\t{}\t{}",
            r.plural,
            r.short_names.join(","),
            r.api_version(),
            r.namespaced,
            r.kind
        );
        table.push_str(&row);
        if wide {
            table.push_str(&format!("\t{}\t{}", r.verbs.join(","), r.categories.join(",")));
        }
        table.push('\n');
    }
    ctx.io.print(align(&table, TABLE));
    Ok(())
}

pub async fn versions(ctx: &Context) -> Result<()> {
    let mut versions: Vec<String> =
        ctx.resources().await?.iter().map(ApiResource::api_version).collect();
    versions.sort();
    versions.dedup();
    versions.iter().for_each(|v| ctx.io.line(v));
    Ok(())
}

pub async fn version(ctx: &Context, args: &VersionArgs) -> Result<()> {
    let client_version = format!("v{}", rkube_process::version::RELEASE);
    let server = if args.client {
        Ok(None)
    } else {
        match ctx.http().await {
            Ok(http) => http.get("/version").await.map(Some),
            Err(e) => Err(e),
        }
    };
    let mut shown =
        json!({"clientVersion": {"gitVersion": client_version, "platform": platform()}});
    if let Some(commit) = rkube_process::version::commit() {
        shown["clientVersion"]["gitCommit"] = commit.into();
    }
    if let Ok(Some(version)) = &server {
        shown["serverVersion"] = version.clone();
    }
    match args.output.as_str() {
        "" => {
            ctx.io.line(format!("Client Version: v{}", rkube_process::version::for_people()));
            if let Some(version) = shown["serverVersion"]["gitVersion"].as_str() {
                ctx.io.line(format!("Server Version: {version}"));
            }
        }
        "json" => ctx.io.print(json::pretty(&shown).replace("    ", "  ")),
        "yaml" => ctx.io.print_raw(yaml::to_string(&shown)),
        _ => return Err(Error::msg("--output must be 'yaml' or 'json'")),
    }
    server.map(|_| ())
}

fn platform() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}/{arch}", std::env::consts::OS)
}

pub async fn cluster_info(ctx: &Context) -> Result<()> {
    let http = ctx.http().await?;
    http.get("/version").await?;
    let (green, yellow, end) =
        if ctx.io.color { ("\x1b[0;32m", "\x1b[0;33m", "\x1b[0m") } else { ("", "", "") };
    let print = |name: &str, url: &str| {
        let name = escape(name);
        let url = escape(url);
        ctx.io.print_raw(format!("{green}{name}{end} is running at {yellow}{url}{end}\n"));
    };
    print("Kubernetes control plane", &http.server);
    let path = "/api/v1/namespaces/kube-system/services?labelSelector=kubernetes.io%2Fcluster-service%3Dtrue";
    let services = http.get(path).await.unwrap_or(Value::Null);
    for service in list(&services["items"]) {
        let metadata = &service["metadata"];
        let name = metadata["labels"]["kubernetes.io/name"].as_str().or(metadata["name"].as_str());
        let port = service["spec"]["ports"][0]["name"].as_str().map(|p| format!(":{p}"));
        let url = format!(
            "{}/api/v1/namespaces/kube-system/services/{}{}/proxy",
            http.server,
            text(&metadata["name"]),
            port.unwrap_or_default()
        );
        print(name.unwrap_or(""), &url);
    }
    ctx.io.line(
        "\nTo further debug and diagnose cluster problems, use 'rkubectl cluster-info dump'.",
    );
    Ok(())
}
