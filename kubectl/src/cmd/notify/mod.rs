//! `notify`: manages the targets to which the leader sends notifications.

mod silence;

use crate::listing::Output;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use http::Uri;
use rkube_api::kinds::{Kind, SECRET};
use rkube_cli::client::{Http, PatchType};
use rkube_cli::context::Context;
use rkube_cli::duration;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::read_text;
use rkube_cli::notifications::{status_map, targets};
use rkube_cli::values::random_hex;
use rkube_wire::notifications::{Format, MAX_TARGETS, OBJECTS, Status, Target, key};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Subcommand, Debug)]
pub enum NotifyCommand {
    /// Add or replace a target, and send it a test message
    #[command(after_help = "Examples:
  # Post to a topic of ntfy
  rkubectl notify add phone https://ntfy.example.com/alerts --format ntfy

  # Let an outside service notice the loss of the whole cluster
  rkubectl notify add alive https://checks.example.com/ping/1234 --format heartbeat")]
    Add(AddArgs),
    /// List the targets, with their open findings and the result of the last request
    #[command(visible_alias = "ls")]
    List(Output),
    /// Have the cluster send a test message, and report whether it was accepted
    #[command(after_help = "Examples:
  # Test all targets
  rkubectl notify test")]
    Test {
        /// Name of the target; defaults to all
        name: Option<String>,
    },
    /// Send no notification for an object's findings, or for all findings for a time
    #[command(after_help = "Examples:
  # Accept what `why` reports for a Deployment
  rkubectl notify silence -n shop deployment/worker

  # Stay quiet during maintenance
  rkubectl notify silence --all --for 2h")]
    Silence(silence::SilenceArgs),
    /// Remove a target
    #[command(after_help = "Examples:
  # Stop posting to the target phone
  rkubectl notify remove phone")]
    Remove {
        /// Name of the target
        name: String,
    },
}

#[derive(clap::Args, Debug)]
pub struct AddArgs {
    /// Name of the target
    name: String,
    /// URL that the leader sends its requests to
    url: String,
    /// Format of the requests; a heartbeat is a GET request in every minute
    #[arg(long, value_parser = PossibleValuesParser::new(["json", "slack", "ntfy", "heartbeat"])
        .try_map(|name| serde_json::from_value::<Format>(name.into())))]
    format: Format,
    /// File with a bearer token for the requests
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Also send log lines, evidence and changed fields, which may contain secrets
    #[arg(long)]
    include_logs: bool,
    /// Omit warnings, which include failed backups and expiring certificates
    #[arg(long)]
    errors_only: bool,
    /// Time for which a finding must last, or be absent, before a message is sent
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::parse_flag)]
    delay: Duration,
}

pub async fn run(ctx: &Context, command: NotifyCommand) -> Result<()> {
    let http = ctx.http().await?;
    let mut configured = targets(http).await?;
    let unknown =
        |name| Error::msg(format!("there is no target {name:?}; `rkubectl notify list` shows all"));
    match command {
        NotifyCommand::Add(args)
            if configured.len() >= MAX_TARGETS && !configured.contains_key(&args.name) =>
        {
            Err(Error::msg(format!("a cluster has at most {MAX_TARGETS} targets")))
        }
        NotifyCommand::Add(args) => {
            let target = target(&args, ctx.cluster_name().await?)?;
            store(http, &args.name, Some(&target)).await?;
            ctx.io.line(format!("target {} added", args.name));
            await_test(ctx, &args.name, &target).await
        }
        NotifyCommand::List(output) => list(ctx, &output, configured).await,
        NotifyCommand::Silence(args) => silence::run(ctx, &args).await,
        NotifyCommand::Test { name } => {
            configured.retain(|other, _| name.as_ref().is_none_or(|name| name == other));
            if configured.is_empty() {
                return Err(name.map_or(
                    Error::msg("there is no target; `rkubectl notify add` adds one"),
                    unknown,
                ));
            }
            let mut errors = Vec::new();
            for (name, target) in configured {
                let test = async {
                    let target = Target { test: random_hex::<8>(), ..target? };
                    store(http, &name, Some(&target)).await?;
                    await_test(ctx, &name, &target).await
                };
                errors.extend(test.await.err());
            }
            Error::collect(errors)
        }
        NotifyCommand::Remove { name } if !configured.contains_key(&name) => Err(unknown(name)),
        NotifyCommand::Remove { name } => {
            store(http, &name, None).await.map(|()| ctx.io.line(format!("target {name} removed")))
        }
    }
}

fn target(args: &AddArgs, cluster: String) -> Result<Target> {
    let url = args.url.parse::<Uri>().unwrap_or_default();
    let token = args.token_file.as_ref().map(|file| {
        read_text(file)
            .map_err(|error| Error::msg(format!("failed to read {}: {error}", file.display())))
    });
    let token = token.transpose()?.map(|token| token.trim().to_owned());
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let problem = match url.authority() {
        _ if !(1..=63).contains(&args.name.len()) || !args.name.chars().all(is_name) => {
            "a name has up to 63 letters, digits and hyphens"
        }
        _ if !matches!(url.scheme_str(), Some("http" | "https")) => {
            "the URL must start with https:// or http://"
        }
        Some(authority) if authority.as_str().contains('@') => {
            "the URL cannot have a password; use --token-file"
        }
        _ if token.as_ref().is_some_and(|token| {
            token.is_empty() || !token.bytes().all(|b| b.is_ascii_graphic())
        }) =>
        {
            "the token file must contain one word"
        }
        _ if !(1..=86_400).contains(&args.delay.as_secs()) => "--delay must be from 1s to 24h",
        _ => {
            return Ok(Target {
                url: args.url.clone(),
                format: args.format,
                cluster,
                token,
                include_logs: args.include_logs,
                errors_only: args.errors_only,
                delay_seconds: args.delay.as_secs() as u32,
                test: random_hex::<8>(),
            });
        }
    };
    Err(Error::msg(problem))
}

async fn store(http: &Http, name: &str, target: Option<&Target>) -> Result<()> {
    let data = json!({key(name): target.map(|target| STANDARD.encode(json!(target).to_string()))});
    merge_data(http, SECRET, OBJECTS, data).await
}

/// Changes keys of a Secret or a ConfigMap, which is created if it does not exist.
async fn merge_data(
    http: &Http,
    kind: Kind,
    (namespace, name): (&str, &str),
    data: Value,
) -> Result<()> {
    let object = kind.typed(json!({"metadata": {"name": name}, "data": data}));
    match http.patch(&kind.path(namespace, name), PatchType::Merge, &object).await {
        Err(error) if error.is_not_found() => http.post(&kind.collection(namespace), &object).await,
        result => result,
    }
    .map(drop)
}

async fn statuses(http: &Http) -> Result<BTreeMap<String, Status>> {
    Ok(Status::all(&status_map(http).await?))
}

async fn await_test(ctx: &Context, name: &str, target: &Target) -> Result<()> {
    let tested = async {
        loop {
            ctx.io.waiting("waiting for the leader to send a test message");
            match statuses(ctx.http().await?).await?.remove(name) {
                Some(status) if status.tested == target.test => {
                    return Ok::<_, Error>(status.error);
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let silent = "the leader has not sent it";
    match tokio::time::timeout(TEST_TIMEOUT, tested).await.unwrap_or(Ok(Some(silent.into())))? {
        None => ctx.io.line(format!("target {name} accepted a test message")),
        Some(error) => {
            return Err(Error::msg(format!("the test message to {name} failed: {error}")));
        }
    }
    Ok(())
}

/// Shows only the host of a URL, because the rest may be a credential.
async fn list(ctx: &Context, output: &Output, all: BTreeMap<String, Result<Target>>) -> Result<()> {
    let mut statuses = statuses(ctx.http().await?).await?;
    let rows = Vec::from_iter(all.into_iter().map(|(name, target)| {
        let unseen = || Status { error: Some("the leader has not seen it".into()), ..Status::default() };
        let Status { open, error, withheld, .. } = statuses.remove(&name).unwrap_or_else(unseen);
        let target = target.ok();
        let host = target.as_ref().and_then(|target| Some(target.url.parse::<Uri>().ok()?.host()?.to_owned()));
        json!({"name": name, "format": target.map(|target| target.format), "host": host, "open": open.len(),
            "withheld": withheld, "error": error})
    }));
    output.print(ctx, "targets", &rows, &["NAME", "FORMAT", "HOST", "OPEN", "STATUS"], |row| {
        let cell = |(field, absent): (&str, &str)| match &row[field] {
            Value::Null => absent.into(),
            value => rkube_why::object::plain(value),
        };
        let state = match row["withheld"].as_u64() {
            Some(count @ 1..) => format!("Full: {count} not sent"),
            _ => "Ok".into(),
        };
        [("name", ""), ("format", "-"), ("host", "-"), ("open", ""), ("error", &state)]
            .map(cell)
            .into()
    });
    Ok(())
}
