//! `compose top`, `stats` and `images`.

use crate::args::{ImagesArgs, ProjectFlags, StatsArgs};
use crate::file_sync::Route;
use crate::project::{Deployed, Running};
use crate::state::Container;
use futures::future::try_join_all;
use http::Method;
use rkube_api::object::{list, name, text};
use rkube_api::quantity::Quantity;
use rkube_api::terminal::printable;
use rkube_cli::build::size;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_wire::diagnostics::ContainerProcess;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::Duration;

const STATS_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
/// The digits of an image's ID in a table.
const ID_DIGITS: usize = 12;

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = std::iter::once(header.map(String::from)).chain(rows);
    align(
        &rows.map(|row| row.map(|cell| printable(&cell)).join("\t") + "\n").collect::<String>(),
        TABLE,
    )
}

pub async fn top(ctx: &Context, flags: &ProjectFlags, names: &[String]) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, names).await?;
    let running = deployed.running(names, None)?;
    let lists = try_join_all(running.iter().map(async |container| {
        let route =
            Route::processes(container, &[]).scoped(ctx, &deployed.session.namespace).await?;
        route.call::<Vec<ContainerProcess>>(deployed.session.http, Method::GET, Vec::new()).await
    }));
    let mut rows = Vec::new();
    for (container, processes) in running.iter().zip(lists.await?) {
        for ContainerProcess { uid, pid, parent, cpu_seconds: seconds, command } in processes {
            let time =
                format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
            let name = container.name.clone();
            rows.push([name, uid.to_string(), pid.to_string(), parent.to_string(), time, command]);
        }
    }
    ctx.io.print(table(["NAME", "UID", "PID", "PPID", "TIME", "CMD"], rows.into_iter()));
    Ok(())
}

pub async fn stats(ctx: &Context, flags: &ProjectFlags, args: &StatsArgs) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, &args.services.names).await?;
    let path =
        format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", deployed.session.namespace);
    loop {
        let metrics = deployed.session.http.get(&path).await?;
        let running = deployed.running(&args.services.names, None)?;
        let rows = running.iter().map(|container| usage(container, &metrics));
        if !args.no_stream && std::io::stdout().is_terminal() {
            ctx.io.print_raw(CLEAR_SCREEN);
        }
        ctx.io.print(table(["NAME", "CPU %", "MEM USAGE / LIMIT", "MEM %"], rows));
        if args.no_stream {
            return Ok(());
        }
        tokio::time::sleep(STATS_INTERVAL).await;
    }
}

/// A row of `stats`. A container that has just started has no figures yet.
fn usage(container: &Running, metrics: &Value) -> [String; 4] {
    let quantity = |entries: &Value, pointer| {
        let found =
            list(entries).iter().find(|entry| entry["name"] == container.service.container)?;
        Quantity::from_value(found.pointer(pointer)?).ok()
    };
    let pod = list(&metrics["items"]).iter().find(|pod| name(pod) == name(&container.pod));
    let used = &pod.unwrap_or(&Value::Null)["containers"];
    let cpu = quantity(used, "/usage/cpu").map(|cores| cores.as_milli() as f64 / 10.0);
    let [memory, limit] = [
        quantity(used, "/usage/memory"),
        quantity(&container.pod["spec"]["containers"], "/resources/limits/memory"),
    ]
    .map(|amount| amount.map(|amount| amount.value().unsigned_abs()));
    let share = memory.zip(limit).map(|(memory, limit)| memory as f64 * 100.0 / limit as f64);
    let [cpu, share] =
        [cpu, share].map(|part| part.map_or("-".into(), |part| format!("{part:.1}%")));
    let [memory, limit] = [memory, limit].map(|bytes| bytes.map_or("-".into(), size));
    [container.name.clone(), cpu, format!("{memory} / {limit}"), share]
}

pub async fn images(ctx: &Context, flags: &ProjectFlags, args: &ImagesArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    let row = |container: &Container<'_>| {
        let image = container.image().split('@').next().unwrap_or_default();
        let repository = rkube_api::extensions::images::repository(image);
        let tag = image[repository.len()..].strip_prefix(':').unwrap_or("latest");
        let id = text(&container.status()["imageID"]).rsplit('@').next().unwrap_or_default();
        [&container.name(&deployed.session.project), repository, tag, id].map(String::from)
    };
    let rows = deployed.tracker.read(|snapshot| {
        let containers = snapshot.all_containers();
        Vec::from_iter(
            containers
                .iter()
                .filter(|c| names.is_empty() || names.contains(&c.service.name))
                .map(row),
        )
    })?;
    let digits = |id: &str| id.trim_start_matches("sha256:").to_owned();
    if args.quiet {
        let ids =
            BTreeSet::from_iter(rows.iter().map(|[.., id]| digits(id)).filter(|id| !id.is_empty()));
        ids.iter().for_each(|id| ctx.io.line(printable(id)));
    } else if args.format == "json" {
        let entry = |[name, repository, tag, id]: [String; 4]| json!({"ContainerName": name, "Repository": repository, "Tag": tag, "ID": id});
        ctx.io.line(Value::from_iter(rows.into_iter().map(entry)).to_string());
    } else {
        let rows = rows.into_iter().map(|[name, repository, tag, id]| {
            [name, repository, tag, digits(&id).chars().take(ID_DIGITS).collect()]
        });
        ctx.io.print(table(["CONTAINER", "REPOSITORY", "TAG", "IMAGE ID"], rows));
    }
    Ok(())
}
