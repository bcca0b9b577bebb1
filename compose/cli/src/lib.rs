//! `rkubectl compose`: runs a Compose project with the commands of Docker Compose.
//!
//! The crates `rkube-compose-loader` and `rkube-compose-planner` turn the files into objects. Here, [`state`],
//! [`conditions`] and [`rollout::decide`] are pure: they compare those objects with the cluster's. [`rollout`] and [`lifecycle`]
//! execute the result, and wait on the watches of a [`tracker::Tracker`]. [`docker`] offers Docker's commands on top of them.
//!
//! A command changes a project only while it holds its [`lock`], and records the result as a [`release`].

mod applied;
mod args;
mod binds;
mod commands;
mod conditions;
pub mod docker;
mod file_sync;
mod lifecycle;
mod lock;
mod mounted_volumes;
mod names;
mod node_paths;
mod objects;
mod order;
mod own_settings;
mod ports;
mod project;
mod readable;
mod release;
mod reread;
mod rollout;
mod route_tests;
mod schedule;
mod session;
mod shadow;
mod state;
mod stranded;
mod table;
#[cfg(test)]
mod tests;
mod tracker;
mod urls;
mod volume_names;
mod wait;

pub use args::{ComposeArgs, PlanArgs};
pub use node_paths::{Tie, tie_of};
pub use project::service_names;
pub use shadow::shadow_global_flags;

use args::{PlanVerb, Verb, VolumeVerb};
use commands::{
    config, control, cp, down, exec, images, inspect, logs, ps, releases, run, stats, up,
};
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::simulation::Simulation;

pub async fn run(ctx: &Context, args: &ComposeArgs) -> Result<()> {
    let flags = &args.project;
    args.check(ctx)?;
    match &args.verb {
        Verb::Up(args) => up::up(ctx, flags, args).await,
        Verb::Watch(args) => up::watch(ctx, flags, args).await,
        Verb::Down(args) => down::down(ctx, flags, args).await,
        Verb::Rm(args) => down::rm(ctx, flags, args).await,
        Verb::Ps(args) => ps::ps(ctx, flags, args).await,
        Verb::Ls(args) => ps::ls(ctx, args).await,
        Verb::Port(args) => ports::port(ctx, flags, args).await,
        Verb::Logs(args) => logs::logs(ctx, flags, args).await,
        Verb::Exec(args) => exec::exec(ctx, flags, args).await,
        Verb::Run(args) => run::run(ctx, flags, args).await,
        Verb::Build(args) => images::build(ctx, flags, args).await,
        Verb::Pull(args) => images::pull(ctx, flags, args).await,
        Verb::Push(args) => images::push(ctx, flags, args).await,
        Verb::Start(args) => control::start(ctx, flags, args).await,
        Verb::Stop(args) => control::stop(ctx, flags, &args.services, args.timeout.seconds).await,
        Verb::Kill(args) => control::kill(ctx, flags, args).await,
        Verb::Wait(args) => control::wait(ctx, flags, args).await,
        Verb::Create(args) => up::up(ctx, flags, &args.into()).await,
        Verb::Scale(args) if args.deployed => up::scale_deployed(ctx, flags, args).await,
        Verb::Scale(args) => up::up(ctx, flags, &args.into()).await,
        Verb::Releases(args) => releases::list(ctx, flags, args).await,
        Verb::Rollback(args) => releases::rollback(ctx, flags, args).await,
        Verb::Cp(args) => cp::cp(ctx, flags, args).await,
        Verb::Top(services) => inspect::top(ctx, flags, &services.names).await,
        Verb::Stats(args) => stats::stats(ctx, flags, args).await,
        Verb::Images(args) => inspect::images(ctx, flags, args).await,
        Verb::Volume(VolumeVerb::Create { name }) => objects::create_volume(ctx, flags, name).await,
        Verb::Version(args) => {
            let version = env!("CARGO_PKG_VERSION");
            ctx.io.line(match args.format.as_str() {
                _ if args.short => version.into(),
                "json" => serde_json::json!({"version": format!("v{version}")}).to_string(),
                _ => format!("rkubectl compose version v{version}"),
            });
            Ok(())
        }
        Verb::Restart(args) => control::restart(ctx, flags, args).await,
        Verb::Config(args) => config::config(ctx, flags, args),
        Verb::Convert(args) => config::convert(ctx, flags, args),
    }
}

/// Runs a command on the copy of a plan.
pub async fn simulate(simulation: &Simulation<'_>, args: &PlanArgs) -> Result<()> {
    let PlanVerb::Up(up) = &args.verb;
    up::simulate(simulation, &args.project, up).await
}

/// Like [`simulate`], for a command for which [`ComposeArgs::is_dry_run`] holds.
pub async fn dry_run(simulation: &Simulation<'_>, args: &ComposeArgs) -> Result<()> {
    match &args.verb {
        Verb::Up(up) => up::simulate(simulation, &args.project, up).await,
        _ => Ok(()),
    }
}
