//! The project that stands for a Docker host, and the projects that are visible from it.

use crate::args::ProjectFlags;
use crate::readable::Search;
use crate::session::{Session, label};
use crate::state::Workload;
use crate::tracker::OPTIONAL_KINDS;
use rkube_api::object::namespace;
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_compose_planner::{labels, names};
use serde_json::Value;
use std::borrow::Borrow;

pub use rkube_api::extensions::compose::DOCKER_PROJECT as PROJECT;

/// A label on the workload of a guest: the namespace of the host whose `run` has created it. A guest is a container that runs in
/// another namespace, because its volumes or its network are there.
pub const HOME: &str = "compose.rkube.dev/home";

/// One project in one namespace, as the user's commands see it. The user's own host is the project [`PROJECT`] at home.
pub struct Host {
    pub ctx: Context,
    pub flags: ProjectFlags,
    /// Whether the user has named the namespace. Commands then act on nothing outside it.
    pub is_chosen: bool,
    /// The namespace of the user's own host.
    pub home: String,
    /// The values of the label of services to which a command limits its reading; `None` for the whole project.
    pub part: Option<Vec<String>>,
}

/// The namespace of Docker's commands without `--namespace`: that of the kubeconfig's context, or else the project's own.
pub async fn home_namespace(ctx: &Context) -> Result<String> {
    let of_context = ctx.kubeconfig().await?.choose(&ctx.flags)?.namespace;
    Ok(if of_context.is_empty() { PROJECT.to_owned() } else { of_context })
}

impl Host {
    /// The user's own host.
    pub async fn connect(ctx: &Context) -> Result<Self> {
        ctx.http().await?;
        let namespace = match &ctx.flags.namespace {
            Some(chosen) => chosen.clone(),
            None => home_namespace(ctx).await?,
        };
        Ok(Host { is_chosen: ctx.flags.namespace.is_some(), ..Host::new(ctx, namespace, PROJECT) })
    }

    fn new(ctx: &Context, namespace: String, project: &str) -> Self {
        let flags = ProjectFlags {
            project_name: Some(project.into()),
            is_docker: true,
            ..ProjectFlags::default()
        };
        let ctx = ctx.for_command(Some(namespace.clone()), ctx.io.clone());
        Host { ctx, flags, is_chosen: false, home: namespace, part: None }
    }

    pub fn namespace(&self) -> &str {
        self.ctx.flags.namespace.as_deref().expect("a host's context has its namespace")
    }

    pub fn project(&self) -> &str {
        self.flags.project_name.as_deref().expect("a host's flags have its project")
    }

    pub fn is_at_home(&self) -> bool {
        self.namespace() == self.home
    }

    /// The containers of `docker run` in a namespace.
    pub fn visit(&self, namespace: &str) -> Host {
        self.visit_project(namespace, PROJECT)
    }

    pub fn visit_project(&self, namespace: &str, project: &str) -> Host {
        let host = Host::new(&self.ctx, namespace.to_owned(), project);
        Host { is_chosen: self.is_chosen, home: self.home.clone(), ..host }
    }

    /// The `docker run` of another namespace is another user's host. Only the user's guests are visible there.
    pub fn sees<T: Borrow<Value>>(&self, workload: &Workload<T>) -> bool {
        let object = workload.value();
        workload.project() != PROJECT
            || namespace(object) == self.home
            || label(object, HOME) == Some(&self.home)
    }

    /// Turns the failure to read an `object` of another project into a warning. One project must not disable the commands
    /// for all who can see it.
    pub fn unless_foreign<T>(&self, object: &Value, read: Result<T>) -> Result<Option<T>> {
        let is_own =
            namespace(object) == self.home && label(object, labels::PROJECT) == Some(PROJECT);
        match read {
            Err(error) if !is_own => {
                let cause = error.unprefixed();
                let warning = format!(
                    "containers of the namespace {} are omitted: {cause}",
                    namespace(object)
                );
                self.ctx.io.warn(&printable(&warning));
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    pub async fn session(&self) -> Result<Session<'_>> {
        Session::new(&self.ctx, &self.flags, self.project()).await
    }

    /// Lists objects in the chosen namespace, or else in all that the user may read. `typed` are names of containers or
    /// networks, which may start with the name of a project.
    pub async fn search(&self, search: Search, typed: &[String]) -> Result<Vec<Value>> {
        if self.is_chosen {
            return match search.within(&self.ctx, &self.home).await {
                Err(error) if error.is_forbidden() && OPTIONAL_KINDS.contains(&search.kind) => {
                    Ok(Vec::new())
                }
                objects => objects,
            };
        }
        let prefixes = typed
            .iter()
            .flat_map(|name| name.match_indices(['-', '_']).map(|(end, _)| &name[..end]));
        let suggested = Vec::from_iter(prefixes.map(names::namespace).chain([self.home.clone()]));
        search.everywhere(&self.ctx, &suggested).await
    }
}
