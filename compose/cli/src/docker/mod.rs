//! `rkubectl docker`: Docker's commands, as a front end of Compose.
//!
//! Each container is a service of the project [`host::PROJECT`]. `run` turns its flags into Compose keys ([`flags`],
//! [`translate`]), and adds that one service with an ordinary rollout. The project has no file, so each workload carries
//! the [`definition`] of its service. [`volumes`] and [`networks`] exist apart from the containers that use them. A
//! container whose volumes or private network are in another namespace runs there, as a guest.
//!
//! The commands also see the containers of Compose projects: [`lookup`] finds both kinds, and [`projects`] changes the latter.

mod access;
mod archives;
mod args;
mod containers;
mod control;
mod definition;
mod export;
mod filters;
mod flags;
mod host;
mod images;
mod info;
mod inspect;
mod known;
mod loader;
mod login;
mod lookup;
mod networks;
mod output;
mod projects;
mod ps;
mod run;
mod start;
mod survey;
mod system;
mod temporary;
#[cfg(test)]
mod tests;
mod translate;
mod volumes;

pub use args::DockerVerb;
pub(crate) use host::{PROJECT, home_namespace};
pub(crate) use known::Known;
pub use start::DOCKER_FAILED;

use args::{ContainerVerb, ImageVerb, NetworkVerb, SystemVerb, VolumeVerb};
use host::Host;
use rkube_cli::context::Context;
use rkube_cli::error::Result;

pub async fn run(ctx: &Context, verb: &DockerVerb) -> Result<()> {
    let host = || Host::connect(ctx);
    match verb {
        DockerVerb::Run(args) => run::run(ctx, args).await,
        DockerVerb::Ps(args) => ps::ps(&host().await?, args).await,
        DockerVerb::Create(args) => run::create_only(&host().await?, args).await,
        DockerVerb::Logs(args) => access::logs(&host().await?, args).await,
        DockerVerb::Exec(args) => access::exec(&host().await?, args).await,
        DockerVerb::Cp(args) => access::cp(&host().await?, args).await,
        DockerVerb::Top(args) => access::top(&host().await?, args).await,
        DockerVerb::Stats(args) => access::stats(&host().await?, args).await,
        DockerVerb::Port(args) => access::port(&host().await?, args).await,
        DockerVerb::Wait(args) => access::wait(&host().await?, args).await,
        DockerVerb::Start(args) => start::start(&host().await?, args).await,
        DockerVerb::Attach(args) => start::attach(&host().await?, args).await,
        DockerVerb::Stop(args) => control::stop(&host().await?, args).await,
        DockerVerb::Restart(args) => control::restart(&host().await?, args).await,
        DockerVerb::Kill(args) => control::kill(&host().await?, args).await,
        DockerVerb::Rm(args) => control::rm(&host().await?, args).await,
        DockerVerb::Container(ContainerVerb::Prune(flags)) => {
            control::prune(&host().await?, flags).await
        }
        DockerVerb::Image(ImageVerb::Prune { all, flags }) => images::prune(ctx, flags, *all).await,
        DockerVerb::Volume(VolumeVerb::Prune { all, flags }) => {
            volumes::prune(&host().await?, flags, *all).await
        }
        DockerVerb::Network(NetworkVerb::Prune(flags)) => {
            networks::prune(&host().await?, flags).await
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
        DockerVerb::Info(flag) => info::info(&host().await?, flag).await,
        DockerVerb::Version(flag) => info::version(ctx, flag).await,
        DockerVerb::ClientVersion => {
            info::client_version(ctx);
            Ok(())
        }
    }
}
