//! `rollout`: a workload's status and history, and undo, restart, pause and resume.

mod history;
mod status;
mod undo;

use rkube_cli::RESTARTED_AT;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::printers::OutputFlags;
use rkube_cli::resource::{self, Info, ObjectQuery, SelectFlags};
use serde_json::{Value, json};
use std::time::Duration;

/// The field manager of these commands.
const FIELD_MANAGER: &str = "kubectl-rollout";

/// Manage the rollout of a resource.
#[derive(clap::Args, Debug)]
pub struct RolloutArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// Show the status of the rollout
    Status {
        #[command(flatten)]
        target: Target,
        /// Watch until the rollout is complete
        #[arg(long, short = 'w', num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
        watch: bool,
        /// Time to watch, such as 5m; 0 means no limit
        #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "0")]
        timeout: Duration,
        /// Revision to watch; 0 means the latest
        #[arg(long, default_value_t = 0)]
        revision: i64,
    },
    /// View rollout history
    History {
        #[command(flatten)]
        target: Target,
        /// Revision to show in detail
        #[arg(long, default_value_t = 0)]
        revision: i64,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// Undo a previous rollout
    Undo {
        #[command(flatten)]
        target: Target,
        /// Revision to roll back to; 0 means the previous one
        #[arg(long, default_value_t = 0)]
        to_revision: i64,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Restart a resource
    Restart {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Mark a resource as paused
    Pause {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Resume a paused resource
    Resume {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        change: ChangeFlags,
    },
}

#[derive(clap::Args, Debug)]
struct Target {
    /// TYPE NAME… or TYPE/NAME…
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    select: SelectFlags,
}

pub async fn run(ctx: &Context, args: &RolloutArgs) -> Result<()> {
    let target = match &args.sub {
        Sub::Status { target, .. }
        | Sub::History { target, .. }
        | Sub::Undo { target, .. }
        | Sub::Restart { target, .. }
        | Sub::Pause { target, .. }
        | Sub::Resume { target, .. } => target,
    };
    if target.resources.is_empty() && target.files.is_empty() {
        return Err(Error::msg("required resource not specified"));
    }
    if let Sub::Status { revision, .. } | Sub::History { revision, .. } = &args.sub
        && *revision < 0
    {
        return Err(Error::msg(format!("revision must be a positive integer: {revision}")));
    }
    let selects = target.select.selector.is_some();
    let query = ObjectQuery {
        args: &target.resources,
        files: Some(&target.files),
        select: Some(&target.select),
        all: !selects && target.resources.len() == 1 && !target.resources[0].contains('/'),
        ..Default::default()
    };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        if let Err(e) = run_for(ctx, &args.sub, info).await {
            errors.push(e);
        }
    }
    let views = matches!(args.sub, Sub::History { .. } | Sub::Undo { .. });
    if infos.is_empty() && errors.is_empty() && !views {
        ctx.io.note(format!("No resources found in {} namespace.", ctx.namespace().await?));
    }
    let changes = matches!(args.sub, Sub::Restart { .. } | Sub::Pause { .. } | Sub::Resume { .. });
    if errors.len() > 1 && !changes {
        errors = errors.into_iter().map(plain).collect();
    }
    Error::collect(errors)
}

/// Removes the `error:` prefix, as kubectl does for each of several errors.
fn plain(error: Error) -> Error {
    match error {
        Error::Message(text) => Error::Plain(text),
        other => other,
    }
}

async fn run_for(ctx: &Context, sub: &Sub, info: &Info) -> Result<()> {
    match sub {
        Sub::Status { watch, timeout, revision, .. } => {
            status::status(ctx, info, *watch, *timeout, *revision).await
        }
        Sub::History { revision, output, .. } => history::view(ctx, info, *revision, output).await,
        Sub::Undo { to_revision, change, .. } => undo::undo(ctx, info, *to_revision, change).await,
        Sub::Restart { change, .. } => restart(ctx, info, change).await,
        Sub::Pause { change, .. } => pause(ctx, info, change, true).await,
        Sub::Resume { change, .. } => pause(ctx, info, change, false).await,
    }
}

async fn restart(ctx: &Context, info: &Info, change: &ChangeFlags) -> Result<()> {
    supported(info, &["Deployment", "DaemonSet", "StatefulSet"], "restarting")?;
    if info.object["spec"]["paused"] == true {
        return Err(Error::msg(format!(
            "{} {:?} can't restart paused deployment (run rollout resume first)",
            info.resource.qualified(),
            info.name
        )));
    }
    let now = ctx.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let metadata = json!({"annotations": {RESTARTED_AT: now}});
    if info.object["spec"]["template"]["metadata"]["annotations"][RESTARTED_AT] == now {
        return Err(Error::msg(format!(
            "failed to create patch for {}: if restart has already been triggered within the past second, please wait before attempting to trigger another",
            info.name
        )));
    }
    let patch = json!({"spec": {"template": {"metadata": metadata}}});
    send_patch(ctx, info, change, &patch, "restarted").await
}

async fn send_patch(
    ctx: &Context,
    info: &Info,
    change: &ChangeFlags,
    patch: &Value,
    done: &str,
) -> Result<()> {
    let mut object = info.object.clone();
    if change.dry_run == DryRun::Client {
        json_patch::merge(&mut object, patch);
    } else {
        let path = format!("{}{}", info.path(), change.query_text(FIELD_MANAGER));
        object = ctx.http().await?.patch(&path, PatchType::Strategic, patch).await?;
    }
    change.report(ctx, info, &object, done)
}

/// Rejects an action that the object's kind does not support.
fn supported(info: &Info, kinds: &[&str], action: &str) -> Result<()> {
    if info.resource.group == "apps" && kinds.contains(&info.resource.kind.as_str()) {
        return Ok(());
    }
    Err(Error::msg(format!(
        "{} {:?} {action} is not supported",
        info.resource.qualified(),
        info.name
    )))
}

async fn pause(ctx: &Context, info: &Info, change: &ChangeFlags, paused: bool) -> Result<()> {
    supported(info, &["Deployment"], if paused { "pausing" } else { "resuming" })?;
    let now = info.object["spec"]["paused"] == true;
    if now == paused {
        let state = if paused { "already paused" } else { "not paused" };
        return Err(Error::msg(format!(
            "{} {:?} is {state}",
            info.resource.qualified(),
            info.name
        )));
    }
    let patch = json!({"spec": {"paused": if paused { Value::Bool(true) } else { Value::Null }}});
    send_patch(ctx, info, change, &patch, if paused { "paused" } else { "resumed" }).await
}

/// The kind with its group: `ReplicaSet.apps`, or `Pod` in the core group.
fn group_kind(info: &Info) -> String {
    match info.resource.group.as_str() {
        "" => info.resource.kind.clone(),
        group => format!("{}.{group}", info.resource.kind),
    }
}

/// kubectl's error for a kind without history. It distinguishes workloads without history from kinds that have no pods
/// at all.
fn without_history(info: &Info, what: &str, viewer: &str) -> Error {
    let group = info.resource.group.as_str();
    let kind = info.resource.kind.as_str();
    let shown = group_kind(info);
    let workloads = [
        ("apps", "ReplicaSet"),
        ("batch", "CronJob"),
        ("batch", "Job"),
        ("", "Pod"),
        ("", "ReplicationController"),
    ];
    Error::msg(if workloads.contains(&(group, kind)) {
        format!("no {viewer} has been implemented for {shown:?}")
    } else {
        format!(
            "error retrieving {what} for {shown:?}, no visitor method exists for {{{group} {kind}}}"
        )
    })
}
