//! `plan`: runs `apply`, `compose up`, `drain` or `delete` on a copy of the cluster, and prints the outcome.

pub mod render;

use super::apply::{self, ApplyArgs, ApplyFlags};
use super::{compose, delete, drain};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::simulation::Simulation;
use rkube_api::terminal::escape_json;
use rkube_report::plan::Report;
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
    Compose(Box<compose::PlanArgs>),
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

async fn plan(ctx: &Context, args: &PlanArgs) -> Result<u8> {
    let (report, result) = simulate(ctx, args).await?;
    match args.output {
        // A command that fails before its first write has no outcome to describe.
        Output::Text if result.is_err() && !report.has_changes() => {}
        Output::Text => {
            let lines = render::lines(&report, &ctx.namespace().await?);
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
            let apply = ApplyArgs::new(args.apply.clone(), args.field_manager.clone());
            // The input may be slow to read, and the copy expires.
            let input = apply::read(ctx, &apply).await?;
            on_copy(ctx, async |simulation| {
                let applying = apply::apply_all(&simulation.copy, &apply, input);
                match args.apply.waits() {
                    true => simulation.while_settling(applying).await,
                    false => applying.await,
                }
            })
            .await
        }
        Some(_) if args.apply.is_set() || args.field_manager.is_some() => Err(Error::msg(
            "the flags of apply cannot be combined with compose, drain or delete; put the flags of that command \
             after its name",
        )),
        Some(Command::Compose(args)) => {
            on_copy(ctx, async |s| compose::simulate(s, args).await).await
        }
        Some(Command::Drain(args)) => on_copy(ctx, async |s| drain::simulate(s, args).await).await,
        Some(Command::Delete(args)) => {
            on_copy(ctx, async |s| delete::simulate(s, args).await).await
        }
    }
}

/// Runs `command` on a copy of the cluster. Returns the report, and the result of the command.
pub async fn on_copy(
    ctx: &Context,
    command: impl AsyncFnOnce(&Simulation<'_>) -> Result<()>,
) -> Result<(Report, Result<()>)> {
    Simulation::run(ctx, async |simulation| match command(simulation).await {
        Err(error @ Error::Unreachable(_)) => Err(error),
        result => {
            let report = simulation.report().await?;
            // After a limit was reached, the command's errors only repeat that.
            let result = if report.limit.is_some() { Ok(()) } else { result };
            Ok((report, result))
        }
    })
    .await
}
