//! `delete`: deletes objects by file, name or selector, and waits until they are gone.

use rkube_cli::change::DryRun;
use rkube_cli::context::Context;
use rkube_cli::deletion::{options, propagation, wait_gone};
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info, ObjectQuery, TargetFlags};
use rkube_cli::simulation::Simulation;
use serde_json::Value;
use std::time::Duration;

/// Delete resources by file names, stdin, names, or by label selector.
#[derive(clap::Args, Debug, Default)]
pub struct DeleteArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Termination grace period in seconds; -1 uses the object's own
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, value_name = "SECONDS")]
    grace_period: i64,
    /// With --grace-period=0: do not wait for the object to terminate
    #[arg(long)]
    force: bool,
    /// Terminate as soon as possible (a grace period of 1 second)
    #[arg(long)]
    now: bool,
    /// Wait until the objects are gone
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    wait: bool,
    /// Time to wait for the deletion; 0 waits as long as the grace period requires
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "0", value_name = "DURATION")]
    timeout: Duration,
    /// Deletion policy for dependents: background, foreground or orphan
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "background", default_missing_value = "background", value_name = "HOW")]
    cascade: String,
    /// Do not treat missing objects as an error; the default when no object is named
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    ignore_not_found: Option<bool>,
    /// Dry run mode: client sends no changes; server runs all checks without persisting
    #[arg(long, value_name = "WHERE", num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "client")]
    dry_run: DryRun,
    /// Prompt for confirmation before deleting
    #[arg(long, short = 'i')]
    interactive: bool,
    /// API path to send a DELETE request to
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    raw: String,
    /// Output format: name prints only the names of the deleted objects
    #[arg(long, short = 'o', default_value = "", hide_default_value = true)]
    output: String,
}

impl DeleteArgs {
    /// Whether a missing object is not an error. That is the default for objects found by a selector, which another
    /// client may have deleted meanwhile.
    fn ignores_not_found(&self) -> bool {
        let select = &self.target.select;
        let is_found =
            self.target.all || select.selector.is_some() || select.field_selector.is_some();
        self.ignore_not_found.unwrap_or(is_found)
    }

    /// Whether to wait until the objects are gone.
    #[cfg(test)]
    pub fn wait(&self) -> bool {
        self.wait
    }

    fn grace(&self) -> Result<Option<i64>> {
        if self.now {
            return if self.grace_period == -1 {
                Ok(Some(1))
            } else {
                Err(Error::msg("--now and --grace-period cannot be specified together"))
            };
        }
        if self.grace_period == 0 && !self.force {
            // Without `--force`, a pod must not be removed while its containers are still running.
            return Ok(Some(1));
        }
        if self.force && self.grace_period < 0 {
            return Ok(Some(0));
        }
        if self.force && self.grace_period > 0 {
            return Err(Error::msg(
                "--force and --grace-period greater than 0 cannot be specified together",
            ));
        }
        Ok((self.grace_period >= 0).then_some(self.grace_period))
    }
}

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct PlanArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Deletion policy for dependents: background, foreground or orphan
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "background", default_missing_value = "background", value_name = "HOW")]
    cascade: String,
}

/// Deletes the objects in the copy of a plan, without waiting for them.
pub async fn simulate(simulation: &Simulation<'_>, args: &PlanArgs) -> Result<()> {
    let args = DeleteArgs {
        target: args.target.clone(),
        all_namespaces: args.all_namespaces,
        cascade: args.cascade.clone(),
        grace_period: -1,
        ..DeleteArgs::default()
    };
    run(&simulation.copy, &args).await
}

pub async fn run(ctx: &Context, args: &DeleteArgs) -> Result<()> {
    if !matches!(args.output.as_str(), "" | "name") {
        return Err(Error::msg(format!(
            "unexpected -o output mode: {}. We only support '-o name'",
            args.output
        )));
    }
    if !args.raw.is_empty() {
        return crate::raw::send(ctx, http::Method::DELETE, &args.raw, &args.target.files).await;
    }
    let select = &args.target.select;
    if args.target.all && (select.selector.is_some() || select.field_selector.is_some()) {
        return Err(Error::msg("setting 'all' parameter but found a non empty selector. "));
    }
    let grace = args.grace()?;
    let options = options(grace, propagation(&args.cascade)?, args.dry_run == DryRun::Server);
    let query = ObjectQuery { all_namespaces: args.all_namespaces, ..args.target.wanted() };
    let (infos, unread) = selected(ctx, args, &query).await?;
    if args.interactive && !infos.is_empty() && !confirmed(ctx, &infos)? {
        ctx.io.line("deletion is cancelled");
        return Ok(());
    }
    if args.force && grace == Some(0) {
        ctx.io.note("Warning: Immediate deletion does not wait for confirmation that the running resource has been terminated. The resource may continue to run on the cluster indefinitely.");
    }
    let mut deleted = Vec::new();
    let mut errors = Vec::new();
    for info in &infos {
        match delete_object(ctx, args, info, &options).await {
            Ok(uid) => deleted.push((info, uid)),
            Err(e) if args.ignores_not_found() && e.is_not_found() => {}
            Err(e @ Error::Unreachable(_)) => return Err(e),
            Err(e) => errors.push(e),
        }
    }
    errors.extend(unread);
    if infos.is_empty() && errors.is_empty() {
        ctx.io.line("No resources found");
    }
    if args.wait && args.dry_run == DryRun::None && grace != Some(0) {
        let limit =
            if args.timeout.is_zero() { Duration::from_secs(7 * 24 * 3600) } else { args.timeout };
        for (info, uid) in deleted {
            if let Err(e) = wait_gone(ctx, info, &uid, limit).await {
                errors.push(e);
            }
        }
    }
    Error::collect(errors)
}

/// Lists the objects and prompts for confirmation.
fn confirmed(ctx: &Context, infos: &[Info]) -> Result<bool> {
    ctx.io.line(format!("You are about to delete the following {} resource(s):", infos.len()));
    infos.iter().for_each(|info| ctx.io.line(info.shown()));
    Ok(ctx.io.confirm()?)
}

/// The objects to delete, and the errors of invalid manifests.
async fn selected(
    ctx: &Context,
    args: &DeleteArgs,
    wanted: &ObjectQuery<'_>,
) -> Result<(Vec<Info>, Vec<Error>)> {
    let mut infos = Vec::new();
    let (targets, unread) = resource::targets(ctx, wanted).await?;
    for (info, is_list) in targets {
        if !is_list {
            infos.push(info);
            continue;
        }
        let namespace = info.namespace.as_deref();
        infos.extend(
            resource::list(ctx, &info.resource, namespace, Some(&args.target.select)).await?,
        );
    }
    Ok((infos, unread))
}

/// Deletes one object and returns its UID.
async fn delete_object(
    ctx: &Context,
    args: &DeleteArgs,
    info: &Info,
    options: &Value,
) -> Result<String> {
    let mut response = Value::Null;
    if args.dry_run != DryRun::Client {
        let deleted = ctx.http().await?.delete(&info.path(), options).await;
        response = deleted
            .map_err(|e| resource::no_such_type(e, &info.resource))
            .map_err(|e| e.in_source("deleting", info.source()))?;
    }
    report(ctx, args, info);
    let uid = if response["kind"] == "Status" {
        response["details"]["uid"].as_str()
    } else {
        response["metadata"]["uid"].as_str()
    };
    Ok(uid.unwrap_or("").to_owned())
}

fn report(ctx: &Context, args: &DeleteArgs, info: &Info) {
    if args.output == "name" {
        return ctx.io.line(info.shown());
    }
    let kind = info.resource.kind.to_lowercase();
    let group = &info.resource.group;
    let kind = if group.is_empty() { kind } else { format!("{kind}.{group}") };
    let how = if args.grace_period == 0 || args.force { "force deleted" } else { "deleted" };
    let suffix = match args.dry_run {
        DryRun::None => "",
        DryRun::Client => " (dry run)",
        DryRun::Server => " (server dry run)",
    };
    ctx.io.line(format!("{kind} {:?} {how}{suffix}", info.name));
}
