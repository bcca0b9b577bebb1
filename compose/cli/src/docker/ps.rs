//! `docker ps`.

use super::args::PsArgs;
use super::containers::{Containers, Known};
use super::filters::{Filter, joined};
use super::guests::Guests;
use super::host::{Host, PROJECT};
use super::output::docker_time;
use crate::commands::ps::{age, quoted_command, status};
use crate::ports::Forwarded;
use crate::state::{Container, Snapshot};
use crate::table::{Columns, DOCKER_LAYOUT};
use jiff::Timestamp;
use rkube_api::extensions::images::qualified;
use rkube_api::terminal::printable;

use rkube_cli::error::Result;
use serde::Serialize;
use serde_json::json;

const COLUMNS: Columns = Columns {
    default_format: "table {{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}",
    titles: &[("ID", "CONTAINER ID"), ("RunningFor", "CREATED"), ("CreatedAt", "CREATED AT")],
    layout: DOCKER_LAYOUT,
};
const FILTERS: [&str; 9] =
    ["id", "name", "label", "status", "exited", "health", "ancestor", "network", "volume"];

/// A container, with the fields of Docker's JSON format, and its node.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    names: String,
    image: String,
    command: String,
    created_at: String,
    running_for: String,
    state: &'static str,
    status: String,
    ports: String,
    labels: String,
    networks: String,
    node: String,
}

pub async fn ps(host: &Host, args: &PsArgs) -> Result<()> {
    args.list.check_filters(&FILTERS)?;
    let hosts = Guests::read(host).await?.hosts();
    let forwarded = Forwarded::read(&host.session().await?).await?;
    let now = host.ctx.now();
    let limit = if args.latest { Some(1) } else { args.last };
    let filters_by_state =
        args.list.filter.iter().any(|filter| matches!(&*filter.key, "status" | "exited"));
    let includes_idle = args.all || limit.is_some() || filters_by_state;
    let mut rows = Vec::new();
    for host in &hosts {
        let containers = Containers::current(host).await?;
        containers.deployed.tracker.read(|snapshot| {
            for known in &containers.known {
                let Some(container) = known.find_in(snapshot) else { continue };
                let is_selected =
                    args.list.selects(|filter| matches(filter, known, &container, now));
                if is_selected && (includes_idle || !container.is_idle()) {
                    rows.push((
                        known.definition.created,
                        row(args, known, snapshot, &container, &forwarded, now),
                    ));
                }
            }
        })?;
    }
    rows.sort_by_key(|(created, _)| std::cmp::Reverse(*created));
    let rows =
        Vec::from_iter(rows.into_iter().take(limit.unwrap_or(usize::MAX)).map(|(_, row)| row));
    args.list.print(&host.ctx, &COLUMNS, &rows, |row| &row.id)?;
    let is_for_a_person =
        !args.list.quiet && args.list.format == "table" && args.list.filter.is_empty();
    if rows.is_empty() && is_for_a_person {
        host.ctx.io.note("This lists the containers of `docker run`. `rkubectl compose ls` lists the Compose projects.");
    }
    Ok(())
}

fn row(
    args: &PsArgs,
    known: &Known,
    snapshot: &Snapshot<'_>,
    container: &Container<'_>,
    forwarded: &Forwarded,
    now: Timestamp,
) -> Row {
    let created = known.definition.created;
    Row {
        id: args.list.id(&known.definition.id),
        names: printable(&container.name(PROJECT)),
        image: printable(container.image()),
        command: quoted_command(container, args.list.no_trunc),
        created_at: docker_time(created),
        running_for: format!("{} ago", age(&json!(created), now)),
        state: container.state().as_str(),
        status: status(container, now),
        ports: forwarded.describe(snapshot, container),
        labels: printable(&joined(&known.labels())),
        networks: known.networks().join(","),
        node: container.node().into(),
    }
}

fn matches(filter: &Filter, known: &Known, container: &Container<'_>, now: Timestamp) -> bool {
    let value = filter.value.as_str();
    match filter.key.as_str() {
        "id" => known.definition.id.starts_with(value),
        // Docker matches the name with and without its slash.
        "name" => {
            filter.matches_name(known.name()) || filter.matches_name(&format!("/{}", known.name()))
        }
        "label" => filter.matches_labels(&known.labels()),
        "status" => container.state().as_str() == value,
        "exited" => {
            container.is_idle()
                && container.exit_code().is_some_and(|code| code.to_string() == value)
        }
        "health" => container.health(now).unwrap_or("none") == value,
        "ancestor" => qualified(container.image()) == qualified(value),
        "network" => known.networks().contains(&value),
        "volume" => known.definition.compose.volumes.contains_key(value),
        _ => false,
    }
}
