//! The project that stands for a Docker host.

use crate::args::ProjectFlags;
use crate::session::Session;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::Result;

/// The project of all containers. It is not `docker`, because many Compose files are in a directory of that name.
pub const PROJECT: &str = "docker-run";

/// The project in one namespace, which stands for a Docker host.
pub struct Host {
    pub ctx: Context,
    pub flags: ProjectFlags,
}

impl Host {
    /// Uses the namespace of `--namespace` or of the kubeconfig's context, or else the project's own.
    pub async fn connect(ctx: &Context) -> Result<Self> {
        ctx.http().await?;
        let of_context = ctx.kubeconfig().await?.choose(&ctx.flags)?.namespace;
        let namespace = match &ctx.flags.namespace {
            Some(chosen) => chosen.clone(),
            None if of_context.is_empty() => PROJECT.to_owned(),
            None => of_context,
        };
        let flags = ProjectFlags {
            project_name: Some(PROJECT.into()),
            is_docker: true,
            ..ProjectFlags::default()
        };
        Ok(Host { ctx: ctx.for_command(Some(namespace), ctx.io.clone()), flags })
    }

    pub async fn session(&self) -> Result<Session<'_>> {
        Session::new(&self.ctx, &self.flags, PROJECT).await
    }
}
