//! `logs --replaced`: the logs of a workload's present and deleted pods, merged by time.

use super::LogsArgs;
use futures::future::try_join_all;
use jiff::Timestamp;
use rkube_api::object::name;
use rkube_api::selector::LabelSelector;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::logs::replaced::{Log, Reader, may_own};
use rkube_cli::logs::{Line, LongLines, Novelty, Position, Request};
use rkube_cli::{pods, resource};
use serde_json::Value;

/// The kinds whose pods are named after them.
const WORKLOADS: [&str; 6] =
    ["daemonsets", "deployments", "jobs", "replicasets", "replicationcontrollers", "statefulsets"];
const WHOLE_LINES: LongLines = LongLines::Split(usize::MAX);

/// The pods whose logs are printed.
struct Selection {
    selector: String,
    /// The name with which theirs begin; empty if they may have any.
    workload: String,
}

pub async fn run(ctx: &Context, args: &LogsArgs) -> Result<()> {
    let selection = selection(ctx, args).await?;
    let namespace = ctx.namespace().await?;
    let reader = Reader {
        http: ctx.http().await?,
        io: &ctx.io,
        namespace: &namespace,
        since: since(args, ctx.now())?,
        tail: args.tail_lines(),
        long_lines: WHOLE_LINES,
    };
    let logs = find_logs(ctx, args, &reader, &selection).await?;
    args.check_concurrency(logs.iter().filter(|log| !log.is_deleted).count())?;
    let merged = reader.merge(&logs).await;
    for (index, line) in &merged.lines {
        print(ctx, args, &logs[*index], line);
    }
    if args.ignore_errors {
        merged.errors.iter().for_each(|error| ctx.io.note(error.to_string()));
    } else {
        Error::collect(merged.errors)?;
    }
    if args.follow {
        let present = logs.iter().zip(merged.positions).filter(|(log, _)| !log.is_deleted);
        try_join_all(present.map(|(log, end)| follow(ctx, args, &reader, log, end))).await?;
    }
    Ok(())
}

async fn selection(ctx: &Context, args: &LogsArgs) -> Result<Selection> {
    let usage = || Error::msg("--replaced requires either a workload, such as deploy/web, or -l");
    let (kind, name) = match (&args.selector, args.args.first()) {
        (Some(selector), None) => {
            return Ok(Selection { selector: selector.clone(), workload: String::new() });
        }
        (None, Some(typed)) => typed.split_once('/').ok_or_else(usage)?,
        _ => return Err(usage()),
    };
    let mut owner = resource::bare(ctx, ctx.resource(kind).await?, name).await?;
    if owner.resource.plural == "pods" {
        return Err(usage());
    }
    owner.object = ctx.http().await?.get(&owner.path()).await?;
    let workload = if WORKLOADS.contains(&owner.resource.plural.as_str()) { name } else { "" };
    Ok(Selection { selector: pods::selector_of(&owner)?, workload: workload.to_owned() })
}

pub(super) fn since(args: &LogsArgs, now: Timestamp) -> Result<Option<Timestamp>> {
    match (args.since.filter(|age| !age.is_zero()), &args.since_time) {
        (Some(_), Some(_)) => Err(Error::msg("--since and --since-time exclude each other")),
        (Some(age), None) => Ok(Some(now.checked_sub(age).unwrap_or(Timestamp::UNIX_EPOCH))),
        (None, Some(time)) => time.parse().map(Some).map_err(|_| {
            Error::msg(format!(
                "invalid --since-time {time:?}: expected a time such as 2026-01-02T13:23:37Z"
            ))
        }),
        (None, None) => Ok(None),
    }
}

async fn find_logs(
    ctx: &Context,
    args: &LogsArgs,
    reader: &Reader<'_>,
    Selection { selector, workload }: &Selection,
) -> Result<Vec<Log>> {
    let present = pods::selected(ctx, selector, false).await?;
    let present = Vec::from_iter(present.iter().map(|pod| &pod.object));
    let selector = LabelSelector::parse(selector).map_err(|error| Error::msg(error.to_string()))?;
    let mut deleted =
        reader.deleted_pods(ctx.now(), &present, |pod| may_own(workload, pod)).await?;
    deleted.retain(|pod| selector.matches(&pod["metadata"]["labels"]));
    let mut logs = Vec::new();
    let pods = deleted.iter().map(|pod| (pod, true)).chain(present.iter().map(|pod| (*pod, false)));
    for (pod, is_deleted) in pods {
        let containers = containers(args, pod);
        logs.extend(containers.iter().filter_map(|container| Log::of(pod, container, is_deleted)));
    }
    if logs.is_empty() {
        let pods = Vec::from_iter(deleted.iter().chain(present).map(name));
        return Err(Error::msg(match pods[..] {
            [] => "found no present or deleted pod".to_owned(),
            _ => format!("none of these pods has started such a container: {}", pods.join(", ")),
        }));
    }
    Ok(logs)
}

/// The containers may differ between the versions of a workload, so the default is that of each pod.
fn containers(args: &LogsArgs, pod: &Value) -> Vec<String> {
    match args.named_container() {
        _ if args.all_containers => pods::containers(pod, true),
        Some(named) => vec![named.to_owned()],
        None => vec![pods::default_container(pod)],
    }
}

async fn follow(
    ctx: &Context,
    args: &LogsArgs,
    reader: &Reader<'_>,
    log: &Log,
    position: Option<Position>,
) -> Result<()> {
    let request = Request {
        namespace: reader.namespace,
        pod: &log.pod,
        container: &log.container,
        instance: ("follow", true),
        position,
        since: reader.since,
        tail: if position.is_none() { reader.tail } else { None },
        long_lines: WHOLE_LINES,
        has_records: false,
    };
    let mut response = match request.send(reader.http).await {
        // The pod of a rolling update has ended meanwhile.
        Err(error) if error.is_not_found() => return Ok(()),
        Err(error @ Error::Status(_)) if args.ignore_errors => {
            ctx.io.note(format!("error: {}", error.unprefixed()));
            return Ok(());
        }
        response => response?,
    };
    while let Some(lines) = response.next().await? {
        let unread = lines.iter().filter(|line| line.novelty != Novelty::Repeated);
        unread.for_each(|line| print(ctx, args, log, line));
    }
    Ok(())
}

fn print(ctx: &Context, args: &LogsArgs, log: &Log, line: &Line) {
    let mut prefix = args.prefix_of(&log.pod, &log.container);
    if args.timestamps {
        prefix.extend(line.time.map(|time| format!("{time:.9} ")));
    }
    ctx.io.print_raw([prefix.as_bytes(), &line.text, b"\n"].concat());
}
