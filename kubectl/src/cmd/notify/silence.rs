//! `notify silence`: accepts findings, so that they cause no notification.

use jiff::Timestamp;
use rkube_api::kinds;
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::diagnosis::survey;
use rkube_cli::duration;
use rkube_cli::error::{Error, Result, found};
use rkube_why::{Finding, Options};
use rkube_wire::silences::{CONFIG_MAP, Silence, Subject};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct SilenceArgs {
    /// Object as `why` prints it, such as node/b; its present findings are accepted. Without one, the silences are listed
    #[arg(group = "findings")]
    object: Option<String>,
    /// Silence all findings; requires --for
    #[arg(long, group = "findings")]
    all: bool,
    /// How long the silence lasts; by default until you end it
    #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse_flag, requires = "findings")]
    duration: Option<Duration>,
    /// End the silence
    #[arg(long, requires = "findings", conflicts_with = "duration")]
    end: bool,
}

pub async fn run(ctx: &Context, args: &SilenceArgs) -> Result<()> {
    let path = kinds::CONFIG_MAP.path(CONFIG_MAP.0, CONFIG_MAP.1);
    let stored = Silence::all(&found(ctx.http().await?.get(&path).await)?.unwrap_or_default());
    let (expired, active): (Vec<_>, Vec<_>) =
        stored.into_iter().partition(|silence| silence.has_expired(ctx.now()));
    if args.object.is_none() && !args.all {
        active.iter().for_each(|silence| ctx.io.line(describe(silence)));
        if active.is_empty() {
            ctx.io.note("Nothing is silenced.");
        }
        return Ok(());
    }
    let namespace = ctx.namespace().await?;
    let is_named = |subject: &Subject| {
        args.object.as_ref() == Some(&subject.object)
            && [&*namespace, ""].contains(&&*subject.namespace)
    };
    if args.end {
        let mut ended = active;
        ended.retain(|silence| silence.subject.as_ref().map_or(args.all, is_named));
        if ended.is_empty() {
            return Err(Error::msg(
                "there is no such silence; `rkubectl notify silence` lists all",
            ));
        }
        store(ctx, &[], &ended).await?;
        ended.iter().for_each(|silence| ctx.io.line(format!("ended: {}", describe(silence))));
        return Ok(());
    }
    let until = args.duration.map(|duration| ctx.now().checked_add(duration));
    let until = until.transpose().map_err(|_| Error::msg("--for is too long"))?;
    let added =
        if args.all { vec![of_all(until)?] } else { of_findings(ctx, is_named, until).await? };
    store(ctx, &added, &expired).await?;
    added.iter().for_each(|silence| ctx.io.line(format!("silenced: {}", describe(silence))));
    Ok(())
}

/// A forgotten silence must not hide every later fault.
fn of_all(until: Option<Timestamp>) -> Result<Silence> {
    let until = until.ok_or_else(|| Error::msg("--all requires --for, such as --for 2h"))?;
    Ok(Silence { subject: None, until: Some(until) })
}

async fn of_findings(
    ctx: &Context,
    is_named: impl Fn(&Subject) -> bool,
    until: Option<Timestamp>,
) -> Result<Vec<Silence>> {
    let report = survey(ctx, None, &Options { now: ctx.now(), live: true }).await?;
    let subjects = report.findings.iter().map(Finding::subject).filter(is_named);
    let silences =
        Vec::from_iter(subjects.map(|subject| Silence { subject: Some(subject), until }));
    if !silences.is_empty() {
        return Ok(silences);
    }
    if !report.is_conclusive() {
        return Err(Error::msg(report.omissions().join(" ")));
    }
    Err(Error::msg(
        "`rkubectl why -A` has no finding for that object; name it as there, and its namespace with -n",
    ))
}

async fn store(ctx: &Context, added: &[Silence], removed: &[Silence]) -> Result<()> {
    let removals = removed.iter().map(|silence| (silence.key(), Value::Null));
    let additions = added.iter().map(|silence| (silence.key(), json!(silence).to_string().into()));
    super::merge_data(
        ctx.http().await?,
        kinds::CONFIG_MAP,
        CONFIG_MAP,
        removals.chain(additions).collect(),
    )
    .await
}

fn describe(Silence { subject, until }: &Silence) -> String {
    let findings = match subject {
        None => "all findings".into(),
        Some(Subject { code, namespace, object }) if namespace.is_empty() => {
            format!("{code} of {object}")
        }
        Some(Subject { code, namespace, object }) => format!("{code} of {object} in {namespace}"),
    };
    let end = until.map(|until| format!(" until {until:.0}")).unwrap_or_default();
    printable(&(findings + &end))
}
