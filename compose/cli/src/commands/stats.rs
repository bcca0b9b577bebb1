//! `compose stats`, and the table of `docker stats`.

use crate::args::{ProjectFlags, StatsArgs, StatsFlags};
use crate::docker::Known;
use crate::names::short_id;
use crate::project::{Deployed, Running};
use crate::state::State;
use crate::table::Columns;
use futures::future::try_join_all;
use rkube_api::object::{list, name, namespace};
use rkube_api::quantity::Quantity;
use rkube_api::terminal::printable;
use rkube_cli::build::size;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::printers::tabwriter::TABLE;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const COLUMNS: Columns = Columns {
    default_format: "table {{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}",
    titles: &[
        ("ID", "CONTAINER ID"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
    ],
    layout: TABLE,
};

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    container: String,
    name: String,
    #[serde(rename = "CPUPerc")]
    cpu_share: String,
    mem_usage: String,
    #[serde(rename = "MemPerc")]
    memory_share: String,
}

pub async fn stats(ctx: &Context, flags: &ProjectFlags, args: &StatsArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    deployed.running(names, None)?;
    let select = async || {
        deployed.tracker.read(|snapshot| {
            let mut containers = snapshot.all_containers();
            containers
                .retain(|container| names.is_empty() || names.contains(&container.service.name));
            containers.retain(|container| container.state() == State::Running);
            containers.iter().map(|c| Ok((Known::new(c)?.id, Running::new(c)))).collect()
        })?
    };
    show(ctx, &args.flags, select).await
}

/// Prints the usage of the containers that `select` returns with their IDs.
pub async fn show(
    ctx: &Context,
    flags: &StatsFlags,
    select: impl AsyncFn() -> Result<Vec<(String, Running)>>,
) -> Result<()> {
    let http = ctx.http().await?;
    loop {
        let containers = select().await?;
        let namespaces = BTreeSet::from_iter(containers.iter().map(|(_, c)| namespace(&c.pod)));
        let requests = namespaces.iter().map(async |namespace| {
            http.get(&format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods")).await
        });
        let lists = try_join_all(requests).await?;
        let pods = lists.iter().flat_map(|metrics| list(&metrics["items"]));
        let metrics = BTreeMap::from_iter(pods.map(|pod| ((namespace(pod), name(pod)), pod)));
        let rows = Vec::from_iter(containers.iter().map(|(id, container)| {
            let of_pod = metrics.get(&(namespace(&container.pod), name(&container.pod)));
            row(
                if flags.no_trunc { id } else { short_id(id) },
                container,
                of_pod.unwrap_or(&&Value::Null),
            )
        }));
        if !flags.no_stream && std::io::stdout().is_terminal() {
            ctx.io.print_raw(CLEAR_SCREEN);
        }
        ctx.io.print(COLUMNS.render(&rows, &flags.format)?);
        if flags.no_stream {
            return Ok(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A container that has just started has no figures yet.
fn row(id: &str, container: &Running, metrics: &Value) -> Row {
    let quantity = |entries: &Value, pointer| {
        let found =
            list(entries).iter().find(|entry| entry["name"] == container.service.container)?;
        Quantity::from_value(found.pointer(pointer)?).ok()
    };
    let used = &metrics["containers"];
    let cpu = quantity(used, "/usage/cpu").map(|cores| cores.as_milli() as f64 / 10.0);
    let [memory, limit] = [
        quantity(used, "/usage/memory"),
        quantity(&container.pod["spec"]["containers"], "/resources/limits/memory"),
    ]
    .map(|amount| amount.map(|amount| amount.value().unsigned_abs()));
    let share = memory.zip(limit).map(|(memory, limit)| memory as f64 * 100.0 / limit as f64);
    let [cpu_share, memory_share] =
        [cpu, share].map(|part| part.map_or("-".into(), |part| format!("{part:.1}%")));
    let [memory, limit] = [memory, limit].map(|bytes| bytes.map_or("-".into(), size));
    Row {
        id: id.into(),
        container: id.into(),
        name: printable(&container.name),
        cpu_share,
        mem_usage: format!("{memory} / {limit}"),
        memory_share,
    }
}
