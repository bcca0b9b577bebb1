//! The commands, one module each.

pub mod admit;
pub mod api;
pub mod apply;
pub mod auth;
pub mod autoscale;
pub mod build;
pub mod certificate;
pub mod completion;
pub mod config;
pub mod console;
pub mod cp;
pub mod create;
pub mod debug;
pub mod delete;
pub mod describe;
pub mod diff;
pub mod drain;
pub mod edit;
pub mod events;
pub mod exec;
pub mod explain;
pub mod expose;
pub mod get;
pub mod history;
mod intended;
pub mod kustomize;
pub mod label;
pub mod logs;
pub mod notify;
pub mod patch;
pub mod plan;
pub mod plugin;
pub mod port_forward;
pub mod proxy;
pub mod replace;
pub mod rollout;
pub mod run;
pub mod scale;
pub mod set;
pub mod taint;
pub mod top;
pub mod undo;
pub mod user;
pub mod volume;
pub mod wait;
pub mod why;

use crate::cli::Verb;
use api::cluster_dump;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};

/// Runs a command.
pub async fn run(ctx: &Context, verb: Verb) -> Result<()> {
    match verb {
        Verb::Get(args) => get::run(ctx, &args).await,
        Verb::Describe(args) => describe::run(ctx, &args).await,
        Verb::Create(args) => create::run(ctx, &args).await,
        Verb::Apply(args) => apply::run(ctx, &args).await,
        Verb::Diff(args) => diff::run(ctx, &args).await,
        Verb::Plan(args) => plan::run(ctx, &args).await,
        Verb::Delete(args) => delete::run(ctx, &args).await,
        Verb::Edit(args) => edit::run(ctx, &args).await,
        Verb::Replace(args) => replace::run(ctx, &args).await,
        Verb::Patch(args) => patch::run(ctx, &args).await,
        Verb::Label(args) => label::label(ctx, &args).await,
        Verb::Annotate(args) => label::annotate(ctx, &args).await,
        Verb::Scale(args) => scale::run(ctx, &args).await,
        Verb::Set(args) => set::run(ctx, &args).await,
        Verb::Rollout(args) => rollout::run(ctx, &args).await,
        Verb::Logs(args) => logs::run(ctx, &args).await,
        Verb::Exec(args) => exec::exec(ctx, &args).await,
        Verb::Attach(args) => exec::attach(ctx, &args).await,
        Verb::PortForward(args) => port_forward::run(ctx, &args).await,
        Verb::Cp(args) => cp::run(ctx, &args).await,
        Verb::Run(args) => run::run(ctx, &args).await,
        Verb::Expose(args) => expose::run(ctx, &args).await,
        Verb::Events(args) => events::run(ctx, &args).await,
        Verb::Explain(args) => explain::run(ctx, &args).await,
        Verb::ApiResources(args) => api::resources(ctx, &args).await,
        Verb::ApiVersions => api::versions(ctx).await,
        Verb::ClusterInfo(args) => match &args.sub {
            Some(cluster_dump::Sub::Dump(args)) => cluster_dump::dump(ctx, args).await,
            None => api::cluster_info(ctx).await,
        },
        Verb::Autoscale(args) => autoscale::run(ctx, &args).await,
        Verb::Certificate(args) => certificate::run(ctx, &args).await,
        Verb::Debug(args) => debug::run(ctx, &args).await,
        Verb::Kustomize(args) => kustomize::run(ctx, &args),
        Verb::Plugin(args) => plugin::run(ctx, &args),
        Verb::Proxy(args) => proxy::run(ctx, &args).await,
        Verb::Console(_) => Err(Error::msg("only the rkubectl binary can serve the console")),
        Verb::Top(args) => top::run(ctx, &args).await,
        Verb::Why(args) => why::run(ctx, &args).await,
        Verb::History(args) => history::run(ctx, &args).await,
        Verb::Undo(args) => undo::run(ctx, &args).await,
        Verb::Volume(command) => volume::run(ctx, command).await,
        Verb::Cluster(command) => Box::pin(rkube_cluster::run(ctx, command)).await,
        Verb::Admit(args) => admit::run(ctx, &args).await,
        Verb::User(command) => user::run(ctx, command).await,
        Verb::Notify(command) => notify::run(ctx, command).await,
        Verb::Build(args) => build::build(ctx, &args).await,
        Verb::Builder(args) => build::builder(ctx, &args).await,
        Verb::Version(args) => api::version(ctx, &args).await,
        Verb::Wait(args) => wait::run(ctx, &args).await,
        Verb::Cordon(args) => drain::cordon(ctx, &args, true).await,
        Verb::Uncordon(args) => drain::cordon(ctx, &args, false).await,
        Verb::Drain(args) => drain::drain(ctx, &args).await,
        Verb::Taint(args) => taint::run(ctx, &args).await,
        Verb::Auth(args) => auth::run(ctx, &args).await,
        Verb::Compose(args) if args.is_dry_run() => plan::compose_dry_run(ctx, &args).await,
        Verb::Compose(args) => rkube_compose_cli::run(ctx, &args).await,
        Verb::Docker(verb) => Box::pin(rkube_compose_cli::docker::run(ctx, &verb)).await,
        Verb::Config(args) => config::run(ctx, &args).await,
        Verb::Completion(args) => completion::run(ctx, &args),
        Verb::Options => completion::options(ctx),
    }
}
