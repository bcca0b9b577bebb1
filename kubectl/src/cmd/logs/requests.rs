//! `logs ingress/NAME`: the failed and the slow requests of an Ingress or a route, from all nodes.

use super::LogsArgs;
use super::replaced::since;
use rkube_api::terminal;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource;
use rkube_wire::requests::{LoggedRequest, RequestLog, site_name};
use std::collections::BTreeSet;
use std::time::Duration;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);

/// The site that the arguments name, if they name an Ingress or a route. It must exist.
pub async fn named_site(ctx: &Context, args: &LogsArgs) -> Result<Option<String>> {
    let Some((kind, name)) = args.args.first().and_then(|typed| typed.split_once('/')) else {
        return Ok(None);
    };
    let resource = ctx.resource(kind).await?;
    let Some(site) = site_name(&resource.kind, name) else { return Ok(None) };
    let path = resource::bare(ctx, resource, name).await?.path();
    match ctx.http().await?.get(&path).await {
        // The permission for logs is enough.
        Err(error) if !error.is_forbidden() => Err(error),
        _ => Ok(Some(site)),
    }
}

pub async fn run(ctx: &Context, args: &LogsArgs, site: &str) -> Result<()> {
    if args.previous || args.deleted || args.named_container().is_some() || args.selector.is_some()
    {
        return Err(Error::msg("the log of requests has no containers, and takes no selector"));
    }
    let path = RequestLog::path(&ctx.namespace().await?, site);
    let since = since(args, ctx.now())?;
    let mut tail = args.tail_lines().and_then(|lines| usize::try_from(lines).ok());
    let mut seen = BTreeSet::new();
    loop {
        let RequestLog { mut requests, silent } = ctx.http().await?.get_typed(&path).await?;
        requests.retain(|request| since.is_none_or(|since| request.time >= since));
        let skipped = tail.take().map_or(0, |tail| requests.len().saturating_sub(tail));
        for request in requests.iter().skip(skipped).filter(|request| !seen.contains(*request)) {
            ctx.io.line(terminal::escape(&line(request)));
        }
        let incomplete = format!("the requests of these nodes are missing: {}", silent.join(", "));
        match (silent.is_empty(), args.follow || args.ignore_errors) {
            (true, _) => {}
            (false, true) => ctx.io.warn(&incomplete),
            (false, false) => return Err(Error::msg(incomplete)),
        }
        if !args.follow {
            if requests.is_empty() {
                ctx.io.note("No request has failed or was slow.");
            }
            return Ok(());
        }
        seen.retain(|request: &LoggedRequest| silent.contains(&request.node));
        seen.extend(requests);
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}

fn line(request: &LoggedRequest) -> String {
    let LoggedRequest { time, node, method, host, path, reason, .. } = request;
    let status = request.status_text();
    let duration = request.duration_text();
    let pod = request.pod.as_deref().unwrap_or("-");
    format!("{time:.3} {status} {duration} {method} {host}{path} node={node} pod={pod}: {reason}")
}
