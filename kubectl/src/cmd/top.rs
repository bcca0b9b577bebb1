//! `top`: the resource usage of nodes and pods, from metrics.k8s.io.

use jiff::{SignedDuration, Timestamp};
use rkube_api::duration;
use rkube_api::object::{list, text};
use rkube_api::quantity::Quantity;
use rkube_cli::client::{escape, query};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::tabwriter::{TABLE, align};
use serde_json::Value;
use std::collections::BTreeMap;

const METRICS_API_PATH: &str = "/apis/metrics.k8s.io/v1beta1";
/// Memory is shown in mebibytes.
const MEBI: i64 = 1 << 20;

/// Display resource (CPU/memory) usage.
#[derive(clap::Args, Debug)]
pub struct TopArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// Display resource (CPU/memory) usage of nodes
    #[command(alias = "nodes", alias = "no")]
    Node(NodeArgs),
    /// Display resource (CPU/memory) usage of pods
    #[command(alias = "pods", alias = "po")]
    Pod(PodArgs),
}

#[derive(clap::Args, Debug)]
struct Common {
    /// Label selector
    #[arg(long, short = 'l', default_value = "", hide_default_value = true)]
    selector: String,
    /// Sort key: cpu or memory
    #[arg(long, default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Omit the column headers
    #[arg(long)]
    no_headers: bool,
    /// Ignored; accepted for compatibility with kubectl: rkubectl always uses JSON
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    use_protocol_buffers: bool,
}

#[derive(clap::Args, Debug)]
struct NodeArgs {
    /// Name of the node; defaults to all
    name: Option<String>,
    #[command(flatten)]
    common: Common,
    /// Show percentages of the node's capacity instead of its allocatable resources
    #[arg(long)]
    show_capacity: bool,
}

#[derive(clap::Args, Debug)]
struct PodArgs {
    /// Name of the pod; defaults to all
    name: Option<String>,
    #[command(flatten)]
    common: Common,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Print one line per container
    #[arg(long)]
    containers: bool,
    /// Field selector
    #[arg(long, default_value = "", hide_default_value = true)]
    field_selector: String,
    /// Print the totals in a last line
    #[arg(long)]
    sum: bool,
}

/// CPU in millicores, and memory in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Usage {
    cpu: i64,
    memory: i64,
}

impl Usage {
    fn of(value: &Value) -> Self {
        let amount = |name: &str| Quantity::from_value(&value[name]).ok();
        Usage {
            cpu: amount("cpu").map_or(0, |q| q.as_milli()),
            memory: amount("memory").map_or(0, |q| q.value()),
        }
    }

    fn plus(self, other: Usage) -> Usage {
        Usage { cpu: self.cpu + other.cpu, memory: self.memory + other.memory }
    }

    fn cells(self) -> String {
        format!("{}m\t{}Mi", self.cpu, self.memory / MEBI)
    }
}

pub async fn run(ctx: &Context, args: &TopArgs) -> Result<()> {
    let common = match &args.sub {
        Sub::Node(args) => &args.common,
        Sub::Pod(args) => &args.common,
    };
    if !matches!(common.sort_by.as_str(), "" | "cpu" | "memory") {
        return Err(Error::msg("--sort-by accepts only cpu or memory"));
    }
    let groups = ctx.http().await?.get("/apis").await?;
    let served = list(&groups["groups"]).iter().find(|g| text(&g["name"]) == "metrics.k8s.io");
    if served.is_none_or(|g| list(&g["versions"]).iter().all(|v| text(&v["version"]) != "v1beta1"))
    {
        return Err(Error::msg("Metrics API not available"));
    }
    match &args.sub {
        Sub::Node(args) => nodes(ctx, args).await,
        Sub::Pod(args) => pods(ctx, args).await,
    }
}

async fn metrics(
    ctx: &Context,
    collection: &str,
    name: Option<&str>,
    selector: &str,
    fields: &str,
) -> Result<Vec<Value>> {
    let http = ctx.http().await?;
    if let Some(name) = name {
        if !selector.is_empty() {
            return Err(Error::msg("only one of NAME or --selector can be provided"));
        }
        return Ok(vec![
            http.get(&format!("{METRICS_API_PATH}/{collection}/{}", escape(name))).await?,
        ]);
    }
    let path = format!("{METRICS_API_PATH}/{collection}{}", selected(selector, fields));
    Ok(list(&http.get(&path).await?["items"]).to_vec())
}

/// The query string of a list request.
fn selected(selector: &str, fields: &str) -> String {
    let pairs = [("labelSelector", selector), ("fieldSelector", fields)];
    let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    query(&given.map(|(key, value)| (key, value.to_owned())).collect::<Vec<_>>())
}

async fn nodes(ctx: &Context, args: &NodeArgs) -> Result<()> {
    let mut found = metrics(ctx, "nodes", args.name.as_deref(), &args.common.selector, "").await?;
    if found.is_empty() {
        return Err(Error::msg("metrics not available yet"));
    }
    let nodes = ctx.http().await?.get("/api/v1/nodes").await?;
    let field = if args.show_capacity { "capacity" } else { "allocatable" };
    let totals: BTreeMap<&str, Usage> = list(&nodes["items"])
        .iter()
        .map(|n| (text(&n["metadata"]["name"]), Usage::of(&n["status"][field])))
        .collect();
    sort(&mut found, &args.common.sort_by, |m| Usage::of(&m["usage"]));
    let mut table = String::new();
    if !args.common.no_headers {
        table.push_str("NAME\tCPU(cores)\tCPU(%)\tMEMORY(bytes)\tMEMORY(%)\n");
    }
    for m in &found {
        let name = text(&m["metadata"]["name"]);
        let usage = Usage::of(&m["usage"]);
        let share = |used: i64, all: i64| {
            if all > 0 { format!("{}%", used * 100 / all) } else { "<unknown>".into() }
        };
        let total = totals.get(name).copied().unwrap_or_default();
        table.push_str(&format!(
            "{name}\t{}m\t{}\t{}Mi\t{}\n",
            usage.cpu,
            share(usage.cpu, total.cpu),
            usage.memory / MEBI,
            share(usage.memory, total.memory)
        ));
    }
    ctx.io.print(align(&table, TABLE));
    Ok(())
}

fn pod_usage(metrics: &Value) -> Usage {
    list(&metrics["containers"])
        .iter()
        .fold(Usage::default(), |sum, c| sum.plus(Usage::of(&c["usage"])))
}

fn sort(found: &mut [Value], by: &str, usage: impl Fn(&Value) -> Usage) {
    found.sort_by(|a, b| {
        let name = |m: &Value| {
            (text(&m["metadata"]["namespace"]).to_owned(), text(&m["metadata"]["name"]).to_owned())
        };
        let ua = usage(a);
        let ub = usage(b);
        match by {
            "cpu" => ub.cpu.cmp(&ua.cpu),
            "memory" => ub.memory.cmp(&ua.memory),
            _ => std::cmp::Ordering::Equal,
        }
        .then_with(|| name(a).cmp(&name(b)))
    });
}

async fn pods(ctx: &Context, args: &PodArgs) -> Result<()> {
    let namespace = ctx.namespace().await?;
    let collection = if args.all_namespaces {
        "pods".to_owned()
    } else {
        format!("namespaces/{}/pods", escape(&namespace))
    };
    let mut found = metrics(
        ctx,
        &collection,
        args.name.as_deref(),
        &args.common.selector,
        &args.field_selector,
    )
    .await?;
    if found.is_empty() {
        let selected = selected(&args.common.selector, &args.field_selector);
        let pods = ctx.http().await?.get(&format!("/api/v1/{collection}{selected}")).await?;
        let pods = list(&pods["items"]);
        if !pods.is_empty() {
            return Err(without_metrics(pods, ctx.now()));
        }
        ctx.io.note(if args.all_namespaces {
            "No resources found".to_owned()
        } else {
            format!("No resources found in {namespace} namespace.")
        });
        return Ok(());
    }
    sort(&mut found, &args.common.sort_by, pod_usage);
    ctx.io.print(pod_table(args, &found));
    Ok(())
}

/// The error when there are pods but no metrics. That is expected only while all pods are new.
fn without_metrics(pods: &[Value], now: Timestamp) -> Error {
    const FIRST_METRICS_DELAY: SignedDuration = SignedDuration::from_mins(2);
    let age = |pod: &Value| -> Option<SignedDuration> {
        let created: Timestamp = text(&pod["metadata"]["creationTimestamp"]).parse().ok()?;
        Some(now.duration_since(created))
    };
    let old = pods.iter().filter_map(|pod| Some((pod, age(pod)?)));
    match old.into_iter().find(|(_, age)| *age > FIRST_METRICS_DELAY) {
        Some((pod, age)) => {
            let namespace = text(&pod["metadata"]["namespace"]);
            let name = text(&pod["metadata"]["name"]);
            let age = duration::text(i64::try_from(age.as_nanos()).unwrap_or(i64::MAX));
            Error::msg(format!("Metrics not available for pod {namespace}/{name}, age: {age}"))
        }
        None => Error::msg("metrics not available yet"),
    }
}

fn pod_table(args: &PodArgs, found: &[Value]) -> String {
    let mut table = String::new();
    if !args.common.no_headers {
        table.push_str(if args.all_namespaces { "NAMESPACE\t" } else { "" });
        table.push_str(if args.containers { "POD\t" } else { "" });
        table.push_str("NAME\tCPU(cores)\tMEMORY(bytes)\n");
    }
    let mut sum = Usage::default();
    for m in found {
        let namespace = text(&m["metadata"]["namespace"]);
        let name = text(&m["metadata"]["name"]);
        let space = if args.all_namespaces { format!("{namespace}\t") } else { String::new() };
        sum = sum.plus(pod_usage(m));
        if !args.containers {
            table.push_str(&format!("{space}{name}\t{}\n", pod_usage(m).cells()));
            continue;
        }
        for c in list(&m["containers"]) {
            table.push_str(&format!(
                "{space}{name}\t{}\t{}\n",
                text(&c["name"]),
                Usage::of(&c["usage"]).cells()
            ));
        }
    }
    if args.sum {
        let blank = "\t".repeat(usize::from(args.all_namespaces) + usize::from(args.containers));
        table.push_str(&format!("{blank}\t________\t________\n{blank}\t{}\n", sum.cells()));
    }
    align(&table, TABLE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_metrics_error_depends_on_pod_age() {
        let pod = json!({"metadata": {
            "namespace": "x", "name": "a", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        let error_at = |now: &str| {
            without_metrics(std::slice::from_ref(&pod), now.parse().unwrap()).to_string()
        };
        assert_eq!(error_at("2026-01-01T00:02:00Z"), "error: metrics not available yet");
        let late = "error: Metrics not available for pod x/a, age: 2m1.5s";
        assert_eq!(error_at("2026-01-01T00:02:01.5Z"), late);
    }

    #[test]
    fn pod_usage_sums_its_containers() {
        let m = json!({"containers": [
            {"usage": {"cpu": "1500000n", "memory": "2048Ki"}}, {"usage": {"cpu": "10m", "memory": "1Mi"}}]});
        assert_eq!(pod_usage(&m), Usage { cpu: 12, memory: 3 * MEBI });
        assert_eq!(pod_usage(&m).cells(), "12m\t3Mi");
    }
}
