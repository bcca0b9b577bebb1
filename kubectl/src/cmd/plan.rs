//! `plan`: runs `apply`, `compose up`, `drain` or `delete` on a copy of the cluster, and prints the outcome.

use super::{delete, drain};
use rkube_api::terminal::escape_json;
use rkube_cli::apply::{self, ApplyFlags, ApplyOptions};
use rkube_cli::change::ChangeFlags;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::plan_text;
use rkube_cli::simulation::on_copy;
use rkube_wire::plan::Report;
use serde::Serialize;

/// Show what applying a configuration would do, without changing the cluster.
#[derive(clap::Args, Debug)]
pub struct PlanArgs {
    #[command(flatten)]
    apply: ApplyFlags,
    /// Name of the field manager that owns the changed fields
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    /// Output format
    #[arg(long, short = 'o', value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Output {
    #[default]
    Text,
    Json,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Show what a Compose command would do
    Compose(Box<rkube_compose_cli::PlanArgs>),
    /// Show what draining nodes would do
    Drain(drain::DrainArgs),
    /// Show what deleting objects would do
    Delete(delete::PlanArgs),
}

/// The output of `-o json`.
#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    report: &'a Report,
    /// The errors that the command would print.
    errors: Vec<String>,
}

/// Exits like `diff`: 1 means that something would change, and 2 means an error or an incomplete simulation.
pub async fn run(ctx: &Context, args: &PlanArgs) -> Result<()> {
    super::diff::exit_like_diff(ctx, plan(ctx, args).await)
}

/// `compose up --dry-run`, which unlike `plan` succeeds if there are changes.
pub async fn compose_dry_run(ctx: &Context, args: &rkube_compose_cli::ComposeArgs) -> Result<()> {
    let outcome = on_copy(ctx, async |s| rkube_compose_cli::dry_run(s, args).await).await?;
    print(ctx, Output::Text, outcome).await.map(drop)
}

async fn plan(ctx: &Context, args: &PlanArgs) -> Result<u8> {
    print(ctx, args.output, simulate(ctx, args).await?).await
}

/// Returns 1 if there are changes.
async fn print(
    ctx: &Context,
    output: Output,
    (report, result): (Report, Result<()>),
) -> Result<u8> {
    match output {
        // A command that fails before its first write has no outcome to describe.
        Output::Text if result.is_err() && !report.has_changes() => {}
        Output::Text => {
            let lines = plan_text::lines(&report, &ctx.namespace().await?);
            lines.iter().for_each(|line| ctx.io.line(line));
        }
        Output::Json => {
            let errors = match &result {
                Ok(()) => Vec::new(),
                Err(Error::Many(errors)) => errors.iter().map(Error::unprefixed).collect(),
                Err(error) => vec![error.unprefixed()],
            };
            let text = serde_json::to_string_pretty(&Outcome { report: &report, errors });
            let text = text.map_err(|e| Error::msg(format!("failed to encode the plan: {e}")))?;
            ctx.io.line(escape_json(&text));
        }
    }
    result?;
    match &report.limit {
        Some(limit) => Err(Error::msg(format!("the plan is incomplete: {limit}"))),
        None => Ok(report.has_changes().into()),
    }
}

/// A command that fails may have made some of its changes.
async fn simulate(ctx: &Context, args: &PlanArgs) -> Result<(Report, Result<()>)> {
    match &args.command {
        None => {
            let change =
                ChangeFlags { field_manager: args.field_manager.clone(), ..ChangeFlags::default() };
            let apply = ApplyOptions { flags: args.apply.clone(), change };
            // The input may be slow to read, and the copy expires.
            let input = apply::read(ctx, &apply).await?;
            on_copy(ctx, async |simulation| {
                let applying = apply::apply_all(&simulation.copy, &apply, input);
                if args.apply.waits() {
                    simulation.while_settling(applying).await
                } else {
                    applying.await
                }
            })
            .await
        }
        Some(_) if args.apply.is_set() || args.field_manager.is_some() => Err(Error::msg(
            "the flags of apply cannot be combined with compose, drain or delete; put the flags of that command \
             after its name",
        )),
        Some(Command::Compose(args)) => {
            on_copy(ctx, async |s| rkube_compose_cli::simulate(s, args).await).await
        }
        Some(Command::Drain(args)) => on_copy(ctx, async |s| drain::simulate(s, args).await).await,
        Some(Command::Delete(args)) => {
            on_copy(ctx, async |s| delete::simulate(s, args).await).await
        }
    }
}
