//! `docker ps`.

use super::args::PsArgs;
use super::filters::Filter;
use super::host::Host;
use super::known::Known;
use super::output::docker_time;
use super::survey::Survey;
use super::volumes;
use crate::commands::ps::{age, quoted_command, status};
use crate::ports::Forwarded;
use crate::state::{Container, Snapshot, pod_of};
use crate::table::{Columns, DOCKER_LAYOUT, joined};
use crate::volume_names::holds;
use jiff::Timestamp;
use rkube_api::extensions::images::qualified;
use rkube_api::object::claims_of;
use rkube_api::object::{name, namespace};
use rkube_api::terminal::printable;
use rkube_cli::error::Result;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const COLUMNS: Columns = Columns {
    default_format: "table {{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}",
    titles: &[("ID", "CONTAINER ID"), ("RunningFor", "CREATED"), ("CreatedAt", "CREATED AT")],
    layout: DOCKER_LAYOUT,
};
const FILTERS: [&str; 10] = [
    "id", "name", "label", "status", "exited", "health", "ancestor", "network", "volume", "publish",
];

/// A container, with the fields of Docker's JSON format, its namespace and its node.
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
    label: BTreeMap<String, String>,
    networks: String,
    namespace: String,
    node: String,
}

pub async fn ps(host: &Host, args: &PsArgs) -> Result<()> {
    args.list.check_filters(&FILTERS)?;
    if args.size {
        host.ctx.io.warn("--size: ignored: `rkubectl docker system df --verbose` has the sizes");
    }
    let session = host.session().await?;
    let by_volume = args.list.filter.iter().filter(|filter| filter.key == "volume");
    let volumes = Vec::from_iter(by_volume.map(|filter| filter.value.as_str()));
    let (survey, forwarded, claims) =
        tokio::try_join!(Survey::read(host, &[]), Forwarded::read(&session), async {
            if volumes.is_empty() {
                Ok(Vec::new())
            } else {
                volumes::visible_claims(host, &volumes).await
            }
        },)?;
    let now = host.ctx.now();
    let limit = if args.latest { Some(1) } else { args.last };
    let filters_by_state =
        args.list.filter.iter().any(|filter| matches!(&*filter.key, "status" | "exited"));
    let includes_idle = args.all || limit.is_some() || filters_by_state;
    let mut rows = survey.map(|known, snapshot, container| {
        let is_selected =
            args.list.selects(|filter| matches(filter, &known, container, &claims, now));
        let is_listed = is_selected && (includes_idle || !container.is_idle());
        is_listed.then(|| row(args, &known, snapshot, container, &forwarded, now))
    })?;
    rows.truncate(limit.unwrap_or(usize::MAX));
    args.list.print(&host.ctx, &COLUMNS, &rows, |row| &row.id)
}

fn row(
    args: &PsArgs,
    known: &Known,
    snapshot: &Snapshot<'_>,
    container: &Container<'_>,
    forwarded: &Forwarded,
    now: Timestamp,
) -> Row {
    let created = known.created;
    Row {
        id: args.list.id(&known.id),
        names: printable(&known.name),
        image: printable(container.image()),
        command: quoted_command(container, args.list.no_trunc),
        created_at: docker_time(created),
        running_for: format!("{} ago", age(&json!(created), now)),
        state: container.state().as_str(),
        status: status(container, now),
        ports: forwarded.describe(snapshot, container),
        labels: printable(&joined(&known.labels())),
        label: known.labels(),
        networks: printable(&known.networks().join(",")),
        namespace: known.namespace().into(),
        node: container.node().into(),
    }
}

fn matches(
    filter: &Filter,
    known: &Known,
    container: &Container<'_>,
    claims: &[Value],
    now: Timestamp,
) -> bool {
    let value = filter.value.as_str();
    match filter.key.as_str() {
        "id" => known.id.starts_with(value),
        // Docker matches the name with and without its slash.
        "name" => {
            filter.matches_name(&known.name) || filter.matches_name(&format!("/{}", known.name))
        }
        "label" => filter.matches_labels(&known.labels()),
        "status" => container.state().as_str() == value,
        "exited" => {
            container.is_idle()
                && container.exit_code().is_some_and(|code| code.to_string() == value)
        }
        "health" => container.health(now).unwrap_or("none") == value,
        "ancestor" => qualified(container.image()) == qualified(value),
        "network" => known.networks().contains(&filter.value),
        "volume" => {
            let mounted = claims_of(pod_of(known.workload.value()));
            let mut holders = claims.iter().filter(|claim| holds(claim, value));
            holders.any(|claim| {
                namespace(claim) == known.namespace()
                    && mounted.iter().any(|used| used == name(claim))
            })
        }
        "publish" => known.service.ports.iter().any(|port| {
            let with_protocol = format!("{}/{}", port.published, port.protocol);
            value == with_protocol || format!("{value}/tcp") == with_protocol
        }),
        _ => false,
    }
}
