//! `apply` and its subcommands.

pub mod last_applied;

use rkube_cli::apply::{ApplyOptions, apply_all, read};
use rkube_cli::context::Context;
use rkube_cli::error::Result;

/// Apply a configuration to a resource by file name or stdin.
#[derive(clap::Args, Debug)]
pub struct ApplyArgs {
    #[command(flatten)]
    pub options: ApplyOptions,
    /// Ignored; accepted for compatibility with kubectl: the manifest always takes precedence
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    overwrite: bool,
    /// Ignored; accepted for compatibility with kubectl: patches are computed from the built-in
    /// types
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    openapi_patch: bool,
    #[command(subcommand)]
    sub: Option<ApplySub>,
}

#[derive(clap::Subcommand, Debug)]
enum ApplySub {
    /// Edit latest last-applied-configuration annotations of a resource/object
    #[command(name = "edit-last-applied")]
    Edit(last_applied::EditArgs),
    /// Set the last-applied-configuration annotation on a live object to match the contents of a file
    #[command(name = "set-last-applied")]
    Set(last_applied::SetArgs),
    /// View the latest last-applied-configuration annotations of a resource/object
    #[command(name = "view-last-applied")]
    View(last_applied::ViewArgs),
}

pub async fn run(ctx: &Context, args: &ApplyArgs) -> Result<()> {
    match &args.sub {
        Some(ApplySub::Edit(args)) => last_applied::edit(ctx, args).await,
        Some(ApplySub::Set(args)) => last_applied::set(ctx, args).await,
        Some(ApplySub::View(args)) => last_applied::view(ctx, args).await,
        None => apply_all(ctx, &args.options, read(ctx, &args.options).await?).await,
    }
}
