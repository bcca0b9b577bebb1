//! `logs`: prints and follows container logs.

mod replaced;
mod requests;

use futures::future::try_join_all;
use futures::{Stream, StreamExt};
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::pods;
use rkube_cli::resource::{self, Info};
use rkube_wire::diagnostics::{CONTAINERS_SEGMENT, DELETED_POD_PARAMETER};
use std::time::Duration;

/// Print the logs of a container in a pod, or the failed and slow requests of an Ingress or a route.
#[derive(clap::Args, Debug)]
pub struct LogsArgs {
    /// POD or TYPE/NAME, optionally followed by CONTAINER
    args: Vec<String>,
    /// Stream new log lines
    #[arg(long, short = 'f')]
    follow: bool,
    /// Print the log of the container's previous instance
    #[arg(long, short = 'p')]
    previous: bool,
    /// Print the log of the most recently deleted pod of this name, even if a new pod has the name
    #[arg(long, conflicts_with = "selector")]
    deleted: bool,
    /// Print the logs of all pods of a workload or a selector, also of those deleted within a day or
    /// since --since, merged by time
    #[arg(long, conflicts_with_all = ["previous", "deleted", "limit_bytes", "insecure_skip_tls_verify_backend"])]
    replaced: bool,
    /// Name of the container
    #[arg(long, short = 'c')]
    container: Option<String>,
    /// Print the logs of all containers
    #[arg(long)]
    all_containers: bool,
    /// Print the logs of all pods that the resource selects
    #[arg(long)]
    all_pods: bool,
    /// Label selector of the pods
    #[arg(long, short = 'l')]
    selector: Option<String>,
    /// Number of most recent lines to print; -1 prints all
    #[arg(long, allow_negative_numbers = true)]
    tail: Option<i64>,
    /// Maximum age of the lines to print, such as 5s, 2m or 3h
    #[arg(long, value_parser = rkube_cli::duration::parse_flag)]
    since: Option<Duration>,
    /// Time of the oldest line to print, in RFC 3339 format
    #[arg(long)]
    since_time: Option<String>,
    /// Prefix each line with its timestamp
    #[arg(long)]
    timestamps: bool,
    /// Prefix each line with the pod and container name
    #[arg(long)]
    prefix: bool,
    /// Maximum number of bytes to print
    #[arg(long)]
    limit_bytes: Option<i64>,
    /// Maximum number of logs to follow concurrently
    #[arg(long, default_value_t = 5)]
    max_log_requests: usize,
    /// Continue with the other logs if one cannot be read
    #[arg(long)]
    ignore_errors: bool,
    /// Do not check the certificate of the kubelet
    #[arg(long)]
    insecure_skip_tls_verify_backend: bool,
    /// Time to wait for the workload's first pod
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "20s")]
    pod_running_timeout: std::time::Duration,
}

impl LogsArgs {
    fn check_concurrency(&self, logs: usize) -> Result<()> {
        if self.follow && logs > self.max_log_requests {
            return Err(Error::msg(format!(
                "you are attempting to follow {logs} log streams, but maximum allowed concurrency is {}, use --max-log-requests to increase the limit",
                self.max_log_requests
            )));
        }
        Ok(())
    }

    fn named_container(&self) -> Option<&str> {
        self.container.as_deref().or(self.args.get(1).map(String::as_str))
    }

    /// With a selector, the default is the last 10 lines of each pod.
    fn tail_lines(&self) -> Option<u64> {
        self.tail.or(self.selector.as_ref().map(|_| 10)).and_then(|lines| lines.try_into().ok())
    }

    fn prefix_of(&self, pod: &str, container: &str) -> String {
        if self.prefix { format!("[pod/{pod}/{container}] ") } else { String::new() }
    }
}

/// One container's log.
struct Source {
    path: String,
    prefix: String,
}

pub async fn run(ctx: &Context, args: &LogsArgs) -> Result<()> {
    if args.replaced {
        return replaced::run(ctx, args).await;
    }
    if let Some(site) = requests::named_site(ctx, args).await? {
        return requests::run(ctx, args, &site).await;
    }
    let (pods, is_deleted) = chosen_pods(ctx, args).await?;
    let mut sources = Vec::new();
    for pod in &pods {
        for container in chosen_containers(ctx, args, pod)? {
            sources.push(source(args, pod, &container, is_deleted));
        }
    }
    args.check_concurrency(sources.len())?;
    if args.follow && sources.len() > 1 {
        try_join_all(sources.iter().map(|s| show(ctx, args, s))).await?;
        return Ok(());
    }
    for source in &sources {
        show(ctx, args, source).await?;
    }
    Ok(())
}

/// The pods, and whether they are deleted.
async fn chosen_pods(ctx: &Context, args: &LogsArgs) -> Result<(Vec<Info>, bool)> {
    if let Some(selector) = &args.selector {
        if !args.args.is_empty() {
            return Err(Error::msg("only a selector (-l) or a POD name is allowed"));
        }
        let found = pods::selected(ctx, selector, false).await?;
        if found.is_empty() {
            ctx.io.note(format!("No resources found in {} namespace.", ctx.namespace().await?));
        }
        return Ok((found, false));
    }
    let Some(first) = args.args.first() else {
        return Err(Error::Plain("error: expected 'logs [-f] [-p] (POD | TYPE/NAME) [-c CONTAINER]'.\nPOD or TYPE/NAME is a required argument for the logs command\nSee 'rkubectl logs -h' for help and examples".into()));
    };
    let namespace = ctx.namespace().await?;
    if args.deleted {
        return Ok((vec![deleted_pod(ctx, first).await?], true));
    }
    let found = pods::resolve(ctx, first, args.pod_running_timeout).await;
    if found.as_ref().is_err_and(Error::is_not_found)
        && let Ok(pod) = deleted_pod(ctx, first).await
    {
        ctx.io.note(format!(
            "Pod {:?} was deleted; showing the log that its node has kept.",
            pod.name
        ));
        return Ok((vec![pod], true));
    }
    let mut found = match found {
        Err(error) if error.is_not_found() => {
            let cause = error.unprefixed();
            let error = Error::msg(format!(
                "error from server (NotFound): {cause} in namespace {namespace:?}"
            ));
            return Err(super::intended::with_compose_logs(ctx, first, error).await);
        }
        result => result?,
    };
    if found.len() > 1 && !args.all_pods {
        ctx.io.note(format!("Found {} pods, using pod/{}", found.len(), found[0].name));
        found.truncate(1);
    }
    Ok((found, false))
}

/// The most recently deleted pod of a name, with the names of its containers.
async fn deleted_pod(ctx: &Context, typed: &str) -> Result<Info> {
    let (kind, name) = typed.split_once('/').unwrap_or(("pods", typed));
    let mut pod = resource::bare(ctx, ctx.resource(kind).await?, name).await?;
    if pod.resource.plural != "pods" || !pod.resource.group.is_empty() {
        return Err(Error::msg(format!("--deleted requires the name of a pod, not {typed}")));
    }
    // No container has this name, so a server without the feature sends no log of a new pod.
    let options = query(&[(DELETED_POD_PARAMETER, "true".into()), ("container", "-".into())]);
    let path = format!("{}/log/{CONTAINERS_SEGMENT}{options}", pod.path());
    pod.object = ctx.http().await?.get(&path).await.map_err(|error| match error.status() {
        Some(status) if status.code == 400 => {
            Error::msg("this server keeps no logs of deleted pods")
        }
        _ => error,
    })?;
    Ok(pod)
}

fn chosen_containers(ctx: &Context, args: &LogsArgs, pod: &Info) -> Result<Vec<String>> {
    if args.all_containers {
        return Ok(pods::containers(&pod.object, true));
    }
    let named = args.named_container();
    let name = pods::container(ctx, pod, named, false).map_err(|_| {
        Error::msg(format!("container {} is not valid for pod {}", named.unwrap_or(""), pod.name))
    })?;
    Ok(vec![name])
}

fn source(args: &LogsArgs, pod: &Info, container: &str, is_deleted: bool) -> Source {
    let mut pairs = vec![("container", container.to_owned())];
    let mut switch = |name, on: bool| {
        if on {
            pairs.push((name, "true".to_owned()));
        }
    };
    switch(DELETED_POD_PARAMETER, is_deleted);
    switch("follow", args.follow);
    switch("previous", args.previous);
    switch("timestamps", args.timestamps);
    switch("insecureSkipTLSVerifyBackend", args.insecure_skip_tls_verify_backend);
    pairs.extend(args.tail_lines().map(|n| ("tailLines", n.to_string())));
    let since = args.since.map(|d| d.as_secs_f64().ceil() as i64).filter(|s| *s > 0);
    pairs.extend(since.map(|s| ("sinceSeconds", s.to_string())));
    pairs.extend(args.since_time.clone().map(|t| ("sinceTime", t)));
    pairs.extend(args.limit_bytes.map(|n| ("limitBytes", n.to_string())));
    let prefix = args.prefix_of(&pod.name, container);
    Source { path: format!("{}/log{}", pod.path(), query(&pairs)), prefix }
}

async fn show(ctx: &Context, args: &LogsArgs, source: &Source) -> Result<()> {
    let result = match ctx.http().await?.stream(&source.path).await {
        Ok(pieces) => copy(ctx, pieces, &source.prefix).await,
        Err(e) => Err(e),
    };
    match result {
        Err(e @ Error::Status(_)) if args.ignore_errors => {
            ctx.io.note(format!("error: {}", e.unprefixed()));
            Ok(())
        }
        other => other,
    }
}

/// Prints a log as it arrives, line by line if there is a prefix.
async fn copy(
    ctx: &Context,
    pieces: impl Stream<Item = Result<bytes::Bytes>>,
    prefix: &str,
) -> Result<()> {
    let mut pieces = std::pin::pin!(pieces);
    let mut line: Vec<u8> = Vec::new();
    while let Some(piece) = pieces.next().await {
        let piece = match piece {
            Ok(piece) => piece,
            Err(error) => return Err(ctx.http().await?.explain_interruption(error).await),
        };
        if prefix.is_empty() {
            ctx.io.print_raw(&piece);
            continue;
        }
        for byte in piece {
            line.push(byte);
            if byte == b'\n' {
                ctx.io.print_raw([prefix.as_bytes(), &line].concat());
                line.clear();
            }
        }
    }
    if !line.is_empty() {
        ctx.io.print_raw([prefix.as_bytes(), &line, b"\n"].concat());
    }
    Ok(())
}
