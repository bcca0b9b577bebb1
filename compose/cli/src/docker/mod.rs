//! `rkubectl docker`: Docker's commands, as a front end of Compose.
//!
//! Each container is a service of the project [`host::PROJECT`]. `run` turns its flags into Compose keys ([`flags`],
//! [`translate`]), and adds that one service with an ordinary rollout. The project has no file, so each workload carries
//! the [`definition`] of its service. [`volumes`] and [`networks`] exist apart from the containers that use them. A
//! container whose volumes are in another namespace runs there, as one of the [`guests`].

mod archives;
mod args;
mod containers;
mod control;
mod definition;
mod export;
mod filters;
mod flags;
mod guests;
mod host;
mod images;
mod inspect;
mod loader;
mod login;
mod networks;
mod output;
mod ps;
mod run;
mod start;
mod system;
mod temporary;
#[cfg(test)]
mod tests;
mod translate;
mod volumes;

pub use args::DockerVerb;
pub(crate) use host::{PROJECT, home_namespace};
pub use start::DOCKER_FAILED;

use args::{ImageVerb, NetworkVerb, Selection, SystemVerb, VolumeVerb};
use guests::{for_each_host, host_of};
use host::Host;
use rkube_cli::context::Context;
use rkube_cli::error::Result;

pub async fn run(ctx: &Context, verb: &DockerVerb) -> Result<()> {
    let host = || Host::connect(ctx);
    match verb {
        DockerVerb::Run(args) => run::run(ctx, args).await,
        DockerVerb::Ps(args) => ps::ps(&host().await?, args).await,
        DockerVerb::Logs(args) => {
            control::logs(&host_of(&host().await?, &args.container).await?, args).await
        }
        DockerVerb::Exec(args) => control::exec(&host().await?, args).await,
        DockerVerb::Cp(args) => control::cp(&host().await?, args).await,
        DockerVerb::Start(args) => start::start(&host().await?, args).await,
        DockerVerb::Stop(args) => {
            let stop =
                async |host: &Host, part: &Selection| control::stop(host, part, args.timeout).await;
            for_each_host(&host().await?, &args.containers, stop).await
        }
        DockerVerb::Restart(args) => {
            let restart =
                async |host: &Host, part: &Selection| control::restart(host, part, args).await;
            for_each_host(&host().await?, &args.containers, restart).await
        }
        DockerVerb::Kill(args) => {
            let kill = async |host: &Host, part: &Selection| control::kill(host, part, args).await;
            for_each_host(&host().await?, &args.containers, kill).await
        }
        DockerVerb::Rm(args) => {
            let rm = async |host: &Host, part: &Selection| control::rm(host, part, args).await;
            for_each_host(&host().await?, &args.containers, rm).await
        }
        DockerVerb::Inspect(args) => inspect::any(&host().await?, args).await,
        DockerVerb::ToCompose => export::export(&host().await?).await,
        DockerVerb::Images(args) => images::list(ctx, args).await,
        DockerVerb::Image(ImageVerb::Inspect(args)) => images::inspect(ctx, args).await,
        DockerVerb::Pull(args) => images::pull(ctx, args).await,
        DockerVerb::Push(args) => images::push(ctx, args).await,
        DockerVerb::Load(args) => archives::load(ctx, args).await,
        DockerVerb::Save(args) => archives::save(ctx, args).await,
        DockerVerb::Tag(args) => images::tag(ctx, args).await,
        DockerVerb::Rmi(args) => images::remove(&host().await?, args).await,
        DockerVerb::Login(args) => login::login(ctx, args).await,
        DockerVerb::Logout(args) => login::logout(ctx, args).await,
        DockerVerb::Volume(VolumeVerb::Create(args)) => volumes::create(&host().await?, args).await,
        DockerVerb::Volume(VolumeVerb::Ls(args)) => volumes::ls(&host().await?, args).await,
        DockerVerb::Volume(VolumeVerb::Inspect(args)) => {
            volumes::inspect(&host().await?, args).await
        }
        DockerVerb::Volume(VolumeVerb::Rm(args)) => volumes::rm(&host().await?, args).await,
        DockerVerb::Network(NetworkVerb::Create(args)) => {
            networks::create(&host().await?, args).await
        }
        DockerVerb::Network(NetworkVerb::Ls(args)) => networks::ls(&host().await?, args).await,
        DockerVerb::Network(NetworkVerb::Inspect(args)) => {
            networks::inspect(&host().await?, args).await
        }
        DockerVerb::Network(NetworkVerb::Rm(args)) => networks::rm(&host().await?, args).await,
        DockerVerb::System(SystemVerb::Df { verbose }) => system::df(ctx, *verbose).await,
        DockerVerb::System(SystemVerb::Prune { all, force }) => {
            system::prune(ctx, *all, *force).await
        }
        DockerVerb::Version => {
            ctx.io.line(format!("rkubectl docker version v{}", env!("CARGO_PKG_VERSION")));
            Ok(())
        }
    }
}
