//! `compose top` and `images`.

use crate::args::{ImagesArgs, ProjectFlags};
use crate::file_sync::Route;
use crate::project::{Deployed, Running};
use crate::session::Session;
use crate::state::Container;
use futures::future::try_join_all;
use http::Method;
use rkube_api::object::text;
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_wire::diagnostics::ContainerProcess;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const PROCESS_COLUMNS: [&str; 5] = ["UID", "PID", "PPID", "TIME", "CMD"];
/// The digits of an image's ID in a table.
const ID_DIGITS: usize = 12;

pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = std::iter::once(header.map(String::from)).chain(rows);
    align(
        &rows.map(|row| row.map(|cell| printable(&cell)).join("\t") + "\n").collect::<String>(),
        TABLE,
    )
}

pub async fn processes(
    session: &Session<'_>,
    container: &Running,
) -> Result<Vec<ContainerProcess>> {
    let route = Route::processes(container, &[]).scoped(session.ctx, &session.namespace).await?;
    route.call(session.http, Method::GET, Vec::new()).await
}

/// The cells for [`PROCESS_COLUMNS`].
pub fn process_row(process: &ContainerProcess) -> [String; 5] {
    let ContainerProcess { uid, pid, parent, cpu_seconds: seconds, command } = process;
    let time = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    [uid.to_string(), pid.to_string(), parent.to_string(), time, command.clone()]
}

pub async fn top(ctx: &Context, flags: &ProjectFlags, names: &[String]) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, names).await?;
    let running = deployed.running(names, None)?;
    let lists =
        try_join_all(running.iter().map(|container| processes(&deployed.session, container)));
    let mut rows = Vec::new();
    for (container, processes) in running.iter().zip(lists.await?) {
        for [uid, pid, parent, time, command] in processes.iter().map(process_row) {
            rows.push([container.name.clone(), uid, pid, parent, time, command]);
        }
    }
    ctx.io.print(table(["NAME", "UID", "PID", "PPID", "TIME", "CMD"], rows.into_iter()));
    Ok(())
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
