//! `replace`: replaces objects with their manifests.

use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, DryRun, ValidateFlag};
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::error_positions::with_positions;
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{self, Info};
use serde_json::Value;
use std::time::Duration;

/// Replace a resource by file name or stdin.
#[derive(clap::Args, Debug)]
pub struct ReplaceArgs {
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    change: ChangeFlags,
    #[command(flatten)]
    validate: ValidateFlag,
    /// Delete and recreate the object
    #[arg(long)]
    force: bool,
    /// With --force: termination grace period in seconds
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    grace_period: i64,
    /// With --force: time to wait for the deletion; 0 means five minutes
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "0")]
    timeout: Duration,
    /// Ignored; accepted for compatibility with kubectl: --force always waits for the deletion
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    wait: Option<bool>,
    /// Store the manifest in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    /// API path to PUT the file to, unmodified
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    raw: String,
    /// With --force: deletion policy for dependents: background, foreground or orphan
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "background", default_missing_value = "background")]
    cascade: String,
    /// Subresource to replace
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
}

pub async fn run(ctx: &Context, args: &ReplaceArgs) -> Result<()> {
    if args.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    if !args.raw.is_empty() {
        return crate::raw::send(ctx, http::Method::PUT, &args.raw, &args.files).await;
    }
    let mut errors = Vec::new();
    for info in resource::from_files(ctx, &args.files).await? {
        match replace_object(ctx, args, &info).await {
            Ok(()) => {}
            Err(e @ Error::Unreachable(_)) => return Err(e),
            Err(e) => errors.push(with_positions(e.in_source("replacing", info.source()), &info)),
        }
    }
    Error::collect(errors)
}

async fn replace_object(ctx: &Context, args: &ReplaceArgs, info: &Info) -> Result<()> {
    let object = if args.save_config { modified(&info.object) } else { info.object.clone() };
    let mut pairs = args.change.query("kubectl-replace");
    pairs.push(args.validate.pair()?);
    let object = match (args.force, args.change.dry_run) {
        (_, DryRun::Client) => object,
        (true, _) => recreated(ctx, args, info, object, &query(&pairs)).await?,
        (false, _) => {
            let sub = args.subresource.as_ref().map(|s| format!("/{s}")).unwrap_or_default();
            let path = format!("{}{sub}{}", info.path(), query(&pairs));
            let response = ctx.http().await?.put(&path, &object).await;
            response.map_err(|e| resource::no_such_type(e, &info.resource))?
        }
    };
    args.change.report(ctx, info, &object, "replaced")
}

async fn recreated(
    ctx: &Context,
    args: &ReplaceArgs,
    info: &Info,
    object: Value,
    query: &str,
) -> Result<Value> {
    let http = ctx.http().await?;
    let grace = (args.grace_period >= 0).then_some(args.grace_period);
    let how = rkube_cli::deletion::propagation(&args.cascade)?;
    match http.delete(&info.path(), &rkube_cli::deletion::options(grace, how, false)).await {
        Ok(_) => ctx.io.line(format!("{} {:?} deleted", info.resource.singular, info.name)),
        Err(e) if e.is_not_found() => {}
        Err(e) => return Err(e),
    }
    let limit = if args.timeout.is_zero() { Duration::from_secs(300) } else { args.timeout };
    rkube_cli::deletion::wait_gone(ctx, info, "", limit).await?;
    http.create(&format!("{}{query}", info.collection()), object).await
}
