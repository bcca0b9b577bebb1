//! The project that stands for a Docker host.

use crate::args::ProjectFlags;
use crate::session::Session;
use rkube_cli::context::Context;
use rkube_cli::error::Result;

pub use rkube_api::extensions::compose::DOCKER_PROJECT as PROJECT;

/// A label on the workload of a [guest](super::guests): the namespace of the host whose `run` has created it.
pub const HOME: &str = "compose.rkube.dev/home";

/// The project in one namespace, which stands for a Docker host.
pub struct Host {
    pub ctx: Context,
    pub flags: ProjectFlags,
    /// Whether the user has named the namespace. Commands then act on nothing outside it.
    pub is_chosen: bool,
    /// The namespace of the user's own host, if this is another one. Only its guests are then visible.
    pub home: Option<String>,
}

/// The namespace of Docker's commands without `--namespace`: that of the kubeconfig's context, or else the project's own.
pub async fn home_namespace(ctx: &Context) -> Result<String> {
    let of_context = ctx.kubeconfig().await?.choose(&ctx.flags)?.namespace;
    Ok(if of_context.is_empty() { PROJECT.to_owned() } else { of_context })
}

impl Host {
    pub async fn connect(ctx: &Context) -> Result<Self> {
        ctx.http().await?;
        let namespace = match &ctx.flags.namespace {
            Some(chosen) => chosen.clone(),
            None => home_namespace(ctx).await?,
        };
        Ok(Host { is_chosen: ctx.flags.namespace.is_some(), ..Host::new(ctx, namespace) })
    }

    fn new(ctx: &Context, namespace: String) -> Self {
        let flags = ProjectFlags {
            project_name: Some(PROJECT.into()),
            is_docker: true,
            ..ProjectFlags::default()
        };
        let ctx = ctx.for_command(Some(namespace), ctx.io.clone());
        Host { ctx, flags, is_chosen: false, home: None }
    }

    pub fn namespace(&self) -> &str {
        self.ctx.flags.namespace.as_deref().expect("a host's context has its namespace")
    }

    /// The view of a namespace from the user's own host.
    pub fn visit(&self, namespace: &str) -> Host {
        let home = (namespace != self.namespace()).then(|| self.namespace().to_owned());
        Host { is_chosen: self.is_chosen, home, ..Host::new(&self.ctx, namespace.to_owned()) }
    }

    pub async fn session(&self) -> Result<Session<'_>> {
        Session::new(&self.ctx, &self.flags, PROJECT).await
    }
}
