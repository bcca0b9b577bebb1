//! `compose ps` and `ls`.

use crate::args::{LsArgs, ProjectFlags, PsArgs};
use crate::docker::Known;
use crate::names::short_id;
use crate::ports::Forwarded;
use crate::project::Deployed;
use crate::schedule;
use crate::session::label;
use crate::state::{Container, Snapshot, State};
use crate::table::{Columns, joined};
use jiff::Timestamp;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{find_annotation, list, name, text};
use rkube_api::terminal::printable;
use rkube_cli::client::escape;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_compose_planner::{PublishedPort, labels};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

const COLUMNS: Columns = Columns {
    titles: &[("RunningFor", "CREATED")],
    layout: TABLE,
    default_format: "table {{.Name}}\t{{.Image}}\t{{.Command}}\t{{.Service}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}",
};
const MAX_COMMAND_CHARS: usize = 20;

/// A container, with the fields of Docker Compose's JSON format, its node and its pod.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    names: String,
    image: String,
    command: String,
    project: String,
    service: String,
    created_at: String,
    running_for: String,
    state: &'static str,
    status: String,
    health: &'static str,
    exit_code: i64,
    ports: String,
    publishers: Vec<Value>,
    labels: String,
    label: BTreeMap<String, String>,
    node: String,
    pod: String,
}

pub async fn ps(ctx: &Context, flags: &ProjectFlags, args: &PsArgs) -> Result<()> {
    let names = &args.selected.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    let forwarded = Forwarded::read(&deployed.session).await?;
    let states = Vec::from_iter(args.status.iter().chain(&args.filter));
    let mut rows = deployed.tracker.read(|snapshot| {
        let mut containers =
            if args.all { snapshot.containers_and_one_offs() } else { snapshot.all_containers() };
        containers.retain(|container| names.is_empty() || names.contains(&container.service.name));
        if !states.is_empty() {
            containers.retain(|container| {
                states.iter().any(|state| *state == container.state().as_str())
            });
        } else if !args.all {
            containers.retain(|container| !container.is_idle());
        }
        let project = &deployed.session.project;
        let is_complete = args.no_trunc || args.quiet;
        let rows = containers
            .iter()
            .map(|c| row(snapshot, c, project, &forwarded, is_complete, ctx.now()));
        rows.collect::<Result<Vec<_>>>()
    })??;
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    if args.quiet {
        rows.iter().for_each(|row| ctx.io.line(&row.id));
        return Ok(());
    }
    if args.services {
        let services = BTreeSet::from_iter(rows.iter().map(|row| &row.service));
        services.into_iter().for_each(|service| ctx.io.line(printable(service)));
        return Ok(());
    }
    ctx.io.print(COLUMNS.render(&rows, &args.format)?);
    Ok(())
}

fn row(
    snapshot: &Snapshot<'_>,
    container: &Container<'_>,
    project: &str,
    forwarded: &Forwarded,
    is_complete: bool,
    now: Timestamp,
) -> Result<Row> {
    let known = Known::new(container)?;
    let labels = known.labels();
    let pod = container.pod.unwrap_or(&Value::Null);
    let state = container.state();
    let ports = forwarded.of_container(snapshot, container);
    let exit_code = if state == State::Running { 0 } else { container.exit_code().unwrap_or(0) };
    let created =
        &container.pod.unwrap_or(container.workload.value())["metadata"]["creationTimestamp"];
    Ok(Row {
        id: if is_complete { &known.id } else { short_id(&known.id) }.into(),
        names: printable(&container.name(project)),
        name: printable(&container.name(project)),
        image: printable(container.image()),
        command: quoted_command(container, is_complete),
        project: project.into(),
        service: printable(&container.service.name),
        created_at: text(created).into(),
        running_for: format!("{} ago", age(created, now)),
        state: state.as_str(),
        status: status(container, now),
        health: container.health(now).unwrap_or_default(),
        exit_code,
        ports: forwarded.describe(snapshot, container),
        publishers: publishers(container, &ports),
        labels: printable(&joined(&labels)),
        label: labels,
        node: container.node().into(),
        pod: name(pod).into(),
    })
}

/// The field `Publishers`: the ports that are only exposed, and the `published` ones.
fn publishers(container: &Container<'_>, published: &[(SocketAddr, &PublishedPort)]) -> Vec<Value> {
    let entry = |url: String, at: u16, target: &Value, protocol: &str| json!({"URL": url, "PublishedPort": at, "TargetPort": target, "Protocol": protocol.to_lowercase()});
    let is_published = |declared: &&Value| {
        published.iter().any(|(_, port)| declared["containerPort"] == port.target)
    };
    let declared = if container.is_idle() { &[] } else { list(&container.spec()["ports"]) };
    let exposed = declared.iter().filter(|declared| !is_published(declared));
    let exposed = exposed
        .map(|port| entry(String::new(), 0, &port["containerPort"], text(&port["protocol"])));
    let published = published.iter().map(|(at, port)| {
        entry(at.ip().to_string(), at.port(), &json!(port.target), port.protocol.as_str())
    });
    exposed.chain(published).collect()
}

/// The column COMMAND.
pub fn quoted_command(container: &Container<'_>, is_complete: bool) -> String {
    let mut command = container.service.command.join(" ");
    if !is_complete && command.chars().count() > MAX_COMMAND_CHARS {
        command = command.chars().take(MAX_COMMAND_CHARS - 1).chain(['…']).collect();
    }
    format!("{command:?}")
}

/// The column STATUS, such as `Up 3 minutes (healthy)`.
pub fn status(container: &Container<'_>, now: Timestamp) -> String {
    let status = container.status();
    let since_exit = age(&container.exit()["finishedAt"], now);
    match container.state() {
        State::Running => {
            let uptime = age(&status["state"]["running"]["startedAt"], now);
            match container.health(now) {
                None if container.awaits_port() => format!("Up {uptime} (not ready)"),
                None => format!("Up {uptime}"),
                Some("starting") => format!("Up {uptime} (health: starting)"),
                Some(health) => format!("Up {uptime} ({health})"),
            }
        }
        State::Restarting(code) => format!("Restarting ({code}) {since_exit} ago"),
        State::Exited(Some(code)) => format!("Exited ({code}) {since_exit} ago"),
        State::Exited(None) => "Exited".into(),
        State::Scheduled => {
            let next = schedule::describe(container.workload.value(), now);
            match container.exit_code() {
                Some(code) => format!("{next}; exited ({code}) {since_exit} ago"),
                None => next,
            }
        }
        State::Unknown => format!("Unknown (node {} is unreachable)", printable(container.node())),
        State::Created => {
            let conditions =
                container.pod.map(|pod| list(&pod["status"]["conditions"])).unwrap_or_default();
            let unschedulable =
                conditions.iter().find(|condition| condition["reason"] == "Unschedulable");
            match text(&unschedulable.unwrap_or(&status["state"]["waiting"])["reason"]) {
                "" | "Stopped" => "Created".into(),
                reason => format!("Created ({})", printable(reason)),
            }
        }
    }
}

/// The time since a timestamp, in Docker's words.
pub fn age(timestamp: &Value, now: Timestamp) -> String {
    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    let seconds =
        text(timestamp).parse().map_or(0, |time: Timestamp| now.duration_since(time).as_secs());
    match seconds {
        ..1 => "Less than a second".into(),
        1 => "1 second".into(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".into(),
        120..HOUR => format!("{} minutes", seconds / 60),
        _ if seconds < 2 * HOUR => "About an hour".into(),
        _ if seconds < 2 * DAY => format!("{} hours", seconds / HOUR),
        _ if seconds < 14 * DAY => format!("{} days", seconds / DAY),
        _ if seconds < 60 * DAY => format!("{} weeks", seconds / (7 * DAY)),
        _ if seconds < 730 * DAY => format!("{} months", seconds / (30 * DAY)),
        _ => format!("{} years", seconds / (365 * DAY)),
    }
}

/// Lists the projects of all namespaces, or of the one that `--namespace` selects.
pub async fn ls(ctx: &Context, args: &LsArgs) -> Result<()> {
    let http = ctx.http().await?;
    let fetch = async |kind: Kind, namespace: &str| {
        let path =
            format!("{}?labelSelector={}", kind.collection(namespace), escape(labels::PROJECT));
        match http.get(&path).await {
            Err(error)
                if matches!(kind, kinds::NAMESPACE | kinds::DAEMON_SET | kinds::CRON_JOB)
                    && error.is_forbidden() =>
            {
                Ok(Vec::new())
            }
            list => list.map(|list| kind.items(list)),
        }
    };
    let kinds = [
        kinds::NAMESPACE,
        kinds::DEPLOYMENT,
        kinds::DAEMON_SET,
        kinds::JOB,
        kinds::CRON_JOB,
        kinds::POD,
    ];
    let fetch_all = async |namespace: &str| {
        futures::future::try_join_all(kinds.map(|kind| fetch(kind, namespace))).await
    };
    let objects = match fetch_all(ctx.flags.namespace.as_deref().unwrap_or_default()).await {
        Err(error) if error.is_forbidden() && ctx.flags.namespace.is_none() => {
            let namespace = ctx.namespace().await?;
            let objects = fetch_all(&namespace).await?;
            ctx.io.note(format!(
                "Only the namespace {namespace} is listed, because you may not list all."
            ));
            objects
        }
        objects => objects?,
    };
    let objects = objects.concat();
    let (namespaces, objects): (Vec<_>, Vec<_>) =
        objects.iter().partition(|object| object["kind"] == "Namespace");
    let mut projects = BTreeMap::<_, Vec<&Value>>::new();
    for object in objects {
        let project = label(object, labels::PROJECT).unwrap_or_default();
        // The label is a hash if the name is not a DNS label.
        let namespace =
            namespaces.iter().find(|namespace| label(namespace, labels::PROJECT) == Some(project));
        let project = namespace
            .and_then(|namespace| find_annotation(namespace, labels::NAME))
            .unwrap_or(project);
        projects
            .entry((printable(project), text(&object["metadata"]["namespace"])))
            .or_default()
            .push(object);
    }
    let mut rows = Vec::new();
    for ((project, namespace), objects) in projects {
        let mut counts = BTreeMap::<&str, usize>::new();
        let snapshot = Snapshot::new(objects).map_err(Error::msg)?;
        let recorded =
            snapshot.workloads.iter().find_map(|workload| workload.record.project.as_deref());
        let project = recorded.map_or(project, printable);
        for container in snapshot.all_containers() {
            *counts.entry(container.state().as_str()).or_default() += 1;
        }
        counts.retain(|state, _| args.all || *state != "exited");
        if !counts.is_empty() {
            let status =
                Vec::from_iter(counts.iter().map(|(state, count)| format!("{state}({count})")));
            rows.push((project, status.join(", "), namespace));
        }
    }
    if args.quiet {
        rows.iter().for_each(|(project, ..)| ctx.io.line(project));
    } else if args.format == "json" {
        let rows = rows.iter().map(|(name, status, namespace)| json!({"Name": name, "Status": status, "Namespace": namespace}));
        ctx.io.line(Value::from_iter(rows).to_string());
    } else {
        let lines: String = rows
            .iter()
            .map(|(name, status, namespace)| format!("{name}\t{status}\t{namespace}\n"))
            .collect();
        ctx.io.print(align(&format!("NAME\tSTATUS\tNAMESPACE\n{lines}"), TABLE));
    }
    Ok(())
}
